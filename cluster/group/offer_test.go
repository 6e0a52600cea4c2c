package group

import (
	"bytes"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/snapshot"
	"altmail.se/altmail/cluster/testkit"
)

// startOffer offers a member the state at index, as raft would. The channel gets nil if it accepts.
func (n *testNode) startOffer(id raft.ServerID, index uint64) <-chan error {
	tr, term := n.g.trans, n.g.term()
	data := snapshot.Offer{Group: testGroup, Index: index, Term: term, Source: n.id}.Encode()
	req := &raft.InstallSnapshotRequest{Term: term, LastLogIndex: index, LastLogTerm: term, Size: int64(len(data))}
	done := make(chan error, 1)
	go func() {
		var resp raft.InstallSnapshotResponse
		err := tr.InstallSnapshot(id, raft.ServerAddress(id), req, &resp, bytes.NewReader(data))
		if err == nil && !resp.Success {
			err = errNotLeader // the member knows a later term
		}
		done <- err
	}()
	return done
}

// awaitOffers waits until a node has received count offers that started no fetch.
func (n *testNode) awaitOffers(count int) {
	n.w.t.Helper()
	for range count {
		n.w.eventually("repeated offer", func() bool { return n.g.fetch.offered.Swap(0) != 0 })
	}
}

// TestOfferIsRepeated: a member gets its state and the entries after it, although neither a new
// entry nor the commit timeout makes raft repeat the offer.
func TestOfferIsRepeated(t *testing.T) {
	tune := shortLogs()
	tune.Commit = time.Hour
	w := newWorld(t, 3, tune)
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	w.net.Isolate(f.id)
	f.open(false, false)
	f.g.fetch.begin() // like a long transfer
	w.net.Heal()
	f.awaitOffers(5)
	f.g.fetch.end()
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	f.proposeOK("set after 1")
	w.same()
}

// TestOfferEnds: an offer that is never accepted ends with the leadership, with the membership, and
// with the group.
func TestOfferEnds(t *testing.T) {
	for name, end := range map[string]func(w *world, l, f *testNode){
		"leadership": func(w *world, l, f *testNode) {
			w.eventually("the transfer", func() bool {
				return l.g.TransferLeadership(t.Context(), w.others(l, f).id) == nil || !l.g.IsLeader()
			})
		},
		"membership": func(w *world, _, f *testNode) {
			w.eventually("the removal", func() bool { return w.leader().g.Remove(t.Context(), f.id, true) == nil })
		},
		"group": func(_ *world, l, _ *testNode) { l.kill() },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3, fastTuning())
			w.start()
			l, f := w.leader(), w.followers()[0]
			f.g.fetch.begin()
			done := l.startOffer(f.g.self, 1000)
			f.awaitOffers(2)
			end(w, l, f)
			w.eventually("end of the offer", func() bool { return len(done) > 0 })
			if <-done == nil {
				t.Error("the offer has succeeded")
			}
		})
	}
}

// TestOfferFollowsMarker: a repeated offer names the current marker. A repair would otherwise wait for
// entries that the leader has trimmed.
func TestOfferFollowsMarker(t *testing.T) {
	w := newWorld(t, 3, shortLogs())
	w.start()
	l, f := w.leader(), w.followers()[0]
	f.g.fetch.begin()
	f.g.fsm.pauseApply()
	first := l.g.lastIndex() + 1
	done := l.startOffer(f.g.self, first)
	f.awaitOffers(1)
	l.proposeOK("set a 1")
	l.proposeOK("set a 2")
	testkit.NoError(t, l.g.raft.Load().Snapshot().Error())
	w.eventually("later offer", func() bool { return f.g.fetch.offered.Load() > first })
	testkit.NoError(t, f.g.fsm.resumeApply())
	w.eventually("end of the offer", func() bool { return len(done) > 0 })
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestOfferOfTrimmedMarker: a member gets the entries after its state, although the leader has made
// a newer marker during the fetch and no longer has the entry of the offered one. Raft would
// otherwise repeat the accepted offer until the pin ends.
func TestOfferOfTrimmedMarker(t *testing.T) {
	tune := shortLogs()
	tune.Upkeep = time.Hour
	w := newWorld(t, 3, tune)
	w.start()
	f := w.followers()[0]
	w.leaveBehind(f)
	l := w.leader()
	l.proposeOK("set a 1")
	offered, _ := l.g.snaps.Newest()
	testkit.NoError(t, l.g.store.DeleteRange(1, offered.Index))
	release := l.g.pinLog() // like a long transfer
	defer release()
	testkit.NoError(t, l.g.raft.Load().Snapshot().Error())
	f.open(false, false)
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	l.proposeOK("set a 2")
	w.same()
}

// TestFailedFetchPauses: after a failed fetch, the offers of that source start no other for a time
// that grows with each failure.
func TestFailedFetchPauses(t *testing.T) {
	w := newWorld(t, 2, fastTuning())
	w.start()
	source, g := w.leader().id, w.followers()[0].g
	offer := snapshot.Offer{Source: source, Index: 1000} // the source has no such state
	before := time.Now()
	g.startFetch(offer)
	w.eventually("end of the fetch", func() bool { return !g.fetch.active() })
	if !g.fetch.isPaused(source, before) {
		t.Fatal("no pause after a failed fetch")
	}

	at := before.Add(time.Hour) // these pauses outlast the test
	for _, millis := range []time.Duration{500, 1000, 2000, 4000, 8000, 10_000, 10_000} {
		g.fetch.recordResult(source, at, snapshot.ErrStale)
		end := at.Add(millis * time.Millisecond)
		if !g.fetch.isPaused(source, end.Add(-1)) || g.fetch.isPaused(source, end) {
			t.Errorf("the pause is not %d ms", millis)
		}
	}
	g.startFetch(offer)
	if g.fetch.offered.Load() != offer.Index {
		t.Error("a fetch has started during the pause")
	}
	if g.fetch.isPaused(cluster.NodeID{9}, at) {
		t.Error("another source must wait too")
	}
	g.fetch.recordResult(source, at, nil)
	if g.fetch.isPaused(source, at) {
		t.Error("the pause outlasts a success")
	}
}
