package group

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/snapshot"
)

// ErrDamaged means that the log or the markers are corrupt or end below the state. The
// member must not vote again: it is removed from the group and rejoins as a new
// non-voter (rule R25).
var ErrDamaged = logstore.ErrDamaged

// Group is one Raft group on this node. All methods are safe for concurrent
// use.
type Group struct {
	retention atomic.Pointer[Tuning] // see SetRetention

	o    Options
	self raft.ServerID

	store  *logstore.Store
	snaps  *snapshot.Store
	source *snapshot.Source
	trans  *transport
	fsm    *fsm

	// lifecycle serializes starts and stops of the raft instance.
	lifecycle sync.Mutex
	raft      atomic.Pointer[raft.Raft]
	done      atomic.Pointer[chan struct{}] // closed when the instance has ended
	// reloading serializes changes of the instance's settings.
	reloading sync.Mutex

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	applied appliedCounter       // the applied index, and who waits for it
	confs   configurations       // the newest applied configurations
	pins    pins                 // keep the bodies of entries that are not durably applied
	base    atomic.Pointer[base] // the newest marker
	stats   counters

	// leadTerm is the term in which this node leads, once its epoch entry is applied.
	leadTerm  atomic.Uint64
	clock     leaderClock   // stamps entries with a time
	readers   readBatcher   // the readers that wait for a read index
	forwarder forwarder     // sends this node's proposals to the leader
	health    health        // the status of the other members
	transfers openTransfers // leadership transfers without an answer
	callback  callback      // tests whether this follower can call the leader
	checks    checks        // the digests at the check entries
	fetch     fetching      // the copy of a state that is under way
	notices   notices       // the commit index that each member was sent
	histories histories     // the histories of this member and the others (guard G13)

	// run is a random number that distinguishes this opening of the group from earlier ones.
	run       uint64
	announced announcements
	// confIndex is the newest configuration entry that was stored since Open, or 0.
	confIndex atomic.Uint64

	// inFlightBytes and slots bound the size and the number of the proposals under way.
	inFlightBytes *semaphore.Weighted
	slots         *semaphore.Weighted
	inflight      inflight
	submitter     submitter

	checking atomic.Bool // checkNow has started a comparison that still runs
	// lost means that the state was set aside as damaged and is being fetched from
	// another member. The log is intact.
	lost     atomic.Bool
	included atomic.Bool // an applied configuration had this member

	mu      sync.Mutex
	changed chan struct{} // closed and replaced when the leader may have changed
	watches map[*watch]struct{}
	failed  error
	closing bool
}

type counters struct {
	proposed, forwarded, retried, applied atomic.Uint64
	gateRefused, readRounds, installs     atomic.Uint64
	elections                             atomic.Uint64
	notices, noticesLost                  atomic.Uint64
}

// Open opens the group on this node and takes part in it. It returns before
// there is a leader. The caller closes the machine after Close.
func Open(o Options) (*Group, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	g := newGroup(o)
	if err := g.openDisk(); err != nil {
		g.cancel()
		return nil, err
	}

	// An offer may arrive before raft runs. Its install must wait for the start.
	g.lifecycle.Lock()
	if err := g.start(); err != nil {
		g.markClosing()
		g.lifecycle.Unlock() // an install that waits for it sees that the group closes
		return nil, errors.Join(err, g.undoStart())
	}
	g.lifecycle.Unlock()
	return g, nil
}

