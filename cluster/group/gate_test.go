package group

import (
	"context"
	"errors"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func body(i byte) cluster.BodyRef { return cluster.BodyRef{ID: cluster.BodyID{i, 1}, Size: uint32(i)} }

func withBodies(refs ...cluster.BodyRef) cluster.Proposal {
	return cluster.Proposal{Op: newOp(), Command: []byte("set body yes"), Bodies: refs}
}

// heldHeartbeat is the timeout for tests in which only heartbeats renew the lease. The
// leader then survives a stall of half that time.
const heldHeartbeat = slowness * 600 * time.Millisecond

// TestGateHoldsAppends: an entry is acknowledged only by nodes that have its
// bodies; heartbeats go on meanwhile, so nobody elects.
func TestGateHoldsAppends(t *testing.T) {
	testkit.MarkSlow(t)
	tune := fastTuning()
	tune.GateWait, tune.Heartbeat = 100*time.Millisecond, heldHeartbeat
	w := newWorld(t, 3, tune)
	w.start()
	l, f := w.leader(), w.followers()
	term := l.g.term()
	l.gate.Put(body(1).ID)
	if out, err := l.proposeOp(2*tune.Heartbeat, withBodies(body(1))); !errors.Is(err, cluster.ErrUnavailable) {
		t.Fatalf("committed although only the leader has the body: %+v, %v", out, err)
	}
	if l.m.Get("body") != "" {
		t.Fatal("applied although only the leader has the body")
	}
	if l.g.term() != term || !l.g.IsLeader() {
		t.Fatal("a held append cost the leadership")
	}
	f[0].gate.Put(body(1).ID)
	w.eventually("the commit", func() bool { return l.m.Get("body") == "yes" })
	// The entry is committed now: the last node takes it without the body and fetches that behind
	// it (R9).
	w.eventually("the last node", func() bool { return f[1].m.Get("body") == "yes" })
	if f[1].gate.Missing() != 1 || f[1].g.Status().Complete {
		t.Fatal("the missing body is not queued")
	}
	f[1].gate.Put(body(1).ID)
	w.same()
	// Pins end when the entry is durably applied. Until then, its bodies must not be freed (R11).
	w.eventually("the pins to end", func() bool {
		return l.gate.Pinned()+f[0].gate.Pinned()+f[1].gate.Pinned() == 0
	})
}

// patient starts nodes that wait for ever for a body that only the leader has.
func patient(t *testing.T) (w *world, leader *testNode, followers []*testNode) {
	tune := fastTuning()
	tune.GateWait, tune.Heartbeat = time.Hour, heldHeartbeat
	w = newWorld(t, 3, tune)
	w.start()
	leader, followers = w.leader(), w.followers()
	leader.gate.Put(body(1).ID)
	return w, leader, followers
}

// TestGateEndsWithCommit: a missing body stops blocking a node once the others have
// committed its entry.
func TestGateEndsWithCommit(t *testing.T) {
	w, l, f := patient(t)
	f[0].gate.Put(body(1).ID)
	if _, err := l.proposeOp(5*time.Second, withBodies(body(1))); err != nil {
		t.Fatal(err)
	}
	w.eventually("the last node", func() bool { return f[1].m.Get("body") == "yes" })
	if f[1].gate.Missing() != 1 {
		t.Error("the missing body is not queued")
	}
}

// TestTransferBehindAppend: a transfer target that has not answered because of an
// append in flight is not asked again until the append ends. Raft would block.
func TestTransferBehindAppend(t *testing.T) {
	testkit.MarkSlow(t)
	w, l, f := patient(t)
	if _, err := l.proposeOp(200*time.Millisecond, withBodies(body(1))); !errors.Is(err, cluster.ErrUnavailable) {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := l.g.TransferLeadership(ctx, f[0].id); err == nil {
		t.Fatal("handed over to a node that lacks an entry")
	}
	if err := l.g.TransferLeadership(ctx, f[0].id); !errors.Is(err, cluster.ErrUnavailable) {
		t.Errorf("again: %v", err)
	}
	for _, n := range f {
		n.gate.Put(body(1).ID)
	}
	w.eventually("the body's entry", func() bool { return f[0].m.Get("body") == "yes" })
	w.eventually("the transfer", func() bool {
		return f[0].g.IsLeader() || l.g.TransferLeadership(ctx, f[0].id) == nil && f[0].g.IsLeader()
	})
}

// TestGateOnLeader: the leader proposes only once it has the bodies itself, and
// other proposals pass by.
func TestGateOnLeader(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	for _, n := range []*testNode{w.leader(), w.followers()[0]} {
		p := withBodies(body(byte(10 + n.i)))
		done := make(chan error, 1)
		go func() {
			_, err := n.proposeOp(10*time.Second, p)
			done <- err
		}()
		for i := range 20 {
			n.proposeOK("set other%d 1", i)
		}
		select {
		case err := <-done:
			t.Fatalf("answered without a body: %v", err)
		default:
		}
		for _, o := range w.nodes {
			o.gate.Put(p.Bodies[0].ID)
		}
		testkit.NoError(t, <-done)
	}
}

// TestPinsAfterRestart: what may still be applied keeps its bodies pinned over
// a restart.
func TestPinsAfterRestart(t *testing.T) {
	tune := fastTuning()
	tune.SyncEvery = time.Hour
	w := newWorld(t, 1, tune)
	n := w.nodes[0]
	n.open(true, true)
	n.gate.Put(body(1).ID)
	if _, err := n.proposeOp(time.Minute, withBodies(body(1))); err != nil {
		t.Fatal(err)
	}
	if n.gate.Pinned() != 1 {
		t.Fatal("not pinned before it is durable")
	}
	n.kill()
	if n.gate.Pinned() != 0 {
		t.Fatal("pins outlive the group")
	}
	n.open(false, false)
	if n.gate.Pinned() != 1 {
		t.Fatal("not pinned after a restart")
	}
	w.leader()
	if _, _, err := n.g.syncMachine(); err != nil {
		t.Fatal(err)
	}
	if n.gate.Pinned() != 0 {
		t.Fatal("pinned after it is durable")
	}
}

// TestRoom: with more than a minority of full disks new bodies are refused, and commands without
// bodies go on (R10).
func TestRoom(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	l, f := w.leader(), w.followers()
	for _, n := range w.nodes {
		n.gate.Put(body(1).ID)
	}
	f[0].gate.SetFull(true)
	w.eventually("the report", func() bool { p, _ := l.g.health.get(f[0].id); return !p.hasSpace })
	if _, err := f[0].proposeOp(2*time.Second, withBodies(body(1))); err != nil {
		t.Fatalf("one full disk of three: %v", err)
	}
	l.gate.SetFull(true)
	for _, n := range []*testNode{l, f[1]} {
		if _, err := n.proposeOp(2*time.Second, withBodies(body(1))); !errors.Is(err, cluster.ErrNoSpace) {
			t.Fatalf("two full disks of three, on node %d: %v", n.i, err)
		}
		n.proposeOK("set without 1")
	}
}
