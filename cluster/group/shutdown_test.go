package group

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestEndWhileYielding: a hand-over during raft's shutdown does not block Close,
// although raft never answers it.
func TestEndWhileYielding(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	n.open(true, true)
	w.leader()
	g, r, ended := n.g, n.g.raft.Load(), *n.g.done.Load()
	g.spawn(func() {
		<-ended
		if g.handOver(r, cluster.NodeID{}) == nil {
			t.Error("a stopped instance handed over")
		}
	})
	closed := make(chan error, 1)
	go func() { closed <- g.Close() }()
	n.g = nil
	select {
	case err := <-closed:
		testkit.NoError(t, err)
	case <-time.After(20 * time.Second):
		t.Fatal("the group does not close")
	}
}
