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
	// An account is frozen when at least minUnknowns of the day's recipients, and one
	// in unknownShare of them, do not exist.
	minUnknowns  = 20
	unknownShare = 5
	// maxFailedForwards is the number of consecutive failures that ends forwarding.
	maxFailedForwards = 10
)

// entry and sender are rows with the hash that they have in the batch.
type entry struct {
	*EntryRow
	at machine.Sum
}

type sender struct {
	SenderRow
	key []byte
	at  machine.Sum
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

// senderRow returns an account's row with the counters of the current day.
func (m *Mail) senderRow(t *machine.Tx, a mailstore.AccountID) (*sender, error) {
	s := &sender{key: m.AccountKey(nil, tabSender, a)}
	_, err := t.Get(s.key, func(v []byte) error { s.at = t.Hash(s.key, v); return s.decode(v) })
	if day := uint32(m.EntryTime() / dayMillis); s.Day != day {
		s.Day, s.Recipients, s.New, s.Unknowns = day, 0, 0, 0
	}
	return s, err
}

func (s *sender) put(t *machine.Tx) (err error) {
	t.Value = s.encode(t.Value[:0])
	s.at, err = t.Put(s.key, s.at, t.Value)
	return err
}

// putEntry writes an entry. If no recipient is pending, it moves the entry to the
// history, which destroys its key and releases its body.
func (m *Mail) putEntry(t *machine.Tx, e *entry) error {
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
		e.Done, e.Open, e.Claimed, e.Hold, e.Due = true, false, false, mailstore.NotHeld, m.EntryTime()
		key, e.at = m.IDKey(key[:0], tabSent, e.ID[:]), machine.Absent
	}
	m.queued = append(m.queued, e.Schedule)
	t.Value = e.encode(t.Value[:0])
	_, err := t.Put(key, e.at, t.Value)
	return err
}

// countKnown changes the number of entries that name a recipient, and returns the
// number before.
func (m *Mail) countKnown(t *machine.Tx, a mailstore.AccountID, h mailstore.Hash, by int) (before uint64, err error) {
	key, old := m.HashKey(nil, tabKnown, a, h[:]), machine.Absent
	if _, err := t.Get(key, func(v []byte) error {
		d := machine.Decoder{Rest: v}
		old, before = t.Hash(key, v), d.Uint()
		return d.Done("known recipient")
	}); err != nil {
		return 0, err
	}
	if n := before + uint64(by); n != 0 {
		_, err = t.Put(key, old, machine.PutUint(nil, n))
		return before, err
	}
	return before, t.Delete(key, old)
}

