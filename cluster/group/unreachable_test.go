package group

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestAwayIsNoFailure: an append to an unreachable member is held and sent as soon as
// the member returns. After repeated failures, raft would sleep up to ten seconds
// between attempts.
func TestAwayIsNoFailure(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, 3, fastTuning())
	var calls, beats atomic.Int64
	var gone atomic.Bool
	away := w.nodes[2]
	id := raft.ServerID(ServerName(away.id, 0))
	for _, n := range w.nodes[:2] {
		n.test.onAttempt = func(target raft.ServerID) {
			if gone.Load() && target == id {
				calls.Add(1)
			}
		}
		n.test.onAppend = func(target raft.ServerAddress, req *raft.AppendEntriesRequest) error {
			if isHeartbeat(req) && string(target) == string(id) {
				beats.Add(1)
			}
			return nil
		}
	}
	w.start()
	w.nodes[0].proposeOK("set a 1")
	// Without the hold, the append would be repeated during twelve failed heartbeats.
	// A new leader starts over, so the result counts only if the leader stays.
	for attempt := 0; ; attempt++ {
		away.kill()
		gone.Store(true)
		leader := w.leader()
		term := leader.g.term()
		leader.proposeOK("set b %d", attempt)
		w.eventually("the member to count as away", func() bool {
			return leader.g.trans.reach.whenReachable(id) != nil || leader.g.term() != term
		})
		heartbeats := func(n int64) {
			n += beats.Load()
			w.eventually("failed heartbeats", func() bool { return beats.Load() >= n })
		}
		heartbeats(3) // an attempt may have passed the hold just before
		before := calls.Load()
		heartbeats(12)
		after := calls.Load()
		leader.proposeOK("set c %d", attempt)
		same := leader.g.term() == term
		gone.Store(false)
		away.open(false, false)
		w.same()
		if same {
			if after != before {
				t.Errorf("%d appends were tried while the member was away", after-before)
			}
			return
		}
		if attempt == 5 {
			t.Fatal("no leader stays for fifteen heartbeats")
		}
	}
}

// TestHoldEnds: a held append ends with the leadership, with the membership,
// and with the group.
func TestHoldEnds(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	w.nodes[0].proposeOK("set a 1")
	leader := w.leader()
	term := leader.g.term()
	tr := leader.g.trans
	away := w.followers()[1]
	id := raft.ServerID(away.g.self)
	if err := tr.delayAppend(id, term); err != nil {
		t.Errorf("a member that answers: %v", err)
	}
	// No heartbeats go to these members, so the test controls their state.
	const stranger = raft.ServerID("stranger")
	failed := errors.New("refused")
	tr.reach.recordHeartbeat(stranger, time.Time{}, failed)
	if tr.reach.whenReachable(stranger) != nil {
		t.Error("away after one heartbeat")
	}
	tr.reach.recordHeartbeat(stranger, time.Time{}, failed)
	if err := tr.delayAppend(stranger, term); !errors.Is(err, errAway) {
		t.Errorf("no member: %v", err)
	}
	if tr.reach.whenReachable(stranger) != nil {
		t.Error("a stranger is kept in mind")
	}
	away.kill()
	w.eventually("the member to count as away", func() bool { return tr.reach.whenReachable(id) != nil })
	if err := tr.delayAppend(id, term-1); !errors.Is(err, errAway) {
		t.Errorf("an earlier term: %v", err)
	}
	held := make(chan error, 1)
	go func() { held <- tr.delayAppend(id, term) }()
	select {
	case err := <-held:
		t.Fatalf("not held: %v", err)
	case <-time.After(3 * recheckInterval):
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := leader.g.TransferLeadership(ctx, w.others(leader, away).id); err != nil {
		t.Skipf("the leadership did not move: %v", err)
	}
	if err := <-held; !errors.Is(err, errAway) {
		t.Errorf("no leader any more: %v", err)
	}
}

// others returns the node that is neither a nor b.
func (w *world) others(a, b *testNode) *testNode {
	for _, n := range w.nodes {
		if n != a && n != b {
			return n
		}
	}
	return nil
}

// Raft counts failed offers like failed appends, so they are held too. The hold shows by its error
// for a node that is no member any more.
func TestOfferToAwayMemberIsHeld(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	w.nodes[0].open(true, true)
	tr := w.leader().g.trans
	id := raft.ServerID(ServerName(cluster.NodeID{9}, 0))
	for range awayAfter {
		tr.reach.recordHeartbeat(id, time.Time{}, errAway)
	}
	err := <-w.nodes[0].startOffer(id, 1)
	if !errors.Is(err, errAway) {
		t.Errorf("the offer went to the network: %v", err)
	}
}
