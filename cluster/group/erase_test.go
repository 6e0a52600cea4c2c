package group

import (
	"context"
	"testing"
	"time"

	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/testkit"
)

// TestLostState: a member with a lost state and an intact log keeps its vote and id, and fetches
// another member's state. Only a damaged log costs a member its id (H3).
func TestLostState(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	f := w.followers()[0]
	for i := range 300 {
		f.proposeOK("append k%d %d", i%7, i)
	}
	w.same()
	testkit.NoError(t, f.g.raft.Load().Snapshot().Error())
	f.kill()
	f.m = grouptest.NewMachine()
	w.leader().proposeOK("set while 1")
	f.open(false, false)
	w.eventually("the state", func() bool { return f.alarmed(AlarmRepaired) })
	f.proposeOK("set after 1")
	w.same()
	if f.alarmed(AlarmInstalled) || len(f.fatals()) > 0 {
		t.Errorf("it took an install, or failed: %v", f.fatals())
	}
	// It is complete again: a restart finds nothing to do.
	f.kill()
	f.open(false, false)
	f.proposeOK("set end 1")
	w.same()
}

// TestLostStateOldMarker: the state is fetched from the current members, even if the
// newest marker lists none of them.
func TestLostStateOldMarker(t *testing.T) {
	w := newWorld(t, 2, shortLogs())
	w.start()
	f := w.followers()[0]
	f.proposeOK("set before 1")
	testkit.NoError(t, f.g.raft.Load().Snapshot().Error())
	n := w.add(2)
	n.open(true, false)
	w.join(n)
	old := w.nodes[0]
	if old == f {
		old = w.nodes[1]
	}
	w.eventually("the removal", func() bool { return w.leader().g.Remove(t.Context(), old.id, true) == nil })
	w.eventually("a member that knows", func() bool { return len(f.g.Configuration()) == 2 })
	testkit.NoError(t, old.g.Close())
	old.g = nil
	f.proposeOK("set after 1")
	f.kill()
	f.m = grouptest.NewMachine()
	f.open(false, false)
	w.within(20*time.Second, "state", func() bool { return f.alarmed(AlarmRepaired) })
	// A node that fetches this state must get its configuration too.
	if conf, at, ok := f.g.confs.at(f.g.appliedIndex()); !ok || len(conf.Servers) != 2 {
		t.Errorf("the members of %d: %+v", at, conf)
	} else if _, in := findNode(conf, old.id); in {
		t.Errorf("one that was removed is among the members of %d", at)
	}
	f.proposeOK("set end 1")
	w.same()
}

// TestLostStateBehind: a member whose state is lost, and whose log ends below
// what the others have kept, gets both back.
func TestLostStateBehind(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	f := w.followers()[0]
	for i := range 20 {
		f.proposeOK("append k %d", i)
	}
	w.same()
	testkit.NoError(t, f.g.raft.Load().Snapshot().Error())
	w.leaveBehind(f)
	f.m = grouptest.NewMachine()
	f.open(false, false)
	w.within(20*time.Second, "state", func() bool { return !f.g.lost.Load() })
	f.proposeOK("set after 1")
	w.same()
}

// TestQuietLogIsErased: in an idle group, even a few entries leave the log and its file when they
// expire, without causing an install. Log entries expire (R16), so that deleted mail is
// erased (H2).
func TestQuietLogIsErased(t *testing.T) {
	tune := fastTuning()
	tune.EraseWithin = 400 * time.Millisecond
	w := newWorld(t, 3, tune)
	w.start()
	index := uint64(0)
	for i := range 5 {
		index = w.leader().proposeOK("set secret %d", i).Index
	}
	w.eventually("the end of the entries", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		// What a group does by itself: a check now and then.
		if err := w.leader().g.Check(ctx); err != nil {
			t.Logf("check: %v", err)
		}
		gone := true
		for _, n := range w.nodes {
			testkit.NoError(t, n.g.Trim())
			first, err := n.g.store.FirstIndex()
			testkit.NoError(t, err)
			gone = gone && first > index
		}
		return gone
	})
	w.leader().proposeOK("set after 1")
	w.same()
	for _, n := range w.nodes {
		if n.alarmed(AlarmInstalled) {
			t.Errorf("node %d needed an install", n.i)
		}
	}
}

// TestClockWasAhead: a marker made while the clock was a year ahead does not delay the
// next marker, and thus erasure, by a year.
func TestClockWasAhead(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	w.start()
	g := w.nodes[0].g
	testkit.NoError(t, g.raft.Load().Snapshot().Error())
	m, ok := g.snaps.Newest()
	m.Taken = time.Now().AddDate(1, 0, 0)
	if err := g.snaps.Put(m); err != nil || !ok {
		t.Fatal(ok, err)
	}
	w.nodes[0].proposeOK("set secret 1")
	if due, err := g.isMarkerDue(g.trailingEntries()); err != nil || !due {
		t.Errorf("no marker is due, %v", err)
	}
}
