package group

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group/grouptest"
	"altmail.se/altmail/cluster/snapshot"
	"altmail.se/altmail/cluster/testkit"
)

// shortLogs keeps hardly any log behind a marker.
func shortLogs() Tuning {
	t := fastTuning()
	t.TrailingMax = minTrailing
	t.SessionLinger = 200 * time.Millisecond
	t.SessionIdle = time.Second
	return t
}

// leaveBehind stops a follower and lets the others truncate what it needs.
func (w *world) leaveBehind(n *testNode) {
	w.t.Helper()
	last := n.g.lastIndex()
	n.kill()
	l := w.leader()
	for i := range 400 {
		l.proposeOK("append k%d %d", i%7, i)
	}
	for _, o := range w.nodes {
		if o.g == nil {
			continue
		}
		// A session that just ended still holds the log for a while.
		w.eventually("the truncation", func() bool {
			testkit.NoError(w.t, o.g.Trim())
			first, _ := o.g.store.FirstIndex()
			return first > last+1
		})
	}
}

// TestInstall: a node that is too far behind gets a whole state, and goes on.
func TestInstall(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	f.open(false, false)
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	for i := range 20 {
		f.proposeOK("append after %d", i)
	}
	w.same()
	// The log begins after the marker; a restart of everybody keeps it all.
	for _, n := range w.nodes {
		n.kill()
	}
	for _, n := range w.nodes {
		n.open(false, false)
	}
	w.leader().proposeOK("set again 1")
	w.same()
}

// TestInstallFromClosedPort: a copy from a former leader that cannot be called ends, so
// that the new leader's offer counts. Until then the group has no majority.
func TestInstallFromClosedPort(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, 3, shortLogs())
	w.start()
	l, behind, other := w.leader(), w.followers()[0], w.followers()[1]
	w.leaveBehind(behind)
	w.same()
	w.net.ClosePort(behind.id, l.id)
	behind.open(false, false)
	w.eventually("a copy", func() bool { return behind.g.fetch.active() || behind.alarmed(AlarmInstalled) })
	w.net.ClosePort(other.id, l.id)
	other.proposeOK("set a 1")
}

// TestInstallCrash ends the process between every two steps of an install, and starts it again: no
// entry is lost, executed twice or missing. The state is durable before its marker (R1), and an
// install empties the log (R3).
func TestInstallCrash(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, 3, shortLogs())
	w.start()
	for _, step := range []string{"staged", "swapped", "term raised", "log emptied"} {
		f := w.followers()[0]
		w.leaveBehind(f)
		crash := errors.New("crash")
		f.test.onInstall = func(s string) error {
			if s == step {
				return crash
			}
			return nil
		}
		f.open(false, false)
		w.eventually("the crash at "+step, func() bool { return len(f.fatals()) == 1 })
		f.kill()
		f.test.onInstall = nil
		f.mu.Lock()
		f.fatal, f.alarms = nil, nil
		f.mu.Unlock()
		f.open(false, false)
		f.proposeOK("append after %s", step)
		w.same()
	}
}

// TestInstallWaitsForStart: a state that is fetched while the group still opens
// is not installed beside the raft instance that is being started: there would
// be two on one log.
func TestInstallWaitsForStart(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	for _, n := range w.nodes {
		n.test.noLineage = true // the comparison would keep the leader from connecting this early
	}
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	var starting, beside atomic.Bool
	var once sync.Once
	f.test.onStart = func(g *Group) {
		once.Do(func() {
			starting.Store(true)
			defer starting.Store(false)
			w.eventually("the copy", func() bool { return g.fetch.bytes.Load() > 0 })
			// Time for an install that does not wait.
			wait(t, 100*time.Millisecond)
		})
	}
	f.test.onInstall = func(string) error {
		if starting.Load() {
			beside.Store(true)
		}
		return nil
	}
	f.open(false, false)
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	if beside.Load() {
		t.Fatal("a state was installed while raft was being started")
	}
	f.proposeOK("set after 1")
	w.same()
}

// TestInstallUnderLoad: while a node fetches, the log it will need stays.
func TestInstallUnderLoad(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	stop := make(chan struct{})
	done := make(chan error, 1)
	l := w.leader()
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				done <- nil
				return
			default:
			}
			if _, err := l.propose(10*time.Second, "append load %d", i); err != nil {
				done <- err
				return
			}
			if i%100 == 0 {
				if err := l.g.Trim(); err != nil {
					done <- err
					return
				}
			}
		}
	}()
	f.open(false, false)
	w.eventually("the node to catch up", func() bool {
		return f.alarmed(AlarmInstalled) && f.g.appliedIndex()+50 > l.g.appliedIndex()
	})
	close(stop)
	testkit.NoError(t, <-done)
	w.same()
}