func (m *Mail) enqueue(t *machine.Tx, c *pb.Enqueue) (*pb.Result, error) {
	a, cd, err := m.activeAccount(t, c.Account)
	if err != nil || cd != pb.Code_OK {
		return machine.Code(cd), err
	}
	for _, e := range c.Entries {
		for _, tab := range []byte{tabQueue, tabSent} {
			// A handoff may repeat the command after its operation id has expired.
			if found, err := t.Get(m.IDKey(nil, tab, e.Id), nil); err != nil || found {
				return machine.Code(pb.Code_OK), err
			}
		}
	}
	s, err := m.senderRow(t, a.ID)
	if err != nil {
		return nil, err
	}
	if cd := s.chargeQuota(c); cd != pb.Code_OK {
		return machine.Code(cd), nil
	}
	wasOver := s.isOverLimit(c.Limits)
	schedule := mailstore.Schedule{Account: a.ID, Created: m.EntryTime(), Due: m.EntryTime(), Node: cluster.NodeID(c.Node)}
	if c.Pass {
		schedule.Passes = 1
	}
	rows := make([]EntryRow, len(c.Entries))
	for i, e := range c.Entries {
		rows[i] = EntryRow{
			Forward: c.Forward, Body: cluster.BodyRef{ID: mailstore.BodyID(c.Body), Size: c.BodySize},
			Size: c.Size, Key: e.Key, Envelope: e.Envelope,
		}
		for _, h := range e.Recipients {
			rows[i].Recipients = append(rows[i].Recipients, EntryRecipient{Hash: mailstore.Hash(h)})
			if c.Forward {
				continue // strangers must not use up the account's limits
			}
			before, err := m.countKnown(t, a.ID, mailstore.Hash(h), 1)
			if err != nil {
				return nil, err
			}
			s.Recipients = saturatingAdd(s.Recipients, 1)
			if before == 0 {
				s.New = saturatingAdd(s.New, 1)
			}
		}
	}
	res := &pb.Result{}
	if !c.Forward {
		schedule.Due += uint64(s.Delay) * 1000
		if limit := c.Limits.GetNewRecipients(); s.Frozen == mailstore.NotHeld && limit > 0 && uint64(s.New) > 2*uint64(limit) {
			if res.Alert, err = true, m.freezeSender(t, a.ID, s, mailstore.HoldStolen); err != nil {
				return nil, err
			}
		}
		if s.isOverLimit(c.Limits) {
			schedule.Hold, res.Alert = mailstore.HoldLimit, res.Alert || !wasOver && s.Frozen == mailstore.NotHeld
		}
	}
	if s.Frozen != mailstore.NotHeld {
		schedule.Hold = s.Frozen
	}
	res.Hold = uint32(schedule.Hold)
	for i := range rows {
		schedule.ID = mailstore.EntryID(c.Entries[i].Id)
		rows[i].Schedule = schedule
		if err := m.refBody(t, rows[i].Body.ID, c.BodySize); err != nil {
			return nil, err
		}
		if err := m.putEntry(t, &entry{EntryRow: &rows[i]}); err != nil {
			return nil, err
		}
	}
	return res, s.put(t)
}

// chargeQuota charges a message to the account's queue quota, or returns a refusal.
func (s *sender) chargeQuota(c *pb.Enqueue) pb.Code {
	maxEntries, maxBytes := uint64(c.Limits.GetEntries()), c.Limits.GetBytes()
	if c.Forward {
		if s.ForwardingOff() && !c.Automatic {
			return pb.Code_NOT_PERMITTED
		}
		// Forwarded mail must leave room for the account's own.
		maxEntries, maxBytes = maxEntries-maxEntries/2, maxBytes-maxBytes/2
	}
	n := uint64(len(c.Entries))
	entries, bytes := uint64(s.Entries)+n, s.Bytes+n*uint64(c.Size)
	// The entries share one body, so a message is charged in full but refused only if
	// its first entry does not fit.
	if maxEntries > 0 && entries > maxEntries || maxBytes > 0 && s.Bytes+uint64(c.Size) > maxBytes {
		return pb.Code_OVER_QUOTA
	}
	s.Entries, s.Bytes = uint32(entries), bytes
	return pb.Code_OK
}

// isOverLimit reports whether the account has exceeded a daily limit.
func (s *sender) isOverLimit(l *pb.Enqueue_Limits) bool {
	return l.GetRecipients() > 0 && s.Recipients > l.Recipients || l.GetNewRecipients() > 0 && s.New > l.NewRecipients
}

// freezeSender holds an account's present and future entries. The caller writes s.
func (m *Mail) freezeSender(t *machine.Tx, a mailstore.AccountID, s *sender, why mailstore.Hold) error {
	s.Frozen = why
	return m.holdAll(t, a, why)
}

// eachEntry calls change for the entries of an account, or of all accounts if a is 0,
// and writes them.
func (m *Mail) eachEntry(t *machine.Tx, a mailstore.AccountID, change func(*entry)) error {
	return t.Scan(m.TableKey(nil, tabQueue), func(k, v []byte) (bool, error) {
		row, err := decodeEntry(k, v)
		if err != nil || a != 0 && row.Account != a {
			return true, err
		}
		e := &entry{row, t.Hash(k, v)}
		change(e)
		return true, m.putEntry(t, e)
	})
}

