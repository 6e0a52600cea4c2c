package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// EntryRow is an entry of the outbound queue or of its history.
type EntryRow struct {
	mailstore.Schedule
	Forward bool             // the account did not write the message
	Cause   pb.Enqueue_Cause // only with Forward

	Body       cluster.BodyRef // zero in the history
	Size       uint32          // bytes of the message
	Key        []byte          // the sealed message key; empty in the history
	Envelope   []byte          // sealed
	Recipients []EntryRecipient
}

// EntryRecipient is the state of one recipient, in the order of the envelope.
type EntryRecipient struct {
	Hash   mailstore.Hash
	Status mailstore.SendStatus
	Reply  []byte // sealed; empty before the first result
}

func (e *EntryRow) hasPending() bool {
	return slices.ContainsFunc(e.Recipients, func(r EntryRecipient) bool { return r.Status == mailstore.Pending })
}

// hasTargets reports whether the entry's recipients count in knownRow.forwards.
func (e *EntryRow) hasTargets() bool {
	return e.Forward && e.Cause != pb.Enqueue_REPLY && e.Cause != pb.Enqueue_EXEMPT
}

// canFreeze reports whether the user chose the entry's recipients, so that they can be a sign of theft.
func (e *EntryRow) canFreeze() bool {
	return e.Cause == pb.Enqueue_INCOMING || e.Cause == pb.Enqueue_SUBMITTED
}

// isLasting reports whether the entry passes others' mail to targets that were set beforehand. Its
// pending recipients count in knownRow.waiting.
func (e *EntryRow) isLasting() bool {
	return e.Forward && (e.Cause == pb.Enqueue_INCOMING || e.Cause == pb.Enqueue_EXEMPT)
}

func (e *EntryRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, e.Released)
	b = append(b, byte(e.Limit), byte(e.Cause))
	b = machine.PutUint(b, uint64(e.Account))
	b = machine.PutUint(b, e.Created)
	b = machine.PutUint(b, e.Due)
	b = append(b, e.Node[:]...)
	b = machine.PutUint(b, uint64(e.Passes))
	b = append(b, byte(e.Hold))
	for _, flag := range [...]bool{e.Urgent, e.Noticed, e.Done, e.Forward, e.Sending, e.HasPermit} {
		b = machine.PutBool(b, flag)
	}
	b = machine.PutUint(b, uint64(e.Attempts))
	b = machine.PutUint(b, uint64(e.Lost))
	if !e.Done {
		b = append(b, e.Body.ID[:]...)
		b = machine.PutUint(b, uint64(e.Body.Size))
		b = machine.PutBytes(b, e.Key)
	}
	b = machine.PutUint(b, uint64(e.Size))
	b = machine.PutBytes(b, e.Envelope)
	for _, r := range e.Recipients {
		b = append(b, r.Hash[:]...)
		b = append(b, byte(r.Status))
		b = machine.PutBytes(b, r.Reply)
	}
	return b
}

// decode fills all fields but ID. The sealed values alias v.
func (e *EntryRow) decode(v []byte) error {
	d := machine.Decode(v)
	e.Released = d.Uint()
	e.Limit = decodeLimit(&d)
	e.Cause = pb.Enqueue_Cause(d.Byte())
	if e.Cause > pb.Enqueue_COMPUTED {
		d.Fail()
	}
	e.Account = mailstore.AccountID(d.Uint())
	e.Created = d.Uint()
	e.Due = d.Uint()
	e.Node = cluster.NodeID(d.Hash())
	e.Passes = d.Uint32()
	e.Hold = decodeHold(&d)
	for _, flag := range [...]*bool{&e.Urgent, &e.Noticed, &e.Done, &e.Forward, &e.Sending, &e.HasPermit} {
		*flag = d.Bool()
	}
	e.Attempts = d.Uint32()
	e.Lost = d.Uint32()
	if !e.Done {
		copy(e.Body.ID[:], d.Take(len(e.Body.ID)))
		e.Body.Size = d.Uint32()
		e.Key = d.Bytes()
	}
	e.Size = d.Uint32()
	e.Envelope = d.Bytes()
	for len(d.Rest) > 0 {
		r := EntryRecipient{Hash: d.Hash(), Status: mailstore.SendStatus(d.Byte()), Reply: d.Bytes()}
		if r.Status > mailstore.Failed {
			d.Fail()
		}
		e.Recipients = append(e.Recipients, r)
	}
	return d.Done("queue entry")
}

func decodeHold(d *machine.Decoder) mailstore.Hold {
	h := mailstore.Hold(d.Byte())
	if h >= mailstore.Holds {
		d.Fail()
	}
	return h
}

func decodeLimit(d *machine.Decoder) mailstore.DailyLimit {
	l := mailstore.DailyLimit(d.Byte())
	if l > mailstore.AllLimits {
		d.Fail()
	}
	return l
}

