package machine

import (
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
)

// Most lookups in Apply are for new operation, body and thread ids, and Pebble
// searches every memtable to answer them. seen keeps all keys of these adjacent tables
// in a Bloom filter to avoid that search. It skips only lookups that would find
// nothing.
const (
	seenFirst = tabOp - 2 // the threads and bodies of a mail group
	seenLast  = tabOp
)

// Sizes of a filter, in keys. It has 16 bits for each: about one in 300 new
// keys is looked up all the same. A group that has more rows than half of seenMost goes
// without, so that memory is bounded at 64 MiB.
const (
	seenLeast = 1 << 16
	seenMost  = 1 << 25
	seenBits  = 16
	// seenRow is about what a row of these tables takes on disk.
	seenRow = 40
	// seenPiece limits the rows that one iterator reads, because a long-lived iterator
	// keeps erased data on disk.
	seenPiece = 1 << 15
)

// seen belongs to the goroutine that applies; only its filters are shared with
// the ones that fill them.
type seen struct {
	db        rowReader
	keys      Keys
	cur, next *filter // next will take cur's place once it is ready
	stop      atomic.Bool
	fills     sync.WaitGroup
	missed    func(error) // called if a filter cannot be filled
}

// filter is a Bloom filter with all probes of a key in one line of the
// processor's cache.
type filter struct {
	lines    [][8]uint64
	capacity int64
	n        atomic.Int64 // the keys added, including those of rows that were deleted since
	rows     atomic.Int64 // the rows that were found when it was filled
	ready    atomic.Bool  // it has every key of the database
}

func newFilter(capacity int64) *filter {
	return &filter{lines: make([][8]uint64, capacity*seenBits/512), capacity: capacity}
}

// bitPositions returns the line of a key, and four positions in that line. Each position takes
// 9 bits: 3 select a word, and 6 a bit of that word.
func (f *filter) bitPositions(key []byte) (line *[8]uint64, bits uint64) {
	const goldenRatio = 0x9e3779b97f4a7c15 // multiplying by it mixes the bits
	h := xxhash.Sum64(key[PrefixLen:])
	// This scales the upper half of the hash to the number of lines, without a division.
	index := ((h >> 32) * uint64(len(f.lines))) >> 32
	return &f.lines[index], (h * goldenRatio) >> (64 - 4*9)
}

func (f *filter) add(key []byte) {
	line, bits := f.bitPositions(key)
	fresh := false
	for range 4 {
		bit := uint64(1) << (bits & 63)
		old := atomic.OrUint64(&line[bits>>6&7], bit)
		if old&bit == 0 {
			fresh = true
		}
		bits >>= 9
	}
	if fresh {
		f.n.Add(1)
	}
}

func (f *filter) has(key []byte) bool {
	line, bits := f.bitPositions(key)
	for range 4 {
		bit := uint64(1) << (bits & 63)
		if atomic.LoadUint64(&line[bits>>6&7])&bit == 0 {
			return false
		}
		bits >>= 9
	}
	return true
}

func seenTable(key []byte) bool {
	return key[PrefixLen] >= seenFirst && key[PrefixLen] <= seenLast
}

// trackKeys starts tracking a group's keys. From then on, every written key must go
// through add.
func trackKeys(db *pebble.DB, k Keys, missed func(error)) (*seen, error) {
	s := &seen{db: db, keys: k, missed: missed}
	size, err := db.EstimateDiskUsage(k.TableKey(nil, seenFirst), k.TableKey(nil, seenLast+1))
	if err != nil {
		return nil, err
	}
	capacity := int64(seenLeast)
	for capacity < int64(size/seenRow)*2 {
		capacity *= 2
	}
	if capacity <= seenMost {
		s.cur = newFilter(capacity)
		s.fillInBackground(s.cur)
	}
	return s, nil
}

// close stops the goroutines that fill filters and waits for them.
func (s *seen) close() {
	if s != nil {
		s.stop.Store(true)
		s.fills.Wait()
	}
}

// add notes a key that is being written.
func (s *seen) add(key []byte) {
	if s.cur == nil || !seenTable(key) {
		return
	}
	s.cur.add(key)
	if s.next != nil {
		s.next.add(key)
	}
}

// renewFilter starts a new filter when the current one is full. Deleted keys also fill a filter, so
// the new size follows from the rows that were last counted. If the group has outgrown that size,
// the new filter is full at once, and the one after it is large enough.
//
// It is called before an Apply writes, because fillInBackground sees only committed rows.
func (s *seen) renewFilter() {
	if s.cur == nil {
		return
	}
	if s.next != nil {
		if s.next.ready.Load() {
			s.cur = s.next
			s.next = nil
		}
		return
	}
	if s.cur.n.Load() <= s.cur.capacity || !s.cur.ready.Load() {
		return
	}
	rows := s.cur.rows.Load()
	if rows > seenMost/2 {
		s.cur = nil
		return
	}
	s.next = newFilter(min(max(4*rows, seenLeast), seenMost))
	s.fillInBackground(s.next)
}

// isSurelyAbsent reports that a row is surely not there.
func (s *seen) isSurelyAbsent(key []byte) bool {
	return s.cur != nil && seenTable(key) && s.cur.ready.Load() && !s.cur.has(key)
}

// fillInBackground adds the database's keys in the background. Concurrent writes go through add
// first, so no key is missed.
func (s *seen) fillInBackground(f *filter) {
	from := s.keys.TableKey(nil, seenFirst)
	to := s.keys.TableKey(nil, seenLast+1)
	s.fills.Go(func() {
		for from != nil {
			var err error
			from, err = s.fillPiece(f, from, to)
			if err != nil {
				s.missed(err)
				return
			}
			if s.stop.Load() {
				return
			}
		}
		f.ready.Store(true)
	})
}

// fillPiece adds a limited number of the keys between from and to. It returns the key at which to
// continue, or nil at the end.
func (s *seen) fillPiece(f *filter, from, to []byte) ([]byte, error) {
	it, err := openIterator(s.db, from, to)
	if err != nil {
		return nil, err
	}
	n := 0
	var next []byte
	for ok := it.First(); ok; ok = it.Next() {
		n++
		if n > seenPiece || (n%1024 == 0 && s.stop.Load()) {
			next = append(next, it.Key()...)
			break
		}
		f.add(it.Key())
		f.rows.Add(1)
	}
	return next, CloseIter(it, nil)
}
