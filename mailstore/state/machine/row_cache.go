package machine

import (
	"bytes"
	"slices"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

const (
	recentSlots = 4096
	maxRecent   = 512 // bytes of key and value
)

// recent caches the rows that were written last, because the next command and the
// sessions of the account read them again. It is a direct-mapped table that only the
// applying goroutine writes.
//
// Every write of a key replaces or empties its slot before the write becomes visible.
// A row in a slot is therefore the newest version of its key. It is also the version
// of every snapshot that includes the row's batch.
type recent struct {
	tables [256]bool // the cached tables; constant once the machine is in use
	slots  [recentSlots]atomic.Pointer[recentRow]
}

// recentRow is immutable.
type recentRow struct {
	after      uint64 // the applied index before its batch
	key, value []byte
}

// slot returns the slot of a key, or nil if its table is not cached.
func (c *recent) slot(key []byte) *atomic.Pointer[recentRow] {
	if len(key) <= PrefixLen || !c.tables[key[PrefixLen]] {
		return nil
	}
	return &c.slots[xxhash.Sum64(key)%recentSlots]
}

// put records a row of the batch that follows index after.
func (c *recent) put(after uint64, key, value []byte) {
	s := c.slot(key)
	if s == nil {
		return
	}
	if len(key)+len(value) > maxRecent {
		s.Store(nil)
		return
	}
	b := slices.Concat(key, value)
	s.Store(&recentRow{after, b[:len(key)], b[len(key):]})
}

func (c *recent) delete(key []byte) {
	if s := c.slot(key); s != nil {
		s.Store(nil)
	}
}

// get is Get for a reader that sees at least the entries up to index.
func (c *recent) get(from rowReader, index uint64, key []byte, fn func(v []byte) error) (bool, error) {
	slot := c.slot(key)
	if slot == nil || fn == nil {
		return readRow(from, key, fn)
	}
	row := slot.Load()
	if row == nil || row.after >= index || !bytes.Equal(row.key, key) {
		return readRow(from, key, fn)
	}
	return true, fn(row.value)
}

func (c *recent) clear() {
	for i := range c.slots {
		c.slots[i].Store(nil)
	}
}

// Cache keeps the recently written rows of some tables in memory. Call it before the
// machine is used.
func (m *Machine) Cache(tables ...byte) {
	for _, t := range tables {
		m.recent.tables[t] = true
	}
}
