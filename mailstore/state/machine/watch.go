package machine

import (
	"encoding/binary"
	"maps"
	"slices"
	"sync"
)

// Watcher collects which rows of some tables have changed, in all groups of a database. It knows a row
// by its id, which is the first eight bytes after its table: usually an account. It keeps each id once,
// so it needs no other bound. It is safe for concurrent use.
//
// A change is reported after readers can see it, and before its entry counts as applied. So after a
// read index, Take covers every acknowledged change.
type Watcher struct {
	set    *watcherSet
	tables []byte

	// set.mu guards these fields.
	changed map[uint64]struct{}
	all     bool
}

// watcherSet holds the open watchers of a database.
type watcherSet struct {
	mu   sync.Mutex
	open []*Watcher
}

// changedRow is a row that a batch writes or deletes.
type changedRow struct {
	table byte
	id    uint64
}

// Track makes the changes of some tables known to watchers. Call it before the machine is used.
func (m *Machine) Track(tables ...byte) {
	for _, t := range tables {
		m.t.tracked[t] = true
	}
}

// Watch returns a Watcher for tables that this machine or another of its database tracks.
func (m *Machine) Watch(tables ...byte) *Watcher {
	set := &m.db.watchers
	w := &Watcher{set: set, tables: tables, all: true}
	set.mu.Lock()
	defer set.mu.Unlock()
	set.open = append(set.open, w)
	return w
}

// Take returns the ids of the rows that have changed since the last call, in no order. It reports all
// instead if any row may have changed: at the first call, and after a group was opened or installed.
func (w *Watcher) Take() (ids []uint64, all bool) {
	w.set.mu.Lock()
	changed, all := w.changed, w.all
	w.changed = nil
	w.all = false
	w.set.mu.Unlock()
	return slices.Collect(maps.Keys(changed)), all
}

// Close ends the collection.
func (w *Watcher) Close() {
	w.set.mu.Lock()
	defer w.set.mu.Unlock()
	w.set.open = slices.DeleteFunc(w.set.open, func(other *Watcher) bool { return other == w })
}

// noteChange remembers a row of the batch, if its table is tracked.
func (t *Tx) noteChange(key []byte) {
	if len(key) < PrefixLen+1+8 || !t.tracked[key[PrefixLen]] {
		return
	}
	t.changed = append(t.changed, changedRow{key[PrefixLen], binary.BigEndian.Uint64(key[PrefixLen+1:])})
}

// reportRows passes the rows of a committed batch to the watchers.
func (s *watcherSet) reportRows(rows []changedRow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.open {
		for _, row := range rows {
			if w.all || !slices.Contains(w.tables, row.table) {
				continue
			}
			if w.changed == nil {
				w.changed = map[uint64]struct{}{}
			}
			w.changed[row.id] = struct{}{}
		}
	}
}

// reportTables tells the watchers that all rows of some tables may have changed.
func (s *watcherSet) reportTables(replaced *[256]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.open {
		if slices.ContainsFunc(w.tables, func(t byte) bool { return replaced[t] }) {
			w.changed = nil
			w.all = true
		}
	}
}
