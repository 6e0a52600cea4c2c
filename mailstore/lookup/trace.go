package lookup

import (
	"context"
	"errors"
	"math"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// Traced is an event of the trace, opened.
type Traced struct {
	mailstore.TraceEvent
	Owner *Account // nil if the event concerns no account
	Ring  mailstore.TraceRing
	// Number orders the events of one account, ring and hour.
	Number uint64
	// Replaced is set if the account had too many events in that hour, so that this one took
	// the place of another.
	Replaced  bool
	Hold      mailstore.Hold
	Skip      mailstore.TraceSkip
	Mailboxes []mailstore.MailboxID // that got the message
}

// TraceScan selects the events for ScanTrace.
type TraceScan struct {
	Account *Account      // nil means all accounts
	Keep    time.Duration // older events have expired, even if they are still stored
	Since   time.Time     // earlier events may be left out
	// Among, if not empty, narrows a scan of all accounts to these, which are given with their
	// groups, and to the events that concern no account.
	Among map[mailstore.AccountID]cluster.GroupID
	// Wants, if not nil, selects events before they are opened.
	Wants func(mailstore.AccountID, mailstore.TraceRing) bool
	// Enough, if not nil, is asked after each hour whether the scan may end.
	Enough func() bool
}

func (q *TraceScan) wantsRow(row *state.TraceRow) bool {
	return q.Wants == nil || q.Wants(row.Account, row.Ring)
}

// ScanTrace takes a read index and calls fn for the events, hour by hour from the newest. Within
// an hour they have no order. It returns the time from which the trace has events, to the
// hour, or the zero time if it has none.
func (r *Reader) ScanTrace(ctx context.Context, q TraceScan, fn func(*Traced)) (oldest time.Time, err error) {
	groups := r.cfg.Groups.Mail()
	if q.Account != nil {
		groups = []cluster.GroupID{q.Account.group}
	}
	span, err := r.findTraceSpan(ctx, groups)
	if err != nil {
		return time.Time{}, err
	}
	key, err := r.cfg.Ring.AuditKey()
	if err != nil {
		return time.Time{}, err
	}
	if len(span.mails) == 0 {
		return time.Time{}, nil
	}
	first := span.first
	if keep := uint64(q.Keep.Milliseconds()); keep < span.now {
		first = max(first, span.now-keep)
	}

	opener := traceOpener{reader: r, key: key, owners: map[mailstore.AccountID]*Account{}}
	visit := func(row *state.TraceRow) error {
		if row.Time < first || !q.wantsRow(row) {
			return nil
		}
		e, err := opener.openEvent(ctx, row)
		if err != nil || e == nil {
			return err
		}
		fn(e)
		return ctx.Err()
	}
	oldestHour := max(int64(first), q.Since.UnixMilli()) / state.TraceHour
	for hour := int64(span.now / state.TraceHour); hour >= oldestHour; hour-- {
		if q.Enough != nil && q.Enough() {
			break
		}
		for _, m := range span.mails {
			if err := r.scanTraceHour(m, uint64(hour), &q, visit); err != nil {
				return time.Time{}, err
			}
		}
	}
	return time.UnixMilli(int64(first)), nil
}

// scanTraceHour calls visit for the selected accounts' rows of one hour in one group.
func (r *Reader) scanTraceHour(m *state.Mail, hour uint64, q *TraceScan, visit func(*state.TraceRow) error) error {
	snap := m.Read()
	defer r.close(snap)
	if q.Account != nil {
		return snap.Trace(hour, q.Account.id, visit)
	}
	if len(q.Among) == 0 {
		return snap.WholeTrace(hour, visit)
	}
	for id, group := range q.Among {
		if group != m.Group() {
			continue
		}
		if err := snap.Trace(hour, id, visit); err != nil {
			return err
		}
	}
	return snap.Trace(hour, 0, visit)
}

// traceSpan says where and for which time the trace has events. Times are in milliseconds.
type traceSpan struct {
	mails []*state.Mail // the groups that have events
	first uint64        // the start of the oldest hour with an event
	now   uint64        // the latest state time
}

// findTraceSpan takes a read index on each group, and returns the span of their events.
func (r *Reader) findTraceSpan(ctx context.Context, groups []cluster.GroupID) (traceSpan, error) {
	span := traceSpan{first: math.MaxUint64, now: r.Time(cluster.Directory)}
	for _, g := range groups {
		m, err := r.mailState(g)
		if err != nil {
			return traceSpan{}, err
		}
		if err := r.Sync(ctx, g); err != nil {
			return traceSpan{}, err
		}
		snap := m.Read()
		hour, found, err := snap.OldestTraceHour()
		r.close(snap)
		if err != nil {
			return traceSpan{}, err
		}
		span.now = max(span.now, m.Time())
		if found {
			span.mails = append(span.mails, m)
			span.first = min(span.first, hour*state.TraceHour)
		}
	}
	return span, nil
}

// traceOpener opens the events of one scan.
type traceOpener struct {
	reader *Reader
	key    *keyring.AuditKey                // opens the events that concern no account
	owners map[mailstore.AccountID]*Account // nil for an account that is closed
}

// openEvent opens an event. It returns nil if the account is closed, and Purge has not come to its
// events yet.
func (o *traceOpener) openEvent(ctx context.Context, row *state.TraceRow) (_ *Traced, err error) {
	e := &Traced{
		Ring:      row.Ring,
		Number:    row.Number,
		Replaced:  row.Replaced(),
		Hold:      row.Hold,
		Skip:      row.Skip,
		Mailboxes: row.Mailboxes,
	}
	if row.Account == 0 {
		e.TraceEvent, err = rowseal.OpenUnowned(o.key, row.Sealed)
		return e, err
	}
	e.Owner, err = o.openOwner(ctx, row.Account)
	if err != nil || e.Owner == nil {
		return nil, err
	}
	e.TraceEvent, err = e.Owner.keys.OpenTrace(row.Sealed)
	return e, err
}

// openOwner returns an account, or nil if it is closed.
func (o *traceOpener) openOwner(ctx context.Context, id mailstore.AccountID) (*Account, error) {
	if a, ok := o.owners[id]; ok {
		return a, nil
	}
	a, err := o.reader.Open(ctx, id)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return nil, err
	}
	if len(o.owners) >= o.reader.cfg.Accounts {
		clear(o.owners)
	}
	o.owners[id] = a
	return a, nil
}

