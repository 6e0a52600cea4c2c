package body

import (
	"encoding/binary"
	"math/bits"

	"altmail.se/altmail/cluster"
)

// place says where a body lies: in which segment, where its record header
// begins, and how long the body is.
type place struct {
	seq, off, size uint32
}

// key is the first half of a body id. Ids are SHA-256 hashes of randomly keyed
// ciphertext that only members can submit, so 128 bits never collide by chance and
// need no further hashing.
type key [16]byte

func keyOf(id cluster.BodyID) key { return key(id[:16]) }

type slot struct {
	k key
	p place // seq 0 marks an empty slot: segments are numbered from 1
}

const (
	tableShards = 64
	shardMin    = 16

	// The percentage of a shard's slots in use stays between minLoad and maxLoad. A
	// resize sets it to resizedLoad.
	minLoad, resizedLoad, maxLoad = 45, 68, 85
)

// table maps body ids to places: open addressing in 28-byte slots without
// pointers, so ten million bodies cost 330 to 410 MB in a growing table, and
// the garbage collector never looks inside. It is sharded to keep the pause of
// one resize short. The zero value is ready; not safe for concurrent use.
type table struct {
	shards [tableShards]shard
	n      int
}

type shard struct {
	slots []slot
	n     int
}

func (t *table) shard(k *key) *shard { return &t.shards[k[0]%tableShards] }

// homeSlot scales a key to the number of slots, which need not be a power of two.
func (s *shard) homeSlot(k *key) int {
	i, _ := bits.Mul64(binary.BigEndian.Uint64(k[8:]), uint64(len(s.slots)))
	return int(i)
}

func (s *shard) nextSlot(i int) int {
	i++
	if i == len(s.slots) {
		return 0
	}
	return i
}

// countSteps returns how many steps lead from one slot to another.
func (s *shard) countSteps(from, to int) int { return (to - from + len(s.slots)) % len(s.slots) }

func (t *table) get(k key) (place, bool) {
	s := t.shard(&k)
	if s.n == 0 {
		return place{}, false
	}
	for i := s.homeSlot(&k); ; i = s.nextSlot(i) {
		e := &s.slots[i]
		if e.p.seq == 0 {
			return place{}, false
		}
		if e.k == k {
			return e.p, true
		}
	}
}

// put sets the place of k and returns the one it had before.
func (t *table) put(k key, p place) (old place, had bool) {
	s := t.shard(&k)
	if int64(s.n+1)*100 > int64(len(s.slots))*maxLoad {
		s.resizeSlots()
	}
	for i := s.homeSlot(&k); ; i = s.nextSlot(i) {
		e := &s.slots[i]
		if e.p.seq == 0 {
			*e = slot{k, p}
			s.n++
			t.n++
			return place{}, false
		}
		if e.k == k {
			old, e.p = e.p, p
			return old, true
		}
	}
}

func (t *table) del(k key) (old place, had bool) {
	s := t.shard(&k)
	if s.n == 0 {
		return place{}, false
	}
	i := s.homeSlot(&k)
	for s.slots[i].k != k || s.slots[i].p.seq == 0 {
		if s.slots[i].p.seq == 0 {
			return place{}, false
		}
		i = s.nextSlot(i)
	}
	old = s.slots[i].p
	// Shift following entries back into the gap where possible, to avoid tombstones.
	for j := i; ; {
		j = s.nextSlot(j)
		e := &s.slots[j]
		if e.p.seq == 0 {
			break
		}
		if s.countSteps(s.homeSlot(&e.k), j) >= s.countSteps(i, j) {
			s.slots[i] = *e
			i = j
		}
	}
	s.slots[i] = slot{}
	s.n--
	t.n--
	if len(s.slots) > shardMin && int64(s.n)*100 < int64(len(s.slots))*minLoad {
		s.resizeSlots()
	}
	return old, true
}

func (s *shard) resizeSlots() {
	old := s.slots
	s.slots = make([]slot, max(shardMin, int64(s.n)*100/resizedLoad))
	for j := range old {
		if old[j].p.seq == 0 {
			continue
		}
		i := s.homeSlot(&old[j].k)
		for s.slots[i].p.seq != 0 {
			i = s.nextSlot(i)
		}
		s.slots[i] = old[j]
	}
}
