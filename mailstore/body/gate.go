package body

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

var _ cluster.Gate = (*Store)(nil)

// waiter is one Ensure call that waits. Its fields are under group.mu.
type waiter struct {
	index uint64
	left  int // bodies it still waits for
	done  chan struct{}
}

// Ensure implements cluster.Gate. A body counts as present once it is in the journal,
// because no later entry can become durable before it.
// Ensure first waits for pushes and pulls the remaining bodies after a short grace
// period. Pulls continue after ctx ends, so a body that takes longer than one RPC
// timeout still arrives.
func (s *Store) Ensure(
	ctx context.Context, group cluster.GroupID, from cluster.NodeID, index uint64, refs []cluster.BodyRef,
) error {
	if len(refs) == 0 {
		return nil
	}
	if err := s.failure(); err != nil {
		return err
	}
	g, err := s.ensureGroup(group)
	if err != nil {
		return err
	}
	w, missing := g.registerWaiter(index, refs)
	if w == nil {
		return nil
	}
	s.stats.gateWaits.Add(1)
	begun := time.Now()
	size := int64(0)
	for _, r := range missing {
		size += int64(r.Size)
	}
	timer := time.NewTimer(g.grace.get(size))
	defer timer.Stop()
	select {
	case <-w.done:
		g.grace.recordDelay(time.Since(begun))
		return nil
	case <-ctx.Done():
		return g.unregisterWaiter(w, missing, index, ctx.Err())
	case <-timer.C:
	}
	s.stats.gatePulls.Add(1)
	g.startFetch(from, missing)
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		return g.unregisterWaiter(w, missing, index, ctx.Err())
	case <-s.ctx.Done():
		return g.unregisterWaiter(w, missing, index, cluster.ErrStopped)
	}
}

// Present implements cluster.Gate.
func (s *Store) Present(group cluster.GroupID, refs []cluster.BodyRef) bool {
	g := s.findGroup(group)
	if g == nil || s.failure() != nil {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range refs {
		if _, ok := g.locateBody(r.ID); !ok {
			return false
		}
	}
	return true
}

// MeasureWrites implements cluster.Gate.
func (s *Store) MeasureWrites(group cluster.GroupID) time.Duration {
	g := s.findGroup(group)
	if g == nil {
		return 0
	}
	return g.writes.TakeReading()
}

// registerWaiter returns nil when every body is here or proven gone; otherwise a
// waiter for the rest.
func (g *group) registerWaiter(index uint64, refs []cluster.BodyRef) (*waiter, []cluster.BodyRef) {
	g.mu.Lock()
	defer g.mu.Unlock()
	var w *waiter
	var missing []cluster.BodyRef
	for _, r := range refs {
		if _, ok := g.locateBody(r.ID); ok {
			continue
		}
		if d, ok := g.gone[r.ID]; ok && d >= index {
			continue
		}
		if w == nil {
			w = &waiter{index: index, done: make(chan struct{})}
		}
		w.left++
		g.waiters[r.ID] = append(g.waiters[r.ID], w)
		missing = append(missing, r)
	}
	return w, missing
}

// unregisterWaiter unregisters the waiter and returns its outcome.
func (g *group) unregisterWaiter(w *waiter, missing []cluster.BodyRef, index uint64, cause error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	left := w.left
	if left == 0 {
		return nil
	}
	for _, r := range missing {
		ws := slices.DeleteFunc(g.waiters[r.ID], func(o *waiter) bool { return o == w })
		if len(ws) == 0 {
			delete(g.waiters, r.ID)
		} else {
			g.waiters[r.ID] = ws
		}
	}
	return fmt.Errorf("%d bodies of entry %d: %w: %w", left, index, cluster.ErrNotHere, cause)
}

// releaseWaiters unregisters the waiters for id and appends those that need no other body to
// ready. It is called with the lock, after id was indexed or staged.
func (g *group) releaseWaiters(id cluster.BodyID, ready []*waiter) []*waiter {
	if len(g.waiters) == 0 {
		return ready
	}
	for _, w := range g.waiters[id] {
		w.left--
		if w.left == 0 {
			ready = append(ready, w)
		}
	}
	delete(g.waiters, id)
	return ready
}

// maxGone limits how many bodies are remembered as proven gone. Forgetting one costs a
// request to a peer.
const maxGone = 4096

// proveGone records a member's report that the body is unreferenced at its durable
// index d. The report covers every entry up to d. This node is not complete until it has
// applied d itself.
func (g *group) proveGone(id cluster.BodyID, d uint64) {
	g.s.stats.goneProven.Add(1)
	g.back.requireApplied(d)
	var ready []*waiter
	g.mu.Lock()
	if len(g.gone) >= maxGone {
		clear(g.gone)
	}
	g.gone[id] = max(g.gone[id], d)
	ws := slices.DeleteFunc(g.waiters[id], func(w *waiter) bool {
		if w.index > d {
			return false
		}
		w.left--
		if w.left == 0 {
			ready = append(ready, w)
		}
		return true
	})
	if len(ws) == 0 {
		delete(g.waiters, id)
	} else {
		g.waiters[id] = ws
	}
	g.mu.Unlock()
	for _, w := range ready {
		close(w.done)
	}
}

// startFetch starts fetching the missing bodies that are not already being fetched.
func (g *group) startFetch(from cluster.NodeID, missing []cluster.BodyRef) {
	if g.s.opts.Peers == nil {
		return
	}
	g.mu.Lock()
	var assigned []cluster.BodyRef
	for _, r := range missing {
		if _, ok := g.pulling[r.ID]; !ok {
			g.pulling[r.ID] = struct{}{}
			assigned = append(assigned, r)
		}
	}
	g.mu.Unlock()
	if len(assigned) == 0 {
		return
	}
	if !g.s.spawn(func() { g.pullLoop(from, assigned) }) {
		g.releaseAssigned(assigned)
	}
}

// releaseAssigned notes that the bodies are no longer being fetched.
func (g *group) releaseAssigned(assigned []cluster.BodyRef) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range assigned {
		delete(g.pulling, r.ID)
	}
}

