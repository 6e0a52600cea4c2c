package group

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/testkit"
)

const wideTrip = 40 * time.Millisecond

// wideWorld is a group in virtual time, with the default tuning. Node 0 leads.
type wideWorld struct {
	*world
	starved []atomic.Bool // by node: it gets heartbeats, but no entries
}

// runWide runs f on n voters that are wideTrip apart. prepare, if set, runs before they start.
func runWide(t *testing.T, n int, prepare func(*world), f func(t *testing.T, w *wideWorld)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { <-time.After(time.Minute) }) // for messages in flight
		w := &wideWorld{newQuietWorld(t, n, Tuning{CheckEvery: -1}), make([]atomic.Bool, n)}
		w.net = grouptest.NewMemoryNet()
		for _, a := range w.nodes {
			a.test.onAppend = func(to raft.ServerAddress, req *raft.AppendEntriesRequest) error {
				if len(req.Entries) > 0 && w.starved[nodeOf(raft.ServerID(to))[0]-1].Load() {
					return errors.New("blocked")
				}
				return nil
			}
			for _, b := range w.nodes {
				w.net.SetDistance(a.id, b.id, wideTrip)
			}
		}
		if prepare != nil {
			prepare(w.world)
		}
		w.start()
		<-time.After(5 * time.Second) // every node has measured its round trips
		f(t, w)
	})
}

func (n *testNode) read(d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return n.g.ReadIndex(ctx)
}

func (n *testNode) mustRead() {
	n.w.t.Helper()
	if err := n.read(time.Minute); err != nil {
		n.w.t.Errorf("read on node %d: %v", n.i, err)
	}
}

// expectTrips checks how many round trips a write and a read take at n.
func expectTrips(t *testing.T, n *testNode, want time.Duration) {
	t.Helper()
	for what, f := range map[string]func(){"write": func() { n.proposeOK("set a 1") }, "read": n.mustRead} {
		start := time.Now()
		f()
		if took := time.Since(start); took.Round(wideTrip) != want*wideTrip {
			t.Errorf("a %s at node %d took %v, want %d round trips", what, n.i, took, want)
		}
	}
}

func TestPairOneRoundTrip(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		for _, n := range w.nodes {
			expectTrips(t, n, 1)
			<-time.After(wideTrip)
		}
		w.nodes[1].proposeOK("append b 1")
		if out := w.nodes[2].proposeOK("append b 2"); string(out.Value) != "1,2" || out.Index != w.nodes[2].g.appliedIndex() {
			t.Errorf("outcome %d, %q", out.Index, out.Value)
		}
	})
}

// TestPairFiveVoters: the leader and one follower of five can neither write nor read.
func TestPairFiveVoters(t *testing.T) {
	runWide(t, 5, nil, func(t *testing.T, w *wideWorld) {
		f := w.nodes[1]
		expectTrips(t, f, 2)
		for _, n := range w.nodes[2:] {
			w.net.Isolate(n.id)
		}
		if _, err := f.propose(3*wideTrip, "set x 1"); err == nil || f.m.Get("x") != "" {
			t.Error("two of five have committed")
		}
		if f.read(3*wideTrip) == nil {
			t.Error("two of five have confirmed a read")
		}
	})
}

// TestPairMembershipChange: a configuration of three voters makes no pair before it commits.
func TestPairMembershipChange(t *testing.T) {
	runWide(t, 4, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		c := caller{f.g.self, f.g.term(), f.g.run}
		if l.g.isPairedWith(c) {
			t.Error("two of four are a pair")
		}
		removed := make(chan error)
		go func() { removed <- l.g.Remove(t.Context(), w.nodes[3].id, false) }()
		w.eventually("the new configuration", func() bool { return len(l.g.Configuration()) == 3 })
		if l.g.isPairedWith(c) {
			t.Error("a pair in an uncommitted configuration")
		}
		testkit.NoError(t, <-removed)
		expectTrips(t, f, 1)
		if l.g.isPairedWith(caller{w.nodes[3].g.self, c.term, f.g.run}) {
			t.Error("a pair with a removed node")
		}
	})
}