// TestInstallKeepsAcknowledged: a fetched state never takes away log entries
// that this node may have acknowledged.
func TestInstallKeepsAcknowledged(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	l, f := w.leader(), w.followers()[0]
	for i := range 30 {
		l.proposeOK("append k %d", i)
	}
	w.same()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	got, err := f.g.fetchFrom(ctx, l.id, 1)
	testkit.NoError(t, err)
	for i := range 30 {
		l.proposeOK("append k %d", i)
	}
	w.same()
	last, _ := f.g.store.LastIndex()
	testkit.NoError(t, f.g.installState(got))
	if now, _ := f.g.store.LastIndex(); now < last {
		t.Fatalf("the log ended at %d and ends at %d after a stale install", last, now)
	}
	f.proposeOK("set after 1")
	w.same()
}

// TestPrefixBelowMarker: a follower whose log was emptied by an install accepts appends that start
// below its marker, instead of looping.
func TestPrefixBelowMarker(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	f.open(false, false)
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	w.same()
	b := f.g.base.Load()
	l := w.leader()
	name := []byte(l.g.self)
	for _, prev := range []uint64{b.index - 5, b.index} {
		resp, ok := f.g.trans.callRaft(func() *raft.AppendEntriesRequest {
			req := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: name, Addr: name},
				Term:      l.g.term(), PrevLogEntry: prev, PrevLogTerm: b.term, LeaderCommitIndex: b.index,
			}
			f.g.trans.capAtProven(req)
			return req
		}())
		if a, isA := resp.Response.(*raft.AppendEntriesResponse); !ok || !isA || !a.Success {
			t.Fatalf("append after %d with the marker at %d: %+v", prev, b.index, resp)
		}
	}
}

// TestMissingLog: a member that lost its log does not start again under the same incarnation (R25).
func TestMissingLog(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	f := w.followers()[0]
	f.proposeOK("set a 1")
	f.kill()
	dir := f.dir
	f.dir = t.TempDir() + "/new"
	if _, err := Open(f.options()); err == nil {
		t.Fatal("a member without a log was opened")
	}
	// It comes back under the next one, as a non-voter first.
	f.dir, f.inc = dir+"-2", 1
	f.m = grouptest.NewMachine()
	f.open(true, false)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	l := w.leader()
	if err := l.g.AddNonvoter(ctx, f.id, 1); !errors.Is(err, cluster.ErrRefused) {
		t.Fatalf("the node is a member twice: %v", err)
	}
	// Until then it votes for nobody and takes nothing under its old name.
	if f.g.appliedIndex() != 0 || f.g.lastIndex() != 0 {
		t.Fatal("the new member took entries meant for the old one")
	}
	// The leader may change meanwhile, on a busy machine.
	w.eventually("the removal", func() bool { return w.leader().g.Remove(ctx, f.id, false) == nil })
	w.join(f)
	f.proposeOK("set b 2")
	w.same()
	if m := w.leader().g.Configuration(); len(m) != 3 {
		t.Fatalf("members %+v", m)
	}
}

// TestFetchedConfiguration: a node that has just started serves its state with that
// state's configuration, not the marker's, even before raft has delivered one. The
// receiver votes by that configuration.
func TestFetchedConfiguration(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	n, gone := w.followers()[0], w.followers()[1]
	n.proposeOK("set a 1")
	testkit.NoError(t, n.g.raft.Load().Snapshot().Error())
	w.eventually("the removal", func() bool { return w.leader().g.Remove(t.Context(), gone.id, true) == nil })
	n.proposeOK("set b 2")
	if _, _, err := n.g.syncMachine(); err != nil {
		t.Fatal(err)
	}
	for _, o := range w.nodes {
		o.kill()
	}
	n.open(false, false) // alone, it hears of no leader
	f, err := snapshot.Fetch(t.Context(), snapshot.FetchOptions{
		Call:  func(ctx context.Context, req []byte) ([]byte, error) { return n.g.handleFetch(ctx, gone.id, req) },
		Stage: grouptest.NewMachine().Stage,
	})
	testkit.NoError(t, err)
	if _, in := findNode(f.Configuration, gone.id); in || len(f.Configuration.Servers) != 2 {
		t.Errorf("the state at %d comes with the members of %d: %+v", f.Index, f.ConfigurationIndex, f.Configuration)
	}
}
