package group

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/snapshot"
)

// fetchPauseFirst and fetchPauseMost bound the time for which a source's offers start no fetch after
// one has failed.
const (
	fetchPauseFirst = 250 * time.Millisecond
	fetchPauseMost  = 10 * time.Second
)

// fetching tracks the state transfer for an install or a repair. Only one runs at a
// time.
type fetching struct {
	mu        sync.Mutex
	running   bool
	repairing atomic.Bool
	bytes     atomic.Uint64
	// offered is the index of the newest offer received during the transfer. An offer
	// means that the leader's log no longer reaches back to the end of ours.
	offered atomic.Uint64
	failed  failedFetch // zero if the last fetch for an offer has succeeded
}

// failedFetch says when a fetch from a source failed, and how long the next one must wait.
type failedFetch struct {
	source cluster.NodeID
	at     time.Time
	pause  time.Duration
}

// recordResult records how the fetch for an offer ended. Each failure in a row doubles the pause.
func (f *fetching) recordResult(source cluster.NodeID, now time.Time, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case err == nil:
		f.failed = failedFetch{}
	case source == f.failed.source:
		f.failed = failedFetch{source, now, min(2*f.failed.pause, fetchPauseMost)}
	default:
		f.failed = failedFetch{source, now, fetchPauseFirst}
	}
}

// isPaused reports whether it is too early for another fetch from a source.
func (f *fetching) isPaused(source cluster.NodeID, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return source == f.failed.source && now.Sub(f.failed.at) < f.failed.pause
}

// begin reserves the transfer. It returns false if one is running.
func (f *fetching) begin() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running {
		return false
	}
	f.running = true
	f.bytes.Store(0)
	f.offered.Store(0)
	return true
}

func (f *fetching) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running = false
}

func (f *fetching) active() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.running
}

// fetchAndInstall copies the state that an offer names, and installs it.
func (g *Group) fetchAndInstall(ctx context.Context, t snapshot.Offer) error {
	f, err := g.fetchFrom(ctx, t.Source, t.Index)
	if err != nil {
		return err
	}
	return g.installState(f)
}

// startFetch starts fetching the state that an offer names, unless a fetch is running or one from
// that source has just failed.
func (g *Group) startFetch(t snapshot.Offer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closing || g.failed != nil {
		return
	}
	if g.fetch.isPaused(t.Source, time.Now()) || !g.fetch.begin() {
		g.fetch.offered.Store(t.Index)
		return
	}
	g.spawn(func() {
		defer g.fetch.end()
		ctx, cancel := context.WithCancel(g.ctx)
		defer cancel()
		g.spawn(func() { g.watchSource(ctx, t.Source, cancel) })
		err := g.fetchAndInstall(ctx, t)
		g.fetch.recordResult(t.Source, time.Now(), err)
		if err != nil && g.ctx.Err() == nil {
			g.o.Log.Warn("could not install the copied state", "err", err)
			g.raiseAlarm(Alarm{Kind: AlarmFetch, Index: t.Index})
		}
	})
}

// watchSource calls giveUp if another node leads and the source of an install neither
// sends nor answers. The fetch would retry for minutes and ignore the new leader's offers.
func (g *Group) watchSource(ctx context.Context, source cluster.NodeID, giveUp func()) {
	for {
		received := g.fetch.bytes.Load()
		if !cluster.Sleep(ctx, g.o.Tuning.retryDelay()) {
			return
		}
		if leader, known := g.Leader(); !known || leader == source {
			continue
		}
		call, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait)
		_, answers := g.pollMember(call, raft.ServerID(ServerName(source, 0)))
		cancel()
		if !answers && g.fetch.bytes.Load() == received {
			giveUp()
		}
	}
}

// fetchFrom copies a state. The source limits the time for that, by the size of the state.
func (g *Group) fetchFrom(ctx context.Context, source cluster.NodeID, atLeast uint64) (snapshot.Fetched, error) {
	if slices.Contains(g.histories.past().Forked, source) {
		return snapshot.Fetched{}, errForked
	}
	return snapshot.Fetch(ctx, snapshot.FetchOptions{
		Call: func(ctx context.Context, req []byte) ([]byte, error) {
			return g.o.Router.call(ctx, g.o.Group, source, cluster.MethodFetchState, req)
		},
		Stage:    g.o.Machine.Stage,
		AtLeast:  atLeast,
		Progress: g.fetch.bytes.Store,
	})
}

