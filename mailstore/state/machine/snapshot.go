package machine

import (
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// Index returns the applied index that the snapshot shows, or 0 if it cannot be read.
func (s *Snapshot) Index() uint64 {
	at, err := s.readApplied()
	if err != nil {
		return 0
	}
	return at.index
}

func (s *Snapshot) readApplied() (appliedRow, error) {
	var at appliedRow
	_, err := s.Get(s.TableKey(nil, tabApplied), at.decode)
	return at, err
}

// Time returns the state time that the snapshot shows, in milliseconds.
func (s *Snapshot) Time() (uint64, error) {
	var c clockRow
	_, err := s.Get(s.TableKey(nil, tabClock), c.decode)
	return c.time, err
}

// Close releases the snapshot.
func (s *Snapshot) Close() error {
	s.excising.RLock()
	defer s.excising.RUnlock()
	if err := s.efos.Close(); err != nil {
		return fmt.Errorf("close reader: %w", err)
	}
	return nil
}

// Get is Tx.Get for a snapshot.
func (s *Snapshot) Get(key []byte, fn func(v []byte) error) (bool, error) {
	return s.recent.get(s.efos, s.least, key, fn)
}

// Iter opens an iterator, which CloseIter closes.
func (s *Snapshot) Iter(lower, upper []byte) (Iterator, error) {
	return openIterator(s.efos, lower, upper)
}

// Scan calls fn for each row under prefix with what follows prefix in its key.
func (s *Snapshot) Scan(prefix []byte, fn func(rest, v []byte) error) error {
	return s.ScanFrom(prefix, prefix, fn)
}

// ScanFrom is Scan for the rows whose keys are not below first, which begins with prefix.
func (s *Snapshot) ScanFrom(prefix, first []byte, fn func(rest, v []byte) error) error {
	it, err := s.Iter(first, Upper(prefix))
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return CloseIter(it, err)
		}
		if err := fn(it.Key()[len(prefix):], v); err != nil {
			return CloseIter(it, err)
		}
	}
	return CloseIter(it, nil)
}

// Snapshot is a consistent view of one group. It is an eventually-file-only Snapshot because a
// plain one would show what an install swaps in under it. Readers must survive an install (R20).
type Snapshot struct {
	Keys
	efos   rowReader
	recent *recent
	least  uint64 // the snapshot includes the entries up to this index, and perhaps more

	excising *sync.RWMutex // of the Machine
}

// Snapshot opens a snapshot of the currently applied state.
func (m *Machine) Snapshot() Snapshot {
	least := m.appliedIndex()
	m.excising.RLock()
	defer m.excising.RUnlock()
	efos := Pebble(m.db).NewEventuallyFileOnlySnapshot([]pebble.KeyRange{{Start: m.prefix[:], End: Upper(m.prefix[:])}})
	return Snapshot{m.Keys, efos, &m.recent, least, &m.excising}
}

// Count returns the number of rows whose keys begin with prefix.
func (s *Snapshot) Count(prefix []byte) (int, error) {
	n := 0
	err := s.Scan(prefix, func(_, _ []byte) error {
		n++
		return nil
	})
	return n, err
}
