package group

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestEntries: each member gives the log as it was applied, the same on all, for as
// long as it has it.
func TestEntries(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	var last uint64
	for i := range 20 {
		last = w.nodes[i%3].proposeOK("append k %d", i).Index
	}
	w.same()
	var first []string
	for _, n := range w.nodes {
		var got []string
		commands := 0
		testkit.NoError(t, n.g.Entries(t.Context(), 1, last, func(e *cluster.Entry) error {
			got = append(got, fmt.Sprintf("%d %d %d %d %x %s", e.Index, e.Term, e.Kind, e.Time, e.Op, e.Command))
			if e.Kind == cluster.KindCommand {
				commands++
			}
			return nil
		}))
		if first == nil {
			first = got
		}
		if commands != 20 || uint64(len(got)) != last || !slices.Equal(got, first) {
			t.Errorf("node %d: %d entries, %d commands, or others than node 0 has", n.i, len(got), commands)
		}
	}
	n := w.nodes[0]
	none := func(*cluster.Entry) error { t.Error("called"); return nil }
	if err := n.g.Entries(t.Context(), last+1, last+100, none); err == nil || errors.Is(err, cluster.ErrNotHere) {
		t.Errorf("entries to come: %v", err)
	}
	enough := errors.New("enough")
	if err := n.g.Entries(t.Context(), 2, last, func(*cluster.Entry) error { return enough }); !errors.Is(err, enough) {
		t.Errorf("the caller's error: %v", err)
	}
	// Truncated entries are reported as missing.
	testkit.NoError(t, n.g.raft.Load().Snapshot().Error())
	testkit.NoError(t, n.g.store.DeleteRange(1, 5))
	for from := uint64(1); from <= 5; from++ {
		if err := n.g.Entries(t.Context(), from, last, none); !errors.Is(err, cluster.ErrNotHere) {
			t.Errorf("from %d, which is dropped: %v", from, err)
		}
	}
}
