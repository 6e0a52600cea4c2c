package logstore

import (
	"fmt"
	"sync"
)

// DeleteRange removes the entries from lo to hi. A prefix is removed in ascending chunks, except
// for entries protected by Pin. A suffix is removed in one transaction.
func (s *Store) DeleteRange(lo, hi uint64) error {
	s.write.Lock()
	unlock := sync.OnceFunc(s.write.Unlock)
	defer unlock()
	// Wait before flushing is held, because the journal may wait for a flush.
	if err := s.WaitDurable(hi); err != nil {
		return err
	}
	s.redo.flushing.Lock()
	defer s.redo.flushing.Unlock()
	if err := s.firstFailure(); err != nil {
		return err
	}

	s.mu.Lock()
	first, last := s.first, s.last
	if last == 0 || lo > hi {
		s.mu.Unlock()
		return nil
	}
	lo = max(lo, first)
	hi = min(hi, last)
	isPrefix := lo == first && hi < last
	if isPrefix {
		for p := range s.pins {
			hi = min(hi, p.index-1)
		}
	}
	s.mu.Unlock()
	if lo > hi {
		return nil
	}
	if lo != first && hi != last {
		return s.fail(fmt.Errorf("%w: delete of [%d, %d] from [%d, %d]", ErrGap, lo, hi, first, last))
	}

	if err := s.flushThrough(hi); err != nil {
		return err
	}
	if !isPrefix {
		return s.deletePiece(lo, hi, first, last)
	}
	unlock() // entries go on to the journal meanwhile
	for lo <= hi {
		end := min(lo+deleteChunk-1, hi)
		if err := s.deletePiece(lo, end, lo, last); err != nil {
			return err
		}
		lo = end + 1
	}
	return nil
}

// deletePiece removes the entries from lo to hi, in one transaction, from a log that has those
// from first to last.
func (s *Store) deletePiece(lo, hi, first, last uint64) error {
	if err := s.injectedFault(OpDeleteRange); err != nil {
		return s.fail(fmt.Errorf("delete log entries: %w", err))
	}
	// The range leaves the view first: a reader must not meet a missing entry
	// inside it.
	s.mu.Lock()
	s.cache.remove(lo, hi)
	switch {
	case lo == first && hi == last:
		s.first, s.last = 0, 0
	case lo == first:
		s.first = hi + 1
	default:
		s.last = lo - 1
	}
	s.mu.Unlock()
	s.handle.RLock()
	err := s.db.DeleteRange(lo, hi)
	s.handle.RUnlock()
	if err != nil {
		return s.fail(fmt.Errorf("delete log entries: %w", err))
	}
	return nil
}

// Empty removes every entry. The vote stays.
func (s *Store) Empty() error {
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	if last == 0 {
		return nil
	}
	return s.DeleteRange(first, last)
}

// Pin lets raft continue from the marker with that index and term until release is called. The
// entries from index on are not removed from the front. If the marker's own entry is gone already,
// GetLogOrBase stands in for it. Index 0 keeps the whole log.
func (s *Store) Pin(index, term uint64) (release func()) {
	h := &pin{index: max(index, 1), term: term}
	s.mu.Lock()
	s.pins[h] = struct{}{}
	s.mu.Unlock()
	return func() {
		s.mu.Lock()
		delete(s.pins, h)
		s.mu.Unlock()
	}
}
