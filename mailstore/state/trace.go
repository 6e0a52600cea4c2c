package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// TraceHour is the period by which the trace is bounded and expires, in milliseconds. Keys
// begin with the hour, so new rows are adjacent and so are expired ones.
const TraceHour = 60 * 60 * 1000

// traceLimits holds the number of events that an account keeps in each ring per hour. A further
// one replaces the oldest. Changing a limit needs a new feature level.
var traceLimits = [mailstore.TraceRings]uint64{
	mailstore.RingReceived: 5_000,
	mailstore.RingSent:     5_000,
	mailstore.RingRefused:  20_000,
}

const (
	traceKeyLen = machine.PrefixLen + 1 + 4 + 8 + 1 + 8
	// maxTraceHeads bounds the cached numbers of the rings.
	maxTraceHeads = 1 << 16
)

// TraceRow is an event of the trace, with what only apply knows.
type TraceRow struct {
	Account mailstore.AccountID // 0 if the event belongs to no account
	Ring    mailstore.TraceRing
	Number  uint64 // within the hour, account and ring, from 0

	Time      uint64 // state time in ms
	Hold      mailstore.Hold
	Skip      mailstore.TraceSkip
	Mailboxes []mailstore.MailboxID // that got the message
	Sealed    []byte
}

// Replaced reports whether the row took the place of an older one.
func (r *TraceRow) Replaced() bool { return r.Number >= traceLimits[r.Ring] }

func (r *TraceRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, r.Time)
	b = append(b, byte(r.Hold), byte(r.Skip))
	b = machine.PutUint(b, uint64(len(r.Mailboxes)))
	for _, id := range r.Mailboxes {
		b = machine.PutUint(b, uint64(id))
	}
	return append(b, r.Sealed...)
}

// decode fills the fields that are not in the key. Sealed aliases v.
func (r *TraceRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Time = d.Uint()
	r.Hold = decodeHold(&d)
	r.Skip = mailstore.TraceSkip(d.Byte())
	for n := d.Uint(); n > 0 && !d.Bad; n-- {
		r.Mailboxes = append(r.Mailboxes, mailstore.MailboxID(d.Uint32()))
	}
	r.Sealed = d.Take(len(d.Rest))
	if r.Skip >= mailstore.TraceSkips || len(r.Sealed) == 0 {
		d.Fail()
	}
	return d.Done("trace event")
}

// decodeKey fills the fields that are in a complete key, and returns the hour.
func (r *TraceRow) decodeKey(k []byte) (hour uint64, err error) {
	if len(k) != traceKeyLen || k[traceKeyLen-9] >= mailstore.TraceRings {
		return 0, machine.Corrupt("trace key")
	}
	k = k[machine.PrefixLen+1:]
	r.Account = mailstore.AccountID(binary.BigEndian.Uint64(k[4:]))
	r.Ring = mailstore.TraceRing(k[12])
	r.Number = binary.BigEndian.Uint64(k[13:])
	return uint64(binary.BigEndian.Uint32(k)), nil
}

func traceHourKey(k *machine.Keys, b []byte, hour uint64) []byte {
	return binary.BigEndian.AppendUint32(k.TableKey(b, tabTrace), uint32(hour))
}

func traceAccountKey(k *machine.Keys, b []byte, hour uint64, a mailstore.AccountID) []byte {
	return binary.BigEndian.AppendUint64(traceHourKey(k, b, hour), uint64(a))
}

type traceRing struct {
	account mailstore.AccountID
	ring    mailstore.TraceRing
}

// traceHead caches the number of a ring's next row. It is derived from the rows, so that an
// event costs only one of them.
type traceHead struct{ hour, next uint64 }

// putTrace adds an event, if the row has one.
func (m *Mail) putTrace(t *machine.Tx, r *TraceRow) error {
	if len(r.Sealed) == 0 {
		return nil
	}
	r.Time = m.EntryTime()
	ring := traceRing{r.Account, r.Ring}
	hour := r.Time / TraceHour
	prefix := append(traceAccountKey(&m.Keys, t.Key[:0], hour, r.Account), byte(r.Ring))
	head, cached := m.traceHeads[ring]
	if head.hour != hour {
		head = traceHead{hour: hour}
	}
	if !cached {
		next, err := findNextTraceNumber(t, prefix)
		if err != nil {
			return err
		}
		head.next = next
		if m.traceHeads == nil || len(m.traceHeads) >= maxTraceHeads {
			m.traceHeads = map[traceRing]traceHead{}
		}
	}
	r.Number = head.next
	m.traceHeads[ring] = traceHead{hour, r.Number + 1}
	if r.Replaced() {
		t.Key = binary.BigEndian.AppendUint64(prefix, r.Number-traceLimits[r.Ring])
		at, found, err := t.Fetch(t.Key, nil)
		if err != nil {
			return err
		}
		if found {
			if err := t.Delete(t.Key, at); err != nil {
				return err
			}
		}
	}
	t.Key = binary.BigEndian.AppendUint64(prefix, r.Number)
	t.Value = r.encode(t.Value[:0])
	_, err := t.Put(t.Key, machine.Absent, t.Value)
	return err
}

