package queue

import (
	"maps"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/frontend/queue/refusal"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

type counters struct {
	results        [mailstore.Failed + 1]atomic.Uint64
	deliveryMillis atomic.Uint64
}

// Stats describes the queue as this node sees it, and this node's work since its start.
type Stats struct {
	Entries  int                  // unfinished, in the whole cluster
	Held     [mailstore.Holds]int // entries by hold; index 0 counts those not held
	Limits   mailstore.DailyLimit // that hold the entries with HoldLimit
	Oldest   time.Duration        // the longest wait of an entry that is not held
	Deferred time.Duration        // the same among entries that were tried
	Down     int                  // destinations that this node has paused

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
		if it.Hold == mailstore.HoldLimit {
			s.Limits |= it.Limit
		}
		s.Held[it.Hold]++
		if it.Hold == mailstore.NotHeld {
			wait := now.Sub(r.toLocalTime(it.group, it.Since()))
			s.Oldest = max(s.Oldest, wait)
			if it.Attempts > 0 {
				s.Deferred = max(s.Deferred, wait)
			}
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

// Blocklisting is a destination's refusal of this node's address.
type Blocklisting struct {
	Host, Domain string // the server, and the recipient domain of the refused mail
	Reply        string // without anything that looks like a mail address
	At           time.Time
}

const (
	// listedTime is how long a refusal is reported, unless the destination takes mail again.
	listedTime = time.Hour
	maxListed  = 100
)

var mailAddress = regexp.MustCompile(`[^\s<]+@[^\s>]+`)

// recordBlocklisting raises or clears the alarm for an attempt's destination. The caller holds
// Runner.mu.
func (r *Runner) recordBlocklisting(a *attempt, o *smtpclient.Outcome) {
	for _, result := range o.Results {
		if result.Status == smtpclient.Delivered {
			delete(r.listed, a.dest.name)
		}
		if !o.Blocklisted || result.Cause != refusal.Blocklisted {
			continue
		}
		r.expireBlocklistings()
		_, known := r.listed[a.dest.name]
		if !known && len(r.listed) == maxListed {
			return
		}
		if !known {
			r.config().Log.Warn("outbound mail: a server refuses this node's address as blocklisted; "+
				"altmail cluster status says what helps",
				r.config().MailLog.Host("relay", result.Remote), "status", result.Code, "id", a.key.id.QueueID())
		}
		r.listed[a.dest.name] = Blocklisting{
			Host:   result.Remote,
			Domain: a.domain,
			Reply:  mailAddress.ReplaceAllString(result.Reply, "..."),
			At:     time.Now(),
		}
		return
	}
}

func (r *Runner) expireBlocklistings() {
	maps.DeleteFunc(r.listed, func(_ string, b Blocklisting) bool { return time.Since(b.At) > listedTime })
}

// Blocklistings returns the destinations that refuse this node's address, newest first.
func (r *Runner) Blocklistings() []Blocklisting {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expireBlocklistings()
	return slices.SortedFunc(maps.Values(r.listed), func(a, b Blocklisting) int { return b.At.Compare(a.At) })
}