// TestPairStaleLeader: a leader that reaches nobody gives a read index only to a voter that
// is still in its term.
func TestPairStaleLeader(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		w.net.Isolate(l.id)
		term := l.g.term()
		expect := func(who string, c caller, want byte) {
			t.Helper()
			resp, err := l.g.handleReadIndex(t.Context(), f.id, c, []byte{wireVersion})
			if err != nil || resp[1] != want {
				t.Errorf("%s: reply %x, %v; want code %d", who, resp, err, want)
			}
		}
		expect("in the term", caller{f.g.self, term, f.g.run}, codeDone)
		expect("in a later term", caller{f.g.self, term + 1, f.g.run}, codeNotLeader)
		expect("another incarnation", caller{raft.ServerID(ServerName(f.id, 1)), term, f.g.run}, codeNotLeader)
		expect("no statement", caller{}, codeNotLeader)
		m := &l.g.histories
		for who, flag := range map[string]*bool{"forked": &m.ackOf(f.g.self).forked, "copied": &m.copied, "rolled back": &m.own.rolledBack} {
			set := func(v bool) { m.mu.Lock(); *flag = v; m.mu.Unlock() }
			set(true)
			expect(who, caller{f.g.self, term, f.g.run}, codeNotLeader)
			set(false)
		}
	})
}

// TestPairSuspectFollower: a follower that may have forgotten its term does not state it.
func TestPairSuspectFollower(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		f.g.histories.mu.Lock()
		f.g.histories.copied = true
		f.g.histories.mu.Unlock()
		if _, term, err := f.g.callLeader(t.Context(), l.g.self, cluster.MethodReadIndex, []byte{wireVersion}); term != 0 || err != nil {
			t.Errorf("stated term %d, %v", term, err)
		}
	})
}

// TestPairUnsynced: a follower does not answer before both nodes have synced the entry.
func TestPairUnsynced(t *testing.T) {
	for i, who := range []string{"leader", "follower"} {
		t.Run(who, func(t *testing.T) {
			runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
				victim, other, f := w.nodes[i], w.nodes[1-i], w.nodes[1]
				w.starved[2].Store(true)
				release := victim.slow.stall()
				before := f.g.lastIndex()
				_, err := f.propose(1500*time.Millisecond, "set x 1")
				if err == nil || f.m.Get("x") != "" || f.g.lastIndex() == before {
					t.Errorf("error %v, x is %q, %d entries", err, f.m.Get("x"), f.g.lastIndex()-before)
				}
				w.net.Isolate(other.id)
				victim.lose(release)
				w.starved[2].Store(false)
				victim.open(false, false)
				w.nodes[2].proposeOK("set y 1")
				w.net.Heal()
				w.same()
				if f.m.Get("x") != "" {
					t.Error("the entry has survived: the test shows nothing")
				}
			})
		})
	}
}

// TestPairNeedsBodies: unlike a commit notice, a durable notice does not open the gate.
func TestPairNeedsBodies(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		l.gate.Put(body(1).ID)
		p := withBodies(body(1))
		if _, err := f.proposeOp(time.Second, p); err == nil {
			t.Error("committed with one copy of the body")
		}
		f.gate.Put(body(1).ID)
		if _, err := f.proposeOp(time.Second, p); err != nil {
			t.Error(err)
		}
	})
}

// TestPairReadAfterAnswer checks that a read sees what a follower has answered, although the leader
// does not know of the commit yet (G14).
func TestPairReadAfterAnswer(t *testing.T) {
	for _, c := range []struct {
		name     string
		reader   int
		unpaired bool
	}{{"leader", 0, false}, {"third node", 2, false}, {"unpaired third node", 2, true}} {
		t.Run(c.name, func(t *testing.T) {
			prepare := func(w *world) {
				w.nodes[2].test.unpaired = c.unpaired
				w.net.SetDistance(w.nodes[0].id, w.nodes[2].id, time.Millisecond)
			}
			runWide(t, 3, prepare, func(t *testing.T, w *wideWorld) {
				w.starved[2].Store(true)
				out := w.nodes[1].proposeOK("set x 1")
				if w.nodes[0].g.Status().Commit >= out.Index {
					t.Fatal("the leader knows of the commit: the test shows nothing")
				}
				time.AfterFunc(wideTrip, func() { w.starved[2].Store(false) })
				n := w.nodes[c.reader]
				if n.mustRead(); n.m.Get("x") != "1" {
					t.Error("stale read")
				}
			})
		})
	}
}

// A follower outside a pair takes a read index as a commit notice, so it
// must not get an entry that is only announced.
func TestPairUnpairedFollower(t *testing.T) {
	runWide(t, 3, func(w *world) { w.nodes[2].test.unpaired = true }, func(t *testing.T, w *wideWorld) {
		l, f, unpaired := w.nodes[0], w.nodes[1], w.nodes[2]
		expectTrips(t, unpaired, 2)
		l.gate.Put(body(1).ID) // the followers wait for it
		if _, err := f.proposeOp(2*wideTrip, withBodies(body(1))); err == nil {
			t.Fatal("committed with one copy of the body")
		}
		unpaired.mustRead()
		if last := l.g.lastIndex(); unpaired.g.lastIndex() == last || unpaired.g.appliedIndex() == last {
			t.Error("the unpaired follower has taken the entry as committed")
		}
	})
}

