package group

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// idleWorld starts three nodes between which only heartbeats flow while nobody writes.
func idleWorld(t *testing.T, test testSwitches) *world {
	tune := fastTuning()
	tune.Commit = time.Hour
	w := newWorld(t, 3, tune)
	for _, n := range w.nodes {
		n.test = test
	}
	w.start()
	w.leader().proposeOK("set a 1")
	w.same()
	return w
}

// TestOneHeartbeatPerTick: raft by itself sends a heartbeat every tenth to fifth of the
// timeout. A slow machine only lowers the count.
func TestOneHeartbeatPerTick(t *testing.T) {
	testkit.MarkSlow(t)
	var beats atomic.Int64
	w := idleWorld(t, testSwitches{onAppend: func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) error {
		if isHeartbeat(req) {
			beats.Add(1)
		}
		return nil
	}})
	const ticks = 6
	w.eventually("two heartbeats per tick", func() bool {
		start, before := time.Now(), beats.Load()
		w.eventually("heartbeats", func() bool { return beats.Load() >= before+2*ticks })
		return time.Since(start) >= (ticks-2)*w.tune.heartbeatInterval()
	})
}

// A heartbeat waits for its tick only if the member has answered the previous one.
func TestHeartbeatWaits(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	w.nodes[0].open(true, false)
	g := w.nodes[0].g
	node := cluster.NodeID{9} // unreachable
	id := raft.ServerID(ServerName(node, 0))
	for _, c := range []struct {
		previous error
		waits    bool
	}{{errAway, false}, {nil, true}} {
		g.trans.reach.recordHeartbeat(id, time.Now().Add(time.Hour), c.previous)
		// This node does not lead, so a wait ends at once and nothing is sent.
		err := g.trans.AppendEntries(id, raft.ServerAddress(id), &raft.AppendEntriesRequest{Term: 3}, new(raft.AppendEntriesResponse))
		if err == nil || errors.Is(err, errNotLeader) != c.waits {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// TestIdleLeaderIsolated: without any traffic, the leader steps down and the followers
// replace it, although they ran with long timeouts.
func TestIdleLeaderIsolated(t *testing.T) {
	w := idleWorld(t, testSwitches{})
	timeout := func(n *testNode) time.Duration { return n.g.raft.Load().ReloadableConfig().HeartbeatTimeout }
	var l *testNode
	var f []*testNode
	w.eventually("long timeouts on the followers", func() bool {
		l, f = w.leader(), w.followers()
		return timeout(f[0]) > w.tune.Heartbeat*slowdown && timeout(f[1]) > w.tune.Heartbeat*slowdown
	})
	w.net.Isolate(l.id)
	// Raft's long timers would not expire within this time.
	w.within(w.tune.Heartbeat*slowdown, "a new leader", func() bool { return f[0].g.IsLeader() || f[1].g.IsLeader() })
	w.eventually("the old leader to step down", func() bool { return l.g.raft.Load().State() != raft.Leader })
}

// TestAppendIsRepeated: appends that fail on broken connections are sent again,
// although no further entry and no commit timeout follows.
func TestAppendIsRepeated(t *testing.T) {
	w := idleWorld(t, testSwitches{})
	for i := range 5 {
		l := w.leader()
		l.g.trans.streams.closeAll(false)
		l.proposeOK("set a %d", i)
		w.same()
	}
}

// TestNoticeAfterRestart: a restarted follower has all entries, so no append brings it
// the commit index.
func TestNoticeAfterRestart(t *testing.T) {
	w := idleWorld(t, testSwitches{})
	f := w.followers()[0]
	f.kill()
	f.open(false, false)
	w.eventually("the commit index", func() bool { return f.g.Status().Commit >= w.leader().g.appliedIndex() })
}