// start starts the transport, raft and the background work. lifecycle is held.
func (g *Group) start() error {
	if err := g.loadLineage(); err != nil {
		return err
	}
	g.source = snapshot.NewSource(snapshot.SourceOptions{
		View:          g.o.Machine.View,
		Term:          g.term,
		Configuration: g.confs.at,
		PinLog:        g.pinLog,
		Idle:          g.o.Tuning.SessionIdle,
		Linger:        g.o.Tuning.SessionLinger,
	})
	index, term := g.o.Machine.Applied()
	g.applied.advance(index, term)

	if g.lost.Load() {
		g.fetch.begin() // no other fetch can be running yet
		g.fetch.repairing.Store(true)
		g.fsm.pauseApply()
	}

	g.startTransport()
	if g.o.Bootstrap {
		if err := g.bootstrap(g.self); err != nil {
			return err
		}
	}
	if err := g.startRaft(); err != nil {
		return err
	}
	if err := g.o.Router.add(g); err != nil {
		return errors.Join(err, g.stopRaft())
	}

	if g.lost.Load() {
		g.spawn(g.rebuildState)
	}
	g.spawn(g.watchDisk)
	g.spawn(g.runUpkeep)
	g.spawn(g.watchLineage)
	g.spawn(g.pushCommits)
	return nil
}

// startTransport creates g.trans and begins to accept requests from the network.
func (g *Group) startTransport() {
	streams := newStreams(vettedLayer{g.o.Stream, g}, g.self)
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          streams,
		MaxPool:         4,
		Timeout:         raftTimeout,
		MaxRPCsInFlight: 1, // guard G2
		Logger:          newRaftLog(g.o.Log),
	})
	g.trans = newTransport(g, network, streams)
	g.trans.pipelines.net = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          dialOnly{streams, g.trans.stop},
		Timeout:         raftTimeout,
		MaxRPCsInFlight: pipelineDepth,
		Logger:          newRaftLog(g.o.Log),
	})
	g.trans.wg.Add(1)
	go g.trans.pumpRequests()
}

// markClosing refuses new work and cancels the work that is under way.
func (g *Group) markClosing() {
	g.mu.Lock()
	g.closing = true
	g.mu.Unlock()
	g.cancel()
}

// undoStart releases what a failed start has left: the transport, the goroutines and the log.
func (g *Group) undoStart() error {
	var transportErr error
	if g.trans != nil {
		transportErr = g.trans.shutDown()
	}
	g.wg.Wait()
	return errors.Join(transportErr, g.store.Close())
}

func newGroup(o Options) *Group {
	g := &Group{
		o:             o,
		self:          raft.ServerID(ServerName(o.Node, o.Incarnation)),
		changed:       make(chan struct{}),
		watches:       make(map[*watch]struct{}),
		inFlightBytes: semaphore.NewWeighted(o.Tuning.ProposeBytes),
		slots:         semaphore.NewWeighted(o.Tuning.ProposeCount),
	}
	g.SetRetention(o.Tuning)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.run = rand.Uint64()
	g.fsm = &fsm{g: g}
	g.submitter = submitter{
		propose:   g.submitEntries,
		stop:      g.ctx.Done(),
		full:      make(chan struct{}, 1),
		roundTrip: func() time.Duration { return time.Duration(g.trans.pipelines.majorityTrip.Load()) },
	}
	g.inflight.ops = make(map[cluster.OpID]*op)
	g.inflight.kept = make(map[cluster.OpID]*keptOp)
	g.health.peers = make(map[cluster.NodeID]*peerReport)
	g.clock.wall = o.Wall
	g.clock.observeEntryTime(o.Machine.Time(), false)
	g.notices.wake = make(chan struct{}, 1)
	g.notices.peers = make(map[cluster.NodeID]*noticeState)
	g.readers.window = cluster.Window{Size: 1, Round: g.serveReaders}
	g.forwarder.g = g
	g.forwarder.window = cluster.Window{Size: o.Tuning.ForwardWindow, Round: g.forwarder.sendQueued}
	g.forwarder.awaited = make(map[cluster.OpID][]*forwardedOp)
	return g
}

// openDisk opens the log and markers, completes an interrupted install, and checks
// that they are consistent with the state.
func (g *Group) openDisk() error {
	if err := g.openFiles(); err != nil {
		return err
	}
	if err := g.recoverInstall(); err != nil {
		return errors.Join(fmt.Errorf("group %s: %w", g.o.Group, err), g.store.Close())
	}
	index, _ := g.o.Machine.Applied()
	g.lost.Store(index == 0 && g.snaps.Any())
	if err := g.checkDisk(); err != nil {
		return errors.Join(fmt.Errorf("group %s: %w", g.o.Group, err), g.store.Close())
	}
	return nil
}

