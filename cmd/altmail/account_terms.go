package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
)

// termsFlags are the flags of account add and account set.
type termsFlags struct {
	Plan      string `help:"The plan, which also sets the quota; or none." placeholder:"NAME"`
	PaidUntil string `help:"The last paid day (UTC), such as 2027-01-31; or none. A new date ends all steps of non-payment." placeholder:"DATE"`
	Customer  string `help:"The billing system's reference; or none." placeholder:"REF"`
}

// formatStatus returns an account's status for a list.
func formatStatus(a *adminpb.Account) string {
	switch {
	case a.ClosedBy != "":
		return a.Status + ",not-erased"
	case a.Step != "":
		return a.Status + "," + a.Step
	}
	return a.Status
}

// listTerms returns the rows of account show for the terms that an account has.
func listTerms(a *adminpb.Account) (rows [][]string) {
	next := ""
	if a.NextStep != "" {
		next = a.NextStep + " at " + a.NextStepAt
	}
	renews := ""
	if a.Renews {
		renews = "yes"
	}
	all := [][]string{
		{"plan", a.Plan},
		{"customer", a.Customer},
		{"paid until", a.PaidUntil},
		{"renews", renews},
		{"subscriptions", strings.Join(a.Subscriptions, ", ")},
		{"payment reference", a.PaymentReference},
		{"step", a.Step},
		{"closed by", a.ClosedBy},
		{"next step", next},
		{"waits because", a.Obstacle},
	}
	for _, row := range all {
		if row[1] != "" {
			rows = append(rows, row)
		}
	}
	return rows
}

// printChanged returns err, or prints a changed account with its notes.
func (f jsonFlag) printChanged(e *env, a *adminpb.Account, err error) error {
	if err != nil {
		return err
	}
	printNotes(e, a.Notes)
	return printAccount(e, a, f.JSON)
}

type accountRenameCmd struct {
	configFlag
	jsonFlag
	Old       string `arg:"" help:"Any address of the account."`
	New       string `arg:"" help:"The new main address: a free one, or an alias of the account."`
	RemoveOld bool   `help:"Remove and reserve the former main address. Otherwise it stays as an alias."`
}

func (c *accountRenameCmd) Run(e *env, a adminClient) error {
	r, err := a.RenameAccount(e.ctx, &adminpb.RenameAccountRequest{
		Address:    c.Old,
		NewAddress: c.New,
		RemoveOld:  c.RemoveOld,
	})
	return c.printChanged(e, r, err)
}

type accountCloseCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
	Now     bool   `help:"Erase it at once: destroy its keys, and with them all its mail. This cannot be undone."`
	Yes     bool   `help:"Do not ask for confirmation."`
}

func (c *accountCloseCmd) Run(e *env, a adminClient) error {
	if !c.Yes {
		fate, err := c.describeFate(e)
		if err != nil {
			return err
		}
		fmt.Fprintf(e.stderr, "All mail of %s will be %s. Type the address to confirm: ", c.Address, fate)
		if !readConfirmation(e, c.Address) {
			return exit.Errorf(exit.NotAllowed, "not confirmed, nothing was done")
		}
	}
	r, err := a.CloseAccount(e.ctx, &adminpb.CloseAccountRequest{Address: c.Address, Now: c.Now})
	printNotes(e, r.GetNotes())
	switch {
	case err != nil || c.JSON:
		return c.printResult(e, r, err)
	case r.Obstacle != "":
		_, err = fmt.Fprintf(e.stdout,
			"%[1]s is closed, and kept because %[2]s. To erase it: altmail account close --now %[1]s\n",
			c.Address, r.Obstacle)
	case r.Erased:
		_, err = fmt.Fprintf(e.stdout,
			"%s is erased; its data leaves the disks within store.erase_within, and backups when they are pruned\n",
			c.Address)
	default:
		_, err = fmt.Fprintf(e.stdout,
			"%[1]s is closed; erasure begins at %[2]s. To undo it until then: altmail account reopen %[1]s\n",
			c.Address, r.Erasure)
	}
	return err
}

// describeFate says what the command does to the account's mail.
func (c *accountCloseCmd) describeFate(e *env) (string, error) {
	if c.Now {
		return "destroyed now", nil
	}
	s, err := c.fetchSetting(&env{ctx: e.ctx, stderr: io.Discard}, "accounts.undo_close")
	if err != nil {
		return "", err
	}
	undo := config.FormatPlain(s.Value)
	if undo == "0s" {
		return "kept, but its user cannot read it", nil
	}
	return "destroyed after " + undo, nil
}

type accountReopenCmd struct {
	configFlag
	jsonFlag
	Address string `arg:"" help:"Any address of the account."`
}

func (c *accountReopenCmd) Run(e *env, a adminClient) error {
	r, err := a.ReopenAccount(e.ctx, &adminpb.ReopenAccountRequest{Address: c.Address})
	return c.printChanged(e, r, err)
}

type accountBroadcastCmd struct {
	configFlag
	jsonFlag
	File    string `arg:"" optional:"" default:"-" help:"File with the plain text, in UTF-8; - or none is standard input."`
	Subject string `required:"" help:"The subject." placeholder:"TEXT"`
	Plan    string `help:"Only accounts with this plan." placeholder:"NAME"`
	Domain  string `help:"Only accounts with an address in this domain." placeholder:"DOMAIN"`
}

func (c *accountBroadcastCmd) Run(e *env, a adminClient) error {
	in := e.stdin
	if c.File != "-" {
		f, err := os.Open(c.File)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, provision.MaxBroadcast+1))
	if err != nil {
		return err
	}
	if len(text) > provision.MaxBroadcast || !utf8.Valid(text) {
		return exit.Errorf(exit.Data, "the text must be UTF-8, and at most %d KiB", provision.MaxBroadcast>>10)
	}
	r, err := a.Broadcast(e.ctx, &adminpb.BroadcastRequest{
		Subject: c.Subject,
		Text:    string(text),
		Plan:    c.Plan,
		Domain:  c.Domain,
	})
	printNotes(e, r.GetNotes())
	if err != nil || c.JSON {
		return c.printResult(e, r, err)
	}
	_, err = fmt.Fprintln(e.stdout, "stored in", formatCount(r.Accounts, "account", "accounts"))
	return err
}
