package queue

import (
	"sync/atomic"
	"time"

	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

type counters struct {
	results        [mailstore.Failed + 1]atomic.Uint64
	deliveryMillis atomic.Uint64
}

// Stats describes the queue as this node sees it, and this node's work since its start.
type Stats struct {
	Entries int                            // unfinished, in the whole cluster
	Held    [mailstore.HoldCrashed + 1]int // entries by hold; index 0 counts those not held
	Oldest  time.Duration                  // age of the oldest entry that is not held
	Down    int                            // destinations that this node cannot reach

	// Results counts recipients by the result of an attempt; Pending means deferred.
	Results [mailstore.Failed + 1]uint64
	// DeliveryTime sums the time from submission to delivery over delivered recipients.
	DeliveryTime time.Duration
	Health       smtpclient.Health
}

// Stats returns the current figures. Its cost grows with the queue.
func (r *Runner) Stats() Stats {
	s := Stats{Health: *r.health.Load(), DeliveryTime: time.Duration(r.stats.deliveryMillis.Load()) * time.Millisecond}
	for i := range s.Results {
		s.Results[i] = r.stats.results[i].Load()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, it := range r.items {
		if it.Done {
			continue
		}
		s.Entries++
		if s.Held[it.Hold]++; it.Hold == mailstore.NotHeld {
			s.Oldest = max(s.Oldest, now.Sub(r.toLocalTime(it.group, it.Created)))
		}
	}
	for _, d := range r.dests {
		if d.failures > 0 {
			s.Down++
		}
	}
	return s
}

// Blocked reports whether mail is queued that this node cannot send, and returns the
// node's warnings. Unlike Stats, it takes constant time.
func (r *Runner) Blocked() (warnings []string, blocked bool) {
	h := r.health.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	return h.Warnings, !h.CanSend && len(r.items) > 0
}
