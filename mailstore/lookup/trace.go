package lookup

import (
	"context"
	"errors"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// Traced is an event of the trace, opened.
type Traced struct {
	mailstore.TraceEvent
	Owner *Account // nil: none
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
	Account *Account      // nil: all
	Keep    time.Duration // older events have expired, even if they are still stored
	Since   time.Time     // earlier events may be left out
	// Wants, if not nil, selects events before they are opened.
	Wants func(mailstore.AccountID, mailstore.TraceRing) bool
	// Enough, if not nil, is asked after each hour whether the scan may end.
	Enough func() bool
}

// ScanTrace takes a read index and calls fn for the events, hour by hour from the newest. Within
// an hour they have no order. It returns the time from which the trace has events, to the
// hour, or the zero time if it has none.
func (r *Reader) ScanTrace(ctx context.Context, q TraceScan, fn func(*Traced)) (oldest time.Time, err error) {
	groups := r.cfg.Groups.Mail()
	var only mailstore.AccountID
	if q.Account != nil {
		groups = []cluster.GroupID{q.Account.group}
		only = q.Account.id
	}
	now := r.Time(cluster.Directory)
	mails, first := []*state.Mail{}, ^uint64(0)
	for _, g := range groups {
		m, err := r.mailState(g)
		if err != nil {
			return oldest, err
		}
		if err := r.Sync(ctx, g); err != nil {
			return oldest, err
		}
		snap := m.Read()
		hour, found, err := snap.OldestTraceHour()
		r.close(snap)
		if err != nil {
			return oldest, err
		}
		now = max(now, m.Time())
		if found {
			mails, first = append(mails, m), min(first, hour*state.TraceHour)
		}
	}
	key, err := r.cfg.Ring.AuditKey()
	if err != nil || len(mails) == 0 {
		return oldest, err
	}
	first = max(first, now-min(now, uint64(q.Keep.Milliseconds())))
	owners := map[mailstore.AccountID]*Account{0: nil}
	open := func(row *state.TraceRow) (err error) {
		if row.Time < first || (q.Wants != nil && !q.Wants(row.Account, row.Ring)) {
			return nil
		}
		e := &Traced{
			Ring:      row.Ring,
			Number:    row.Number,
			Replaced:  row.Replaced(),
			Hold:      row.Hold,
			Skip:      row.Skip,
			Mailboxes: row.Mailboxes,
		}
		var known bool
		e.Owner, known = owners[row.Account]
		if !known {
			e.Owner, err = r.Open(ctx, row.Account)
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return err
			}
			if len(owners) > r.cfg.Accounts {
				owners = map[mailstore.AccountID]*Account{0: nil}
			}
			owners[row.Account] = e.Owner
		}
		switch {
		case row.Account == 0:
			e.TraceEvent, err = rowseal.OpenUnowned(key, row.Sealed)
		case e.Owner == nil: // it is closed, and Purge has not come to its events yet
			return nil
		default:
			e.TraceEvent, err = e.Owner.keys.OpenTrace(row.Sealed)
		}
		if err == nil {
			fn(e)
		}
		return errors.Join(err, ctx.Err())
	}
	last := max(int64(first), q.Since.UnixMilli()) / state.TraceHour
	for hour := int64(now / state.TraceHour); hour >= last && (q.Enough == nil || !q.Enough()); hour-- {
		for _, m := range mails {
			snap := m.Read()
			err := snap.Trace(uint64(hour), only, open)
			r.close(snap)
			if err != nil {
				return oldest, err
			}
		}
	}
	return time.UnixMilli(int64(first)), nil
}

// TracedEntry returns the entry that an event has queued, also from the queue's history, or
// ErrNoEntry.
func (r *Reader) TracedEntry(ctx context.Context, e *Traced) (*Entry, error) {
	var id mailstore.EntryID
	if e.Owner == nil || copy(id[:], e.Entry) != len(id) {
		return nil, ErrNoEntry
	}
	snap := e.Owner.mail.Read()
	row, found, err := snap.Entry(id)
	if err == nil && !found {
		row, found, err = snap.FinishedEntry(id)
	}
	r.close(snap)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, ErrNoEntry
	}
	return r.openEntry(ctx, &row)
}

// FindRecipient returns the account that gets the mail for an address, as this node knows it:
// also for a subaddress, a catch-all or an alias that is off. It asks no other node. If there is
// none, the error is mailstore.ErrNoAddress.
func (r *Reader) FindRecipient(address string) (Target, error) {
	local, domain, _ := SplitAddress(address)
	for _, name := range []string{local, CutSubaddress(local)} {
		if _, key, err := CleanAddress(name, domain); err == nil {
			if t, err := r.resolveRoute(key); errors.Is(err, ErrSwitchedOff) || errors.Is(err, ErrClosed) {
				return t, nil
			} else if !errors.Is(err, mailstore.ErrNoAddress) {
				return t, err
			}
		}
	}
	return r.Fallback(local, domain)
}

// CutSubaddress returns a local part without what follows its first "+" (RFC 5233).
func CutSubaddress(local string) string {
	user, _, _ := strings.Cut(local, "+")
	return user
}
