package logstore

import (
	"bytes"
	"errors"
	"fmt"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

const recordLineage = "altmail/lineage"

// Lineage returns the bytes of the last SetLineage, or nil. The caller must not
// change them.
func (s *Store) Lineage() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lineage
}

// SetLineage durably stores the group's summary of its history, if it has
// changed. The store keeps b. Calls must not overlap.
func (s *Store) SetLineage(b []byte) error {
	// Held throughout: Compact copies s.lineage into the new file.
	s.handle.RLock()
	defer s.handle.RUnlock()
	if err := s.firstFailure(); err != nil {
		return err
	}
	if bytes.Equal(b, s.Lineage()) {
		return nil
	}
	rec, err := s.sealer.Seal(nil, PurposeLineage, 0, 0, 0, b)
	if err != nil {
		return s.fail(fmt.Errorf("could not write to the Raft log file: %w", err))
	}
	if err := s.db.Set([]byte(recordLineage), rec); err != nil {
		return s.fail(fmt.Errorf("could not write to the Raft log file: %w", err))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lineage = b
	return nil
}

func (s *Store) readLineage() error {
	rec, err := s.db.Get([]byte(recordLineage))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("could not read the Raft log file: %w", err)
	}
	s.lineage, err = s.sealer.Open(nil, PurposeLineage, 0, 0, 0, rec)
	return err
}
