package commit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
)

// SetUndeleteTime sets how long an account's deleted mail stays recoverable; 0 turns that
// off, and nil returns to the plan's time. A shorter time also applies to mail that is already
// deleted.
func (w *Writer) SetUndeleteTime(ctx context.Context, a *lookup.Account, keep *time.Duration) error {
	if keep != nil && (*keep < 0 || *keep > lookup.MaxUndeleteTime) {
		return fmt.Errorf("%w: the undelete time is at most %d days",
			mailstore.ErrLimit, lookup.MaxUndeleteTime/(24*time.Hour))
	}
	ctx, cancel := w.withDefaultTimeout(ctx)
	defer cancel()
	return w.ChangeTerms(ctx, a.ID(), func(t *lookup.Terms) error {
		t.Undelete = keep
		return nil
	})
}

// copyUndeleteTime copies an account's undelete time into its mail group, because apply reads only
// its own group (R15). It compares again afterwards, because concurrent changes may arrive there
// out of order.
func (w *Writer) copyUndeleteTime(ctx context.Context, id mailstore.AccountID) error {
	for {
		row, _, err := w.readAccountRow(id)
		if err != nil {
			return err
		}
		if err := w.cfg.Lookup.Sync(ctx, row.Group); err != nil {
			return err
		}
		want, have, err := w.cfg.Lookup.CompareUndeleteTime(id)
		if errors.Is(err, mailstore.ErrDamaged) {
			// This must not prevent a suspension.
			w.cfg.Logger.Warn("could not read an account's undelete time; the former one stays",
				"account", id, "err", err)
			return nil
		}
		if err != nil {
			return err
		}
		if want == have {
			return nil
		}
		c := &commandpb.SetUndelete{Account: uint64(id), Seconds: uint32(want / time.Second)}
		cmd := &commandpb.Command{Op: &commandpb.Command_SetUndelete{SetUndelete: c}}
		if _, err := w.propose(ctx, row.Group, NewOp(), cmd, nil); err != nil {
			return err
		}
		w.Wake() // deletions may have expired
		if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
	}
}

// alignUndeleteTime is copyUndeleteTime for an account whose two times differ on this node. It skips
// an account that is gone or damaged.
func (w *Writer) alignUndeleteTime(ctx context.Context, id mailstore.AccountID) error {
	err := w.repairUndeleteTime(ctx, id)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) && !errors.Is(err, mailstore.ErrDamaged) {
		return fmt.Errorf("copy the undelete time: %w", err)
	}
	return ctx.Err()
}

func (w *Writer) repairUndeleteTime(ctx context.Context, id mailstore.AccountID) error {
	want, have, err := w.cfg.Lookup.CompareUndeleteTime(id)
	if err != nil {
		return err
	}
	if want == have {
		return nil
	}
	if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	return w.copyUndeleteTime(ctx, id)
}

// groupClock is a group's state time in ms, and when the driver first saw it.
type groupClock struct {
	time uint64
	seen time.Time
}

// isUndeleteDue reports whether deletions may have expired. The state time of an idle group
// stands still, so it adds the time since that last moved.
func (r *Driver) isUndeleteDue(g cluster.GroupID, rd *state.Reader) (bool, error) {
	now := r.writer.cfg.Now()
	at := r.writer.stateTime(g)
	if r.clocks == nil {
		r.clocks = map[cluster.GroupID]groupClock{}
	}
	if r.clocks[g].time != at {
		r.clocks[g] = groupClock{at, now}
	}
	due, err := rd.UndeleteDue()
	if err != nil {
		return false, err
	}
	idle := now.Sub(r.clocks[g].seen)
	return due != 0 && due <= at+millis(idle), nil
}

// Undeleted counts the messages that Undelete brought back and the mailboxes that it created.
type Undeleted struct{ Messages, Mailboxes int }

// SelectDeletions returns what was deleted in the last since from a mailbox and its inferiors. A since
// of 0 means at any time, and an empty mailbox means all mailboxes.
func (w *Writer) SelectDeletions(
	ctx context.Context, a *lookup.Account, since time.Duration, mailbox string,
) (selected []lookup.DeletedFrom, err error) {
	if mailbox != "" {
		mailbox, err = lookup.CleanName(mailbox)
		if err != nil {
			return nil, err
		}
	}
	// An empty command brings this node and the state time up to date.
	if err := w.undeleteInto(ctx, a, &commandpb.Undelete{}, &Undeleted{}); err != nil {
		return nil, err
	}
	var from time.Time // the zero time is before every deletion
	if since > 0 {
		from = time.UnixMilli(int64(w.stateTime(a.Group()))).Add(-since)
	}
	all, err := a.ListDeletions()
	if err != nil {
		return nil, err
	}
	for _, box := range all {
		if isSelected(box.Name, mailbox) {
			box.Deletions = slices.DeleteFunc(box.Deletions, func(d lookup.Deletion) bool { return d.Time.Before(from) })
			selected = append(selected, box)
		}
	}
	return selected, nil
}

// Undelete brings back the messages of deletions that SelectDeletions has returned.
//
// Messages get new UIDs, because no UID is reused (P3), and lose \Deleted. It works in pieces of
// bounded size (H16), also in a suspended account, and restores nothing twice. After an error, such
// as mailstore.ErrOverQuota, the rest stays recoverable and the result counts the completed pieces.
func (w *Writer) Undelete(
	ctx context.Context, a *lookup.Account, selected []lookup.DeletedFrom,
) (done Undeleted, err error) {
	for i := range selected {
		if err := w.restoreDeletions(ctx, a, &selected[i], &done); err != nil {
			return done, err
		}
	}
	return done, nil
}

