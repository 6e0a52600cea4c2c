package member

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestFormingWaits: each fault alone keeps a group from getting accounts.
func TestFormingWaits(t *testing.T) {
	for want, inject := range map[string]func(*world, *fakeNode){
		"":                     func(*world, *fakeNode) {},
		"node3 to answer":      func(_ *world, f *fakeNode) { f.down = true },
		"node3 to join":        func(_ *world, f *fakeNode) { f.inc[2]++ },
		"node node3 to join":   func(_ *world, f *fakeNode) { f.say[2].Applied-- },
		"to elect a leader":    func(w *world, _ *fakeNode) { w.conf[2].leader = cluster.NodeID{} },
		"to update its voters": func(w *world, _ *fakeNode) { w.conf[2].servers[2].Voter = false },
		"update its voters":    func(w *world, _ *fakeNode) { w.nodes = w.nodes[:2] },
		"feature level 2":      func(w *world, _ *fakeNode) { w.levels[cluster.Directory] = 2 },
	} {
		w := newWorld(t, 1, 2)
		nodes := w.cluster(3)
		inject(w, nodes[2])
		if got, err := nodes[1].m.describeForming(t.Context(), 2); err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("waits for %q, want %q: %v", got, want, err)
		}
	}
}

func TestGroupLimit(t *testing.T) {
	w := newWorld(t, MaxMailGroups)
	if _, _, err := w.cluster(1)[0].m.beginGroup(t.Context(), 0); !errors.Is(err, cluster.ErrRefused) || len(w.forming) > 0 {
		t.Errorf("forming %v: %v", w.forming, err)
	}
}

// One of two first voters that begins to leave stays in the directory until it has left the group.
func TestLeaveBeforeFormingGroupStarts(t *testing.T) {
	w := newWorld(t, 1)
	nodes := w.cluster(2)
	w.forming = map[cluster.GroupID][]cluster.NodeID{2: {nodes[0].id, nodes[1].id}}
	w.conf[2] = &conf{servers: slices.Clone(w.conf[1].servers)}
	w.row(nodes[1].id, func(n *Node) { n.Leaving = true })
	for _, want := range []int{2, 2, 1} {
		testkit.NoError(t, errors.Join(nodes[0].step(), nodes[1].step()))
		if got := w.conf[cluster.Directory].servers; len(got) != want {
			t.Fatalf("the directory has %v, want %d servers", got, want)
		}
		w.conf[2].leader = nodes[0].id // both run the group now
	}
}