// openFiles opens the log and the markers.
func (g *Group) openFiles() (err error) {
	o := &g.o
	g.store, err = logstore.Open(logstore.Options{
		Dir:     o.Dir,
		Node:    o.Node,
		Group:   o.Group,
		Keys:    o.Keys,
		Create:  o.Create,
		Journal: o.Journal,
		OnError: g.stopFatally,
		Space:   o.Space,
		Fault:   o.LogFault,
		NoSync:  o.NoSync,
	})
	if err != nil {
		return fmt.Errorf("group %s: %w", o.Group, err)
	}
	g.snaps, err = snapshot.Open(snapshot.Options{
		FS:      o.Space.Wrap(o.FS),
		Dir:     filepath.Join(o.Dir, "markers"),
		Node:    o.Node,
		Group:   o.Group,
		Sealer:  g.store.Sealer(),
		Durable: g.durableIndex,
	})
	if err != nil {
		return errors.Join(fmt.Errorf("group %s: %w", o.Group, err), g.store.Close())
	}
	return nil
}

// durableIndex returns the state's durable index. A lost state counts as covering every
// marker, so raft continues from the newest one. Entries are held until the state is
// rebuilt.
func (g *Group) durableIndex() uint64 {
	if g.lost.Load() {
		return math.MaxUint64
	}
	return g.o.Machine.Durable()
}

// spawn runs f in a goroutine that Close waits for.
func (g *Group) spawn(f func()) {
	g.wg.Add(1)
	go func() {
		defer g.wg.Done()
		f()
	}()
}

// bootstrap writes the first configuration of a new group.
func (g *Group) bootstrap(voters ...raft.ServerID) error {
	var first raft.Configuration
	for _, id := range voters {
		first.Servers = append(first.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       id,
			Address:  raft.ServerAddress(id),
		})
	}
	// Raft needs the transport only for protocol versions below 3.
	if err := raft.BootstrapCluster(g.o.raftConfig(g.o.Log), g.store, g.store, g.snaps, nil, first); err != nil {
		return fmt.Errorf("group %s: bootstrap: %w", g.o.Group, err)
	}
	return nil
}

// checkDisk compares log, markers and state (rules R3, R25). It reads the whole log to
// find damage before raft does, because raft would panic. It also pins the bodies of
// entries that may still be applied.
func (g *Group) checkDisk() error {
	first, err := g.store.FirstIndex()
	if err != nil {
		return err
	}
	last, err := g.store.LastIndex()
	if err != nil {
		return err
	}
	g.fsm.singlyUpTo = last
	durable := g.o.Machine.Durable()
	marker, has := g.snaps.Newest()
	if g.lost.Load() {
		durable = marker.Index
	}
	damaged := func(format string, args ...any) error {
		return fmt.Errorf("group %s: %w: %s", g.o.Group, ErrDamaged, fmt.Sprintf(format, args...))
	}
	switch {
	case g.snaps.Any() && !has:
		return damaged("every marker is above the state at %d", durable)
	case last == 0 && !has && durable > 0:
		return damaged("no log under a state at %d", durable)
	case last == 0 && has && durable > marker.Index:
		return damaged("no log between the marker %d and the state at %d", marker.Index, durable)
	case last > 0 && last < marker.Index:
		return damaged("the log ends at %d, below the marker %d", last, marker.Index)
	case last > 0 && last < durable:
		return damaged("the log ends at %d, below the state at %d", last, durable)
	case last > 0 && first > marker.Index+1:
		return damaged("the log begins at %d, after the marker %d", first, marker.Index)
	}
	if has {
		g.confs.reset(marker.ConfigurationIndex, marker.Configuration)
	}
	g.rebaseOnMarker()
	from := max(first, min(marker.Index, durable)+1)
	return g.scanLog(from, last, durable)
}

