package commit

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/job"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/directory"
)

// finishPendingChange completes, in both groups, the change that an account's directory row
// records. Any node may repeat any step, and a late repeat undoes nothing: a closed
// account stays closed.
func (w *Writer) finishPendingChange(ctx context.Context, id mailstore.AccountID) error {
	row, ok, err := w.readAccountRow(id)
	if err != nil {
		return err
	}
	if !ok {
		return mailstore.ErrNoAccount
	}
	switch lookup.Status(row.Status) {
	case lookup.Opening:
		return w.finishOpening(ctx, &row)
	case lookup.Active, lookup.Suspended:
		if err := w.finishUpdate(ctx, &row); err != nil {
			return err
		}
		if err := w.copyPreservation(ctx, &row); err != nil {
			return err
		}
		return w.copyUndeleteTime(ctx, id)
	case lookup.Closing:
		return w.finishClosing(ctx, &row)
	}
	return nil
}

// readAccountRow returns an account's row in this node's directory, and reports whether there is one.
func (w *Writer) readAccountRow(id mailstore.AccountID) (row directory.AccountRow, ok bool, err error) {
	r := w.cfg.Directory.Read()
	defer func() { err = errors.Join(err, r.Close()) }()
	return r.Account(id)
}

func (w *Writer) finishOpening(ctx context.Context, row *directory.AccountRow) error {
	if err := w.openInGroup(ctx, row); err != nil {
		return err
	}
	if err := w.alignUndeleteTime(ctx, row.ID); err != nil {
		return err
	}
	err := w.changeStatus(ctx, row.ID, commandpb.AccountStatus_ACTIVE, commandpb.AccountStatus_OPENING)
	if errors.Is(err, mailstore.ErrConflict) || errors.Is(err, mailstore.ErrNoAccount) {
		return nil // another caller has already passed this step
	}
	return err
}

// openInGroup creates an account, with its first mailboxes, in its mail group.
func (w *Writer) openInGroup(ctx context.Context, row *directory.AccountRow) error {
	a, err := w.cfg.Lookup.Open(ctx, row.ID)
	if err != nil {
		return err
	}
	c := &commandpb.OpenAccount{Account: uint64(row.ID), QuotaBytes: row.QuotaBytes, QuotaMessages: row.QuotaMessages}
	for _, m := range firstMailboxes {
		c.Mailboxes = append(c.Mailboxes, &commandpb.CreateMailbox{
			Name:       sealMailboxName(a.Keys(), m.name),
			SpecialUse: uint32(m.use),
			Subscribe:  true,
		})
	}
	cmd := &commandpb.Command{Op: &commandpb.Command_OpenAccount{OpenAccount: c}}
	_, err = w.propose(ctx, row.Group, NewOp(), cmd, nil)
	return err
}

// updateInGroup copies quota and suspension into the mail group, which decides
// by its own rows alone (R15).
func (w *Writer) updateInGroup(ctx context.Context, row *directory.AccountRow) error {
	frozen := lookup.Status(row.Status) == lookup.Suspended
	c := &commandpb.UpdateAccount{
		Account:       uint64(row.ID),
		QuotaBytes:    &row.QuotaBytes,
		QuotaMessages: &row.QuotaMessages,
		Frozen:        &frozen,
	}
	cmd := &commandpb.Command{Op: &commandpb.Command_UpdateAccount{UpdateAccount: c}}
	_, err := w.propose(ctx, row.Group, NewOp(), cmd, nil)
	if !errors.Is(err, mailstore.ErrNoAccount) {
		return err
	}
	// The account is missing only after a recovery from a node that had less of the mail group
	// than of the directory.
	if err := w.openInGroup(ctx, row); err != nil {
		return err
	}
	_, err = w.propose(ctx, row.Group, NewOp(), cmd, nil)
	return err
}

// finishUpdate brings the mail group up to date with the row of an account that is open.
func (w *Writer) finishUpdate(ctx context.Context, row *directory.AccountRow) error {
	if err := w.updateInGroup(ctx, row); err != nil {
		return err
	}
	// Concurrent changes, possibly from different nodes, may reach the mail group out of
	// order. Repeat if the directory has changed since it was read.
	if err := w.cfg.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	now, ok, err := w.readAccountRow(row.ID)
	if err != nil {
		return err
	}
	changed := now.Status != row.Status || now.QuotaBytes != row.QuotaBytes || now.QuotaMessages != row.QuotaMessages
	if ok && changed {
		return w.finishPendingChange(ctx, row.ID)
	}
	return nil
}

func (w *Writer) finishClosing(ctx context.Context, row *directory.AccountRow) error {
	id := uint64(row.ID)
	closing := &commandpb.Command{Op: &commandpb.Command_CloseAccount{CloseAccount: &commandpb.CloseAccount{Account: id}}}
	// An account that its group never heard of leaves a tombstone there too,
	// for an OpenAccount that comes late.
	if _, err := w.propose(ctx, row.Group, NewOp(), closing, nil); err != nil {
		return err
	}
	// Revoke its rights in other accounts while the directory still lists the shares.
	if err := w.revokeAll(ctx, row.ID); err != nil {
		return err
	}
	shred := &commandpb.Command{Op: &commandpb.Command_ShredAccount{ShredAccount: &commandpb.ShredAccount{Id: id}}}
	if _, err := w.proposeToDirectory(ctx, shred); err != nil {
		return err
	}
	w.cfg.Lookup.Forget(row.ID)
	w.Wake() // there is something to purge
	return w.changeStatus(ctx, row.ID, commandpb.AccountStatus_CLOSED, commandpb.AccountStatus_CLOSING)
}

