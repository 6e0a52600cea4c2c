package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/lookup"
)

// octetsStep is how much of a message one step of the stream carries.
const octetsStep = 512 << 10

// snapshotAccount opens the account in a snapshot; dir is an empty directory.
func (c *backupRestoreCmd) snapshotAccount(e *env, src *restore.Source, dir string, bar *bar) (*restore.Reader, *lookup.Account, error) {
	r, err := restore.NewReader(e.ctx, src, dir, func(done, all int) { bar.showCount("reading", done, all, "pieces of metadata") })
	if err != nil {
		return nil, nil, repoError(err)
	}
	acc, err := r.Account(e.ctx, c.Account)
	switch {
	case errors.Is(err, mailstore.ErrNoAddress), errors.Is(err, mailstore.ErrNoAccount):
		err = exit.Errorf(exit.NoAccount, "no account has the address %s in this snapshot; try another --snapshot", c.Account)
	case err != nil:
		err = repoError(err)
	case acc.Locked():
		if acc, err = c.unlockAccount(e, r, acc); err == nil {
			return r, acc, nil
		}
	default:
		return r, acc, nil
	}
	return nil, nil, errors.Join(err, r.Close())
}

// unlockAccount opens the mail of an account that was locked with its password.
func (c *backupRestoreCmd) unlockAccount(e *env, r *restore.Reader, acc *lookup.Account) (*lookup.Account, error) {
	secret, err := readSecret(e, c.PasswordFile, "The mail of "+c.Account+" was locked. Password at the time of the backup, or recovery code: ")
	if err != nil {
		return nil, exit.Errorf(exit.NotAllowed, "the mail of %s was locked; give its password with --password-file: %w", c.Account, err)
	}
	acc, err = r.Unlock(acc, secret)
	if errors.Is(err, mailstore.ErrNotPermitted) {
		err = exit.With(exit.NotAllowed, err)
	}
	return acc, err
}

// restoreMessages restores messages of one account into the running cluster. They get new
// UIDs in a separate folder.
func (c *restoreTarget) restoreMessages(e *env, x *restore.Extract, to string) (object, error) {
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
	stream, err := a.RestoreMessages(e.ctx)
	if err != nil {
		return nil, err
	}
	send := func(q *adminpb.RestoreMessagesRequest) error { return stream.Send(q) }
	err = send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Account_{Account: &adminpb.RestoreMessagesRequest_Account{
		Address: to, AcceptDuplicates: slices.Contains(c.AcceptRisk, "duplicate-messages"),
	}}})
	n, lost := 0, 0
	if err == nil {
		err = x.Messages(0, func(m *restore.Message) error {
			n++
			_, zone := m.InternalDate.Zone()
			if err := send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Begin_{Begin: &adminpb.RestoreMessagesRequest_Begin{
				Mailbox: into + "/" + m.Mailbox, Flags: uint32(m.Flags), Keywords: m.Keywords,
				InternalDate: m.InternalDate.Unix(), Zone: int32(zone / 60), Size: uint32(len(m.Raw)),
			}}}); err != nil {
				return err
			}
			for piece := range slices.Chunk(m.Raw, octetsStep) {
				if err := send(&adminpb.RestoreMessagesRequest{Step: &adminpb.RestoreMessagesRequest_Octets{Octets: piece}}); err != nil {
					return err
				}
			}
			bar.showCount("restoring", n, 0, "messages")
			return nil
		}, func(mailstore.UID) { lost++ })
	}
	// The reason for a refusal is in the node's response, not in the stream error.
	resp, rerr := stream.CloseAndReceive()
	bar.end()
	if rerr != nil {
		return nil, rerr
	}
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(c.textOutput(e), "restored %s as of %s into %s of %s\n", messageCount(int(resp.Messages)), x.Time.Format(time.DateTime), into, to)
	return describeRestore(x, to, into, int(resp.Messages), lost), lostMessages(lost)
}
