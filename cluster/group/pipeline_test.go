package group

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/testkit"
)

// measureLoad runs writers and readers on every node, out of step. It returns the longest call
// at each node.
func measureLoad(w *wideWorld, calls int) []time.Duration {
	var mu sync.Mutex
	var wg sync.WaitGroup
	longest := make([]time.Duration, len(w.nodes))
	for _, n := range w.nodes {
		for k := range 8 {
			wg.Go(func() {
				for i := range calls {
					<-time.After(time.Duration((i*7+k*13+n.i*5)%23*(k%4)) * 300 * time.Microsecond)
					start := time.Now()
					if k%2 == 1 {
						n.mustRead()
					} else if _, err := n.propose(time.Minute, "set a 1"); err != nil {
						w.t.Error(err)
					}
					mu.Lock()
					longest[n.i] = max(longest[n.i], time.Since(start))
					mu.Unlock()
				}
			})
		}
	}
	wg.Wait()
	return longest
}

// TestOverlap: no call waits for an earlier round, or for a node that it does not need.
func TestOverlap(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct{ links, limits [3]time.Duration }{
		"even":     {[3]time.Duration{wideTrip, wideTrip, wideTrip}, [3]time.Duration{48 * ms, 48 * ms, 48 * ms}},
		"far node": {[3]time.Duration{7 * ms, 45 * ms, 50 * ms}, [3]time.Duration{10 * ms, 10 * ms, 53 * ms}},
	} {
		t.Run(name, func(t *testing.T) {
			prepare := func(w *world) {
				w.tune.Commit = 30 * ms // empty appends delay nothing
				for i, link := range [][2]int{{0, 1}, {0, 2}, {1, 2}} {
					w.net.SetDistance(w.nodes[link[0]].id, w.nodes[link[1]].id, c.links[i])
				}
			}
			runWide(t, 3, prepare, func(t *testing.T, w *wideWorld) {
				measureLoad(w, 1)
				for i, took := range measureLoad(w, 10) {
					if took > c.limits[i] {
						t.Errorf("a call at node %d took %v, want at most %v", i, took, c.limits[i])
					}
				}
			})
		})
	}
}

// TestPipelineRecovers covers the transport's pipeline, which exists because raft does not pipeline
// appends (G2). After a broken connection or a refused append, the member gets its entries without
// a further proposal, and rounds overlap again.
func TestPipelineRecovers(t *testing.T) {
	for name, fault := range map[string]func(w *wideWorld){
		"connection": func(w *wideWorld) {
			time.AfterFunc(wideTrip/4, func() {
				w.net.Isolate(w.nodes[0].id)
				w.net.Heal()
			})
		},
		"gate": func(w *wideWorld) {
			l := w.nodes[0]
			l.gate.Put(body(1).ID)
			l.g.beginProposal(w.t.Context(), l.id, withBodies(body(1)))
			time.AfterFunc(3*wideTrip, func() {
				for _, n := range w.nodes {
					n.gate.Put(body(1).ID)
				}
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWide(t, 3, func(w *world) { w.tune.GateWait = wideTrip }, func(t *testing.T, w *wideWorld) {
				l := w.nodes[0]
				broken := l.g.trans.pipelines.findPipeline(w.nodes[1].g.self, l.g.term())
				fault(w)
				var wg sync.WaitGroup
				for range 10 {
					<-time.After(wideTrip / 10)
					wg.Go(func() {
						if _, err := l.propose(10*wideTrip, "append a 1"); err != nil {
							t.Error(err)
						}
					})
				}
				wg.Wait()
				if !broken.isClosed() || l.m.Get("a") != "1"+strings.Repeat(",1", 9) {
					t.Errorf("closed %t, a is %q", broken.isClosed(), l.m.Get("a"))
				}
				<-time.After(5 * time.Second)
				measureLoad(w, 1)
				if took := measureLoad(w, 3)[0]; took > wideTrip*5/4 {
					t.Errorf("a call took %v afterwards", took)
				}
			})
		})
	}
}

// TestPipelineBounded: a member that does not answer is sent one append's worth of bytes.
func TestPipelineBounded(t *testing.T) {
	var sent atomic.Int64
	prepare := func(w *world) {
		w.nodes[0].test.onAppend = func(to raft.ServerAddress, req *raft.AppendEntriesRequest) error {
			if n := len(req.Entries); n > 0 && nodeOf(raft.ServerID(to)) == w.nodes[2].id {
				sent.Store(max(sent.Load(), int64(req.Entries[n-1].Index)))
			}
			return nil
		}
	}
	runWide(t, 3, prepare, func(t *testing.T, w *wideWorld) {
		l := w.nodes[0]
		release := w.nodes[2].slow.stall()
		const size = 200 << 10
		before := int64(l.g.lastIndex())
		for range 24 {
			l.proposeOK("noop %s", strings.Repeat("x", size))
		}
		if n := sent.Load() - before; n < 2 || n > maxAppendBytes/size+1 {
			t.Errorf("%d entries are in flight", n)
		}
		release()
		w.within(time.Second, "the rest", func() bool { return w.nodes[2].g.appliedIndex() == l.g.appliedIndex() })
	})
}

// TestTrimmedEntryIsNeverSent trims the log up to the first entry that a member lacks. Raft still reads
// a stand-in for that entry. A member that stored it would skip a committed change.
func TestTrimmedEntryIsNeverSent(t *testing.T) {
	runWide(t, 3, func(*world) {}, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		w.same()
		trimmed := l.proposeOK("set a 1").Index
		testkit.NoError(t, l.g.raft.Load().Snapshot().Error())
		l.proposeOK("set b 1")
		testkit.NoError(t, l.g.store.DeleteRange(1, trimmed))
		if err := l.g.store.GetLog(trimmed, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("the pipeline or a backup can read the trimmed entry: %v", err)
		}

		standIn := new(raft.Log)
		testkit.NoError(t, (observedStore{l.g.store, l.g}).GetLog(trimmed, standIn))
		term := l.g.term()
		req := &raft.AppendEntriesRequest{Term: term, PrevLogEntry: trimmed - 1, PrevLogTerm: term, Entries: []*raft.Log{standIn}}
		if l.g.trans.prepareAppend(raft.ServerAddress(f.g.self), req) == nil {
			t.Error("the leader sends the stand-in")
		}
	})
}
