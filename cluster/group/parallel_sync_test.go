package group

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/testkit"
)

// lose simulates a power loss on a node with a stalled disk. Only synced data
// survives.
func (n *testNode) lose(release func()) {
	n.w.t.Helper()
	n.peers.Down()
	name := filepath.Join(n.dir, logstore.FileName)
	file, err := os.ReadFile(name)
	testkit.NoError(n.w.t, err)
	kept := n.disk.CrashClone(vfs.CrashCloneCfg{})
	release() // the process goes on for a moment, on disks that are thrown away
	n.kill()
	n.disk = kept
	testkit.NoError(n.w.t, os.WriteFile(name, file, 0o600))
}

// cutShort proposes an entry that reaches one follower. One of the two nodes that have
// it loses power before syncing it, then continues with the third node. cutShort
// reports whether the change was acknowledged, whether the other holder applied it,
// and whether it is lost.
func cutShort(t *testing.T, off early, leader bool) (answered, applied, gone bool) {
	tune := fastTuning()
	tune.SyncEvery, tune.Probe = time.Hour, time.Hour
	w := newQuietWorld(t, 3, tune)
	var late atomic.Pointer[testNode] // gets no entries
	var sent atomic.Int64             // to the others
	for _, n := range w.nodes {
		n.test.early = off
		n.test.noLineage = off != early{} // the comparison of lineages would catch the loss
		n.test.onAppend = func(target raft.ServerAddress, req *raft.AppendEntriesRequest) error {
			l := late.Load()
			if l != nil && string(target) == string(l.g.self) {
				if !isHeartbeat(req) {
					return errors.New("blocked")
				}
				return nil
			}
			sent.Add(1)
			return nil
		}
	}
	w.start()
	l := w.leader()
	l.proposeOK("set a 1")
	w.same()
	l = w.leader()
	f := w.followers()
	near, far := f[0], f[1]
	victim, other := l, near
	if !leader {
		victim, other = near, l
	}
	late.Store(far)
	release := victim.slow.stall()
	before, term := l.g.lastIndex(), l.g.term()
	var ok atomic.Bool
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(t.Context())
	g := l.g
	go func() {
		defer close(done)
		_, err := g.Propose(ctx, cluster.Proposal{Op: newOp(), Command: []byte("set x 1")})
		ok.Store(err == nil)
	}()
	// A busy machine may end the leadership: then there is nothing to see.
	until := func(what string, cond func() bool) {
		t.Helper()
		w.eventually(what, func() bool { return cond() || g.term() != term || g.raft.Load().State() != raft.Leader })
	}
	until("the entry on both", func() bool {
		last, _ := near.g.store.LastIndex()
		return g.lastIndex() > before && last > before
	})
	if leader {
		until("raft's commit", func() bool { return g.raft.Load().CommitIndex() > before })
	}
	if off == (early{}) {
		// Allow a few message exchanges, in which the commit could leak.
		n := sent.Load()
		until("more appends", func() bool { return sent.Load() > n+10 })
	} else {
		until("the leak", func() bool { return ok.Load() || other.m.Get("x") != "" })
	}
	answered, applied = ok.Load(), other.m.Get("x") != ""
	w.net.Isolate(other.id)
	victim.lose(release)
	cancel()
	<-done
	late.Store(nil)
	victim.open(false, false)
	w.eventually("a leader of the two", func() bool { return victim.g.IsLeader() || far.g.IsLeader() })
	far.proposeOK("set y 1")
	gone = far.m.Get("x") == ""
	if off == (early{}) {
		w.net.Heal()
		w.leader().proposeOK("set z 1")
		w.same()
	}
	return answered, applied, gone
}

// TestPowerLossUnsynced: an entry that is replicated before its local sync ends is neither
// acknowledged nor applied, so a power loss may drop it. Outputs wait for the local disk (G12).
// Disabling any one of these waits loses a change that was acknowledged, or applied on one node.
func TestPowerLossUnsynced(t *testing.T) {
	for _, c := range []struct {
		name   string
		off    early
		leader bool // loses its power; else the follower that has the entry
	}{
		{"leader", early{}, true},
		{"follower", early{}, false},
		{"leader applies early", early{apply: true}, true},
		{"leader tells early", early{commitIndex: true}, true},
		{"follower answers early", early{ack: true}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			guarded := c.off == (early{})
			for range 5 {
				answered, applied, gone := cutShort(t, c.off, c.leader)
				leaked := (answered || applied) && gone
				if guarded && leaked {
					t.Fatalf("answered %t, applied elsewhere %t, and gone", answered, applied)
				}
				if guarded || leaked {
					return
				}
			}
			t.Error("nothing is lost without the hold: it is not tested")
		})
	}
}

// TestGuardSlowSync: a hung disk ends the leadership (G5), also if a sync hangs behind StoreLogs.
func TestGuardSlowSync(t *testing.T) {
	tune := fastTuning()
	tune.Probe, tune.ExitAfter = 100*time.Millisecond, time.Hour
	w := newWorld(t, 3, tune)
	w.start()
	l := w.leader()
	l.proposeOK("set a 1")
	release := l.slow.stall()
	defer release()
	go l.propose(time.Second, "set hang 1") // its outcome is not known, and not of interest
	w.eventually("another leader", func() bool {
		for _, n := range w.nodes {
			if n != l && n.g.IsLeader() {
				return true
			}
		}
		return false
	})
	if l.g.IsLeader() {
		t.Fatal("two serve as leader")
	}
	for _, n := range w.nodes {
		if n != l {
			n.proposeOK("set b%d 2", n.i)
		}
	}
	release()
	w.same()
	if f := l.fatals(); len(f) != 0 {
		t.Fatalf("fatal: %v", f)
	}
}

func TestGuardSlowSyncExit(t *testing.T) {
	tune := fastTuning()
	tune.Probe, tune.ExitAfter = time.Hour, 60*time.Millisecond
	w := newWorld(t, 1, tune)
	n := w.nodes[0]
	n.open(true, true)
	n.proposeOK("set a 1")
	release := n.slow.stall()
	go n.propose(time.Second, "set hang 1")
	w.eventually("the fatal call", func() bool { return len(n.fatals()) == 1 })
	release()
}
