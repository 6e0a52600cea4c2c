package body

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
)

const (
	callTimeout = 15 * time.Second // for one RPC without progress
	laneCalls   = 4                // RPCs on their way to a near peer
	laneRest    = time.Second      // how long pushes to a failed peer are skipped
)

// network holds the store's state for communication with other nodes.
type network struct {
	s                               *Store
	gatePulls, readPulls, backPulls *semaphore.Weighted // bytes in memory
	backBundle                      atomic.Int64        // see adaptBundle
	arriving                        arrivals

	mu    sync.Mutex
	lanes map[cluster.NodeID]*lane
	unref map[bodyKey]uint64 // see Store.absentError
}

type bodyKey struct {
	group cluster.GroupID
	id    cluster.BodyID
}

func (n *network) init(s *Store) {
	n.s = s
	n.arriving.senders = make(map[cluster.NodeID]*sender)
	n.gatePulls = semaphore.NewWeighted(s.opts.MaxPullBytes)
	n.readPulls = semaphore.NewWeighted(s.opts.MaxPullBytes)
	n.backPulls = semaphore.NewWeighted(s.opts.MaxPullBytes)
	n.backBundle.Store(minBundle)
	n.lanes = make(map[cluster.NodeID]*lane)
	n.unref = make(map[bodyKey]uint64)
}

// recordUnreferenced records that the body was unreferenced at index now and returns the
// index at which that was first seen.
func (n *network) recordUnreferenced(g cluster.GroupID, id cluster.BodyID, now uint64) uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	k := bodyKey{g, id}
	if since, ok := n.unref[k]; ok {
		return since
	}
	if len(n.unref) >= maxGone {
		clear(n.unref)
	}
	n.unref[k] = now
	return now
}

func (n *network) laneTo(peer cluster.NodeID) *lane {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.lanes[peer]
	if l == nil {
		l = &lane{s: n.s, peer: peer}
		l.window = cluster.Window{Size: laneCalls, Round: l.pushQueued, Go: l.spawnRound}
		n.lanes[peer] = l
	}
	return l
}

// close ends pushes that are queued; those on their way end with the store's
// context.
func (n *network) close() {
	n.mu.Lock()
	lanes := n.lanes
	n.lanes = make(map[cluster.NodeID]*lane)
	n.mu.Unlock()
	for _, l := range lanes {
		l.dropQueued()
	}
}

// lane sends pushes to one peer. It limits queued bytes and concurrent RPCs, and
// bundles small bodies that are queued together.
type lane struct {
	s      *Store
	peer   cluster.NodeID
	window cluster.Window
	large  atomic.Int64 // bytes of the large bodies whose callers have left

	mu    sync.Mutex
	queue []*pushJob
	small int64     // bytes queued and on their way
	rest  time.Time // until then nothing is pushed
}

type pushJob struct {
	caller context.Context
	group  cluster.GroupID
	id     cluster.BodyID
	data   []byte
	spread *Spread
}

// Spread tracks the pushes of a distributed body.
type Spread struct {
	mu      sync.Mutex
	pending int
	durable int
	changed chan struct{}
}

// Distribute pushes a body to other members in the background, concurrently with the
// caller's own Put. It never waits for a slow or dead peer: if too many bytes are in
// flight to one, the push is skipped and that peer's gate pulls the body. data must
// not change afterwards. The pushes report their progress to ctx, and outlast it. Until it
// ends, the caller accounts for the memory of a large body.
func (s *Store) Distribute(
	ctx context.Context, group cluster.GroupID, id cluster.BodyID, data []byte, peers []cluster.NodeID,
) *Spread {
	sp := &Spread{pending: len(peers), changed: make(chan struct{})}
	for _, p := range peers {
		mayPush := ctx.Err() == nil && s.opts.Peers != nil && p != s.opts.Peers.Self()
		if !mayPush || !s.net.laneTo(p).enqueueJob(&pushJob{ctx, group, id, data, sp}) {
			s.stats.pushDropped.Add(1)
			sp.recordResult(false)
		}
	}
	return sp
}

func (sp *Spread) recordResult(durable bool) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.pending--
	if durable {
		sp.durable++
	}
	close(sp.changed)
	sp.changed = make(chan struct{})
}

// Durable returns how many of the peers have answered that the body is
// durable there, and how many have not answered yet.
func (sp *Spread) Durable() (durable, pending int) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.durable, sp.pending
}

// Wait returns once the body is durable on n of the peers. The error is
// cluster.ErrUnavailable as soon as the pushes cannot reach n any more; the
// peers may still pull.
func (sp *Spread) Wait(ctx context.Context, n int) error {
	for {
		sp.mu.Lock()
		durable := sp.durable
		pending := sp.pending
		changed := sp.changed
		sp.mu.Unlock()
		if durable >= n {
			return nil
		}
		if durable+pending < n {
			return fmt.Errorf("pushed to %d of %d members: %w", durable, n, cluster.ErrUnavailable)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("waiting for members: %w", ctx.Err())
		}
	}
}