// restoreDeletions brings back the deletions of a mailbox, in pieces, and counts them in done. It
// creates the mailbox again if that was deleted too.
func (w *Writer) restoreDeletions(
	ctx context.Context, a *lookup.Account, box *lookup.DeletedFrom, done *Undeleted,
) error {
	for _, c := range splitUndelete(box.Deletions) {
		c.Mailbox = uint32(box.ID)
		if box.ID == 0 {
			create, err := buildRecreate(a, box)
			if err != nil {
				return err
			}
			c.Create = create
		}
		if err := w.undeleteInto(ctx, a, c, done); err != nil {
			return err
		}
	}
	return nil
}

// splitUndelete returns the commands that restore some deletions in order, without their destination.
// A deletion with UIDs gets commands of its own.
func splitUndelete(deletions []lookup.Deletion) (commands []*commandpb.Undelete) {
	var open *commandpb.Undelete // the last command, while it takes further deletions
	for _, d := range deletions {
		for piece := range slices.Chunk(d.UIDs, command.MaxRanges) {
			c := &commandpb.Undelete{Deletions: []uint64{uint64(d.ID)}}
			for _, r := range piece {
				c.Uids = append(c.Uids, &commandpb.UIDRange{First: uint32(r.First), Last: uint32(r.Last)})
			}
			commands = append(commands, c)
		}
		if len(d.UIDs) > 0 {
			open = nil
			continue
		}
		if open == nil || len(open.Deletions) == command.MaxDeletions {
			open = &commandpb.Undelete{}
			commands = append(commands, open)
		}
		open.Deletions = append(open.Deletions, uint64(d.ID))
	}
	return commands
}

// isSelected reports whether an Undelete of the mailbox selected covers the mailbox name. INBOX does
// not cover its inferiors.
func isSelected(name, selected string) bool {
	if selected == "" || name == selected {
		return true
	}
	return selected != lookup.Inbox && lookup.Inferior(name, selected)
}

// undeleteInto repeats an Undelete until its deletions are empty.
func (w *Writer) undeleteInto(ctx context.Context, a *lookup.Account, c *commandpb.Undelete, done *Undeleted) error {
	c.Account = uint64(a.ID())
	c.Limit = purgeLimit
	cmd := &commandpb.Command{Op: &commandpb.Command_Undelete{Undelete: c}}
	return w.proposeUntilDone(ctx, a, cmd, func(res *commandpb.Result) {
		done.Messages += int(res.Restored)
		done.Mailboxes += int(res.Created)
	})
}

// proposeUntilDone repeats an owner's command while its result has More.
func (w *Writer) proposeUntilDone(
	ctx context.Context, a *lookup.Account, c *commandpb.Command, each func(*commandpb.Result),
) error {
	if _, shared := a.Actor(); shared {
		return mailstore.ErrNotPermitted
	}
	for {
		piece, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
		res, err := w.propose(piece, a.Group(), NewOp(), c, nil)
		cancel()
		if err != nil {
			return err
		}
		each(res)
		if !res.More {
			return nil
		}
	}
}

// chooseRestoredName returns the name of the mailbox that gets a deleted mailbox's mail. That is the
// former name, unless a new mailbox has it and other users could then read the mail.
func chooseRestoredName(a *lookup.Account, former string) (string, error) {
	name := former
	for n := 1; ; n++ {
		m, err := a.Mailbox(name)
		if errors.Is(err, mailstore.ErrNoMailbox) {
			return name, nil
		}
		if err != nil {
			return "", err
		}
		users, err := listGrantees(a, m.ID)
		if err != nil {
			return "", err
		}
		if len(users) == 0 {
			return name, nil
		}
		name, err = lookup.CleanName(fmt.Sprintf("%s (restored %d)", former, n))
		if err != nil {
			name = fmt.Sprintf("Restored %d", n) // the name was too long
		}
	}
}

// buildRecreate returns the mailboxes that lead to the destination of a deleted mailbox's mail.
func buildRecreate(a *lookup.Account, box *lookup.DeletedFrom) ([]*commandpb.CreateMailbox, error) {
	name, err := chooseRestoredName(a, box.Name)
	if err != nil {
		return nil, err
	}
	use := box.SpecialUse
	if use != 0 {
		boxes, _, err := a.Mailboxes()
		if err != nil {
			return nil, err
		}
		for i := range boxes {
			use &^= boxes[i].SpecialUse
		}
	}
	var path []*commandpb.CreateMailbox
	for _, level := range append(lookup.Superiors(name), name) {
		path = append(path, &commandpb.CreateMailbox{Name: sealMailboxName(a.Keys(), level), Subscribe: true})
	}
	path[len(path)-1].SpecialUse = uint32(use)
	return path, nil
}

// PurgeDeleted ends the undelete time of all that an account has deleted so far, also in a
// suspended account. That takes effect with the first piece; the driver removes what an
// interrupted call leaves.
func (w *Writer) PurgeDeleted(ctx context.Context, a *lookup.Account) error {
	c := &commandpb.PurgeDeleted{Account: uint64(a.ID()), Limit: purgeLimit}
	cmd := &commandpb.Command{Op: &commandpb.Command_PurgeDeleted{PurgeDeleted: c}}
	return w.proposeUntilDone(ctx, a, cmd, func(*commandpb.Result) {})
}
