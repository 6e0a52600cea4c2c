package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// The bounds of the commands for undelete.
const (
	MaxUndeleteSeconds = 365 * 24 * 60 * 60
	MaxDeletions       = 1_000 // of one Undelete
	maxNameLevels      = 64    // mailboxes that one Undelete creates
)

func checkUndeleteCommand(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_SetUndelete:
		return checkBetween("undelete time", int(o.SetUndelete.GetSeconds()), 0, MaxUndeleteSeconds)
	case *pb.Command_PurgeDeleted:
		return checkBetween("purge limit", int(o.PurgeDeleted.GetLimit()), 1, MaxPurge)
	}
	u := c.GetUndelete()
	if len(u.GetDeletions()) > 0 && (u.GetMailbox() == 0) == (len(u.GetCreate()) == 0) {
		return invalidError("destination")
	}
	for _, m := range u.GetCreate() {
		if err := createMailbox(m); err != nil {
			return err
		}
	}
	return firstError(checkBetween("deletions", len(u.GetDeletions()), 0, MaxDeletions),
		checkBetween("mailboxes", len(u.GetCreate()), 0, maxNameLevels), checkBetween("undelete limit", int(u.GetLimit()), 1, MaxPurge))
}

// MaxDropContents bounds the contents of one DropContents.
const MaxDropContents = 10_000

func checkDropContents(c *pb.DropContents) error {
	for _, id := range c.GetContents() {
		err := checkLength("content id", id, 16)
		if err != nil {
			return err
		}
	}
	return checkBetween("contents", len(c.GetContents()), 1, MaxDropContents)
}
