package search

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// replica is one node: its copy of the account, and an index made by itself.
type replica struct {
	w     *world
	fs    vfs.FS
	index *Index
	in    *Indexer
}

func newReplica(t *testing.T, of *world) *replica {
	w := *of
	w.letters = map[mailstore.ContentID]*letter{}
	r := &replica{w: &w, fs: vfs.NewMem()}
	r.open(t)
	return r
}

func (r *replica) open(t *testing.T) {
	r.index = openIndex(t, r.fs)
	r.in = newIndexer(r.index, r.w, r.w.id)
	r.in.ChangedAll()
}

// found is what a search says on this node: what the index does not know is
// read, as SEARCH does.
func (r *replica) found(t *testing.T, needle string, inBody bool) (ids []mailstore.ContentID, known int) {
	t.Helper()
	f := askIndex(t, r.index, r.w, needle, inBody)
	for id, l := range r.w.letters {
		hit, ok := f.Verdict(id)
		if ok {
			known++
		} else {
			hit = l.has(needle, inBody)
		}
		if hit {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b mailstore.ContentID) int { return slices.Compare(a[:], b[:]) })
	return ids, known
}

// TestNodesAgree: at one modification sequence a search has the same answer on
// every node, whatever its index has been through: one follows every change,
// one does so in its own order, without bodies that come late, and is rebuilt
// from nothing, one stays behind.
func TestNodesAgree(t *testing.T) {
	rnd := rand.New(rand.NewPCG(3, 14))
	main := newWorld(t, 7)
	prompt, odd, behind := newReplica(t, main), newReplica(t, main), newReplica(t, main)
	nodes := []*replica{prompt, odd, behind}
	gaps, hits := 0, 0
	for step := range 12 {
		for n := range 40 {
			main.put(step*100+n, randomTexts(rnd), randomTexts(rnd))
		}
		for _, id := range slices.Collect(maps.Keys(main.letters)) {
			if rnd.IntN(12) == 0 {
				main.expunge(id)
			}
		}
		// All nodes have applied the same.
		for _, r := range nodes {
			r.w.modseq = main.modseq
			maps.DeleteFunc(r.w.letters, func(id mailstore.ContentID, _ *letter) bool { return main.letters[id] == nil })
			for id, l := range main.letters {
				if r.w.letters[id] == nil {
					own := *l
					own.late = r == odd && rnd.IntN(4) == 0
					r.w.letters[id] = &own
				}
			}
		}
		if step == 6 {
			testkit.NoError(t, odd.index.Close())
			odd.fs = vfs.NewMem()
			odd.open(t)
		}
		for _, r := range nodes {
			if r == behind && step%5 != 1 || r == odd && step%2 == 1 {
				continue
			}
			r.in.ChangedAll()
			testkit.NoError(t, r.in.Round(t.Context()))
		}
		for range 25 {
			needle, inBody := randomNeedle(rnd, main), rnd.IntN(2) == 0
			want := 0
			for _, l := range main.letters {
				if l.has(needle, inBody) {
					want++
				}
			}
			first, _ := prompt.found(t, needle, inBody)
			if len(first) != want {
				t.Fatalf("step %d, %q: %d found, %d by reading", step, needle, len(first), want)
			}
			hits += want
			for i, r := range nodes[1:] {
				ids, known := r.found(t, needle, inBody)
				if !slices.Equal(ids, first) {
					t.Fatalf("step %d, %q: node %d finds %d, the first %d", step, needle, i+2, len(ids), len(first))
				}
				if known < len(main.letters) {
					gaps++
				}
			}
		}
	}
	if gaps < 100 || hits < 1000 {
		t.Errorf("only %d searches of an index with gaps, %d hits", gaps, hits)
	}
	for _, r := range nodes {
		if s := r.index.Stats(); s.Indexed == 0 {
			t.Error("a node has indexed nothing")
		}
		testkit.NoError(t, r.index.Close())
	}
}