// installState swaps in a fetched state while raft is stopped. Each step is durable before
// the next: intent, state, term, empty log, marker. After a crash, recoverInstall uses
// the state to decide where to resume.
func (g *Group) installState(f snapshot.Fetched) error {
	g.lifecycle.Lock()
	defer g.lifecycle.Unlock()
	if err := g.stopReason(); err != nil {
		return errors.Join(err, f.Stage.Abort())
	}
	if err := g.stopRaft(); err != nil {
		return errors.Join(err, f.Stage.Abort())
	}
	done, err := g.swapState(f)
	if err != nil {
		g.stopFatally(fmt.Errorf("install at %d: %w", f.Index, err))
		return err
	}
	if err := g.startRaft(); err != nil {
		g.stopFatally(err)
		return err
	}
	if done {
		g.stats.installs.Add(1)
		g.raiseAlarm(Alarm{Kind: AlarmInstalled, Index: f.Index})
	}
	return nil
}

// swapState does the durable steps of an install. It reports false if the state is no longer needed.
func (g *Group) swapState(f snapshot.Fetched) (bool, error) {
	have, _ := g.o.Machine.Applied()
	var l raft.Log
	err := g.store.GetLog(f.Index, &l)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return false, err
	}
	isInLog := err == nil && l.Term == f.Term
	if f.Index <= have || isInLog {
		// The log has caught up in the meantime. Its later entries may have been
		// acknowledged and must not be dropped.
		return false, f.Stage.Abort()
	}
	// Here the log ends below the state, or has another entry at its index:
	// everything from there on was never committed.
	if err := g.snaps.StageInstall(f.Marker()); err != nil {
		return false, err
	}
	if err := g.reachInstallStep("staged"); err != nil {
		return false, err
	}
	if err := g.changeState(f.Stage.Install); err != nil {
		return false, err
	}
	if err := g.reachInstallStep("swapped"); err != nil {
		return false, err
	}
	if err := g.finishInstall(f.Marker()); err != nil {
		return false, err
	}
	g.pins.releaseUnlogged(g.pins.takeAll())
	g.confs.reset(f.ConfigurationIndex, f.Configuration)
	g.rebaseOnMarker()
	g.histories.recordApplied(position{f.Term, f.Index}, nil)
	g.applied.advance(f.Index, f.Term)
	return true, nil
}

// finishInstall runs the steps after the state swap. All are idempotent.
func (g *Group) finishInstall(m snapshot.Marker) error {
	// The state may come from a term that this node has not seen. Without raising its
	// term, it could acknowledge an old leader's entries above the state.
	if err := g.store.RaiseTerm(m.Floor); err != nil {
		return err
	}
	if err := g.reachInstallStep("term raised"); err != nil {
		return err
	}
	if err := g.store.Empty(); err != nil {
		return err
	}
	if err := g.reachInstallStep("log emptied"); err != nil {
		return err
	}
	return g.snaps.CommitInstall()
}

// reachInstallStep lets a test end the install here.
func (g *Group) reachInstallStep(name string) error {
	if f := g.o.test.onInstall; f != nil {
		return f(name)
	}
	return nil
}

// recoverInstall ends an install that a crash interrupted.
func (g *Group) recoverInstall() error {
	m, ok := g.snaps.Staged()
	if !ok {
		return nil
	}
	if g.o.Machine.Durable() < m.Index {
		return g.snaps.AbortInstall() // the swap did not happen
	}
	return g.finishInstall(m)
}

// pinLog keeps the offered marker and the log after it, so that a node fetching this
// state can continue from the log afterwards.
func (g *Group) pinLog() (release func()) {
	// A newer marker must not trim the log between the two pins below.
	unpinAll := g.store.Pin(0, 0)
	defer unpinAll()
	offered, unpin := g.snaps.Pin()
	unpinLog := g.store.Pin(offered.Index, offered.Term)
	var once sync.Once
	return func() {
		once.Do(func() {
			unpin()
			unpinLog()
		})
	}
}

// handleFetch serves this node's state.
func (g *Group) handleFetch(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	if err := g.stopReason(); err != nil {
		return nil, err
	}
	if g.fetch.repairing.Load() {
		return nil, fmt.Errorf("%w: this state is being repaired", cluster.ErrUnavailable)
	}
	return g.source.Handle(ctx, from, req)
}
