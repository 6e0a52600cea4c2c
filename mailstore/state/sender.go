package state

import (
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of an account's sending. Changing one needs a new feature level.
const (
	// An account is frozen when at least minRefused of the day's addresses, and one in
	// refusedShare of them, do not exist or refuse its mail as spam.
	minRefused   = 20
	refusedShare = 5
	// maxFailedForwards is the number of consecutive refusals that ends forwarding to a target.
	maxFailedForwards = 10
	maxTargets        = 32 // in a SenderRow
	// A day's first targets get any number of copies. Scripts have minFreeTargets places. Addresses
	// have one for each target that is set, within these bounds.
	minFreeTargets = 10
	maxFreeTargets = 100
	warningReserve = 100 // entries above the queue quota
	// maxBacklog is the number of waiting entries from which a target cannot use reserveQuarters.
	maxBacklog = 10
)

// The quarters of the queue quota up to which each kind of mail is queued.
const (
	heldQuarters    = 1 // held copies for the user's targets
	forwardQuarters = 2 // mail that the account did not write
	reserveQuarters = 3 // copies for targets without a backlog
	ownQuarters     = 4
)

// sender is a row with the hash that it has in the batch.
type sender struct {
	SenderRow
	account mailstore.AccountID
	key     []byte
	at      machine.Sum
}

// readSender returns an account's row with the counters of the current day.
func (m *Mail) readSender(t *machine.Tx, a mailstore.AccountID) (*sender, error) {
	s := &sender{account: a, key: m.AccountKey(nil, tabSender, a)}
	at, _, err := t.Fetch(s.key, s.decode)
	if err != nil {
		return nil, err
	}
	s.at = at
	if day := uint32(m.EntryTime() / dayMillis); s.Day != day {
		s.Day = day
		s.resetCounters()
	}
	return s, nil
}

func (s *sender) resetCounters() { s.DayCounts = DayCounts{} }

func (s *sender) put(t *machine.Tx) (err error) {
	t.Value = s.encode(t.Value[:0])
	s.at, err = t.Put(s.key, s.at, t.Value)
	return err
}

// readKnown returns the row of an account's recipient, or the zero row.
func (m *Mail) readKnown(t *machine.Tx, a mailstore.AccountID, h mailstore.Hash) (k knownRow, err error) {
	_, err = t.Get(m.HashKey(nil, tabKnown, a, h[:]), k.decode)
	return k, err
}

// changeKnown changes the row of an account's recipient. A row without entries is removed.
func (m *Mail) changeKnown(t *machine.Tx, a mailstore.AccountID, h mailstore.Hash, change func(*knownRow)) error {
	var k knownRow
	key := m.HashKey(nil, tabKnown, a, h[:])
	old, _, err := t.Fetch(key, k.decode)
	if err != nil {
		return err
	}
	change(&k)
	if k.isEmpty() {
		return t.Delete(key, old)
	}
	_, err = t.Put(key, old, k.encode(nil))
	return err
}

// countAddress counts an address, and its refusal, once a day.
func (s *sender) countAddress(k *knownRow, refused bool) {
	if k.day != s.Day {
		k.day = s.Day
		k.refused = false
		s.Distinct = saturatingAdd(s.Distinct, 1)
	}
	if refused && !k.refused {
		k.refused = true
		s.Refused = saturatingAdd(s.Refused, 1)
	}
}

// hasRoom reports whether n more entries of a message fit into the given number of quarters of the
// account's queue quota.
func (s *sender) hasRoom(c *pb.Enqueue, n int, quarters uint64) bool {
	maxEntries := uint64(c.Limits.GetEntries())
	maxBytes := c.Limits.GetBytes()
	entries := uint64(s.Entries) + uint64(n)
	if c.Cause == pb.Enqueue_WARNING {
		// A user who keeps the queue full must not put off the next step.
		return maxEntries == 0 || entries <= maxEntries+warningReserve
	}
	maxEntries = takeQuarters(maxEntries, quarters)
	maxBytes = takeQuarters(maxBytes, quarters)
	// The entries share one body, so a message is charged in full but refused only if
	// its first entry does not fit.
	entriesFit := maxEntries == 0 || entries <= maxEntries
	bytesFit := maxBytes == 0 || s.Bytes+uint64(c.Size) <= maxBytes
	return entriesFit && bytesFit
}

// takeQuarters returns a number of quarters of n, rounded up. It divides first, so that it cannot
// overflow.
func takeQuarters(n, quarters uint64) uint64 {
	whole, rest := n/4, n%4
	return whole*quarters + (rest*quarters+3)/4
}

// TakeForwardShare returns the part of a queue quota that the copies for any target may fill.
func TakeForwardShare(quota uint64) uint64 { return takeQuarters(quota, forwardQuarters) }

// keepFitting returns the rows of a message that fit into the account's queue quota. In the reserve,
// it fails the targets that have a backlog.
func (m *Mail) keepFitting(t *machine.Tx, s *sender, c *pb.Enqueue, rows []EntryRow) (fitting []EntryRow, err error) {
	if s.hasRoom(c, len(rows), forwardQuarters) {
		return rows, nil
	}
	if !c.Forward && s.hasRoom(c, len(rows), ownQuarters) {
		return rows, nil
	}
	// The copies that wait for one target must not stop the forward to another.
	backlog := uint64(maxBacklog)
	if maxEntries := c.Limits.GetEntries(); maxEntries > 0 {
		backlog = min(backlog, takeQuarters(uint64(maxEntries), 1))
	}
	for _, row := range rows {
		if !row.isLasting() || !s.hasRoom(c, len(fitting)+1, reserveQuarters) {
			continue
		}
		for i, to := range row.Recipients {
			k, err := m.readKnown(t, s.account, to.Hash)
			if err != nil {
				return nil, err
			}
			if k.waiting >= backlog {
				row.Recipients[i].Status = mailstore.Failed
			}
		}
		if row.hasPending() {
			fitting = append(fitting, row)
		}
	}
	return fitting, nil
}

// countWaiting updates the number of pending copies of each target, before an entry is written.
func (m *Mail) countWaiting(t *machine.Tx, e *EntryRow) error {
	if !e.isLasting() {
		return nil
	}
	old, err := m.readEntry(t, e.ID[:])
	if err != nil {
		return err
	}
	for i, to := range e.Recipients {
		wasPending := old != nil && old.Recipients[i].Status == mailstore.Pending
		if wasPending == (to.Status == mailstore.Pending) {
			continue
		}
		change := func(k *knownRow) { k.waiting++ }
		if wasPending {
			change = func(k *knownRow) { k.waiting-- }
		}
		if err := m.changeKnown(t, e.Account, to.Hash, change); err != nil {
			return err
		}
	}
	return nil
}

func (s *sender) isOftenRefused() bool {
	return s.Refused >= minRefused && s.Refused >= s.Distinct/refusedShare
}

// freezeSender holds an account's present and future entries. The caller writes s.
func (m *Mail) freezeSender(t *machine.Tx, s *sender, why mailstore.Hold) error {
	s.Frozen = why
	return m.holdAll(t, s.account, why)
}

// countResults counts the recipients that an attempt has decided.
// Too many refusals freeze the account or end forwarding.
func (m *Mail) countResults(t *machine.Tx, e *entry, c *pb.Finish, decided []*pb.Finish_Recipient) (*pb.Result, error) {
	s, err := m.readSender(t, e.Account)
	if err != nil {
		return nil, err
	}
	res := &pb.Result{}
	if e.Forward {
		for _, r := range decided {
			if c.NullSender && !isDelivered(r) { // a target may refuse only that sender
				continue
			}
			if s.countForward(e.Recipients[r.Index].Hash, r) {
				res.Alert = true
			}
		}
	}
	if !e.canFreeze() {
		return res, s.put(t)
	}
	before := s.Refused
	if err := m.countRefusals(t, s, e, decided); err != nil {
		return nil, err
	}
	mayFreeze := !e.Forward || s.Refused > before
	if s.Frozen == mailstore.NotHeld && mayFreeze && s.isOftenRefused() {
		res.Alert = true
		res.Hold = uint32(mailstore.HoldStolen)
		if err := m.freezeSender(t, s, mailstore.HoldStolen); err != nil {
			return nil, err
		}
	}
	return res, s.put(t)
}

// countRefusals counts the refused addresses among the decided recipients. The caller writes s.
func (m *Mail) countRefusals(t *machine.Tx, s *sender, e *entry, decided []*pb.Finish_Recipient) error {
	count := func(k *knownRow) {
		if !e.Forward || k.day != 0 { // see countTarget
			s.countAddress(k, true)
		}
	}
	for _, r := range decided {
		if !r.Refused {
			continue
		}
		if err := m.changeKnown(t, e.Account, e.Recipients[r.Index].Hash, count); err != nil {
			return err
		}
	}
	return nil
}

func isDelivered(r *pb.Finish_Recipient) bool {
	return mailstore.SendStatus(r.Status) == mailstore.Delivered
}

// countForward records the result of a forwarded message at one target, and reports whether
// it ends forwarding there. Targets count separately, because strangers choose which of
// them get mail.
func (s *sender) countForward(h mailstore.Hash, r *pb.Finish_Recipient) bool {
	if !r.Refused && !isDelivered(r) {
		return false
	}
	target := Target{Hash: h}
	if i := slices.IndexFunc(s.Targets, func(t Target) bool { return t.Hash == h }); i >= 0 {
		target = s.Targets[i]
		s.Targets = slices.Delete(s.Targets, i, i+1)
	}
	if isDelivered(r) {
		return false
	}
	target.Failures = saturatingAdd(target.Failures, 1)
	s.Targets = append(s.Targets, target)
	if excess := len(s.Targets) - maxTargets; excess > 0 {
		s.Targets = s.Targets[excess:]
	}
	return target.Failures == maxFailedForwards
}