// scanLog reads the entries in a range of the log. It records the applied configurations and
// pins the bodies of the entries above durable.
func (g *Group) scanLog(from, last, durable uint64) error {
	applied, _ := g.o.Machine.Applied()
	for i := from; i <= last && last > 0; i++ {
		var l raft.Log
		if err := g.store.GetLog(i, &l); err != nil {
			return fmt.Errorf("group %s: %w", g.o.Group, err)
		}
		if l.Type == raft.LogConfiguration && i <= applied {
			// Raft delivers the configuration only after contact with a leader, but a peer
			// may fetch this state earlier.
			g.confs.add(i, raft.DecodeConfiguration(l.Data))
		}
		if l.Type != raft.LogCommand || i <= durable {
			continue
		}
		refs, err := DecodeBodies(l.Data)
		if err != nil {
			return fmt.Errorf("group %s: entry %d: %w", g.o.Group, i, err)
		}
		if len(refs) > 0 {
			g.pins.keepLogged([]pinned{{i, g.o.Gate.Pin(g.o.Group, refs)}})
		}
	}
	return nil
}

// rebaseOnMarker records the newest marker as the base below which appends need not match
// the log.
func (g *Group) rebaseOnMarker() {
	if m, ok := g.snaps.Newest(); ok {
		g.base.Store(&base{m.Index, m.Term})
		g.store.SetBase(m.Index, m.Term)
	}
}

// startRaft creates a raft instance from the data on disk. lifecycle is held.
func (g *Group) startRaft() error {
	conf := g.o.raftConfig(g.o.Log)
	conf.TrailingLogs = g.trailingEntries()
	notify := make(chan bool, 64)
	conf.NotifyCh = notify
	r, err := raft.NewRaft(conf, g.fsm, observedStore{g.store, g}, g.store, g.snaps, g.trans)
	if err != nil {
		return fmt.Errorf("group %s: %w", g.o.Group, err)
	}
	if f := g.o.test.onStart; f != nil {
		f(g)
	}
	seen := make(chan raft.Observation, 64)
	obs := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	})
	r.RegisterObserver(obs)
	done := make(chan struct{})
	g.done.Store(&done)
	g.raft.Store(r)
	g.spawn(func() { g.steerTimers(r, done) })
	g.spawn(func() {
		defer r.DeregisterObserver(obs)
		g.watchLeadership(r, notify, seen, done)
	})
	return nil
}

// watchLeadership follows the changes of leader that a raft instance reports, until done is
// closed. leads says whether this node has won or lost the leadership.
func (g *Group) watchLeadership(r *raft.Raft, leads <-chan bool, seen <-chan raft.Observation, done <-chan struct{}) {
	for {
		select {
		case won := <-leads:
			if won {
				g.stats.elections.Add(1)
				g.spawn(func() { g.takeOver(r) })
			} else {
				g.leadTerm.Store(0)
			}
			g.signalLeaderChange()
		case <-seen:
			g.signalLeaderChange()
		case <-done:
			return
		}
	}
}

// stopRaft ends the raft instance and waits for its goroutines.
func (g *Group) stopRaft() error {
	r := g.raft.Swap(nil)
	if r == nil {
		return nil
	}
	g.leadTerm.Store(0)
	f := r.Shutdown()
	g.trans.streams.closeAll(false)
	err := f.Error()
	close(*g.done.Load())
	g.submitter.giveUp()
	g.inflight.abortAll()
	g.signalLeaderChange()
	return err
}

// signalLeaderChange wakes the goroutines that wait for a leader change.
func (g *Group) signalLeaderChange() {
	g.mu.Lock()
	close(g.changed)
	g.changed = make(chan struct{})
	g.mu.Unlock()
	g.dropWatches()
}

