package group

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/testkit"
)

// TestRecover: a group that lost two of three nodes goes on with one, from all it has, and with
// indexes its state has never seen (R4).
func TestRecover(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	for i := range 30 {
		w.nodes[i%3].proposeOK("append k %d", i)
	}
	w.same()
	n := w.followers()[0]
	want := n.m.Get("k")
	for _, x := range w.nodes {
		x.kill()
	}
	w.nodes = []*testNode{n}
	o := n.options()
	held, err := describeStopped(o)
	if err != nil || held.Damaged != nil || held.Index < held.Applied || held.Term == 0 || held.Changed.IsZero() || held.Heard.Before(held.Changed) {
		t.Fatalf("%+v, %v", held, err)
	}
	if _, err := Recover(o, nil); !errors.Is(err, cluster.ErrRefused) {
		t.Fatalf("a group without voters: %v", err)
	}
	members := []Member{{Node: n.id, Incarnation: n.inc, Voter: true}}
	rec, err := Recover(o, members)
	testkit.NoError(t, err)
	if rec.Index != held.Index || rec.Term != held.Term {
		t.Fatalf("recovered %+v, held %+v", rec, held)
	}
	again, err := Recover(o, members) // as after a crash
	if err != nil || again.Index != rec.Index || again.Unproven != 0 {
		t.Fatalf("%+v, then %+v, %v", rec, again, err)
	}
	n.open(false, false)
	out := n.proposeOK("append k last")
	if out.Index <= rec.Index {
		t.Fatalf("a new entry at %d, the state was at %d", out.Index, rec.Index)
	}
	if got := n.m.Get("k"); got != want+",last" {
		t.Fatalf("k is %s", got)
	}
	if m := n.g.Configuration(); len(m) != 1 || !m[0].Voter {
		t.Fatalf("members %+v", m)
	}
	n.kill()
	n.open(false, false)
	n.proposeOK("set end 1")
	n.kill()
	testkit.NoError(t, os.Remove(filepath.Join(n.dir, logstore.FileName)))
	if held, err := describeStopped(n.options()); err != nil || !Lost(held.Damaged) || held.Applied < rec.Index {
		t.Fatalf("without a log: %+v, %v", held, err)
	}
}

func describeStopped(o Options) (replica StoppedReplica, err error) {
	err = Inspect(o, func(r StoppedReplica) error {
		replica = r
		return nil
	})
	return replica, err
}