const (
	pullBackoffMin = 20 * time.Millisecond
	pullBackoffMax = 500 * time.Millisecond
)

// pullLoop asks the members in turn, the sender of the entry first, until
// everything assigned to it has come or nobody waits for it any more.
func (g *group) pullLoop(from cluster.NodeID, assigned []cluster.BodyRef) {
	backoff := pullBackoffMin
	for {
		want, index, left := g.classifyAssigned(assigned)
		if len(left) == 0 {
			return
		}
		assigned = left
		for _, peer := range g.fetchSources(from, 0) {
			if len(want) == 0 || g.s.ctx.Err() != nil {
				break
			}
			var err error
			want, err = g.fetchInto(g.s.ctx, g.s.net.gatePulls, peer, index, want)
			if err != nil {
				g.s.stats.pullFailed.Add(1)
				g.s.log.Debug("pull failed", "group", g.id, "peer", peer, "err", err)
			}
		}
		t := time.NewTimer(backoff)
		select {
		case <-t.C:
		case <-g.s.ctx.Done():
			t.Stop()
			g.releaseAssigned(assigned)
			return
		}
		if len(want) == 0 {
			backoff = pullBackoffMin
		} else {
			backoff = min(2*backoff, pullBackoffMax)
		}
	}
}

// classifyAssigned classifies the bodies that are assigned to a pull. want lists those to request
// now, for an entry at index. left lists those that stay assigned, including bodies
// whose push is arriving or being written. The others are released.
func (g *group) classifyAssigned(assigned []cluster.BodyRef) (want []cluster.BodyRef, index uint64, left []cluster.BodyRef) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range assigned {
		ws := g.waiters[r.ID]
		if len(ws) == 0 {
			delete(g.pulling, r.ID)
			continue
		}
		left = append(left, r)
		if g.inflight[r.ID] != nil || g.isArriving(r.ID) {
			continue
		}
		want = append(want, r)
		for _, w := range ws {
			index = max(index, w.index)
		}
	}
	return want, index, left
}

// fetchSources lists the members to ask, beginning with first. turn rotates the order of
// the others. Non-voters follow the voters, because they may be copying over a full link. Sick members
// come last, because each may take all of callTimeout.
func (g *group) fetchSources(first cluster.NodeID, turn int) []cluster.NodeID {
	members := g.s.opts.Members(g.id)
	self := g.s.opts.Peers.Self()
	list := make([]cluster.NodeID, 0, len(members)+1)
	if !first.IsZero() && first != self {
		list = append(list, first)
	}
	for i := range members {
		m := members[(i+turn)%len(members)]
		if m != first && m != self {
			list = append(list, m)
		}
	}
	voters := g.s.opts.Voters(g.id).Others
	var preferred, nonVoters, sick []cluster.NodeID
	for _, m := range list {
		switch {
		case g.s.opts.IsSick(m):
			sick = append(sick, m)
		case m == first || slices.Contains(voters, m):
			preferred = append(preferred, m)
		default:
			nonVoters = append(nonVoters, m)
		}
	}
	return slices.Concat(preferred, nonVoters, sick)
}

const (
	graceMin = 5 * time.Millisecond
	graceMax = 60 * time.Millisecond
	// pushRate is the speed, in bytes a second, below which a push of a large
	// body is not waited for.
	pushRate = 50 << 20
)

// graceTimer decides how long to wait for a push before pulling: about twice the
// recent delay of pushes behind their entries.
type graceTimer struct {
	mu       sync.Mutex
	avg      time.Duration
	measured bool // avg is valid
}

func (t *graceTimer) get(size int64) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := 20 * time.Millisecond
	if t.measured {
		d = min(max(2*t.avg+graceMin, graceMin), graceMax)
	}
	return d + time.Duration(size*int64(time.Second)/pushRate)
}

func (t *graceTimer) recordDelay(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.measured {
		t.avg, t.measured = d, true
		return
	}
	t.avg += (d - t.avg) / 8
}