// leaderChanged returns a channel that is closed when the leader may have changed.
func (g *Group) leaderChanged() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// stopFatally stops the group for good: the disk or the state can't be trusted. The
// first failure is reported, once.
func (g *Group) stopFatally(err error) {
	g.mu.Lock()
	if g.failed != nil || g.closing {
		g.mu.Unlock()
		return
	}
	g.failed = err
	g.mu.Unlock()
	g.leadTerm.Store(0)
	g.applied.stop()
	g.o.Log.Error("group stopped", "err", err)
	g.signalLeaderChange()
	g.o.Fatal(fmt.Errorf("group %s: %w", g.o.Group, err))
}

// failure returns the error with which stopFatally has stopped the group, or nil.
func (g *Group) failure() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.failed != nil {
		return fmt.Errorf("%w: %w", cluster.ErrStopped, g.failed)
	}
	return nil
}

// stopReason returns the reason why the group has stopped, or nil.
func (g *Group) stopReason() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.failed != nil:
		return fmt.Errorf("%w: %w", cluster.ErrStopped, g.failed)
	case g.closing:
		return cluster.ErrStopped
	}
	return nil
}

// Close stops the group. Proposals under way may have happened.
func (g *Group) Close() error { return g.shutdown(true) }

// Abandon stops the group without syncing, to simulate a crash in tests.
func (g *Group) Abandon() error { return g.shutdown(false) }

func (g *Group) shutdown(sync bool) error {
	g.mu.Lock()
	if g.closing {
		g.mu.Unlock()
		return nil
	}
	g.closing = true
	failed := g.failed != nil
	g.mu.Unlock()
	g.o.Router.remove(g)
	g.cancel()
	g.applied.stop()
	g.signalLeaderChange()
	g.lifecycle.Lock()
	err := g.stopRaft()
	g.lifecycle.Unlock() // an install that waits for it sees that the group closes
	err = errors.Join(err, g.trans.shutDown())
	g.wg.Wait()
	err = errors.Join(err, g.source.Close())
	if sync && !failed {
		_, _, syncErr := g.o.Machine.Sync()
		err = errors.Join(err, syncErr, g.saveLineage())
	}
	g.pins.releaseUnlogged(g.pins.takeAll())
	return errors.Join(err, g.store.Close())
}

// ID returns the number of the group.
func (g *Group) ID() cluster.GroupID { return g.o.Group }

// Leader returns the current leader as far as this node knows.
func (g *Group) Leader() (cluster.NodeID, bool) {
	_, id := g.leader()
	return id, !id.IsZero()
}

func (g *Group) leader() (raft.ServerID, cluster.NodeID) {
	r := g.raft.Load()
	if r == nil {
		return "", cluster.NodeID{}
	}
	_, id := r.LeaderWithID()
	return id, nodeOf(id)
}

// IsLeader reports whether this node leads and has applied an entry of its own
// term.
func (g *Group) IsLeader() bool { return g.leadingTerm() != 0 }

// leadingTerm returns the term in which this node leads and may serve, 0 if it
// does not.
func (g *Group) leadingTerm() uint64 {
	t := g.leadTerm.Load()
	r := g.raft.Load()
	if t == 0 || r == nil {
		return 0
	}
	if r.State() != raft.Leader || r.CurrentTerm() != t || g.mustStopSending() {
		return 0
	}
	return t
}

func (g *Group) term() uint64 {
	if r := g.raft.Load(); r != nil {
		return r.CurrentTerm()
	}
	return g.store.Term()
}

func (g *Group) appliedIndex() uint64 {
	i, _ := g.applied.get()
	return i
}

// WaitApplied returns once this node has applied index.
func (g *Group) WaitApplied(ctx context.Context, index uint64) error {
	return g.applied.wait(ctx, index)
}

// syncMachine makes the state durable and releases the pins of its entries. A failure stops
// the group.
func (g *Group) syncMachine() (index, term uint64, err error) {
	index, term, err = g.o.Machine.Sync()
	if err != nil {
		g.stopFatally(fmt.Errorf("sync of the state: %w", err))
		return 0, 0, err
	}
	g.pins.releaseDurable(index)
	return index, term, nil
}
