package machine

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// known fails for each key of the database that the filter leaves out, and
// returns how many there are.
func (r *rig) known(f *filter) (n int) {
	r.tb.Helper()
	it, err := Pebble(r.db).NewIter(&pebble.IterOptions{
		LowerBound: r.m.TableKey(nil, seenFirst), UpperBound: r.m.TableKey(nil, seenLast+1),
	})
	testkit.NoError(r.tb, err)
	for ok := it.First(); ok; ok = it.Next() {
		if n++; !f.has(it.Key()) {
			r.tb.Fatalf("row %d of table %02x is not known", n, it.Key()[PrefixLen])
		}
	}
	testkit.NoError(r.tb, CloseIter(it, nil))
	return n
}

// filled waits for the filters and returns the newest.
func (r *rig) filled() *filter {
	r.tb.Helper()
	s := r.m.t.seen
	s.fills.Wait()
	s.renewFilter()
	if s.cur == nil || !s.cur.ready.Load() {
		r.tb.Fatal("no filter")
	}
	return s.cur
}

// TestSeenGrows: whatever is written while a filter is filled is in it, also
// what the same Apply wrote before.
func TestSeenGrows(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.filled()
	r.m.t.seen.cur.capacity = 100
	for range 20 {
		r.apply(r.puts(96)...)
	}
	f := r.filled()
	if f.capacity < 400 {
		t.Errorf("room for %d keys", f.capacity)
	}
	if n := r.known(f); n < 20*64*3 {
		t.Errorf("%d rows", n)
	}
	if f.n.Load() < 20*64*3 {
		t.Errorf("counted %d keys", f.n.Load())
	}
}

// A filter's size depends on the rows that exist, not on all that were ever written.
func TestFilterSizeFollowsLiveRows(t *testing.T) {
	r := newRig(t, vfs.NewMem())
	r.apply(r.puts(96)...)
	r.filled()
	for range 3 {
		for range 2 * seenLeast {
			r.m.t.seen.add(r.m.IDKey(nil, tabOp, random(16)))
		}
		r.m.t.seen.renewFilter()
		f := r.filled()
		if f.capacity != seenLeast || f.n.Load() > int64(r.known(f)) {
			t.Fatalf("after deletions, the filter has %d keys and room for %d", f.n.Load(), f.capacity)
		}
	}

	for range seenLeast / 96 {
		r.apply(r.puts(96)...)
	}
	for range 2 {
		r.m.t.seen.renewFilter()
		r.known(r.filled())
	}
	if f := r.filled(); f.capacity < int64(r.known(f)) {
		t.Errorf("the filter has %d keys and room for %d", f.n.Load(), f.capacity)
	}
}

// TestSeenReopened: a filter matches all existing keys and few others.
func TestSeenReopened(t *testing.T) {
	fs := vfs.NewMem()
	r := newRig(t, fs)
	for range 8 {
		r.apply(r.puts(96)...)
	}
	r.close()
	r = newRig(t, fs)
	f := r.filled()
	r.known(f)
	wrong := 0
	for range 10_000 {
		if f.has(r.m.IDKey(nil, tabOp, random(16))) {
			wrong++
		}
	}
	if wrong > 50 {
		t.Errorf("%d of 10,000 new keys are taken for known", wrong)
	}
}

// TestSeenFull: a filter as full as it may get still leaves out most lookups.
func TestSeenFull(t *testing.T) {
	f := newFilter(seenLeast)
	key := make([]byte, PrefixLen+1+16)
	for range seenLeast {
		copy(key[PrefixLen:], random(17))
		f.add(key)
	}
	wrong := 0
	for range 100_000 {
		copy(key[PrefixLen:], random(17))
		if f.has(key) {
			wrong++
		}
	}
	t.Logf("%d of 100,000", wrong)
	if wrong > 1000 {
		t.Errorf("%d of 100,000 new keys are taken for known", wrong)
	}
}

// puts makes n entries that each add two keys to the filter.
func (r *rig) puts(n int) (es []cluster.Entry) {
	for range n {
		es = append(es, r.entry(put(int(r.ops))))
	}
	return es
}

var noise = rand.NewChaCha8([32]byte{})

func random(n int) []byte {
	b := make([]byte, n)
	noise.Read(b) // never fails
	return b
}