// findNextTraceNumber returns the number for the next row of the ring whose keys begin with prefix.
func findNextTraceNumber(t *machine.Tx, prefix []byte) (uint64, error) {
	it, err := t.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return 0, err
	}
	if !it.Last() {
		return 0, machine.CloseIter(it, nil)
	}
	var last TraceRow
	if _, err := last.decodeKey(it.Key()); err != nil {
		return 0, machine.CloseIter(it, err)
	}
	return last.Number + 1, machine.CloseIter(it, nil)
}

// traceDelivery adds the event of a recipient.
func (m *Mail) traceDelivery(t *machine.Tx, to *pb.Deliver_To, boxes ...mailstore.MailboxID) error {
	if to.SenderTrace != nil {
		if err := m.addEvent(t, to.SenderTrace); err != nil {
			return err
		}
	}
	return m.putTrace(t, &TraceRow{
		Account:   mailstore.AccountID(to.Account),
		Ring:      mailstore.RingReceived,
		Mailboxes: boxes,
		Sealed:    to.Trace,
	})
}

// traceQueued adds the events of a message for the queue. rows holds its new entries, in the same
// order. An entry that has no row or no pending recipient is traced as skipped.
func (m *Mail) traceQueued(t *machine.Tx, c *pb.Enqueue, rows []EntryRow) error {
	for _, e := range c.Entries {
		event := TraceRow{
			Account: mailstore.AccountID(c.Account),
			Ring:    mailstore.RingSent,
			Skip:    mailstore.SkipLimit,
			Sealed:  e.Trace,
		}
		if len(rows) > 0 && rows[0].ID == mailstore.EntryID(e.Id) {
			if rows[0].hasPending() {
				event.Hold = rows[0].Hold
				event.Skip = mailstore.NotSkipped
			}
			rows = rows[1:]
		}
		if err := m.putTrace(t, &event); err != nil {
			return err
		}
	}
	return nil
}

// traceSkipped adds the events of a script's message that is not sent.
func (f *filtering) traceSkipped(e *pb.Filtered_Effect) error {
	skip := mailstore.SkipLimit
	if e.Once != nil {
		expires, err := f.readMarkExpiry(f.t, f.a.ID, e.Once.Key)
		if err != nil {
			return err
		}
		if expires > f.EntryTime() {
			skip = mailstore.SkipRepeated
		}
	}
	for _, entry := range e.Send.GetEntries() {
		event := TraceRow{Account: f.a.ID, Ring: mailstore.RingSent, Skip: skip, Sealed: entry.Trace}
		if err := f.putTrace(f.t, &event); err != nil {
			return err
		}
	}
	return nil
}

func (m *Mail) addTrace(t *machine.Tx, c *pb.AddTrace) (*pb.Result, error) {
	for _, e := range c.Events {
		if err := m.addEvent(t, e); err != nil {
			return nil, err
		}
	}
	return machine.Code(pb.Code_OK), nil
}

// addEvent adds an event unless its account is gone.
func (m *Mail) addEvent(t *machine.Tx, e *pb.AddTrace_Event) error {
	id := mailstore.AccountID(e.Account)
	if id != 0 {
		a, err := m.loadAccount(t, id)
		if err != nil {
			return err
		}
		if a == nil || a.Closed {
			return nil
		}
	}
	return m.putTrace(t, &TraceRow{Account: id, Ring: mailstore.TraceRing(e.Ring), Sealed: e.Sealed})
}

// IsTraceExpired reports whether all events of an hour are older than keep, which is 0 if the
// trace is off. now and keep are in milliseconds.
func IsTraceExpired(hour, now, keep uint64) bool {
	return keep == 0 || (hour+1)*TraceHour+keep <= now
}

