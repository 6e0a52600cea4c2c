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

// queueEntry returns an entry of the queue, or nil.
func (m *Mail) queueEntry(t *machine.Tx, id []byte) (e *entry, err error) {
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
		s, err := m.senderRow(t, e.Account)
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
		e.Done, e.Sending, e.Claimed, e.Hold, e.Due = true, false, false, mailstore.NotHeld, m.EntryTime()
		key, e.at = m.IDKey(key[:0], tabSent, e.ID[:]), machine.Absent
	}
	m.queued = append(m.queued, e.Schedule)
	t.Value = e.encode(t.Value[:0])
	_, err := t.Put(key, e.at, t.Value)
	return err
}

func (m *Mail) enqueue(t *machine.Tx, c *pb.Enqueue) (*pb.Result, error) {
	_, cd, err := m.activeAccount(t, c.Account)
	// A suspended account still gets its warnings (H28).
	if err != nil || (cd != pb.Code_OK && (cd != pb.Code_NOT_PERMITTED || c.Cause != pb.Enqueue_WARNING)) {
		return machine.Code(cd), err
	}
	account := mailstore.AccountID(c.Account)
	for _, e := range c.Entries {
		for _, tab := range []byte{tabQueue, tabSent} {
			// A handoff may repeat the command after its operation id has expired.
			if found, err := t.Get(m.IDKey(nil, tab, e.Id), nil); err != nil || found {
				return machine.Code(pb.Code_OK), err
			}
		}
	}
	s, err := m.senderRow(t, account)
	if err != nil {
		return nil, err
	}
	rows := s.buildRows(c)
	if len(rows) == 0 {
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	rows, err = m.keepFitting(t, s, c, rows)
	if err != nil || len(rows) == 0 {
		return machine.Code(pb.Code_OVER_QUOTA), err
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

// isAnyLeftOut reports whether a recipient of a message is not pending in its new entries.
func isAnyLeftOut(c *pb.Enqueue, rows []EntryRow) bool {
	return len(rows) < len(c.Entries) || slices.ContainsFunc(rows, func(e EntryRow) bool {
		return slices.ContainsFunc(e.Recipients, func(to EntryRecipient) bool { return to.Status != mailstore.Pending })
	})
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
		e.Created, e.Due, e.Node = m.EntryTime(), m.EntryTime(), cluster.NodeID(c.Node)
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
			if c.Forward && !c.Automatic && c.Cause != pb.Enqueue_WARNING && s.ForwardingOff(&to.Hash) {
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

// eachEntry calls change for the entries of an account, or of all accounts if a is 0,
// and writes them.
func (m *Mail) eachEntry(t *machine.Tx, a mailstore.AccountID, change func(*entry)) error {
	return t.Scan(m.TableKey(nil, tabQueue), func(k, v []byte) (bool, error) {
		row, err := decodeEntry(k, v)
		if err != nil || (a != 0 && row.Account != a) {
			return true, err
		}
		e := &entry{row, t.Hash(k, v)}
		change(e)
		return true, m.putEntry(t, e)
	})
}

// holdAll holds the entries of an account, or of all accounts if a is 0. The account's state holds
// no warning of the provider (H28).
func (m *Mail) holdAll(t *machine.Tx, a mailstore.AccountID, why mailstore.Hold) error {
	return m.eachEntry(t, a, func(e *entry) {
		if e.Hold == mailstore.NotHeld && (e.Cause != pb.Enqueue_WARNING || why == mailstore.HoldRestored) {
			e.Hold = why
		}
		if why == mailstore.HoldRestored && e.Sending {
			// No node of the former cluster can finish its attempt.
			e.Sending, e.Claimed, e.Due = false, false, m.EntryTime()
		}
	})
}

// closeSender drops the entries of a closed account, whose keys are about to go.
func (m *Mail) closeSender(t *machine.Tx, a mailstore.AccountID) error {
	s, err := m.senderRow(t, a)
	if err != nil || s.at == machine.Absent {
		return err
	}
	if err := m.eachEntry(t, a, (*entry).failPending); err != nil {
		return err
	}
	s, err = m.senderRow(t, a)
	if err != nil {
		return err
	}
	return t.Delete(s.key, s.at)
}

// failPending fails the pending recipients without a reply.
func (e *EntryRow) failPending() {
	for i := range e.Recipients {
		if r := &e.Recipients[i]; r.Status == mailstore.Pending {
			r.Status, r.Reply = mailstore.Failed, nil
		}
	}
}

func (m *Mail) beginAttempt(t *machine.Tx, c *pb.Begin) (*pb.Result, error) {
	e, err := m.queueEntry(t, c.Id)
	if err != nil || e == nil {
		return machine.Code(pb.Code_NO_SUCH), err
	}
	res := &pb.Result{Code: pb.Code_CONFLICT, Time: m.EntryTime()}
	if e.Hold != mailstore.NotHeld || e.Due > m.EntryTime() {
		return res, nil
	}
	if e.Sending {
		e.Lost++
	}
	e.Claimed, e.Sending = false, e.Lost < maxLost
	if !e.Sending {
		// This is a change, so the code is OK; attempt 0 means that none began.
		e.Hold = mailstore.HoldCrashed
	} else {
		e.Attempts++
		e.Node, e.Due, e.Urgent = cluster.NodeID(c.Node), m.EntryTime()+c.Wait, false
		res.Attempt = e.Attempts
	}
	res.Code = pb.Code_OK
	return res, m.putEntry(t, e)
}

// claimAttempt is the only guard against a second delivery (P10). Begin refuses an entry
// that is not due, so no other attempt starts while the claim lasts.
func (m *Mail) claimAttempt(t *machine.Tx, c *pb.Claim) (*pb.Result, error) {
	e, err := m.queueEntry(t, c.Id)
	if err != nil || e == nil {
		return machine.Code(pb.Code_NO_SUCH), err
	}
	if !e.Sending || e.Attempts != c.Attempt || e.Hold != mailstore.NotHeld || (c.Renew && e.Claimed) {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	e.Claimed, e.Due = !c.Renew, m.EntryTime()+c.Wait
	return machine.Code(pb.Code_OK), m.putEntry(t, e)
}

// mayBeSending reports whether the final dot may be on its way.
func (m *Mail) mayBeSending(e *entry) bool { return e.Claimed && e.Due > m.EntryTime() }

func (m *Mail) finishAttempt(t *machine.Tx, c *pb.Finish) (*pb.Result, error) {
	e, err := m.queueEntry(t, c.Id)
	switch {
	case err != nil || e == nil:
		return machine.Code(pb.Code_NO_SUCH), err
	case slices.ContainsFunc(c.Recipients, func(r *pb.Finish_Recipient) bool { return int(r.Index) >= len(e.Recipients) }):
		return machine.Code(pb.Code_INVALID), nil
	case c.Attempt > e.Attempts, c.Attempt == 0 && m.mayBeSending(e):
		return machine.Code(pb.Code_CONFLICT), nil
	}
	current := c.Attempt == 0 || (c.Attempt == e.Attempts && e.Sending)
	var decided []*pb.Finish_Recipient
	for _, r := range c.Recipients {
		to := &e.Recipients[r.Index]
		status := mailstore.SendStatus(r.Status)
		if to.Status == mailstore.Pending && (current || status == mailstore.Delivered) {
			to.Status, to.Reply = status, r.Reply
			if status != mailstore.Pending {
				decided = append(decided, r)
			}
			if err := m.putTrace(t, &TraceRow{Account: e.Account, Ring: mailstore.RingSent, Sealed: r.Trace}); err != nil {
				return nil, err
			}
		}
	}
	if !current {
		if len(decided) == 0 {
			return machine.Code(pb.Code_CONFLICT), nil
		}
		if e.Sending && !e.Claimed {
			// The newer attempt still names the delivered recipients, so end it.
			e.Sending, e.Lost, e.Due = false, 0, m.EntryTime()
		}
		return machine.Code(pb.Code_OK), m.putEntry(t, e)
	}
	e.Sending, e.Claimed, e.Lost, e.Due, e.Noticed = false, false, 0, m.EntryTime()+c.Wait, e.Noticed || c.Delayed
	e.Passes++
	if !c.Pass {
		e.Passes = 0
	}
	if c.Notice != nil {
		var stored pb.Stored
		if err := m.deliverTo(t, &pb.Deliver_To{Account: uint64(e.Account), Message: c.Notice, Trace: c.NoticeTrace}, &stored); err != nil {
			return nil, err
		}
	}
	if err := m.putEntry(t, e); err != nil {
		return nil, err
	}
	if c.Attempt == 0 || c.Neutral || (!e.Forward && !slices.ContainsFunc(decided, (*pb.Finish_Recipient).GetRefused)) {
		return machine.Code(pb.Code_OK), nil
	}
	return m.countResults(t, e, c, decided)
}

func (m *Mail) changeQueue(t *machine.Tx, c *pb.ChangeQueue) (*pb.Result, error) {
	res := &pb.Result{}
	for _, id := range c.Ids {
		e, err := m.queueEntry(t, id)
		if err != nil {
			return nil, err
		}
		if e == nil {
			continue
		}
		held := e.Hold != mailstore.NotHeld
		switch {
		case c.Action == pb.ChangeQueue_HOLD && !held:
			e.Hold = mailstore.HoldOperator
		case c.Action == pb.ChangeQueue_RELEASE && held, c.Action == pb.ChangeQueue_TRY && !held && !e.Sending:
			if held {
				e.Released = m.EntryTime()
			}
			e.Hold = mailstore.NotHeld
			e.Lost = 0
			e.Passes = 0
			e.Urgent = true
			if !e.Sending {
				e.Due = m.EntryTime()
			}
		case c.Action == pb.ChangeQueue_DROP && !m.mayBeSending(e):
			e.failPending()
		default:
			continue
		}
		res.Version++
		if err := m.putEntry(t, e); err != nil {
			return nil, err
		}
	}
	return res, nil
}

func (m *Mail) setSending(t *machine.Tx, c *pb.SetSending) (*pb.Result, error) {
	a, err := m.accountRow(t, mailstore.AccountID(c.Account))
	if err != nil || a == nil || a.Closed {
		return machine.Code(pb.Code_NO_ACCOUNT), err
	}
	s, err := m.senderRow(t, a.ID)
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
		if err != nil || n == limit || e.Created+historyAge > m.EntryTime() {
			return false, err
		}
		n++
		forget := func(k *knownRow) { k.entries-- }
		if e.hasTargets() {
			forget = func(k *knownRow) { k.forwards-- }
		}
		for _, to := range e.Recipients {
			if e.Forward && !e.hasTargets() {
				break
			}
			if err := m.changeKnown(t, e.Account, to.Hash, forget); err != nil {
				return false, err
			}
		}
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	return n, err
}
