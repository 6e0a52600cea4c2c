package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/importsink"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
)

// octetsStep is how much of a message one step of the stream carries.
const octetsStep = 512 << 10

// openSnapshotAccount opens the account in a snapshot; dir is an empty directory.
func (c *backupRestoreCmd) openSnapshotAccount(
	e *env, src *restore.Source, dir string, bar *bar,
) (*restore.Reader, *lookup.Account, error) {
	r, err := restore.NewReader(e.ctx, src, dir, func(done, all int) {
		bar.showCount("reading", done, all, "pieces of metadata")
	})
	if err != nil {
		return nil, nil, explainRepoError(err)
	}
	acc, err := c.openAccount(e, r)
	if err != nil {
		return nil, nil, errors.Join(err, r.Close())
	}
	return r, acc, nil
}

// openAccount finds the account of --account, and unlocks its mail if necessary.
func (c *backupRestoreCmd) openAccount(e *env, r *restore.Reader) (*lookup.Account, error) {
	acc, err := r.Account(e.ctx, c.Account)
	if errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, mailstore.ErrNoAccount) {
		return nil, exit.Errorf(exit.NoAccount,
			"no account has the address %s in this snapshot; try another --snapshot", c.Account)
	}
	if err != nil {
		return nil, explainRepoError(err)
	}
	if acc.Locked() {
		return c.unlockAccount(e, r, acc)
	}
	return acc, nil
}

// unlockAccount opens the mail of an account that was locked with its password.
func (c *backupRestoreCmd) unlockAccount(e *env, r *restore.Reader, acc *lookup.Account) (*lookup.Account, error) {
	prompt := "The mail of " + c.Account + " was locked. Password at the time of the backup, or recovery code: "
	secret, err := readSecret(e, c.PasswordFile, prompt)
	if err != nil {
		return nil, exit.Errorf(exit.NotAllowed,
			"the mail of %s was locked; give its password with --password-file: %w", c.Account, err)
	}
	acc, err = r.Unlock(acc, secret)
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return nil, exit.With(exit.NotAllowed, err)
	}
	return acc, err
}

// restoreMessages restores messages of one account into the running cluster. They get new
// UIDs in a separate folder.
func (c *restoreTarget) restoreMessages(e *env, x *restore.Extract, to targetAccount) (object, error) {
	a, err := c.dial()
	if err != nil {
		return nil, err
	}
	bar := newBar(e.stderr, c.Quiet)
	defer bar.end()
	into := strings.TrimSuffix(c.Into, "/")
	if into == "" {
		into = "Restored/" + x.Time.Format("2006-01-02 15.04.05")
	}
	restorer, err := migrate.BeginRestore(e.ctx, &importsink.Account{
		Admin:      a,
		Address:    to.address,
		ID:         to.id,
		AcceptRisk: c.AcceptRisk,
		Restore:    true,
	})
	if err != nil {
		return nil, err
	}
	read, lost := 0, 0
	err = x.Messages(0, func(m *restore.Message) error {
		read++
		bar.showCount("restoring", read, 0, "messages")
		return restorer.Add(e.ctx, into+"/"+m.Mailbox, &migrate.Message{
			Flags:    m.Flags,
			Keywords: m.Keywords,
			Date:     m.InternalDate,
			Raw:      m.Raw,
		})
	}, func(mailstore.UID) { lost++ })
	// The messages that were read before an error are stored too.
	if err := errors.Join(err, restorer.Flush(e.ctx)); err != nil {
		return nil, err
	}
	bar.end()
	if restorer.DroppedKeywords > 0 {
		fmt.Fprintf(e.stderr, "! %d keywords were left out, because a message or the account has too many\n",
			restorer.DroppedKeywords)
	}
	fmt.Fprintf(c.textOutput(e), "restored %s as of %s into folders below %s of %s\n",
		formatMessageCount(restorer.Stored), x.Time.Format(time.DateTime), into, to.address)
	return describeRestore(x, to.address, into, restorer.Stored, lost), explainLostMessages(lost)
}