// SenderRow holds an account's settings and counters of sending. An account that
// never sent has no row, which equals the zero value.
type SenderRow struct {
	Delay   uint32         // seconds before the first attempt
	Frozen  mailstore.Hold // the hold that new entries get
	Entries uint32         // in the queue
	Bytes   uint64         // the sum of their sizes
	Day     uint32         // the UTC day of DayCounts, counted from the Unix epoch
	DayCounts
	Targets []Target // the one that failed last is last
}

// DayCounts is what an account has sent on one day.
type DayCounts struct {
	// The last three count each address once.
	Recipients, Distinct, New, Refused uint32
	// These count the targets that get any number of copies: those of addresses, and those of scripts.
	FreeTargets, FreeScriptTargets uint32
	// Indirect counts the copies for other targets, and replies. NewReplies counts the replies to
	// unknown addresses. Mail for a computed target counts as a reply. Strangers cause all these,
	// so they hold none of the account's own mail.
	Indirect, NewReplies uint32
	// The limits that have held mail, and those that have stopped a reply.
	Exceeded, RepliesStopped mailstore.DailyLimit
}

// Target is an address that has refused the last messages that were forwarded to it.
type Target struct {
	Hash     mailstore.Hash
	Failures uint32
}

// ForwardingOff reports whether too many forwarded messages in a row have failed at the
// target with the given hash, or at any target if h is nil.
func (s *SenderRow) ForwardingOff(h *mailstore.Hash) bool {
	return slices.ContainsFunc(s.Targets, func(t Target) bool {
		return t.Failures >= maxFailedForwards && (h == nil || t.Hash == *h)
	})
}

// counters returns the row's 32-bit numbers in the order in which they are stored.
func (s *SenderRow) counters() [11]*uint32 {
	return [...]*uint32{
		&s.Delay, &s.Entries, &s.Day,
		&s.Recipients, &s.Distinct, &s.New, &s.Refused,
		&s.FreeTargets, &s.FreeScriptTargets, &s.Indirect, &s.NewReplies,
	}
}

func (s *SenderRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion, byte(s.Frozen), byte(s.Exceeded), byte(s.RepliesStopped))
	b = machine.PutUint(b, s.Bytes)
	for _, n := range s.counters() {
		b = machine.PutUint(b, uint64(*n))
	}
	for _, t := range s.Targets {
		b = append(b, t.Hash[:]...)
		b = machine.PutUint(b, uint64(t.Failures))
	}
	return b
}

func (s *SenderRow) decode(v []byte) error {
	d := machine.Decode(v)
	s.Frozen = decodeHold(&d)
	s.Exceeded = decodeLimit(&d)
	s.RepliesStopped = decodeLimit(&d)
	s.Bytes = d.Uint()
	for _, n := range s.counters() {
		*n = d.Uint32()
	}
	for len(d.Rest) > 0 {
		s.Targets = append(s.Targets, Target{d.Hash(), d.Uint32()})
	}
	return d.Done("sender")
}

// knownRow describes an address that an account has written or forwarded to.
type knownRow struct {
	entries uint64 // in the queue and the history that name it, without Forward
	day     uint32 // the last on which it counted in SenderRow.Distinct, or 0
	refused bool   // on that day, it also counted in SenderRow.Refused

	forwards  uint64 // as entries, for those that have targets
	waiting   uint64 // entries in the queue that are lasting and in which it is pending
	targetDay uint32 // the day of the next two fields, or 0
	// It was one of the free targets, or was new and came above a limit.
	free, late bool
}

func (k *knownRow) isUnused() bool { return k.entries == 0 && k.forwards == 0 }

func (k *knownRow) isEmpty() bool { return k.isUnused() && k.waiting == 0 }

func (k *knownRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, k.entries)
	b = machine.PutUint(b, uint64(k.day))
	b = machine.PutBool(b, k.refused)
	b = machine.PutUint(b, k.forwards)
	b = machine.PutUint(b, k.waiting)
	b = machine.PutUint(b, uint64(k.targetDay))
	b = machine.PutBool(b, k.free)
	return machine.PutBool(b, k.late)
}

func (k *knownRow) decode(v []byte) error {
	d := machine.Decode(v)
	k.entries = d.Uint()
	k.day = d.Uint32()
	k.refused = d.Bool()
	k.forwards = d.Uint()
	k.waiting = d.Uint()
	k.targetDay = d.Uint32()
	k.free = d.Bool()
	k.late = d.Bool()
	return d.Done("known recipient")
}

// Entry returns an entry of the queue. It does not search the history.
func (r *Reader) Entry(id mailstore.EntryID) (e EntryRow, found bool, err error) {
	e.ID = id
	found, err = r.Get(r.IDKey(nil, tabQueue, id[:]), func(v []byte) error { return e.decode(clone(v)) })
	return e, found, err
}

