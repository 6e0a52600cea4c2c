package main

import (
	"fmt"
	"regexp"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type accountShareCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account that owns the mailbox."`
	Mailbox string `arg:"" optional:"" help:"Mailbox to share, such as INBOX. Without it, list the account's shares."`
	User    string `arg:"" optional:"" help:"Any address of the account that gets access."`
	Rights  string `default:"read" placeholder:"RIGHTS" help:"read; write (also add, flag and delete messages); none (stop sharing); or RFC 4314 letters in the order lrswipkxtea, beginning with l. Default: ${default}."`
}

var namedRights = map[string]string{"read": "lr", "write": "lrswite", "none": ""}

// rightLetters requires the usual order, so that a mistyped word is not read as
// letters, and the right "l", without which LIST hides the mailbox.
var rightLetters = regexp.MustCompile(`^lr?s?w?i?p?k?x?t?e?(a?c?d?|c?d?a)$`)

func (c *accountShareCmd) checkUsage() error {
	if c.User == "" && (c.Mailbox != "" || c.Rights != "read") {
		return exit.Errorf(exit.Usage, "name a mailbox and a user: altmail account share OWNER MAILBOX USER")
	}
	return nil
}

func (c *accountShareCmd) Run(e *env, a adminClient) error {
	if c.User == "" {
		return c.list(e, a)
	}
	rights, ok := namedRights[c.Rights]
	if !ok {
		if !rightLetters.MatchString(c.Rights) {
			return exit.Errorf(exit.Data,
				"--rights must be read, write, none, or letters in the order lrswipkxtea, beginning with l")
		}
		rights = c.Rights
	}
	r, err := a.ShareMailbox(e.ctx, &adminpb.ShareMailboxRequest{
		Address: c.Address,
		Mailbox: c.Mailbox,
		User:    c.User,
		Rights:  rights,
	})
	switch {
	case err != nil:
		return err
	case c.JSON:
		return printJSON(e.stdout, r)
	case r.Rights == "":
		fmt.Fprintf(e.stdout, "%s no longer has access to %q\n", r.User, r.SharedName)
	default:
		fmt.Fprintf(e.stdout, "%s now sees %q with rights %s\n", r.User, r.SharedName, r.Rights)
	}
	return nil
}

func (c *accountShareCmd) list(e *env, a adminClient) error {
	r, err := a.ListShares(e.ctx, &adminpb.ListSharesRequest{Address: c.Address})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	var rows [][]string
	for _, s := range r.Shares {
		rows = append(rows, []string{s.Mailbox, s.User, s.Rights})
	}
	return printTable(e.stdout, []string{"MAILBOX", "SHARED WITH", "RIGHTS"}, rows)
}
