package main

import (
	"fmt"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
)

type accountLockCmd struct {
	configFlag
	jsonFlag
	Address      string `arg:"" help:"Any address of the account."`
	PasswordFile string `help:"File with the account's password on its first line; - is standard input." placeholder:"FILE"`
}

// Run prints the recovery code, which is not stored anywhere.
func (c *accountLockCmd) Run(e *env) error {
	pw, err := readSecret(e, c.PasswordFile, "Password of "+c.Address+": ")
	if err != nil {
		return err
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := a.LockAccount(e.ctx, &adminpb.LockAccountRequest{Address: c.Address, Password: pw})
	if err != nil {
		return err
	}
	fmt.Fprintf(e.stderr, `The mail of %s is locked (existing messages: %d).
Give this recovery code to the user. It is not stored here and replaces any earlier code.
If both the password and the code are lost, the mail is lost.
Sieve scripts are not locked, because they run while the user is away.
Earlier backups hold the mail unlocked until they are pruned.
Mail to the outside stays readable with the cluster's keys while it is queued, and its addresses and replies for 14 days.
With login.offer_scram, set clients that use Cyrus SASL (such as mbsync) to PLAIN: they refuse this account's SCRAM iteration count.
`, c.Address, r.Messages)
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	_, err = fmt.Fprintln(e.stdout, r.RecoveryCode)
	return err
}

type accountUnlockCmd struct {
	configFlag
	jsonFlag
	Address      string `arg:"" help:"Any address of the account."`
	PasswordFile string `help:"File with the account's password or recovery code on its first line; - is standard input." placeholder:"FILE"`
}

func (c *accountUnlockCmd) Run(e *env) error {
	secret, err := readSecret(e, c.PasswordFile, "Password or recovery code of "+c.Address+": ")
	if err != nil {
		return err
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := a.UnlockAccount(e.ctx, &adminpb.UnlockAccountRequest{Address: c.Address, Secret: secret})
	if err != nil {
		return err
	}
	fmt.Fprintf(e.stderr, "The mail of %s is unlocked (messages: %d).\n", c.Address, r.Messages)
	return c.printResult(e, r, nil)
}

// explainLockedMail returns the error for a password reset that would leave the mail unreadable.
func explainLockedMail(address string) error {
	return exit.Errorf(exit.NotAllowed, `the mail of %[1]s is locked: a new password needs the former one or the recovery code (--former-file).
Without either, the mail cannot be recovered. To start over with an empty account:
  altmail account close --now %[1]s
  altmail address release %[1]s
  altmail account add %[1]s`, address)
}
