package logstore

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// Replace durably overwrites a stored entry with another of the same index and term. A crash
// leaves one of the two. Raft must not be running.
func (s *Store) Replace(l *raft.Log) error {
	s.write.Lock()
	defer s.write.Unlock()
	var old raft.Log
	err := s.GetLog(l.Index, &old)
	if err != nil {
		return fmt.Errorf("replace entry %d: %w", l.Index, err)
	}
	if old.Term != l.Term {
		return fmt.Errorf("replace entry %d: it has term %d, not %d", l.Index, old.Term, l.Term)
	}
	err = s.WaitDurable(allEntries)
	if err != nil {
		return err
	}
	// A replay of the journal must not meet the old entry again.
	s.redo.flushing.Lock()
	defer s.redo.flushing.Unlock()
	err = s.flushPending()
	if err != nil {
		return err
	}
	sealed, _, err := s.sealBatch([]*raft.Log{l})
	if err != nil {
		return s.fail(err)
	}
	s.handle.RLock()
	err = s.db.StoreLogs(sealed)
	s.handle.RUnlock()
	if err != nil {
		return s.fail(fmt.Errorf("replace entry %d: %w", l.Index, err))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache.clear()
	return nil
}