// TestPairFollowersStalled: reads go on while an announced entry cannot commit.
func TestPairFollowersStalled(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		for _, n := range w.nodes[1:] {
			defer n.slow.stall()()
		}
		if _, err := w.nodes[1].propose(2*wideTrip, "set x 1"); err == nil {
			t.Fatal("committed on one disk")
		}
		for _, n := range w.nodes {
			if err := n.read(time.Second); err != nil {
				t.Errorf("node %d: %v", n.i, err)
			}
		}
	})
}

// TestPairEntryLost: the leader dies with announced entries that nobody else has. The new
// leader's log is shorter, and each proposal is executed once.
func TestPairEntryLost(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		w.starved[1].Store(true)
		w.starved[2].Store(true)
		for range 5 {
			if _, err := f.propose(2*wideTrip, "set lost 1"); err == nil {
				t.Fatal("committed on one disk")
			}
		}
		time.AfterFunc(2*wideTrip, func() {
			w.net.Isolate(l.id)
			w.starved[1].Store(false)
			w.starved[2].Store(false)
		})
		if out := f.proposeOK("append x 1"); string(out.Value) != "1" || f.m.Get("lost") != "" {
			t.Errorf("x is %q, lost is %q", out.Value, f.m.Get("lost"))
		}
	})
}

// After STALE, a follower reuses an id for another command while the leader's first
// operation is still running. That command needs an entry of its own.
func TestPairReusedID(t *testing.T) {
	runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
		l, f := w.nodes[0], w.nodes[1]
		w.starved[2].Store(true)
		first := cluster.Proposal{Op: newOp(), Command: []byte("set a 1")}
		out, err := f.proposeOp(time.Second, first)
		testkit.NoError(t, err)
		second := cluster.Proposal{Op: first.Op, Command: []byte("set b 2")}
		resp, err := l.g.handleForward(t.Context(), f.id, caller{f.g.self, f.g.term(), f.g.run}, appendForwarded([]byte{wireVersion, 0, 1}, &second, time.Second))
		testkit.NoError(t, err)
		if _, as, err := decodeAnswers(resp); err != nil || as[0].index <= out.Index {
			t.Errorf("the first command has entry %d, the second %+v, %v", out.Index, as, err)
		}
	})
}

// A follower answers for an entry, its acknowledgement is lost, and it returns from a copy or a
// disk image. Only the leader has the entry then. No read may miss it, and no election lose it.
func TestPairRollback(t *testing.T) {
	for name, copied := range map[string]bool{"file copy": true, "disk image": false} {
		t.Run(name, func(t *testing.T) {
			runWide(t, 3, nil, func(t *testing.T, w *wideWorld) {
				l, f, x := w.nodes[0], w.nodes[1], w.nodes[2]
				f.stopCleanly()
				restore := f.image()
				f.open(false, false)
				<-time.After(5 * time.Second)
				w.starved[2].Store(true)
				l.gate.Put(body(1).ID)
				f.gate.Put(body(1).ID)
				p := withBodies(body(1))
				p.Command = []byte("set x 1")
				out, err := f.proposeOp(time.Second, p)
				testkit.NoError(t, err)
				f.gate = grouptest.NewGate() // the copy lacks the body, so it cannot store the entry
				w.net.Isolate(f.id)
				f.kill()
				restore()
				f.copied = copied
				w.net.Heal()
				f.open(false, false)
				<-time.After(time.Second)
				if l.g.Status().Commit >= out.Index {
					t.Fatal("the leader has got the acknowledgement")
				}
				if err := l.read(5 * time.Second); err == nil && l.m.Get("x") != "1" {
					t.Error("stale read at the leader")
				}
				w.net.Isolate(l.id)
				w.starved[2].Store(false)
				if _, err := x.propose(10*time.Second, "set y 1"); err == nil {
					t.Fatal("a leader without the entry was elected")
				}
				f.gate.Put(body(1).ID)
				x.gate.Put(body(1).ID)
				w.net.Heal()
				if _, err := x.propose(time.Minute, "set y 2"); err != nil || x.m.Get("x") != "1" {
					t.Errorf("x is %q after the leader's return: %v", x.m.Get("x"), err)
				}
			})
		})
	}
}
