package state

import (
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Constants of the outbound queue. Changing one needs a new feature level.
const (
	dayMillis  = 24 * 60 * 60 * 1000
	historyAge = 14 * dayMillis // how long after its submission a finished entry is kept
	purgeSlack = 60 * 60 * 1000

	// maxLost is the number of consecutive attempts without a result after which an
	// entry is held. A message that crashes its sender would otherwise stop every node.
	maxLost = 3
)

// entry is a row with the hash that it has in the batch.
type entry struct {
	*EntryRow
	at machine.Sum
}

// readEntry returns an entry of the queue, or nil.
func (m *Mail) readEntry(t *machine.Tx, id []byte) (e *entry, err error) {
	key := m.IDKey(nil, tabQueue, id)
	_, err = t.Get(key, func(v []byte) (err error) {
		e = &entry{at: t.Hash(key, v)}
		e.EntryRow, err = decodeEntry(key, v)
		return err
	})
	return e, err
}

// putEntry writes an entry. If no recipient is pending, it moves the entry to the
// history, which destroys its key and releases its body.
func (m *Mail) putEntry(t *machine.Tx, e *entry) error {
	if err := m.countWaiting(t, e.EntryRow); err != nil {
		return err
	}
	key := m.IDKey(nil, tabQueue, e.ID[:])
	if !e.hasPending() {
		if err := m.retireEntry(t, key, e); err != nil {
			return err
		}
		key = m.IDKey(key[:0], tabSent, e.ID[:])
	}
	m.queued = append(m.queued, e.Schedule)
	t.Value = e.encode(t.Value[:0])
	_, err := t.Put(key, e.at, t.Value)
	return err
}

// retireEntry removes a finished entry, which is stored under key, from the queue and from its
// sender's sums. The caller writes it to the history.
func (m *Mail) retireEntry(t *machine.Tx, key []byte, e *entry) error {
	s, err := m.readSender(t, e.Account)
	if err != nil {
		return err
	}
	s.Entries--
	s.Bytes -= uint64(e.Size)
	if err := s.put(t); err != nil {
		return err
	}
	if err := m.unrefBody(t, e.Body.ID); err != nil {
		return err
	}
	if err := t.Delete(key, e.at); err != nil {
		return err
	}
	e.at = machine.Absent
	e.Done = true
	e.Sending = false
	e.HasPermit = false
	e.Hold = mailstore.NotHeld
	e.Due = m.EntryTime()
	return nil
}

// enqueue adds the entries of one message to the queue, as far as the account's limits allow.
func (m *Mail) enqueue(t *machine.Tx, c *pb.Enqueue) (*pb.Result, error) {
	_, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	// A suspended account still gets its warnings, because a restriction never blocks its own
	// notice (H28).
	warnsSuspended := code == pb.Code_NOT_PERMITTED && c.Cause == pb.Enqueue_WARNING
	if code != pb.Code_OK && !warnsSuspended {
		return machine.Code(code), nil
	}
	// A handoff may repeat the command after its operation id has expired.
	repeated, err := m.wasEnqueued(t, c)
	if err != nil {
		return nil, err
	}
	if repeated {
		return machine.Code(pb.Code_OK), nil
	}

	s, err := m.readSender(t, mailstore.AccountID(c.Account))
	if err != nil {
		return nil, err
	}
	rows := s.buildRows(c)
	if len(rows) == 0 {
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	rows, err = m.keepFitting(t, s, c, rows)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return machine.Code(pb.Code_OVER_QUOTA), nil
	}
	res, err := m.applyLimits(t, s, c, rows)
	if err != nil {
		return nil, err
	}
	if res.Code != pb.Code_OK {
		return res, s.put(t)
	}
	res.LeftOut = isAnyLeftOut(c, rows)
	return res, m.addEntries(t, s, c, rows)
}

// wasEnqueued reports whether an entry of a message is in the queue or its history.
func (m *Mail) wasEnqueued(t *machine.Tx, c *pb.Enqueue) (bool, error) {
	for _, e := range c.Entries {
		for _, tab := range []byte{tabQueue, tabSent} {
			found, err := t.Get(m.IDKey(nil, tab, e.Id), nil)
			if err != nil || found {
				return found, err
			}
		}
	}
	return false, nil
}

// isAnyLeftOut reports whether a recipient of a message is not pending in its new entries.
func isAnyLeftOut(c *pb.Enqueue, rows []EntryRow) bool {
	if len(rows) < len(c.Entries) {
		return true
	}
	for i := range rows {
		for _, to := range rows[i].Recipients {
			if to.Status != mailstore.Pending {
				return true
			}
		}
	}
	return false
}

// addEntries writes s and the new entries of a message. One without a pending recipient goes
// straight to the history, so that its targets do not count as new again.
func (m *Mail) addEntries(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) error {
	s.Entries += uint32(len(rows))
	s.Bytes += uint64(len(rows)) * uint64(c.Size)
	if err := s.put(t); err != nil {
		return err
	}
	for i := range rows {
		e := &rows[i]
		e.Created = m.EntryTime()
		e.Due = m.EntryTime()
		e.Node = cluster.NodeID(c.Node)
		if c.Pass {
			e.Passes = 1
		}
		if !c.Forward {
			e.Due += uint64(s.Delay) * 1000
		}
		if err := m.refBody(t, e.Body.ID, c.BodySize); err != nil {
			return err
		}
	}
	if err := m.traceQueued(t, c, rows); err != nil {
		return err
	}
	for i := range rows {
		if err := m.putEntry(t, &entry{EntryRow: &rows[i]}); err != nil {
			return err
		}
	}
	return nil
}

// buildRows returns the entries of a message. A target to which forwarding has stopped is
// failed from the start, and an entry without another recipient is left out.
func (s *sender) buildRows(c *pb.Enqueue) (rows []EntryRow) {
	canBeStopped := c.Forward && !c.Automatic && c.Cause != pb.Enqueue_WARNING
	for _, e := range c.Entries {
		row := EntryRow{
			Schedule: mailstore.Schedule{ID: mailstore.EntryID(e.Id), Account: s.account},
			Forward:  c.Forward,
			Cause:    c.Cause,
			Body:     cluster.BodyRef{ID: mailstore.BodyID(c.Body), Size: c.BodySize},
			Size:     c.Size,
			Key:      e.Key,
			Envelope: e.Envelope,
		}
		if e.Exempt {
			row.Cause = pb.Enqueue_EXEMPT
		}
		for _, h := range e.Recipients {
			to := EntryRecipient{Hash: mailstore.Hash(h)}
			if canBeStopped && s.ForwardingOff(&to.Hash) {
				to.Status = mailstore.Failed
			}
			row.Recipients = append(row.Recipients, to)
		}
		if row.hasPending() {
			rows = append(rows, row)
		}
	}
	return rows
}

// changeEntries calls change for the entries of an account, or of all accounts if a is 0,
// and writes them.
func (m *Mail) changeEntries(t *machine.Tx, a mailstore.AccountID, change func(*entry)) error {
	return t.Scan(m.TableKey(nil, tabQueue), func(k, v []byte) (bool, error) {
		row, err := decodeEntry(k, v)
		if err != nil {
			return false, err
		}
		if a != 0 && row.Account != a {
			return true, nil
		}
		e := &entry{row, t.Hash(k, v)}
		change(e)
		return true, m.putEntry(t, e)
	})
}

// holdAll holds the entries of an account, or of all accounts if a is 0. The account's state holds
// no warning of the provider, because a restriction never blocks its own notice (H28).
func (m *Mail) holdAll(t *machine.Tx, a mailstore.AccountID, why mailstore.Hold) error {
	return m.changeEntries(t, a, func(e *entry) {
		isExempt := e.Cause == pb.Enqueue_WARNING && why != mailstore.HoldRestored
		if e.Hold == mailstore.NotHeld && !isExempt {
			e.Hold = why
		}
		if why == mailstore.HoldRestored && e.Sending {
			// No node of the former cluster can finish its attempt.
			e.Sending = false
			e.HasPermit = false
			e.Due = m.EntryTime()
		}
	})
}

// closeSender drops the entries of a closed account, whose keys are about to go.
func (m *Mail) closeSender(t *machine.Tx, a mailstore.AccountID) error {
	s, err := m.readSender(t, a)
	if err != nil || s.at == machine.Absent {
		return err
	}
	if err := m.changeEntries(t, a, (*entry).failPending); err != nil {
		return err
	}
	s, err = m.readSender(t, a)
	if err != nil {
		return err
	}
	return t.Delete(s.key, s.at)
}

// failPending fails the pending recipients without a reply.
func (e *EntryRow) failPending() {
	for i := range e.Recipients {
		if r := &e.Recipients[i]; r.Status == mailstore.Pending {
			r.Status = mailstore.Failed
			r.Reply = nil
		}
	}
}

// beginAttempt starts an attempt to send an entry that is due. After maxLost attempts without a
// result, it holds the entry instead.
func (m *Mail) beginAttempt(t *machine.Tx, c *pb.Begin) (*pb.Result, error) {
	e, err := m.readEntry(t, c.Id)
	if err != nil {
		return nil, err
	}
	if e == nil {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	res := &pb.Result{Code: pb.Code_CONFLICT, Time: m.EntryTime()}
	if e.Hold != mailstore.NotHeld || e.Due > m.EntryTime() {
		return res, nil
	}
	if e.Sending {
		e.Lost++
	}
	e.HasPermit = false
	e.Sending = e.Lost < maxLost
	if !e.Sending {
		// This is a change, so the code is OK; attempt 0 means that none began.
		e.Hold = mailstore.HoldCrashed
	} else {
		e.Attempts++
		e.Node = cluster.NodeID(c.Node)
		e.Due = m.EntryTime() + c.Wait
		e.Urgent = false
		res.Attempt = e.Attempts
	}
	res.Code = pb.Code_OK
	return res, m.putEntry(t, e)
}

// issuePermit is the only guard against a second delivery (P10). Begin refuses an entry
// that is not due, so no other attempt starts while the permit lasts.
func (m *Mail) issuePermit(t *machine.Tx, c *pb.Claim) (*pb.Result, error) {
	e, err := m.readEntry(t, c.Id)
	if err != nil {
		return nil, err
	}
	if e == nil {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if !e.Sending || e.Attempts != c.Attempt || e.Hold != mailstore.NotHeld {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	if c.Renew && e.HasPermit {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	e.HasPermit = !c.Renew
	e.Due = m.EntryTime() + c.Wait
	return machine.Code(pb.Code_OK), m.putEntry(t, e)
}

// mayBeSending reports whether the final dot may be on its way.
func (m *Mail) mayBeSending(e *entry) bool { return e.HasPermit && e.Due > m.EntryTime() }

// finishAttempt records the results of an attempt, and schedules the next one. Attempt 0 stands for
// the operator, who is refused during a permit.
func (m *Mail) finishAttempt(t *machine.Tx, c *pb.Finish) (*pb.Result, error) {
	e, err := m.readEntry(t, c.Id)
	if err != nil {
		return nil, err
	}
	if e == nil {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if code := m.checkFinish(e, c); code != pb.Code_OK {
		return machine.Code(code), nil
	}

	current := c.Attempt == 0 || (c.Attempt == e.Attempts && e.Sending)
	decided, err := m.recordReplies(t, e, c, current)
	if err != nil {
		return nil, err
	}
	if !current {
		return m.finishOldAttempt(t, e, decided)
	}

	if err := m.finishCurrentAttempt(t, e, c); err != nil {
		return nil, err
	}

	if c.Attempt == 0 || c.Neutral {
		return machine.Code(pb.Code_OK), nil
	}
	anyRefused := slices.ContainsFunc(decided, (*pb.Finish_Recipient).GetRefused)
	if !e.Forward && !anyRefused {
		return machine.Code(pb.Code_OK), nil
	}
	return m.countResults(t, e, c, decided)
}

// checkFinish refuses results for a recipient or an attempt that an entry does not have, and those
// of the operator during a permit.
func (m *Mail) checkFinish(e *entry, c *pb.Finish) pb.Code {
	for _, r := range c.Recipients {
		if int(r.Index) >= len(e.Recipients) {
			return pb.Code_INVALID
		}
	}
	if c.Attempt > e.Attempts {
		return pb.Code_CONFLICT
	}
	if c.Attempt == 0 && m.mayBeSending(e) {
		return pb.Code_CONFLICT
	}
	return pb.Code_OK
}

// recordReplies sets the results of pending recipients, and returns those that are no longer
// pending. Of an attempt that is not the current one, only deliveries count.
func (m *Mail) recordReplies(t *machine.Tx, e *entry, c *pb.Finish, current bool) ([]*pb.Finish_Recipient, error) {
	var decided []*pb.Finish_Recipient
	for _, r := range c.Recipients {
		to := &e.Recipients[r.Index]
		status := mailstore.SendStatus(r.Status)
		counts := current || status == mailstore.Delivered
		if to.Status != mailstore.Pending || !counts {
			continue
		}
		to.Status = status
		to.Reply = r.Reply
		if status != mailstore.Pending {
			decided = append(decided, r)
		}
		if err := m.putTrace(t, &TraceRow{Account: e.Account, Ring: mailstore.RingSent, Sealed: r.Trace}); err != nil {
			return nil, err
		}
	}
	return decided, nil
}

// finishCurrentAttempt schedules an entry's next attempt, delivers the notice to its sender, if
// there is one, and writes the entry.
func (m *Mail) finishCurrentAttempt(t *machine.Tx, e *entry, c *pb.Finish) error {
	e.Sending = false
	e.HasPermit = false
	e.Lost = 0
	e.Due = m.EntryTime() + c.Wait
	e.Noticed = e.Noticed || c.Delayed
	if c.Pass {
		e.Passes++
	} else {
		e.Passes = 0
	}
	if c.Notice != nil {
		notice := &pb.Deliver_To{Account: uint64(e.Account), Message: c.Notice, Trace: c.NoticeTrace}
		var stored pb.Stored
		if err := m.deliverTo(t, notice, &stored); err != nil {
			return err
		}
	}
	return m.putEntry(t, e)
}

// finishOldAttempt writes an entry after the late result of an attempt that is no longer current.
func (m *Mail) finishOldAttempt(t *machine.Tx, e *entry, delivered []*pb.Finish_Recipient) (*pb.Result, error) {
	if len(delivered) == 0 {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	if e.Sending && !e.HasPermit {
		// The newer attempt still names the delivered recipients, so end it.
		e.Sending = false
		e.Lost = 0
		e.Due = m.EntryTime()
	}
	return machine.Code(pb.Code_OK), m.putEntry(t, e)
}

// changeQueue holds, releases, tries or drops entries for the operator. The result's Version
// counts the entries that changed.
func (m *Mail) changeQueue(t *machine.Tx, c *pb.ChangeQueue) (*pb.Result, error) {
	res := &pb.Result{}
	for _, id := range c.Ids {
		e, err := m.readEntry(t, id)
		if err != nil {
			return nil, err
		}
		if e == nil {
			continue
		}
		changed := m.applyQueueAction(e, c.Action)
		if !changed {
			continue
		}
		res.Version++
		if err := m.putEntry(t, e); err != nil {
			return nil, err
		}
	}
	return res, nil
}

// applyQueueAction changes an entry as the operator asks, unless its state rules that out.
func (m *Mail) applyQueueAction(e *entry, action pb.ChangeQueue_Action) (changed bool) {
	held := e.Hold != mailstore.NotHeld
	switch {
	case action == pb.ChangeQueue_HOLD && !held:
		e.Hold = mailstore.HoldOperator
	case action == pb.ChangeQueue_RELEASE && held:
		e.Hold = mailstore.NotHeld
		e.Released = m.EntryTime()
		m.makeUrgent(e)
	case action == pb.ChangeQueue_TRY && !held && !e.Sending:
		m.makeUrgent(e)
	case action == pb.ChangeQueue_DROP && !m.mayBeSending(e):
		e.failPending()
	default:
		return false
	}
	return true
}

// makeUrgent marks an entry as urgent. It is due at once, unless an attempt is under way.
func (m *Mail) makeUrgent(e *entry) {
	e.Lost = 0
	e.Passes = 0
	e.Urgent = true
	if !e.Sending {
		e.Due = m.EntryTime()
	}
}

// setSending changes an account's sending delay, freezes or thaws its sending, or resumes its
// forwarding.
func (m *Mail) setSending(t *machine.Tx, c *pb.SetSending) (*pb.Result, error) {
	a, err := m.loadAccount(t, mailstore.AccountID(c.Account))
	if err != nil {
		return nil, err
	}
	if a == nil || a.Closed {
		return machine.Code(pb.Code_NO_ACCOUNT), nil
	}
	s, err := m.readSender(t, a.ID)
	if err != nil {
		return nil, err
	}
	if c.Delay != nil {
		s.Delay = *c.Delay
	}
	if c.ResumeForwarding {
		s.Targets = nil
	}
	if c.GetFrozen() {
		if err := m.freezeSender(t, s, mailstore.HoldOperator); err != nil {
			return nil, err
		}
	} else if c.Frozen != nil {
		s.Frozen = mailstore.NotHeld
		s.resetCounters()
	}
	return machine.Code(pb.Code_OK), s.put(t)
}

// purgeSent removes up to limit expired entries from the history.
func (m *Mail) purgeSent(t *machine.Tx, limit int) (n int, err error) {
	err = t.Scan(m.TableKey(nil, tabSent), func(k, v []byte) (bool, error) {
		e, err := decodeEntry(k, v)
		if err != nil {
			return false, err
		}
		if n == limit || e.Created+historyAge > m.EntryTime() {
			return false, nil
		}
		n++
		if err := m.forgetRecipients(t, e); err != nil {
			return false, err
		}
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	return n, err
}

// forgetRecipients takes an expired entry out of the counts of its recipients.
func (m *Mail) forgetRecipients(t *machine.Tx, e *EntryRow) error {
	if e.Forward && !e.hasTargets() {
		return nil
	}
	forget := func(k *knownRow) { k.entries-- }
	if e.hasTargets() {
		forget = func(k *knownRow) { k.forwards-- }
	}
	for _, to := range e.Recipients {
		if err := m.changeKnown(t, e.Account, to.Hash, forget); err != nil {
			return err
		}
	}
	return nil
}
