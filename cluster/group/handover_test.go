package group

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/testkit"
)

// runSimulated runs a test with three nodes that are 20 ms apart, on a simulated clock and with the
// default times. While a node's switch is on, it sends heartbeats but no entries.
func runSimulated(t *testing.T, test func(w *world, losesEntries []atomic.Bool)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newQuietWorld(t, 3, Tuning{CheckEvery: -1})
		w.net = grouptest.NewMemoryNet()
		losesEntries := make([]atomic.Bool, len(w.nodes))
		for i, n := range w.nodes {
			w.net.SetDistance(n.id, w.nodes[(i+1)%3].id, 20*time.Millisecond)
			n.test.onAppend = func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) error {
				if len(req.Entries) > 0 && losesEntries[i].Load() {
					return errAway
				}
				return nil
			}
		}
		w.start()
		<-time.After(10 * time.Second)
		test(w, losesEntries)
		for _, n := range w.nodes {
			if n.g != nil {
				n.kill()
			}
		}
		<-time.After(time.Minute) // for the calls that are on their way
	})
}

// TestSickLeaderIsReplaced checks that an unfit leader gives way (G5), and that the others serve again
// within 10 s (P12). Raft alone would keep each of these leaders.
func TestSickLeaderIsReplaced(t *testing.T) {
	for name, harm := range map[string]func(l, f *testNode, losesEntries *atomic.Bool){
		"its entries are lost": func(_, _ *testNode, losesEntries *atomic.Bool) { losesEntries.Store(true) },
		"its disk is full":     func(l, _ *testNode, _ *atomic.Bool) { l.full.Store(true) },
		"a body's write hangs": func(l, _ *testNode, _ *atomic.Bool) { l.gate.Writes.Start() },
		"its links are slow": func(l, f *testNode, _ *atomic.Bool) {
			l.w.net.SetDistance(l.id, f.id, 250*time.Millisecond)
		},
		"only heartbeats pass": func(l, f *testNode, _ *atomic.Bool) { l.w.net.DropCalls(l.id, f.id) },
		"it does not give way": func(l, f *testNode, _ *atomic.Bool) {
			l.w.net.DropCalls(l.id, f.id)
			l.router.remove(l.g) // it gets no verdict
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSimulated(t, func(w *world, losesEntries []atomic.Bool) {
				l, followers := w.leader(), w.followers()
				begun := time.Now()
				for _, f := range followers {
					harm(l, f, &losesEntries[l.i])
				}
				followers[0].proposeOK("set a 1")
				w.within(10*time.Second-time.Since(begun), "other leader", func() bool { return w.leader() != l })
				followers[1].proposeOK("set a 2")
				if took := time.Since(begun); took > 10*time.Second {
					w.t.Errorf("the others serve after %s", took)
				}
				term := followers[0].g.term()
				<-time.After(time.Minute)
				if now := followers[0].g.term(); now != term {
					w.t.Errorf("the term went from %d to %d", term, now)
				}
			})
		})
	}
}

func TestEquallySlowNodesKeepTheirLeader(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l := w.leader()
		term := l.g.term()
		for i, n := range w.nodes {
			n.full.Store(true)
			w.net.SetDistance(n.id, w.nodes[(i+1)%3].id, 200*time.Millisecond)
		}
		for range 200 {
			l.proposeOK("set a 1")
		}
		if l.g.term() != term {
			w.t.Errorf("the term went from %d to %d", term, l.g.term())
		}
	})
}

// TestBusyLeaderStays checks that a busy leader keeps its group (G15), although some heartbeats take
// longer than the usual timeout and lease. A leader that dies meanwhile is still replaced in time.
func TestBusyLeaderStays(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, f := w.leader(), w.followers()[0]
		term := l.g.term()
		for _, millis := range []time.Duration{200, 400, 20, 1500, 20, 2500, 20, 2500, 20} {
			for i, n := range w.nodes {
				w.net.SetDistance(n.id, w.nodes[(i+1)%3].id, millis*time.Millisecond)
			}
			<-time.After(4 * time.Second)
		}
		if l.g.leadingTerm() != term {
			w.t.Errorf("the term went from %d to %d", term, l.g.term())
		}
		l.kill()
		if _, err := f.propose(10*time.Second, "set a 1"); err != nil {
			w.t.Error(err)
		}
	})
}

func TestSickNodeGetsNoLeadership(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, sick := w.leader(), w.followers()[0]
		sick.full.Store(true)
		w.eventually("verdict", func() bool { return l.g.isUnfit(sick.id) })
		if err := l.g.TransferLeadership(w.t.Context(), sick.id); err == nil {
			w.t.Error("the transfer has succeeded")
		}
		preVote := &raft.RequestPreVoteRequest{RPCHeader: raft.RPCHeader{ID: []byte(sick.g.self)}}
		if l.g.screenUnfit(preVote) == nil || sick.g.mayCampaign(sick.id) {
			w.t.Error("it may campaign")
		}
	})
}

// TestSickLeaderIsBetterThanNone lets the fit nodes vote, but not campaign.
func TestSickLeaderIsBetterThanNone(t *testing.T) {
	runSimulated(t, func(w *world, _ []atomic.Bool) {
		l, followers := w.leader(), w.followers()
		for _, f := range followers {
			f.peers.RefuseDials()
		}
		term := l.g.term()
		l.full.Store(true)
		w.eventually("second term of the sick node", func() bool { return l.g.leadingTerm() > term })
		followers[0].proposeOK("set a 1")
	})
}

// TestElectionOnSlowDisks lets each vote take longer than the usual election timeout.
func TestElectionOnSlowDisks(t *testing.T) {
	testkit.MarkSlow(t)
	const syncTime = 250 * time.Millisecond
	w := newWorld(t, 3, fastTuning())
	w.start()
	w.same()
	l, followers := w.leader(), w.followers()
	for _, f := range followers {
		f.slow.delay.Store(int64(syncTime))
		f.setFault(func(logstore.Op) error {
			<-time.After(2 * syncTime) // a transaction of the log file
			return nil
		})
	}
	l.kill()
	followers[0].proposeOK("set a 1")
}
