package lookup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state"
)

// ErrNoEntry means that the outbound queue has no such entry, or has finished it.
var ErrNoEntry = errors.New("no such queue entry")

// Entry is an entry of the outbound queue or of its history, opened.
type Entry struct {
	mailstore.Schedule
	mailstore.Envelope
	Owner *Account
	Size  int64 // bytes of the message, without Prefix
	// Status and Replies have one element for each of To.
	Status  []mailstore.SendStatus
	Replies []mailstore.Reply

	body cluster.BodyRef
	key  []byte // sealed
}

// Domain returns the domain that all recipients share.
func (e *Entry) Domain() string { return address.FindDomain(e.To[0].Address) }

// BodyID identifies the entry's message. All entries of one message have the same.
func (e *Entry) BodyID() mailstore.BodyID { return e.body.ID }

// IsOnlyCopy reports whether the entry has an incoming message of which the account got no copy. It
// got one if a limit held the entry from the start.
func (e *Entry) IsOnlyCopy() bool { return e.Sole && e.Limit == 0 }

// Open returns a reader of the bytes to send. Its errors are those of
// Account.OpenBody.
func (e *Entry) Open(ctx context.Context) (*Body, error) {
	a := e.Owner
	var key []byte
	if err := a.keys.OpenQueued(e.ID, rowseal.PartKey, e.key, &key); err != nil {
		return nil, err
	}
	defer clear(key)
	b := &Body{ctx: ctx, bodies: a.reader.cfg.Bodies, group: a.group, ref: e.body, prefix: e.Prefix}
	copy(b.key[:], key)
	return a.openBody(b)
}

func (r *Reader) mailState(g cluster.GroupID) (*state.Mail, error) {
	m, ok := r.cfg.States.Mail(g)
	if !ok {
		return nil, fmt.Errorf("%w: mail group %v is not on this node", cluster.ErrUnavailable, g)
	}
	return m, nil
}

// Time returns the state time of a group in milliseconds since the Unix epoch:
// the time of the last entry applied here, or 0 if this node lacks the group.
func (r *Reader) Time(g cluster.GroupID) uint64 {
	if g == cluster.Directory {
		return r.cfg.Directory.Time()
	}
	if m, ok := r.cfg.States.Mail(g); ok {
		return m.Time()
	}
	return 0
}

// ClusterTime returns the cluster's time, which ignores clock jumps (H21).
func (r *Reader) ClusterTime() time.Time { return r.cfg.Groups.ClusterTime() }

// Entry returns an unfinished entry from this node's state, or ErrNoEntry.
func (r *Reader) Entry(ctx context.Context, g cluster.GroupID, id mailstore.EntryID) (*Entry, error) {
	m, err := r.mailState(g)
	if err != nil {
		return nil, err
	}
	snap := m.Read()
	row, found, err := snap.Entry(id)
	r.close(snap)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, ErrNoEntry
	}
	return r.openEntry(ctx, &row)
}

func (r *Reader) openEntry(ctx context.Context, row *state.EntryRow) (*Entry, error) {
	a, err := r.Open(ctx, row.Account)
	if err != nil {
		return nil, err
	}
	e := &Entry{
		Schedule: row.Schedule,
		Owner:    a,
		Size:     int64(row.Size),
		Replies:  make([]mailstore.Reply, len(row.Recipients)),
		body:     row.Body,
		key:      row.Key,
	}
	if err := a.keys.OpenQueued(e.ID, rowseal.PartEnvelope, row.Envelope, &e.Envelope); err != nil {
		return nil, err
	}
	if len(e.To) != len(row.Recipients) {
		return nil, fmt.Errorf("%w: a queue entry and its envelope differ", mailstore.ErrDamaged)
	}
	for i, rcpt := range row.Recipients {
		e.Status = append(e.Status, rcpt.Status)
		if len(rcpt.Reply) == 0 {
			continue
		}
		if err := a.keys.OpenQueued(e.ID, byte(i), rcpt.Reply, &e.Replies[i]); err != nil {
			return nil, err
		}
	}
	return e, nil
}

// Schedules calls fn for each unfinished entry in this node's state of a group. fn
// must not block.
func (r *Reader) Schedules(g cluster.GroupID, fn func(mailstore.Schedule)) error {
	m, err := r.mailState(g)
	if err != nil {
		return err
	}
	snap := m.Read()
	defer r.close(snap)
	return snap.Queue(false, mailstore.EntryID{}, func(e *state.EntryRow) (bool, error) {
		fn(e.Schedule)
		return true, nil
	})
}

