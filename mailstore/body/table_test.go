package body

import (
	"crypto/sha256"
	"encoding/binary"
	"testing"
)

func numberedKey(i int) key {
	return keyOf(sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(i))))
}

// TestTableSize checks that the table's memory follows the number of bodies up and down,
// and that no resize loses an entry.
func TestTableSize(t *testing.T) {
	const most, least = 60_000, 3000
	var tab table
	checkSlots := func(perBody float64) {
		t.Helper()
		slots := 0
		for i := range tab.shards {
			slots += len(tab.shards[i].slots)
		}
		if tab.n >= least && float64(slots) > perBody*float64(tab.n) {
			t.Fatalf("%d slots for %d bodies", slots, tab.n)
		}
	}
	for i := range most {
		tab.put(numberedKey(i), place{seq: 1, off: uint32(i)})
		checkSlots(1.5)
	}
	for i := range most {
		if p, ok := tab.del(numberedKey(i)); !ok || p.off != uint32(i) {
			t.Fatalf("body %d: got %v %v", i, p, ok)
		}
		checkSlots(2.25)
	}
}

// TestTableWrapsAround deletes from a run of entries that continues at the first slot.
func TestTableWrapsAround(t *testing.T) {
	const n = 100
	var tab table
	lastSlotKey := func(i int) key { return key{1: byte(i), 8: 0xff, 9: 0xff} }
	for i := range n {
		tab.put(lastSlotKey(i), place{seq: 1})
		tab.put(key{1: byte(i)}, place{seq: 2})
	}
	for i := range n {
		if p, _ := tab.del(lastSlotKey(i)); p.seq != 1 {
			t.Fatalf("entry %d of the last slot is lost", i)
		}
		if p, _ := tab.get(key{1: byte(i)}); p.seq != 2 {
			t.Fatalf("entry %d of the first slot is lost", i)
		}
	}
}
