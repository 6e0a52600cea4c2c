package member

import (
	"context"
	"errors"
	"slices"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func (w *world) Level(g cluster.GroupID) uint32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.levels[g], 1)
}

func (w *world) Raise(_ context.Context, g cluster.GroupID, level uint32) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.levels[g] = level
	return nil
}

func TestRaiseLevels(t *testing.T) {
	for _, tc := range []struct {
		name string
		set  func(w *world, leader, last *fakeNode)
		want uint32
	}{
		{"all upgraded", func(*world, *fakeNode, *fakeNode) {}, 3},
		{"one is a level behind", func(_ *world, _, last *fakeNode) { last.m.Level = 2 }, 2},
		{"one is not upgraded", func(_ *world, _, last *fakeNode) { last.m.Level = 1 }, 1},
		{"one is down", func(_ *world, _, last *fakeNode) { last.down = true }, 1},
		{"an old node has just joined", func(w *world, leader, last *fakeNode) {
			last.m.Level, leader.behind = 1, w.nodes[:2]
		}, 1},
		{"one fails after the directory rose", func(w *world, _, last *fakeNode) {
			last.down, w.levels[cluster.Directory] = true, 3
		}, 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t, 1)
			nodes := w.cluster(3)
			for _, n := range nodes {
				n.m.Level = 3
			}
			tc.set(w, nodes[0], nodes[2])
			testkit.NoError(t, nodes[0].step())
			if dir, mail := w.Level(cluster.Directory), w.Level(1); dir != tc.want || mail != tc.want {
				t.Errorf("directory at %d, mail group at %d, want %d", dir, mail, tc.want)
			}
		})
	}
}

func TestJoinTooOld(t *testing.T) {
	w, f := found(t)
	testkit.NoError(t, w.Raise(t.Context(), cluster.Directory, 2))
	tok := f.token(t, 0)
	if _, err := Join(t.Context(), newRing(t), tok, "second", joinerAddr, 1); !errors.Is(err, ErrTooOld) {
		t.Fatalf("join at level 1: %v", err)
	}
	if _, err := Join(t.Context(), newRing(t), tok, "second", joinerAddr, 2); err != nil {
		t.Fatalf("the refusal used up the token: %v", err)
	}
}

func TestSeedRaisesAllGroups(t *testing.T) {
	w := newWorld(t)
	f := w.node(1, false)
	f.m.Level = 3
	w.conf[0].leader = f.id
	testkit.NoError(t, f.local.Update(func(i *Identity) { i.Seed = &Seed{MailGroups: 2} }))
	testkit.NoError(t, f.m.seedDirectory(t.Context()))
	for g := range cluster.GroupID(3) {
		if got := w.Level(g); got != 3 {
			t.Errorf("group %s is at level %d, want 3", g, got)
		}
	}
}

func TestJoinSkipsNoRelease(t *testing.T) {
	w, f := found(t)
	tok := f.token(t, 0)
	if _, err := Join(t.Context(), newRing(t), tok, "second", joinerAddr, 3); !errors.Is(err, ErrClusterTooOld) {
		t.Fatalf("a node of level 3 joins a cluster of level 1: %v", err)
	}
	f.m.Level = 3 // as in a new cluster that has not raised its groups yet
	if _, err := Join(t.Context(), newRing(t), tok, "second", joinerAddr, 1); !errors.Is(err, ErrTooOld) {
		t.Fatalf("a node of level 1 joins a member of level 3: %v", err)
	}
	if len(w.nodes) != 1 {
		t.Fatalf("a refused node is a member: %v", w.nodes)
	}
	if _, err := Join(t.Context(), newRing(t), tok, "second", joinerAddr, 3); err != nil {
		t.Fatalf("a refusal has used up the token: %v", err)
	}
}

func TestIdentityKeepsLevel(t *testing.T) {
	w := newWorld(t, 1)
	follower := w.cluster(2)[1]
	for _, level := range []uint32{2, 1} { // a state that is copied again begins at level 1
		w.levels[cluster.Directory] = level
		testkit.NoError(t, follower.step())
		if got := follower.local.Identity().Level; got != 2 {
			t.Errorf("the identity has level %d, want 2", got)
		}
	}
}

func TestFetchLevels(t *testing.T) {
	w := newWorld(t, 1)
	nodes := w.cluster(4)
	nodes[0].m.Level = 3
	nodes[1].m.Level = 2
	nodes[2].down = true
	if got := FetchLevels(t.Context(), nodes[0], w.nodes); !slices.Equal(got, []uint32{2, 1}) {
		t.Errorf("the others that answer have the levels %v", got)
	}
}
