package upkeep

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
	"altmail.se/altmail/mailstore/states"
)

// TestArrived: a group without a state yet is not taken for an empty one.
func TestArrived(t *testing.T) {
	db, err := machine.Open(vfs.NewMem(), "state", machine.Options{})
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	s := states.New(new(directory.Machine))
	r := &Runner{States: s}
	arrive := func(g cluster.GroupID) {
		t.Helper()
		m, err := s.Open(db, g)
		testkit.NoError(t, err)
		if err := s.CheckArrived(); !errors.Is(err, cluster.ErrUnavailable) {
			t.Errorf("group %s has no state: %v", g, err)
		}
		// Nothing that may be the last copy, or its keys, is erased before.
		for _, erase := range []func(context.Context) error{r.eraseLogs, r.eraseFiles} {
			if err := erase(t.Context()); !errors.Is(err, cluster.ErrUnavailable) {
				t.Errorf("group %s has no state, and erasing goes on: %v", g, err)
			}
		}
		if _, err := m.Apply([]cluster.Entry{{Index: 1, Term: 1, Kind: cluster.KindEpoch, Time: 1}}); err != nil {
			t.Fatal(err)
		}
		if err := s.CheckArrived(); err != nil {
			t.Errorf("group %s has one: %v", g, err)
		}
		t.Cleanup(func() {
			if err := m.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	arrive(cluster.Directory)
	arrive(1)
}

// TestDamagedStateIsKept: a damaged state is moved aside and kept, even if its
// replacements are damaged too. A node without peers leaves it in place.
func TestDamagedStateIsKept(t *testing.T) {
	ring := newRing(t)
	defer ring.Close()
	data := t.TempDir()
	dirs := Dirs{Data: data, State: filepath.Join(data, "state"), DamagedState: filepath.Join(data, "state.damaged")}
	self := member.Node{ID: cluster.NodeID{1}}
	alone := member.Identity{Node: self.ID, Peers: []member.Node{self}}
	several := member.Identity{Node: self.ID, Peers: []member.Node{self, {ID: cluster.NodeID{2}}}}
	o := machine.Options{Logger: slog.New(slog.DiscardHandler)}
	open := func(id member.Identity) error {
		db, err := OpenState(vfs.Default, dirs, ring, id, o, func() {})
		if err != nil {
			return err
		}
		return db.Close()
	}
	damage := func() {
		t.Helper()
		testkit.NoError(t, os.WriteFile(suspectFile(dirs), nil, 0o600))
	}
	testkit.NoError(t, open(several))
	first := "first" // marks the state that all mail was in
	testkit.NoError(t, os.WriteFile(filepath.Join(dirs.State, first), nil, 0o600))
	damage()
	if err := open(alone); err == nil {
		t.Error("a node without others began anew")
	}
	if _, err := os.Stat(filepath.Join(dirs.State, first)); err != nil {
		t.Errorf("a node without others lost its state: %v", err)
	}
	for range 2 {
		testkit.NoError(t, open(several))
		if _, err := os.Stat(filepath.Join(dirs.DamagedState, first)); err != nil {
			t.Errorf("the state is not kept: %v", err)
		}
		if _, err := os.Stat(filepath.Join(dirs.State, first)); err == nil {
			t.Error("the damaged state is used on")
		}
		damage()
	}
}
