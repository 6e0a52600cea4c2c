package main

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type accountUndeleteCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
	Since   moment `help:"Bring back what was deleted from this time on: an age such as 1h or 2d, a day in UTC such as 2026-12-31, or a time such as 2026-12-31T23:59:59Z." placeholder:"TIME"`
	Mailbox string `help:"Bring back only this mailbox and those below it." placeholder:"NAME"`
	All     bool   `help:"Also bring back replaced drafts, and mail that a client has uploaded elsewhere. Alone, it brings back everything."`
}

func (c *accountUndeleteCmd) checkUsage() error {
	if !c.Since.isGiven() && c.Mailbox == "" && !c.All {
		return exit.Errorf(exit.Usage,
			"give --since, --mailbox or --all; to see what is recoverable: altmail account deleted list %s", c.Address)
	}
	if !c.Since.start.Before(time.Now()) {
		return exit.Errorf(exit.Usage, "--since must be in the past")
	}
	return nil
}

func (c *accountUndeleteCmd) Run(e *env, a adminClient) error {
	request := &adminpb.UndeleteRequest{Address: c.Address, Mailbox: c.Mailbox, All: c.All}
	if c.Since.isGiven() {
		request.SinceSeconds = config.Duration(time.Since(c.Since.start)).CountSeconds()
	}
	r, err := a.Undelete(e.ctx, request)
	if err != nil {
		return err
	}
	warnIfUndeleteIsOff(e, c.Address, r)
	head := fmt.Sprintf("restored %s and %s",
		formatMessageCount(int(r.RestoredMessages)), formatCount(r.RestoredMailboxes, "mailbox", "mailboxes"))
	return c.printDeleted(e, head, r)
}

// accountDeletedCmd groups the commands for recoverable mail.
type accountDeletedCmd struct {
	List  accountDeletedListCmd  `cmd:"" help:"List the deleted mail and mailboxes that are still recoverable."`
	Purge accountDeletedPurgeCmd `cmd:"" help:"Drop all recoverable mail of an account now."`
}

type accountDeletedListCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
}

func (c *accountDeletedListCmd) Run(e *env, a adminClient) error {
	r, err := a.ListDeleted(e.ctx, &adminpb.ListDeletedRequest{Address: c.Address})
	if err != nil {
		return err
	}
	warnIfUndeleteIsOff(e, c.Address, r)
	return c.printDeleted(e, "undelete time: "+formatKeepTime(r.KeepSeconds), r)
}

type accountDeletedPurgeCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
}

func (c *accountDeletedPurgeCmd) Run(e *env, a adminClient) error {
	r, err := a.PurgeDeleted(e.ctx, &adminpb.PurgeDeletedRequest{Address: c.Address})
	if err != nil {
		return err
	}
	return c.printDeleted(e, "undelete time: "+formatKeepTime(r.KeepSeconds), r)
}

func warnIfUndeleteIsOff(e *env, address string, r *adminpb.Deleted) {
	if r.KeepSeconds == 0 {
		fmt.Fprintf(e.stderr, "! undelete is off for this account, "+
			"so only altmail backup restore can bring its mail back; "+
			"to turn it on: altmail account set %s --undelete 3d\n", address)
	}
}

// printDeleted prints a first line, and then what is still recoverable.
func (f jsonFlag) printDeleted(e *env, head string, r *adminpb.Deleted) error {
	if f.JSON {
		return printJSON(e.stdout, r)
	}
	if r.LeftOutMessages > 0 {
		head += "\nleft out " + formatMessageCount(int(r.LeftOutMessages)) +
			" (replaced drafts, or mail that the account has elsewhere); add --all to bring back everything"
	}
	if len(r.Mailboxes) == 0 {
		_, err := fmt.Fprintf(e.stdout, "%s\nno deleted mail is left to recover\n", head)
		return err
	}
	if _, err := fmt.Fprintf(e.stdout, "%s\nrecoverable with altmail account undelete --since or --mailbox:\n", head); err != nil {
		return err
	}
	var rows [][]string
	for _, m := range r.Mailboxes {
		what := "messages"
		if m.Gone {
			what = "mailbox"
		}
		rows = append(rows, []string{m.Name, what, fmt.Sprint(m.Messages), humanize.IBytes(m.Bytes), m.Last})
	}
	return printTable(e.stdout, []string{"MAILBOX", "DELETED", "MESSAGES", "SIZE", "LAST"}, rows)
}

func formatKeepTime(seconds uint32) string {
	if seconds == 0 {
		return "off"
	}
	return formatSeconds(int64(seconds))
}