// enqueueJob queues a small body, or starts the push of a large one. It returns false if the push is skipped.
func (l *lane) enqueueJob(j *pushJob) bool {
	if len(j.data) > MaxSmall {
		return l.s.spawn(func() { l.pushLarge(j) })
	}
	l.mu.Lock()
	isFull := l.small > 0 && l.small+int64(len(j.data)) > l.s.opts.MaxPushBytes
	if isFull || time.Now().Before(l.rest) {
		l.mu.Unlock()
		return false
	}
	l.queue = append(l.queue, j)
	l.small += int64(len(j.data))
	l.mu.Unlock()
	l.window.Wake()
	return true
}

// spawnRound starts a round, or gives up the queue if the store is closed.
func (l *lane) spawnRound(round func()) bool {
	ok := l.s.spawn(round)
	if !ok {
		l.dropQueued()
	}
	return ok
}

// pushQueued pushes one bundle, and reports whether the peer answered.
func (l *lane) pushQueued() bool {
	jobs, more := l.takeBundle()
	if more {
		l.window.Hurry()
	}
	if len(jobs) == 0 {
		return false
	}
	states, err := l.sendBundle(l.s.ctx, jobs)
	for i, j := range jobs {
		l.recordPush(j, err == nil && states[i] == stDurable)
	}
	l.mu.Lock()
	l.releaseBytes(jobs)
	if err != nil {
		l.rest = time.Now().Add(laneRest)
	}
	l.mu.Unlock()
	if err != nil {
		l.s.log.Debug("push failed", "peer", l.peer, "bodies", len(jobs), "err", err)
		l.dropQueued()
	}
	return err == nil
}

// recordPush records the outcome of a push.
func (l *lane) recordPush(j *pushJob, isDurable bool) {
	if isDurable {
		l.s.stats.pushed.Add(1)
		l.s.stats.pushedBytes.Add(uint64(len(j.data)))
		cluster.ReportProgress(j.caller)
	} else {
		l.s.stats.pushFailed.Add(1)
	}
	j.spread.recordResult(isDurable)
}

// takeBundle dequeues the oldest body and as many of its group as fit in a bundle. It reports
// whether any remain.
func (l *lane) takeBundle() (jobs []*pushJob, more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := 0
	l.queue = slices.DeleteFunc(l.queue, func(j *pushJob) bool {
		if len(jobs) > 0 {
			fits := len(jobs) < maxItems && total+len(j.data) <= pushBundle
			if !fits || j.group != jobs[0].group {
				return false
			}
		}
		jobs = append(jobs, j)
		total += len(j.data)
		return true
	})
	return jobs, len(l.queue) > 0
}

// releaseBytes releases the bytes counted for jobs. mu is held.
func (l *lane) releaseBytes(jobs []*pushJob) {
	for _, j := range jobs {
		l.small -= int64(len(j.data))
	}
}

// dropQueued gives up everything queued.
func (l *lane) dropQueued() {
	l.mu.Lock()
	jobs := l.queue
	l.queue = nil
	l.releaseBytes(jobs)
	l.mu.Unlock()
	for _, j := range jobs {
		l.s.stats.pushDropped.Add(1)
		j.spread.recordResult(false)
	}
}

func (l *lane) sendBundle(ctx context.Context, jobs []*pushJob) ([]byte, error) {
	items := make([]pushItem, len(jobs))
	parts := make([][]byte, 1, len(jobs)+1)
	total := 0
	for i, j := range jobs {
		items[i] = pushItem{j.id, j.data}
		parts = append(parts, j.data)
		total += len(j.data)
	}
	parts[0] = appendPushHead(make([]byte, 0, headLen+pushItemLen*len(items)), jobs[0].group, items)
	return l.callPush(ctx, cluster.MethodBodyPush, len(jobs), total, parts...)
}

// callPush sends a request for count bodies of total bytes, and returns their states. The peer's disk
// shows no progress, so it gets a second for each MiB.
func (l *lane) callPush(ctx context.Context, m cluster.Method, count, total int, parts ...[]byte) ([]byte, error) {
	mebibytes := total >> 20
	ctx, cancel := cluster.WithStallTimeout(ctx, callTimeout+time.Duration(mebibytes)*time.Second)
	defer cancel()
	resp, err := l.s.opts.Peers.Call(ctx, l.peer, m, parts...)
	if err != nil {
		return nil, fmt.Errorf("push body: %w", err)
	}
	cluster.ReportProgress(ctx)
	r, states, err := parseStates(resp, count)
	if err != nil {
		return nil, err
	}
	l.s.space.recordReport(l.peer, r)
	return states, nil
}
