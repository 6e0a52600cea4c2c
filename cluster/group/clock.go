package group

import (
	"context"
	"fmt"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// clockStep is how far entry times may jump.
const clockStep = time.Second

// clockAnchor is how long the bounds are measured from the same stamp.
const clockAnchor = time.Minute

// A new leader's entry time may skip this much, if a majority agrees with its wall clock.
// maxDowntime applies until the node has received an entry with the current time: only
// wall clocks know how long all nodes were off.
const (
	maxTakeoverStep = time.Minute
	maxDowntime     = 24 * time.Hour
)

// leaderClock produces entry time stamps. They never go back, and advance at half to
// twice the real rate, whatever the wall clock does (H21). Operation ids expire by
// these stamps, so they must not follow a sudden jump. They must still converge on a
// corrected wall clock, because a single node may lead for a year.
type leaderClock struct {
	wall func() time.Time

	mu    sync.Mutex
	start time.Time // the monotonic time from which the bounds are measured
	base  uint64    // the stamp at start, in ms
	last  uint64    // the newest stamp, in ms

	// seen is an entry time that was applied at the monotonic time seenAt. Together they
	// give the entry time at a later takeover, without the wall clock.
	seen    uint64
	seenAt  time.Time
	current bool // an entry of a living leader has agreed with the wall clock
}

func (c *leaderClock) wallMillis() uint64 { return uint64(max(0, c.wall().UnixMilli())) }

// estimateTime returns the entry time by the monotonic clock, or 0 if no entry was seen. mu
// is held.
func (c *leaderClock) estimateTime() uint64 {
	if c.seen == 0 {
		return 0
	}
	return c.seen + uint64(time.Since(c.seenAt).Milliseconds())
}

// observeEntryTime records the time of an applied entry. live means that the entry is of the
// current term.
func (c *leaderClock) observeEntryTime(entryTime uint64, live bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if entryTime > c.estimateTime() {
		c.seen = entryTime
		c.seenAt = time.Now()
	}
	// A new leader may apply its predecessor's last entries only after its term has begun.
	if entryTime > c.last {
		c.start = time.Now()
		c.base = entryTime
		c.last = entryTime
	}
	if live && !c.current {
		c.current = c.wallMillis() <= entryTime+uint64(maxTakeoverStep.Milliseconds())
	}
}

// beginLeadership starts a leadership. Stamps continue from floor, the machine time, plus the time
// that has passed by the monotonic clock. agreed means that a majority has the same wall
// clock. That is no proof, because all nodes may follow one wrong time server.
func (c *leaderClock) beginLeadership(floor uint64, agreed bool) {
	now := c.wallMillis()
	c.mu.Lock()
	defer c.mu.Unlock()
	step := maxDowntime
	if c.current {
		step = maxTakeoverStep
	}
	known := max(floor, c.estimateTime())
	if known == 0 || (agreed && now <= known+uint64(step.Milliseconds())) {
		known = now
	}
	c.start = time.Now()
	c.base = max(floor, min(now, known))
	c.last = c.base
}

// skipAhead moves the stamps forward to the wall clock.
func (c *leaderClock) skipAhead() {
	now := c.wallMillis()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.start = time.Now()
	c.base = max(c.last, now)
	c.last = c.base
}

// wallClockLead returns how far the wall clock is ahead of entry time, or 0 if that is no more than
// a takeover may skip.
func (c *leaderClock) wallClockLead() time.Duration {
	now := c.wall()
	c.mu.Lock()
	defer c.mu.Unlock()
	if known := c.estimateTime(); known > 0 {
		if lag := now.Sub(time.UnixMilli(int64(known))); lag > maxTakeoverStep {
			return lag
		}
	}
	return 0
}

// nextTimestamp returns the time of the next entry in ms since the Unix epoch.
func (c *leaderClock) nextTimestamp() uint64 {
	now := c.wallMillis()
	c.mu.Lock()
	defer c.mu.Unlock()
	passed := time.Since(c.start)
	least := c.base + uint64((passed / 2).Milliseconds())
	most := c.base + uint64((2*passed + clockStep).Milliseconds())
	c.last = max(c.last, least, min(now, most))
	if passed > clockAnchor { // otherwise the bounds would keep widening
		c.start = c.start.Add(passed)
		c.base = c.last
	}
	return c.last
}

// Now returns the wall clock's time, or entry time if the wall clock has jumped ahead of that.
// Whatever expires outside the replicated state goes by it, so that a clock jump expires
// nothing (H21).
func (g *Group) Now() time.Time {
	lag := g.clock.wallClockLead()
	return g.o.Wall().Add(-lag)
}

// ConfirmTime moves entry time forward to the wall clock, on the operator's word that
// the clocks are right. It returns ErrNotLeader on other nodes, and cluster.ErrRefused
// unless a majority has this node's time.
func (g *Group) ConfirmTime(ctx context.Context) error {
	r, err := g.leaderRaft()
	if err != nil {
		return err
	}
	polled := time.Now()
	pollCtx, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait)
	defer cancel()
	g.pollStatus(pollCtx)
	if !g.clockAgreed(0, polled) {
		return fmt.Errorf("%w: no majority of the nodes has the leader's time", cluster.ErrRefused)
	}
	g.clock.skipAhead()
	_, err = g.commitInternalEntry(r, appendEntry(nil, &cluster.Entry{Kind: cluster.KindEpoch}))
	return err
}

// clockAgreed reports whether a majority of the voters has clocks close to this node's
// clock plus offset. Only voters that have answered since the given time count.
func (g *Group) clockAgreed(offset time.Duration, since time.Time) bool {
	reports, missing := g.voterReports(since)
	for _, p := range append(reports, peerReport{}) { // the last one stands for this node
		if (p.offset - offset).Abs() <= g.o.Tuning.ClockSlack {
			missing--
		}
	}
	return missing <= 0
}
