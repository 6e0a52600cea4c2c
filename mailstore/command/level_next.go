//go:build nextlevel

// The upgrade test builds with the tag nextlevel, to get a program of a higher feature level.
// At that level a delivery sets \Flagged, so the test can see which form was applied.

package command

import (
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

// Level is one above that of the released program.
const Level = 4

func operationLevel(c *pb.Command) uint32 {
	for _, to := range c.GetDeliver().GetTo() {
		if to.GetMessage().GetFlags()&uint32(mailstore.FlagFlagged) != 0 {
			return Level
		}
	}
	return findReleasedLevel(c)
}

// UseNewestForm flags the messages of a delivery if the group has reached Level.
func UseNewestForm(d *pb.Deliver, groupLevel uint32) {
	if groupLevel < Level {
		return
	}
	for _, to := range d.To {
		to.Message.Flags |= uint32(mailstore.FlagFlagged)
	}
}