// expireTrace removes up to c.Limit expired events. The result's Version counts them.
func (m *Mail) expireTrace(t *machine.Tx, c *pb.ExpireTrace) (*pb.Result, error) {
	res := &pb.Result{}
	err := t.Scan(m.TableKey(nil, tabTrace), func(k, v []byte) (bool, error) {
		var r TraceRow
		hour, err := r.decodeKey(k)
		if err != nil {
			return false, err
		}
		if !IsTraceExpired(hour, m.EntryTime(), uint64(c.Keep)*1000) {
			return false, nil
		}
		res.More = res.Version == uint64(c.Limit)
		if res.More {
			return false, nil
		}
		ring := traceRing{r.Account, r.Ring}
		if m.traceHeads[ring].hour == hour {
			delete(m.traceHeads, ring)
		}
		if err := m.preserveEvent(t, &r, v); err != nil {
			return false, err
		}
		res.Version++
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	return res, err
}

// purgeTrace removes up to limit events of a closed account.
func (m *Mail) purgeTrace(t *machine.Tx, a mailstore.AccountID, limit int) (n int, err error) {
	table := m.TableKey(nil, tabTrace)
	it, err := t.Iter(table, machine.Upper(table))
	if err != nil {
		return 0, err
	}
	it.First()
	for it.Valid() && n < limit {
		var r TraceRow
		hour, err := r.decodeKey(it.Key())
		if err != nil {
			return 0, machine.CloseIter(it, err)
		}
		if r.Account < a {
			it.SeekGE(traceAccountKey(&m.Keys, nil, hour, a))
			continue
		}
		if r.Account > a {
			it.SeekGE(traceAccountKey(&m.Keys, nil, hour+1, a))
			continue
		}
		v, err := it.ValueAndErr()
		if err != nil {
			return 0, machine.CloseIter(it, err)
		}
		if err := t.Delete(slices.Clone(it.Key()), t.Hash(it.Key(), v)); err != nil {
			return 0, machine.CloseIter(it, err)
		}
		n++
		it.Next()
	}
	return n, machine.CloseIter(it, nil)
}

// OldestTraceHour returns the first hour since the Unix epoch that has events.
func (r *Reader) OldestTraceHour() (hour uint64, found bool, err error) {
	table := r.TableKey(nil, tabTrace)
	it, err := r.Iter(table, machine.Upper(table))
	if err != nil {
		return 0, false, err
	}
	found = it.First()
	if found {
		hour, err = new(TraceRow).decodeKey(it.Key())
	}
	return hour, found, machine.CloseIter(it, err)
}

// Trace calls fn for an account's events of an hour, or for those that belong to no account if a is 0.
// The row is valid during the call.
func (r *Reader) Trace(hour uint64, a mailstore.AccountID, fn func(*TraceRow) error) error {
	return r.scanTrace(traceAccountKey(&r.Keys, nil, hour, a), fn)
}

// WholeTrace is Trace for all events of an hour.
func (r *Reader) WholeTrace(hour uint64, fn func(*TraceRow) error) error {
	return r.scanTrace(traceHourKey(&r.Keys, nil, hour), fn)
}

func (r *Reader) scanTrace(prefix []byte, fn func(*TraceRow) error) error {
	key := slices.Grow(slices.Clone(prefix), traceKeyLen)
	return r.Scan(prefix, func(rest, v []byte) error {
		var row TraceRow
		if _, err := row.decodeKey(append(key, rest...)); err != nil {
			return err
		}
		if err := row.decode(v); err != nil {
			return err
		}
		return fn(&row)
	})
}

// FinishedEntry returns an entry of the queue's history.
func (r *Reader) FinishedEntry(id mailstore.EntryID) (e EntryRow, found bool, err error) {
	e.ID = id
	found, err = r.Get(r.IDKey(nil, tabSent, id[:]), func(v []byte) error { return e.decode(clone(v)) })
	return e, found, err
}

// checkTrace checks the rule of the trace.
func (c *checker) checkTrace(r *Reader) error {
	const rule = 23
	owners := map[mailstore.AccountID]bool{0: true}
	err := r.Accounts(func(a *AccountRow) error {
		dying, err := c.Get(mailboxKey(&c.Keys, nil, tabDying, a.ID, 0), nil)
		if err != nil {
			return err
		}
		owners[a.ID] = !a.Closed || dying
		return nil
	})
	if err != nil {
		return err
	}
	table := c.TableKey(nil, tabTrace)
	var ring string
	var n uint64
	return c.Scan(table, func(k, v []byte) error {
		var row TraceRow
		hour, err := row.decodeKey(slices.Concat(table, k))
		if err != nil {
			return err
		}
		if now := string(k[:len(k)-8]); now != ring {
			ring = now
			n = 0
		}
		n++
		c.Want(rule, row.decode(v) == nil && row.Time/TraceHour == hour,
			"an event of the trace is malformed or in the wrong hour")
		c.Want(rule, owners[row.Account], "account %s is gone and has an event in the trace", row.Account)
		c.Want(rule, n <= traceLimits[row.Ring], "account %s has too many events in the trace", row.Account)
		return nil
	})
}