// TracedEntry returns the entry that an event has queued, also from the queue's history, or
// ErrNoEntry.
func (r *Reader) TracedEntry(ctx context.Context, e *Traced) (*Entry, error) {
	var id mailstore.EntryID
	if e.Owner == nil || copy(id[:], e.Entry) != len(id) {
		return nil, ErrNoEntry
	}
	snap := e.Owner.mail.Read()
	row, found, err := findEntryOrFinished(snap, id)
	r.close(snap)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, ErrNoEntry
	}
	return r.openEntry(ctx, &row)
}

// findEntryOrFinished looks for an entry in the queue, and then in its history.
func findEntryOrFinished(snap *state.Reader, id mailstore.EntryID) (state.EntryRow, bool, error) {
	row, found, err := snap.Entry(id)
	if err != nil || found {
		return row, found, err
	}
	return snap.FinishedEntry(id)
}

// FindRecipient returns the account that gets the mail for an address, as this node knows it:
// also for a subaddress, a catch-all or an alias that is off. It asks no other node. If there is
// none, the error is mailstore.ErrNoAddress, which may be a GroupError.
func (r *Reader) FindRecipient(addr string) (Target, error) {
	local, domain, _ := address.Split(addr)
	for _, name := range []string{local, address.CutSubaddress(local)} {
		_, key, err := address.ParseParts(name, domain)
		if err != nil {
			continue
		}
		t, err := r.resolveRoute(key)
		if IsGroup(err) {
			return Target{}, err
		}
		if errors.Is(err, ErrSwitchedOff) || errors.Is(err, ErrClosed) {
			return t, nil
		}
		if !errors.Is(err, mailstore.ErrNoAddress) {
			return t, err
		}
	}
	return r.Fallback(local, domain)
}