// FindQueuedWithoutKeys returns the accounts with an unfinished entry in a group's queue that is
// sealed under a key that this node's directory lacks. It reads the whole queue, and leaves out the
// accounts that cannot be opened at all.
func (r *Reader) FindQueuedWithoutKeys(ctx context.Context, g cluster.GroupID) (map[mailstore.AccountID]bool, error) {
	m, err := r.mailState(g)
	if err != nil {
		return nil, err
	}
	snap := m.Read()
	defer r.close(snap)
	found := map[mailstore.AccountID]bool{}
	err = snap.Queue(false, mailstore.EntryID{}, func(e *state.EntryRow) (bool, error) {
		a, err := r.openKeys(ctx, e.Account)
		if err != nil { // Open reports that to the caller
			return true, ctx.Err()
		}
		sealed := [][]byte{e.Key, e.Envelope}
		for _, to := range e.Recipients {
			sealed = append(sealed, to.Reply)
		}
		if slices.ContainsFunc(sealed, a.keys.Predates) {
			found[e.Account] = true
		}
		return true, ctx.Err()
	})
	return found, err
}

// QueueFilter selects entries. A zero field selects all.
type QueueFilter struct {
	ID      string // a queue id or an entry id, as EntryID prints them
	Account mailstore.AccountID
	Domain  string    // in the form of address.CleanDomain
	Before  time.Time // submitted before this time
	Hold    mailstore.Hold
	History bool              // finished entries too
	Match   func(*Entry) bool // a further condition
}

// matchesRow checks those conditions of the filter for which an entry need not be opened.
func (f *QueueFilter) matchesRow(e *state.EntryRow) bool {
	if f.Account != 0 && e.Account != f.Account {
		return false
	}
	if !f.Before.IsZero() && int64(e.Created) >= f.Before.UnixMilli() {
		return false
	}
	if f.Hold != mailstore.NotHeld && e.Hold != f.Hold {
		return false
	}
	return f.ID == "" || f.ID == e.ID.QueueID() || f.ID == e.ID.String()
}

// matchesEntry checks the conditions that matchesRow leaves out.
func (f *QueueFilter) matchesEntry(e *Entry) bool {
	if f.Domain != "" && f.Domain != e.Domain() {
		return false
	}
	return f.Match == nil || f.Match(e)
}

// Queue takes a read index on each mail group and calls fn for its matching entries,
// oldest first and the history last. It stops at fn's first error and returns it. No
// snapshot is open while fn runs, so fn may change the queue.
func (r *Reader) Queue(ctx context.Context, f QueueFilter, fn func(*Entry) error) error {
	for _, g := range r.cfg.Groups.Mail() {
		if err := r.Sync(ctx, g); err != nil {
			return err
		}
		if err := r.readQueue(ctx, g, false, f, fn); err != nil {
			return err
		}
		if f.History {
			if err := r.readQueue(ctx, g, true, f, fn); err != nil {
				return err
			}
		}
	}
	return nil
}

// queuePage is how many rows readQueue takes from one snapshot.
const queuePage = 256

// readQueue calls fn for the matching entries of one group's queue, or of its history.
func (r *Reader) readQueue(
	ctx context.Context, g cluster.GroupID, history bool, f QueueFilter, fn func(*Entry) error,
) error {
	m, err := r.mailState(g)
	if err != nil {
		return err
	}
	var after mailstore.EntryID
	for {
		rows, err := r.readQueuePage(ctx, m, history, f, after)
		if err != nil {
			return err
		}
		if err := r.visitEntries(ctx, rows, f, fn); err != nil {
			return err
		}
		if len(rows) < queuePage {
			return nil
		}
		after = rows[queuePage-1].ID
	}
}

// readQueuePage returns up to queuePage matching rows that follow the entry after.
func (r *Reader) readQueuePage(
	ctx context.Context, m *state.Mail, history bool, f QueueFilter, after mailstore.EntryID,
) ([]*state.EntryRow, error) {
	snap := m.Read()
	defer r.close(snap)
	var rows []*state.EntryRow
	err := snap.Queue(history, after, func(e *state.EntryRow) (bool, error) {
		if f.matchesRow(e) {
			rows = append(rows, e)
		}
		return len(rows) < queuePage, ctx.Err()
	})
	if err != nil {
		return nil, err
	}
	return rows, nil
}

// visitEntries opens rows and calls fn for the entries that match.
func (r *Reader) visitEntries(ctx context.Context, rows []*state.EntryRow, f QueueFilter, fn func(*Entry) error) error {
	for _, row := range rows {
		e, err := r.openEntry(ctx, row)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue // the history of a removed account cannot be opened
		}
		if err != nil {
			return err
		}
		if !f.matchesEntry(e) {
			continue
		}
		if err := fn(e); err != nil {
			return err
		}
	}
	return nil
}