func (m *Mail) holdAll(t *machine.Tx, a mailstore.AccountID, why mailstore.Hold) error {
	return m.eachEntry(t, a, func(e *entry) {
		if e.Hold == mailstore.NotHeld {
			e.Hold = why
		}
		if why == mailstore.HoldRestored && e.Open {
			// No node of the former cluster can finish its attempt.
			e.Open, e.Claimed, e.Due = false, false, m.EntryTime()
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
	if s, err = m.senderRow(t, a); err != nil {
		return err
	}
	return t.Delete(s.key, s.at)
}

// failPending fails the pending recipients without a reply.
func (e *entry) failPending() {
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
	if e.Open {
		e.Lost++
	}
	if e.Claimed, e.Open = false, e.Lost < maxLost; !e.Open {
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
	if !e.Open || e.Attempts != c.Attempt || e.Hold != mailstore.NotHeld || c.Renew && e.Claimed {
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
	current := c.Attempt == 0 || c.Attempt == e.Attempts && e.Open
	var changed [mailstore.Failed + 1]int
	for _, r := range c.Recipients {
		to, status := &e.Recipients[r.Index], mailstore.SendStatus(r.Status)
		if to.Status == mailstore.Pending && (current || status == mailstore.Delivered) {
			to.Status, to.Reply = status, r.Reply
			changed[status]++
		}
	}
	if !current {
		if changed[mailstore.Delivered] == 0 {
			return machine.Code(pb.Code_CONFLICT), nil
		}
		if e.Open && !e.Claimed {
			// The newer attempt still names the delivered recipients, so end it.
			e.Open, e.Lost, e.Due = false, 0, m.EntryTime()
		}
		return machine.Code(pb.Code_OK), m.putEntry(t, e)
	}
	e.Open, e.Claimed, e.Lost, e.Due, e.Noticed = false, false, 0, m.EntryTime()+c.Wait, e.Noticed || c.Delayed
	if e.Passes++; !c.Pass {
		e.Passes = 0
	}
	if c.Notice != nil {
		var stored pb.Stored
		if err := m.deliverTo(t, &pb.Deliver_To{Account: uint64(e.Account), Message: c.Notice}, &stored); err != nil {
			return nil, err
		}
	}
	if err := m.putEntry(t, e); err != nil {
		return nil, err
	}
	if c.Attempt == 0 || c.Neutral || !e.Forward && c.Unknown == 0 {
		return machine.Code(pb.Code_OK), nil
	}
	return m.countFailures(t, e, c.Unknown, changed[mailstore.Delivered] > 0, changed[mailstore.Failed] > 0)
}

// countFailures counts failures against the entry's account. Too many freeze the account or
// end its forwarding.
func (m *Mail) countFailures(t *machine.Tx, e *entry, unknown uint32, delivered, failed bool) (res *pb.Result, err error) {
	s, err := m.senderRow(t, e.Account)
	if err != nil {
		return nil, err
	}
	res = &pb.Result{}
	switch {
	case !e.Forward:
		s.Unknowns = saturatingAdd(s.Unknowns, unknown)
		if s.Frozen == mailstore.NotHeld && s.Unknowns >= minUnknowns && s.Unknowns >= s.Recipients/unknownShare {
			res.Alert, res.Hold = true, uint32(mailstore.HoldStolen)
			if err := m.freezeSender(t, e.Account, s, mailstore.HoldStolen); err != nil {
				return nil, err
			}
		}
	case s.ForwardingOff():
	case delivered:
		s.FailedForwards = 0
	case failed:
		s.FailedForwards++
		res.Alert = s.ForwardingOff()
	}
	return res, s.put(t)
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
		case c.Action == pb.ChangeQueue_RELEASE && held, c.Action == pb.ChangeQueue_TRY && !held && !e.Open:
			e.Hold, e.Lost, e.Passes, e.Urgent = mailstore.NotHeld, 0, 0, true
			if !e.Open {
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
		s.FailedForwards = 0
	}
	if c.GetFrozen() {
		if err := m.freezeSender(t, a.ID, s, mailstore.HoldOperator); err != nil {
			return nil, err
		}
	} else if c.Frozen != nil {
		s.Frozen, s.Recipients, s.New, s.Unknowns = mailstore.NotHeld, 0, 0, 0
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
		for _, to := range e.Recipients {
			if e.Forward {
				break
			}
			if _, err := m.countKnown(t, e.Account, to.Hash, -1); err != nil {
				return false, err
			}
		}
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	return n, err
}