// Queue calls fn for the entries of the queue, or of the history, whose ids are above
// after, oldest first, until fn returns false. The row is fn's to keep.
func (r *Reader) Queue(history bool, after mailstore.EntryID, fn func(*EntryRow) (bool, error)) error {
	tab := byte(tabQueue)
	if history {
		tab = tabSent
	}
	it, err := r.Iter(append(r.IDKey(nil, tab, after[:]), 0), machine.Upper(r.TableKey(nil, tab)))
	if err != nil {
		return err
	}
	return machine.ScanIter(it, func(k, v []byte) (bool, error) {
		e, err := decodeEntry(k, v)
		if err != nil {
			return false, err
		}
		return fn(e)
	})
}

// decodeEntry returns a copy of the row with the given complete key.
func decodeEntry(key, v []byte) (*EntryRow, error) {
	e := new(EntryRow)
	if len(key) != machine.PrefixLen+1+len(e.ID) {
		return nil, machine.Corrupt("queue key")
	}
	copy(e.ID[:], key[machine.PrefixLen+1:])
	return e, e.decode(clone(v))
}

// Sender returns an account's settings and counters of sending.
func (r *Reader) Sender(a mailstore.AccountID) (s SenderRow, err error) {
	_, err = r.Get(r.AccountKey(nil, tabSender, a), s.decode)
	return s, err
}

// hasExpiredHistory reports whether the oldest finished entry is due for Purge.
func (r *Reader) hasExpiredHistory() (old bool, err error) {
	err = r.Queue(true, mailstore.EntryID{}, func(e *EntryRow) (bool, error) {
		now, err := r.Time()
		if err != nil {
			return false, err
		}
		// The slack lets one Purge remove many entries.
		old = e.Created+historyAge+purgeSlack <= now
		return false, nil
	})
	return old, err
}

// checkQueue checks rule 18, and adds the entries' references to bodies.
func (c *checker) checkQueue(r *Reader, bodies map[mailstore.BodyID]uint64) error {
	senders := map[mailstore.AccountID]SenderRow{}
	known := map[string]knownRow{}
	for _, history := range []bool{false, true} {
		err := r.Queue(history, mailstore.EntryID{}, func(e *EntryRow) (bool, error) {
			isInPlace := e.Done == history && e.hasPending() != history && (len(e.Key) == 0) == history
			c.Want(18, isInPlace, "entry %s is in the wrong table", e.ID)
			c.countKnown(e, known)
			if !history {
				bodies[e.Body.ID]++
				s := senders[e.Account]
				s.Entries++
				s.Bytes += uint64(e.Size)
				senders[e.Account] = s
			}
			return true, c.Context.Err()
		})
		if err != nil {
			return err
		}
	}
	return c.checkSenders(senders, known)
}

// countKnown adds an entry's recipients to known, which is indexed by their keys in tabKnown.
func (c *checker) countKnown(e *EntryRow, known map[string]knownRow) {
	for _, to := range e.Recipients {
		key := string(c.HashKey(nil, tabKnown, e.Account, to.Hash[:])[machine.PrefixLen+1:])
		k := known[key]
		if e.hasTargets() {
			k.forwards++
		} else if !e.Forward {
			k.entries++
		}
		if e.isLasting() && to.Status == mailstore.Pending {
			k.waiting++
		}
		if !k.isEmpty() {
			known[key] = k
		}
	}
}

// checkSenders compares the stored counters with those that the entries give. It empties the maps.
func (c *checker) checkSenders(senders map[mailstore.AccountID]SenderRow, known map[string]knownRow) error {
	err := c.Scan(c.TableKey(nil, tabSender), func(k, v []byte) error {
		var s SenderRow
		if len(k) != 8 || s.decode(v) != nil {
			return machine.Corrupt("sender")
		}
		id := mailstore.AccountID(binary.BigEndian.Uint64(k))
		want := senders[id]
		delete(senders, id)
		c.Want(18, s.Entries == want.Entries && s.Bytes == want.Bytes,
			"account %s counts %d queue entries and has %d", id, s.Entries, want.Entries)
		return nil
	})
	if err != nil {
		return err
	}
	err = c.Scan(c.TableKey(nil, tabKnown), func(k, v []byte) error {
		var row knownRow
		if err := row.decode(v); err != nil {
			return err
		}
		want := known[string(k)]
		c.Want(18, row.entries == want.entries && row.forwards == want.forwards && row.waiting == want.waiting,
			"a known recipient has the wrong count")
		delete(known, string(k))
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(18, len(senders)+len(known) == 0, "%d senders and %d known recipients have no row", len(senders), len(known))
	return nil
}
