package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/importsink"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/restore"
	"altmail.se/altmail/mailstore/command"
)

// lostBox is a mailbox of a snapshot as a source of mail.
type lostBox struct {
	x    *restore.Extract
	box  *restore.ExtractMailbox
	uids []mailstore.UID
}

// ID implements migrate.Source.
func (l *lostBox) ID() string { return "backup:" + l.x.Snapshot + "/" + l.box.Name }

// Close implements migrate.Source.
func (l *lostBox) Close() error { return nil }

// Mailboxes implements migrate.Source. The mailbox has a temporary name until it is
// complete, so that clients do not add messages to it.
func (l *lostBox) Mailboxes(context.Context) ([]migrate.Mailbox, error) {
	// Skip all UIDs that the mailbox may have used before its deletion or after an
	// earlier restore.
	next := uint64(l.box.UIDNext) + uint64(restore.JumpUIDs(l.x.Time, time.Now()))
	return []migrate.Mailbox{{
		Name:          l.box.Name + " (coming back)",
		UIDValidity:   l.box.UIDValidity,
		UIDNext:       uint32(min(next, command.MaxImportUID)),
		HighestModSeq: uint64(l.box.HighestModSeq),
		Messages:      int(l.box.Exists),
	}}, nil
}

// Subscriptions implements migrate.Source.
func (l *lostBox) Subscriptions(context.Context) ([]string, error) { return nil, nil }

// List implements migrate.Source. An extract has no index, so this reads all of it.
func (l *lostBox) List(ctx context.Context, _ *migrate.Mailbox) (out []migrate.Entry, err error) {
	l.uids = nil
	add := func(m *mailstore.Message) {
		name := fmt.Sprint("UID ", m.UID)
		l.uids = append(l.uids, m.UID)
		out = append(out, migrate.Entry{
			Key:      name,
			Name:     name,
			UID:      uint32(m.UID),
			Flags:    m.Flags & mailstore.AllFlags,
			Keywords: slices.Clone(m.Keywords),
		})
	}
	onMessage := func(m *restore.Message) error {
		add(m.Message)
		return ctx.Err()
	}
	onLost := func(uid mailstore.UID) { add(&mailstore.Message{UID: uid}) }
	if err := l.x.Messages(0, onMessage, onLost); err != nil {
		return nil, err
	}
	return out, nil
}

// Read implements migrate.Source. It skips lost messages, which the run counts as missing.
func (l *lostBox) Read(_ context.Context, want []int, fn func(int, migrate.Content) error) error {
	return l.x.Messages(l.uids[want[0]]-1, func(m *restore.Message) error {
		i, _ := slices.BinarySearch(l.uids, m.UID)
		if _, wanted := slices.BinarySearch(want, i); !wanted {
			return nil
		}
		return fn(i, migrate.Content{Raw: m.Raw, Date: m.InternalDate})
	}, func(mailstore.UID) {})
}

// restoreDeletedMailbox restores a deleted mailbox as it was. An interrupted run can be resumed.
func (c *restoreTarget) restoreDeletedMailbox(e *env, x *restore.Extract, target targetAccount) error {
	a, err := c.dial()
	if err != nil {
		return err
	}
	bar := newBar(e.stderr, c.Quiet)
	defer bar.end()
	box := x.Mailbox
	from := &lostBox{x: x, box: box}
	// Other mail in the account is no risk, because this mailbox is new.
	to := &importsink.Account{
		Admin:      a,
		Address:    target.address,
		ID:         target.id,
		Source:     from.ID(),
		AcceptRisk: []string{"mix-mail"},
		Back:       box.Name,
	}
	report, err := migrate.Run(e.ctx, from, to, migrate.Options{
		Patience: 2 * time.Minute,
		Progress: func(p migrate.Progress) { bar.showCount("restoring", p.Done, p.Total, "messages") },
	})
	bar.end()
	if err != nil {
		return err
	}
	for _, f := range report.Findings {
		if f.Kind == migrate.Missing && f.Message == "" {
			return exit.Errorf(exit.Data, "could not restore %s: %s", box.Name, f.Reason)
		}
		if f.Kind == migrate.Different || f.Kind == migrate.NewUIDs {
			fmt.Fprintln(e.stderr, f)
		}
	}
	fmt.Fprintf(c.textOutput(e), "%s is back as of %s: %s, with their UIDs\n",
		box.Name, x.Time.Format(time.DateTime), formatMessageCount(report.Stored))
	return c.printResult(e, describeRestore(x, target.address, box.Name, report.Stored, report.Skipped),
		explainLostMessages(report.Skipped))
}