// finishPendingChanges brings interrupted account commands to an end. With all, it compares
// every account with its mail group.
func (r *Driver) finishPendingChanges(ctx context.Context, all bool) error {
	work, err := r.findAccountWork(ctx, all)
	if err != nil {
		return err
	}
	accounts := job.NewBatch(ctx, "account", accountLimit)
	for _, id := range work.unfinished {
		isFinished := accounts.Do(id, func(ctx context.Context) error { return r.writer.finishPendingChange(ctx, id) })
		if isFinished {
			r.writer.stats.finishedChanges.Add(1)
		}
	}
	for _, id := range work.open {
		accounts.Do(id, func(ctx context.Context) error { return r.writer.alignUndeleteTime(ctx, id) })
	}
	for _, id := range work.sharing {
		accounts.Do(id, func(ctx context.Context) error { return r.pruneShares(ctx, id) })
	}
	return accounts.Err()
}

// accountWork lists the accounts that the driver must look at.
type accountWork struct {
	unfinished []mailstore.AccountID // their mail group is behind the directory
	open       []mailstore.AccountID // their undelete time is to be compared
	sharing    []mailstore.AccountID // their records of shares may be obsolete
}

// findAccountWork finds the accounts that are being opened or closed. With all, it also compares
// every other account with its mail group.
func (r *Driver) findAccountWork(ctx context.Context, all bool) (work accountWork, err error) {
	rd := r.writer.cfg.Directory.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	var owners map[mailstore.AccountID]bool
	if all {
		owners, err = rd.Owners()
		if err != nil {
			return accountWork{}, fmt.Errorf("list the accounts that share mailboxes: %w", err)
		}
	}

	copiesByGroup := map[cluster.GroupID]map[mailstore.AccountID]copied{}
	err = rd.Accounts(func(row *directory.AccountRow) (err error) {
		status := lookup.Status(row.Status)
		if status == lookup.Opening || status == lookup.Closing {
			work.unfinished = append(work.unfinished, row.ID)
		}
		inUse := status == lookup.Active || status == lookup.Suspended
		if !all || !inUse {
			return ctx.Err()
		}
		copies, ok := copiesByGroup[row.Group]
		if !ok {
			copies, err = r.readAccountCopies(row.Group)
			if err != nil {
				return fmt.Errorf("read the accounts of group %v: %w", row.Group, err)
			}
			copiesByGroup[row.Group] = copies
		}
		work.compareAccount(row, copies)
		if owners[row.ID] {
			work.sharing = append(work.sharing, row.ID)
		}
		return ctx.Err()
	})
	return work, err
}

// compareAccount adds the work that follows from comparing an account's row with the copies in its
// mail group. These are nil if this node does not have the group.
func (work *accountWork) compareAccount(row *directory.AccountRow, copies map[mailstore.AccountID]copied) {
	have, known := copies[row.ID]
	if copies == nil || have.closed {
		return
	}
	want := copied{
		quotaBytes:    row.QuotaBytes,
		quotaMessages: row.QuotaMessages,
		frozen:        lookup.Status(row.Status) == lookup.Suspended,
		preserved:     row.Preserved,
	}
	if !known || have != want {
		work.unfinished = append(work.unfinished, row.ID)
	}
	if known {
		work.open = append(work.open, row.ID)
	}
}

// pruneShares removes an account's obsolete share records.
func (r *Driver) pruneShares(ctx context.Context, id mailstore.AccountID) error {
	a, err := r.writer.cfg.Lookup.Open(ctx, id)
	if err != nil {
		return err
	}
	whom, err := r.writer.cfg.Lookup.SharesOf(id)
	if err != nil {
		return err
	}
	for _, who := range whom {
		granted, err := a.Grants(a.Keys().IdentifierHash(who))
		if err != nil {
			return err
		}
		if granted {
			continue
		}
		if err := r.writer.settleShare(ctx, a, who); err != nil {
			return err
		}
	}
	return nil
}

// copied holds the values that a mail group copies from an account in the directory.
type copied struct {
	quotaBytes, quotaMessages uint64
	frozen, closed, preserved bool
}

// readAccountCopies reads all accounts of a mail group in one scan, which is much faster than a
// lookup for each. It returns nil if this node does not have the group.
func (r *Driver) readAccountCopies(g cluster.GroupID) (map[mailstore.AccountID]copied, error) {
	m, ok := r.writer.cfg.Mail(g)
	if !ok {
		return nil, nil
	}
	rd := m.Read()
	out := map[mailstore.AccountID]copied{}
	preservations, err := rd.Preservations()
	if err != nil {
		return nil, errors.Join(err, rd.Close())
	}
	err = rd.Accounts(func(a *state.AccountRow) error {
		out[a.ID] = copied{a.QuotaBytes, a.QuotaMessages, a.Frozen, a.Closed, preservations[a.ID].Active}
		return nil
	})
	return out, errors.Join(err, rd.Close())
}
