package group

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// TestTransferToDead: a transfer to an unreachable member fails, and repeated attempts
// do not block writes.
func TestTransferToDead(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	l, f := w.leader(), w.followers()
	l.proposeOK("set k 1")
	f[0].kill()
	name := ServerName(f[0].id, f[0].inc)
	l.proposeOK("set k 2")
	w.eventually("missed heartbeats", func() bool { return l.g.trans.reach.whenReachable(raft.ServerID(name)) != nil })
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		if err := l.g.TransferLeadership(ctx, f[0].id); err == nil {
			t.Error("a dead member leads")
		}
		cancel()
	}
	if _, err := l.propose(5*time.Second, "set k 3"); err != nil {
		t.Fatalf("nobody can write any more: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := l.g.TransferLeadership(ctx, cluster.NodeID{}); err != nil {
		t.Fatalf("the leadership does not go to the member that runs: %v", err)
	}
	w.eventually("the other's leadership", f[1].g.IsLeader)
	f[0].open(false, false)
	w.same()
}
