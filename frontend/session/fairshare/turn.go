package fairshare

import (
	"context"
	"sync/atomic"
	"time"

	"altmail.se/altmail/mailstore"
)

const (
	// slice is how much CPU time a session uses between two turns.
	slice = 250 * time.Microsecond
	// maxSpareTurn is the longest turn that may use a spare core while light accounts have priority.
	maxSpareTurn = 4 * slice
	// pollInterval is how often an account that waits for a turn looks for a spare core.
	pollInterval = time.Millisecond
	// maxQueueWait is how long sessions on spare cores may keep the other sessions of their account
	// from a guaranteed turn.
	maxQueueWait = 10 * time.Millisecond
	// maxQueuePerCore bounds the runnable threads for each core while a light account may return.
	maxQueuePerCore = 3
	// maxDelay bounds the wait for one turn or one delivery.
	maxDelay = 30 * time.Second
)

// Client is one session's handle on its account's share. It is safe for concurrent use. A nil
// Client, as before login, is never delayed by Work.
type Client struct {
	s      *Scheduler
	a      *account
	unpaid atomic.Int64 // nanoseconds of CPU time since its last turn
}

// Join returns a client for a new session. The caller must call Leave.
func (s *Scheduler) Join(id mailstore.AccountID) *Client {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Client{s: s, a: s.findAccount(id, time.Now())}
	c.a.clients++
	// A new session begins with a turn, or reconnecting would avoid the queue.
	c.unpaid.Store(int64(slice))
	return c
}

// JoinBackground returns a client for work of the node that nobody waits for, such as indexing. It
// gets the cores that no account and no other process wants. It needs no Leave.
func (s *Scheduler) JoinBackground() *Client {
	a := newAccount(0)
	a.isBackground = true
	return &Client{s: s, a: a}
}

// Leave ends the session.
func (c *Client) Leave() {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.a.clients--
}

// Work charges the account for CPU time. After each slice it waits for the account's turn, or until
// ctx ends, so the caller must hold no lock and no view of the state.
func (c *Client) Work(ctx context.Context, cpu time.Duration) {
	if c == nil {
		return
	}
	c.s.mu.Lock()
	now := time.Now()
	c.s.recordUsage(c.a, now, c.s.weighWork(c.a, now, cpu))
	c.s.mu.Unlock()
	c.addToSlice(ctx, cpu)
}

// addToSlice adds CPU time to the session's slice, and waits for a turn if that is full.
func (c *Client) addToSlice(ctx context.Context, cpu time.Duration) {
	if c.unpaid.Add(int64(cpu)) >= int64(slice) {
		c.awaitTurn(ctx, time.Duration(c.unpaid.Swap(0)))
	}
}

// awaitTurn waits until the account gets a turn of the given CPU time, or ctx ends. Its sessions
// wait in one queue, so more of them gain nothing.
func (c *Client) awaitTurn(ctx context.Context, cpu time.Duration) {
	if c.takeTurn(cpu, false) {
		return
	}
	began := time.Now()
	c.addWaiting(1)
	defer func() {
		c.addWaiting(-1)
		c.s.recordDelay(c.a, time.Since(began))
	}()
	if err := c.a.queue.Acquire(ctx, 1); err != nil {
		return // ctx has ended, and the caller's next step reports that
	}
	defer c.a.queue.Release(1)
	for !c.takeTurn(cpu, true) {
		if !c.s.pauseCaller(ctx, pollInterval) {
			return
		}
	}
}

func (c *Client) addWaiting(n int) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.a.waiting += n
}

// takeTurn reports whether a session may go on now, either within the account's guaranteed share or
// on a spare core. isFirst says that the session is at the head of the account's queue.
func (c *Client) takeTurn(cpu time.Duration, isFirst bool) bool {
	r, isGuaranteed := c.takeGuaranteedTurn(cpu, isFirst)
	if isGuaranteed {
		return true
	}
	if !c.hasSpareCore(r, cpu) {
		return false
	}
	c.bookSpareTurn(r, cpu)
	return true
}

// takeGuaranteedTurn reports whether a session may go on even if no core is spare, and books the turn.
func (c *Client) takeGuaranteedTurn(cpu time.Duration, isFirst bool) (rivals, bool) {
	s, a := c.s, c.a
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if !a.isHeavy(now) {
		return rivals{}, true
	}
	r := s.findRivals(a, now)
	if r.contention == alone {
		return r, true
	}
	wouldOvertake := a.waiting > 0 && !isFirst
	if wouldOvertake || now.Before(a.turnDue) {
		return r, false
	}
	pause := stretchTime(s.weighWork(a, now, cpu), s.computeShare(a, r))
	a.turnDue = computeNextDue(a.turnDue, now, pause, maxDelay)
	a.guaranteed = now
	return r, true
}

// hasSpareCore reports whether a turn of the given CPU time would take a core from nobody.
func (c *Client) hasSpareCore(r rivals, cpu time.Duration) bool {
	m := c.s.machine
	switch {
	case r.contention == outranked:
		// The next operation of a light account may need more than the reserve, so the other cores go
		// only to work that can leave them quickly.
		return cpu <= maxSpareTurn && !r.areBehind && m.CountRunnable()+r.reserve <= m.Cores
	case c.a.isBackground:
		return !r.areBehind && m.CountRunnable() <= m.Cores
	case r.heavy > 0:
		return m.CountRunnable() <= m.Cores
	default:
		// Nobody else wants a core now. A light account that returns only needs a short queue.
		return m.CountRunnable() <= m.Cores*maxQueuePerCore
	}
}

// bookSpareTurn counts a turn on a spare core toward the account's guaranteed share, so that it does
// not get both. The account owes nothing for it beyond the next poll.
func (c *Client) bookSpareTurn(r rivals, cpu time.Duration) {
	s, a := c.s, c.a
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if now.Sub(a.guaranteed) > maxQueueWait {
		return
	}
	due := computeNextDue(a.turnDue, now, stretchTime(cpu, s.computeShare(a, r)), pollInterval)
	if due.After(a.turnDue) {
		a.turnDue = due
	}
}

// computeShare returns the number of cores that a heavy account gets even if none is spare.
func (s *Scheduler) computeShare(a *account, r rivals) float64 {
	// Light accounts without priority need no part. They only keep one account from having all.
	parts := max(r.heavy+1, 2)
	equal := float64(s.machine.Cores) / float64(parts)
	if r.contention == outranked || a.isBackground {
		return min(equal, s.computeMinShare())
	}
	return equal
}

// computeMinShare returns the number of cores that a heavy account keeps while light ones have priority.
// It is more than the usage of a light account, so that a slowed account stays heavy.
func (s *Scheduler) computeMinShare() float64 { return float64(max(s.machine.Cores, 2)) / 16 }

// stretchTime returns how long work takes for somebody who has the given share of a resource.
func stretchTime(work time.Duration, share float64) time.Duration {
	return time.Duration(float64(work) / share)
}

// computeNextDue returns the time that lies d after due, but at most limit after now. A due time
// that has long passed counts as the present, since an unused share is not saved.
func computeNextDue(due, now time.Time, d, limit time.Duration) time.Time {
	// A timer that fires a little late must not shrink the share.
	ahead := max(due.Sub(now), -2*pollInterval)
	return now.Add(min(ahead+d, limit))
}

// pauseCaller waits for d. It reports false if ctx ends or the node closes first.
func (s *Scheduler) pauseCaller(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	case <-s.closing:
		return false
	}
}
