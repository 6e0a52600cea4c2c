package group

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestForwardFromAfar: a proposal makes one log entry at any distance, also if the
// leader answers that it is pending and completes it before the follower asks again.
func TestForwardFromAfar(t *testing.T) {
	testkit.MarkSlow(t)
	tune := fastTuning()
	tune.Heartbeat, tune.CallWait = 2*time.Second, time.Minute // no election or timeout on a busy machine
	w := newWorld(t, 3, tune)
	var forwards atomic.Int32
	var onRepeat atomic.Pointer[func()]
	for _, n := range w.nodes {
		n.test.onForward = func() error {
			if f := onRepeat.Load(); forwards.Add(1) == 2 && f != nil {
				(*f)()
			}
			return nil
		}
	}
	w.start()
	w.same()
	l, f := w.leader(), w.followers()[0]
	w.net.SetRoundTrip(300 * time.Millisecond)
	proposeOnce := func(p cluster.Proposal, wantForwards int32) {
		t.Helper()
		forwards.Store(0)
		before := l.g.lastIndex()
		if _, err := f.proposeOp(10*time.Second, p); err != nil {
			t.Fatalf("%v, after %d entries", err, l.g.lastIndex()-before)
		}
		if entries := l.g.lastIndex() - before; entries != 1 || forwards.Load() != wantForwards {
			t.Errorf("%d entries and %d forwards, want 1 and %d", entries, forwards.Load(), wantForwards)
		}
	}
	proposeOnce(cluster.Proposal{Op: newOp(), Command: []byte("set a 1")}, 1)

	onRepeat.Store(new(func() {
		before := l.g.appliedIndex()
		for _, n := range w.nodes {
			n.gate.Put(body(1).ID)
		}
		w.eventually("the change", func() bool { return l.g.appliedIndex() > before && !l.g.inflight.hasPending() })
	}))
	proposeOnce(withBodies(body(1)), 2)
}

// TestLeaderPortClosed: an idle leader that can send but cannot be called hands over,
// whether all followers are shut out or only one.
func TestLeaderPortClosed(t *testing.T) {
	for name, shutOut := range map[string]int{"to all": 2, "to one": 1} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3, fastTuning())
			w.start()
			w.same()
			l, followers := w.leader(), w.followers()
			for _, f := range followers[:shutOut] {
				w.net.ClosePort(f.id, l.id)
			}
			w.within(20*time.Second, "other leader", func() bool { return followers[0].g.IsLeader() || followers[1].g.IsLeader() })
			for _, f := range followers {
				f.proposeOK("set a 1")
			}
			if shutOut == 1 {
				l.proposeOK("set a 2") // the third node leads, because all can call it
			}
		})
	}
}

// TestFollowerCannotCall: a follower that can call nobody is no reason to hand over.
func TestFollowerCannotCall(t *testing.T) {
	tune := fastTuning()
	tune.CallWait = 200 * time.Millisecond
	w := newWorld(t, 3, tune)
	w.start()
	w.same()
	l, followers := w.leader(), w.followers()
	w.net.ClosePort(followers[0].id, l.id)
	w.net.ClosePort(followers[0].id, followers[1].id)
	w.eventually("verdict", func() bool { return l.g.isUnfit(followers[0].id) })
	if l.alarmed(AlarmSick) {
		t.Error("the leader is blamed")
	}
}

// TestReady: knowing a leader is not enough. The node must reach it, and the leader
// must accept and commit changes.
func TestReady(t *testing.T) {
	testkit.MarkSlow(t)
	tune := fastTuning()
	tune.Health, tune.Probe = time.Hour, time.Hour // the leader stays
	w := newWorld(t, 3, tune)
	w.start()
	w.same()
	ready := func(n *testNode) error {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		return n.g.CheckReady(ctx)
	}
	for name, fault := range map[string]func(l, f *testNode) (undo func()){
		"the leader's port is closed": func(l, f *testNode) func() {
			w.net.ClosePort(f.id, l.id)
			return w.net.Heal
		},
		"no digest has a majority": func(l, _ *testNode) func() {
			l.g.checks.readOnly.Store(true)
			return func() { l.g.checks.readOnly.Store(false) }
		},
		"the followers do not acknowledge": func(l, _ *testNode) func() {
			before := l.g.store.Durable()
			l.gate.Put(body(1).ID)
			l.g.beginProposal(t.Context(), l.id, withBodies(body(1)))
			w.eventually("the entry", func() bool { return l.g.store.Durable() > before })
			return func() {
				for _, n := range w.nodes {
					n.gate.Put(body(1).ID)
				}
			}
		},
	} {
		for _, n := range w.nodes {
			w.eventually("readiness", func() bool { return ready(n) == nil })
		}
		l, f := w.leader(), w.followers()[0]
		undo := fault(l, f)
		if ready(f) == nil && l.g.IsLeader() {
			t.Errorf("ready although %s", name)
		}
		undo()
	}
}
