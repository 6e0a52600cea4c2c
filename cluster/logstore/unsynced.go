package logstore

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
)

// underway is a record of the journal that was appended and is not known to be
// durable.
type underway struct {
	t     journal.SyncWaiter
	first uint64 // index of its first entry
	n     int
	since int64 // nanoseconds since Store.epoch
}

// hasEnded reports whether the record is durable or its write has failed.
func (u underway) hasEnded() bool {
	select {
	case <-u.t.Done():
		return true
	default:
		return false
	}
}

// mayGoAhead reports whether StoreLogs may return before the entries are durable. It
// may not for entries that raft acts on when they commit: a configuration changes the
// voters, and a new leader's no-op permits configuration changes.
func mayGoAhead(logs []*raft.Log) bool {
	return !slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type != raft.LogCommand })
}

// recordDurable accounts for the records that have become durable. If the next one has
// failed, every call returns its error. Store.mu is held.
func (r *redo) recordDurable() (err error) {
	n := 0
	for _, u := range r.underway {
		if !u.hasEnded() {
			break
		}
		err = u.t.Wait()
		if err != nil {
			break
		}
		r.synced += u.n
		r.end = u.t.End
		n++
	}
	r.underway = slices.Delete(r.underway, 0, n)
	r.noteOldest()
	return err
}

// noteOldest records the start time of the oldest pending write, for Busy. Store.mu is
// held.
func (r *redo) noteOldest() {
	since := int64(0)
	if len(r.underway) > 0 {
		since = r.underway[0].since
	}
	r.oldest.Store(since)
}

// Durable returns the index up to which entries are durable in the log or the state.
// It decreases only when a suffix is deleted.
func (s *Store) Durable() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Waiters get the error. Here a failed record just does not count.
	_ = s.redo.recordDurable()
	if u := s.redo.underway; len(u) > 0 {
		return u[0].first - 1
	}
	return max(s.last, s.base.Index)
}

// WaitDurable blocks until all stored entries up to index are durable, or a write
// fails. Call it before any action that must survive a crash.
func (s *Store) WaitDurable(index uint64) error {
	r := s.redo
	if r.oldest.Load() == 0 {
		return nil
	}
	s.mu.Lock()
	err := r.recordDurable()
	var t journal.SyncWaiter
	wait := false
	for _, u := range r.underway {
		if u.first <= index {
			t, wait = u.t, true
		}
	}
	s.mu.Unlock()
	if err != nil {
		return s.fail(fmt.Errorf("store log entries: %w", err))
	}
	if wait {
		if err := t.Wait(); err != nil {
			return s.fail(fmt.Errorf("store log entries: %w", err))
		}
	}
	return nil
}

// WhenDurable returns a channel that is closed when the writes of the stored entries up to
// index have ended. Durable then shows whether they succeeded.
func (s *Store) WhenDurable(index uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range slices.Backward(s.redo.underway) {
		if u.first <= index {
			return u.t.Done()
		}
	}
	done := make(chan struct{})
	close(done)
	return done
}

// allEntries is an index above every entry.
const allEntries = ^uint64(0)

// Busy returns how long the oldest write of StoreLogs has been pending, even if
// StoreLogs has returned, or 0 if none is.
func (s *Store) Busy() time.Duration {
	since := s.busySince.Load()
	if r := s.redo; r.oldest.Load() != 0 {
		s.mu.Lock()
		_ = r.recordDurable() // a failed record stays the oldest; waiters get its error
		s.mu.Unlock()
		if o := r.oldest.Load(); o != 0 && (since == 0 || o < since) {
			since = o
		}
	}
	if since == 0 {
		return 0
	}
	return time.Since(s.epoch) - time.Duration(since)
}
