package group

import (
	"container/heap"
	"context"
	"fmt"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
)

// appliedCounter holds this node's applied index and its waiters. Only the state machine
// advances it, because raft's own applied index runs ahead.
type appliedCounter struct {
	mu      sync.Mutex
	applied uint64
	term    uint64
	waiting waitHeap
	stopped bool
}

// waiter is one wait for an index to be applied.
type waiter struct {
	index uint64
	// term, if set, is the term of an entry that may never commit. An applied entry of a
	// later term also ends the wait, because it settles the earlier terms.
	term uint64
	err  error
	at   int // position in the heap, -1 when out of it
	done chan struct{}
	then func(error) // in place of done
	gone bool        // nobody waits any more
}

// wake ends the waiting. c.mu is held.
func (w *waiter) wake(err error) {
	if w.then != nil {
		w.then(err)
		return
	}
	w.err = err
	close(w.done)
}

// hasReached reports whether the wait of w is over. c.mu is held.
func (c *appliedCounter) hasReached(w *waiter) bool {
	return w.index <= c.applied || (w.term != 0 && w.term < c.term)
}

type waitHeap []*waiter

func (h waitHeap) Len() int           { return len(h) }
func (h waitHeap) Less(i, j int) bool { return h[i].index < h[j].index }
func (h waitHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].at, h[j].at = i, j
}
func (h *waitHeap) Push(x any) {
	w := x.(*waiter)
	w.at = len(*h)
	*h = append(*h, w)
}
func (h *waitHeap) Pop() any {
	old := *h
	w := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	w.at = -1
	return w
}

// advance raises the applied index and wakes the waiters whose wait is over.
func (c *appliedCounter) advance(index, term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if index <= c.applied {
		return
	}
	newTerm := term > c.term
	c.applied, c.term = index, term
	for len(c.waiting) > 0 && c.waiting[0].index <= index {
		heap.Pop(&c.waiting).(*waiter).wake(nil)
	}
	if newTerm {
		for _, w := range slices.Clone(c.waiting) {
			if c.hasReached(w) {
				heap.Remove(&c.waiting, w.at)
				w.wake(nil)
			}
		}
	}
}

func (c *appliedCounter) get() (index, term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.applied, c.term
}

// stop wakes all waiters with an error.
func (c *appliedCounter) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	for len(c.waiting) > 0 {
		heap.Pop(&c.waiting).(*waiter).wake(cluster.ErrStopped)
	}
}

// onApplied calls fn once index is applied, or with an error if the counter stops, unless
// cancelWaiter was called for w. fn must neither block nor use the counter.
func (c *appliedCounter) onApplied(w *waiter, index uint64, fn func(error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.index = index
	switch {
	case w.gone:
	case c.hasReached(w):
		fn(nil)
	case c.stopped:
		fn(cluster.ErrStopped)
	default:
		w.then = fn
		heap.Push(&c.waiting, w)
	}
}

// cancelWaiter cancels an earlier or later call of onApplied with w.
func (c *appliedCounter) cancelWaiter(w *waiter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.gone = true
	if w.then != nil && w.at >= 0 {
		heap.Remove(&c.waiting, w.at)
	}
}

func (c *appliedCounter) wait(ctx context.Context, index uint64) error {
	return c.waitSettled(ctx, position{index: index})
}

// isSettled reports whether the entry at p, or an entry of a later term, is applied.
func (c *appliedCounter) isSettled(p position) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hasReached(&waiter{index: p.index, term: p.term})
}

// waitSettled waits until isSettled holds.
func (c *appliedCounter) waitSettled(ctx context.Context, p position) error {
	w := &waiter{index: p.index, term: p.term}
	c.mu.Lock()
	if c.hasReached(w) {
		c.mu.Unlock()
		return nil
	}
	if c.stopped {
		c.mu.Unlock()
		return cluster.ErrStopped
	}
	w.done = make(chan struct{})
	heap.Push(&c.waiting, w)
	c.mu.Unlock()
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
		c.mu.Lock()
		if w.at >= 0 {
			heap.Remove(&c.waiting, w.at)
		}
		c.mu.Unlock()
		return fmt.Errorf("%w: index %d not applied here: %w", cluster.ErrUnavailable, p.index, context.Cause(ctx))
	}
}
