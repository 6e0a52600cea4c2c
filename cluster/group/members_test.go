package group

import (
	"context"
	"errors"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func TestMembers(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	l, f := w.leader(), w.followers()

	for _, err := range []error{f[0].g.Check(ctx), f[0].g.ConfirmTime(ctx), f[0].g.TransferLeadership(ctx, cluster.NodeID{})} {
		if !errors.Is(err, cluster.ErrUnavailable) {
			t.Errorf("a follower's error is not temporary: %v", err)
		}
	}
	if err := f[0].g.AddNonvoter(ctx, cluster.NodeID{99}, 0); !errors.Is(err, ErrNotLeader) {
		t.Fatalf("on a follower: %v", err)
	}
	// A node that nobody hears of is not promoted.
	testkit.NoError(t, l.g.AddNonvoter(ctx, cluster.NodeID{99}, 0))
	if err := l.g.AddNonvoter(ctx, cluster.NodeID{99}, 0); err != nil {
		t.Fatalf("the same again: %v", err)
	}
	if err := l.g.Promote(ctx, cluster.NodeID{99}, false); !errors.Is(err, ErrBehind) {
		t.Fatalf("a silent node was promoted: %v", err)
	}
	if err := l.g.Promote(ctx, cluster.NodeID{98}, false); !errors.Is(err, cluster.ErrNotMember) {
		t.Fatalf("a stranger was promoted: %v", err)
	}
	testkit.NoError(t, l.g.Remove(ctx, cluster.NodeID{99}, false))
	if err := l.g.Remove(ctx, cluster.NodeID{99}, false); err != nil {
		t.Fatalf("the same again: %v", err)
	}

	// A node that lacks bodies gets no vote, and a change that would leave no majority of whole
	// voters is refused (R12).
	n := w.add(3)
	n.gate.SetComplete(false)
	n.open(true, false)
	testkit.NoError(t, l.g.AddNonvoter(ctx, n.id, 0))
	w.eventually("the new node to catch up", func() bool { return n.g.appliedIndex() == l.g.appliedIndex() })
	if err := l.g.Promote(ctx, n.id, false); !errors.Is(err, ErrBehind) {
		t.Fatalf("a node without its bodies was promoted: %v", err)
	}
	n.gate.SetComplete(true)
	testkit.NoError(t, l.g.Promote(ctx, n.id, false))
	f[0].gate.SetComplete(false)
	f[1].gate.SetComplete(false)
	if err := l.g.Remove(ctx, n.id, false); !errors.Is(err, cluster.ErrQuorum) {
		t.Fatalf("a removal that leaves one whole voter of three: %v", err)
	}
	if err := l.g.Remove(ctx, n.id, true); err != nil {
		t.Fatalf("the same with the risk accepted: %v", err)
	}
	f[0].gate.SetComplete(true)
	f[1].gate.SetComplete(true)
	testkit.NoError(t, n.g.Close())
	n.g = nil
	w.nodes = w.nodes[:3]

	testkit.NoError(t, l.g.TransferLeadership(ctx, f[0].id))
	w.eventually("the transfer", f[0].g.IsLeader)
	testkit.NoError(t, f[0].g.raft.Load().DemoteVoter(l.g.self, 0, 0).Error())
	l.proposeOK("set from-a-nonvoter 1")
	l.mustReadIndex(5 * time.Second)
	testkit.NoError(t, f[0].g.Promote(ctx, l.id, false))
	// A leader may remove itself.
	testkit.NoError(t, f[0].g.Remove(ctx, f[0].id, false))
	w.eventually("the removed node to know", func() bool { return f[0].alarmed(AlarmRemoved) && f[0].g.Status().Removed })
	testkit.NoError(t, f[0].g.Close())
	f[0].g = nil
	w.leader().proposeOK("set end 1")
}

// TestLastVoter: the last voter stays.
func TestLastVoter(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	n.open(true, true)
	w.leader()
	if err := n.g.Remove(context.Background(), n.id, true); !errors.Is(err, cluster.ErrQuorum) {
		t.Fatalf("the last voter was removed: %v", err)
	}
}

// TestReadOnCutOffLeader: a leader that is cut off answers no read index, even
// while it does not know yet.
func TestReadOnCutOffLeader(t *testing.T) {
	tune := fastTuning()
	w := newWorld(t, 3, tune)
	w.start()
	l := w.leader()
	l.proposeOK("set a 1")
	w.net.Isolate(l.id)
	ctx, cancel := context.WithTimeout(context.Background(), 400*time.Millisecond)
	defer cancel()
	if err := l.g.ReadIndex(ctx); !errors.Is(err, cluster.ErrUnavailable) {
		t.Fatalf("a read index without a majority: %v", err)
	}
	if _, err := l.propose(200*time.Millisecond, "set b 1"); !errors.Is(err, cluster.ErrUnavailable) {
		t.Fatalf("a proposal without a majority: %v", err)
	}
	w.eventually("another leader", func() bool {
		for _, n := range w.nodes {
			if n != l && n.g.IsLeader() {
				return true
			}
		}
		return false
	})
	w.net.Heal()
	l.proposeOK("set c 1")
	l.mustReadIndex(5 * time.Second)
	w.same()
}
