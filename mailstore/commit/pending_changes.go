package commit

import (
	"context"
	"errors"
	"strconv"
	"time"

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

// finishPendingChanges brings interrupted account commands to an end.
func (r *Driver) finishPendingChanges(ctx context.Context, now time.Time) error {
	// The plans are no input of the agenda, because a plan's new values change each of its accounts.
	// Only the undelete times need them, so the other work goes on if they cannot be read.
	plans, plansErr := lookup.ReadRecord[lookup.Plans](r.writer.cfg.Lookup, lookup.RecordPlans)
	inputs := strconv.FormatBool(plansErr == nil)
	err := r.agenda.VisitAccounts(ctx, now, inputs, func(ctx context.Context, p lookup.Profile) (time.Time, error) {
		if p.Status == lookup.Closed {
			return time.Time{}, nil
		}
		m, ok := r.writer.cfg.States.Mail(p.Group)
		if !ok { // this node is about to open the group
			return now, nil
		}
		return time.Time{}, r.finishAccount(ctx, m, p, plans)
	})
	return errors.Join(plansErr, err)
}

// finishAccount compares an account with its copy in the mail group m, and repairs what differs.
func (r *Driver) finishAccount(ctx context.Context, m *state.Mail, p lookup.Profile, plans lookup.Plans) error {
	w := r.writer
	row, _, err := w.readAccountRow(p.ID) // the profile of a pending sign-up does not show Opening
	if err != nil {
		return err
	}
	status := lookup.Status(row.Status)
	have, err := readAccountCopy(m, p.ID)
	if err != nil {
		return err
	}
	want := copied{
		exists:        true,
		quotaBytes:    row.QuotaBytes,
		quotaMessages: row.QuotaMessages,
		frozen:        status == lookup.Suspended,
		preserved:     row.Preserved,
	}
	if status == lookup.Opening || status == lookup.Closing || (have != want && !have.closed) {
		if err := w.finishPendingChange(ctx, p.ID); err != nil {
			return err
		}
		w.stats.finishedChanges.Add(1)
	}
	if status >= lookup.Closing || have.closed {
		return nil
	}
	return errors.Join(r.checkUndeleteTime(ctx, p, plans), r.pruneShares(ctx, p.ID))
}

// checkUndeleteTime is alignUndeleteTime, but opens no keys for a usual account whose time is right.
func (r *Driver) checkUndeleteTime(ctx context.Context, p lookup.Profile, plans lookup.Plans) error {
	have, err := r.writer.cfg.Lookup.PeekUndelete(p)
	if err != nil {
		return err
	}
	terms, err := r.writer.cfg.Lookup.RecallTerms(p)
	if errors.Is(err, mailstore.ErrDamaged) { // the sweep reports that
		r.agenda.Add(p.ID)
		return nil
	}
	if err != nil {
		return err
	}
	if plan, ok := plans[terms.Plan]; ok && plan.Undelete != terms.Copied.Undelete {
		r.agenda.Add(p.ID) // if the plan gets its former time back, the account does not change
	}
	if terms.FindAllowance(plans).Undelete == have.Keep {
		return nil
	}
	return r.writer.alignUndeleteTime(ctx, p.ID)
}

// pruneShares removes an account's obsolete share records.
func (r *Driver) pruneShares(ctx context.Context, id mailstore.AccountID) error {
	whom, err := r.writer.cfg.Lookup.SharesOf(id)
	if err != nil || len(whom) == 0 {
		return err
	}
	a, err := r.writer.cfg.Lookup.Open(ctx, id)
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
	quotaBytes, quotaMessages         uint64
	exists, frozen, closed, preserved bool
}

// readAccountCopy returns what a mail group has copied from an account.
func readAccountCopy(m *state.Mail, id mailstore.AccountID) (_ copied, err error) {
	rd := m.Read()
	defer func() { err = errors.Join(err, rd.Close()) }()
	row, exists, err := rd.Account(id)
	if err != nil {
		return copied{}, err
	}
	preservation, err := rd.Preservation(id)
	if err != nil {
		return copied{}, err
	}
	return copied{row.QuotaBytes, row.QuotaMessages, exists, row.Frozen, row.Closed, preservation.Active}, nil
}
