package fairshare

import (
	"context"
	"time"

	"altmail.se/altmail/mailstore"
)

// The estimated time that a change takes on each node. It includes the disk, and later work such as
// compaction.
const (
	costPerEntry = 450 * time.Microsecond // with its first freeRows rows
	freeRows     = 8
	costPerRow   = 30 * time.Microsecond
	costPerOctet = 4 * time.Nanosecond
)

// The estimated time that a node takes to store and apply an entry.
const (
	applyPerEntry   = 200 * time.Microsecond
	applyPerMessage = 5 * time.Microsecond
)

const (
	// wholeWindow is the weight of all changes that an account may have unanswered on this node.
	wholeWindow = 1 << 20
	// maxRoundTrip bounds the estimate of an account's round trip.
	maxRoundTrip = 100 * time.Millisecond
	// queueAllowance is how much longer than the round trip a change may take on a busy node.
	queueAllowance = 5 * time.Millisecond
	// referenceRoundTrip is the round trip at which a heavy account may cause a second of cost in
	// each second, while light ones have priority at the logs. Its share is proportional to the round trip,
	// because a short wait matters less to a change that travels far.
	referenceRoundTrip = 10 * time.Millisecond
	// maxLogShare bounds that share. Applying is about a tenth of the cost of a change, so the log
	// is still idle for half of the time.
	maxLogShare = 5.0
	// maxChangeDelay bounds the wait of one change. Deliveries and imports are charged too, and
	// must not stop the account's user.
	maxChangeDelay = time.Second
)

// logLimit bounds the changes of an account that others find ahead of them in a group's log.
type logLimit struct {
	// piece is the most messages in one entry.
	piece int
	// window is the most time that applying its unanswered entries may take. One entry is always
	// allowed.
	window time.Duration
	// roundTrips is the part of a round trip that is added to the window, so that the nodes have
	// work while earlier entries travel.
	roundTrips float64
}

var logLimits = [...]logLimit{
	alone:     {piece: 1000, window: 16 * time.Millisecond, roundTrips: 1},
	shared:    {piece: 500, window: 8 * time.Millisecond, roundTrips: 0.5},
	outranked: {piece: 40, roundTrips: 0.15},
}

// RecordChange charges an account for a change that this node has applied. The change may come from
// any node and by any protocol, so an account gains nothing by using several.
func (s *Scheduler) RecordChange(e *mailstore.Event) {
	bulk := time.Duration(max(e.Rows-freeRows, 0))*costPerRow + time.Duration(e.Octets)*costPerOctet
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	a := s.findAccount(e.Account, now)
	// The entry itself always counts once. An account that is held to few small changes would pass
	// for a light one at other nodes, and such accounts would hold each other back for ever.
	cost := costPerEntry + s.weighWork(a, now, bulk)
	s.recordUsage(a, now, cost)
	if !a.isHeavy(now) {
		s.logs.addOperation(now)
		return
	}
	a.changed = now
	if s.findPriority(&s.logs, a, now) > 0 {
		// The time that the change has taken on its way counts toward the pause after it.
		proposed := now.Add(-a.roundTrip - queueAllowance)
		pause := stretchTime(cost, s.computeLogShare(a))
		a.changeDue = computeNextDue(a.changeDue, proposed, pause, maxChangeDelay)
	}
}

// computeLogShare returns how many seconds of cost an account's changes may cause in a second, while
// light accounts have priority at the logs. The caller holds s.mu.
func (s *Scheduler) computeLogShare(a *account) float64 {
	share := s.computeMinShare()
	// The first milliseconds of a round trip are no travel, but the work of the nodes.
	if travel := a.roundTrip - referenceRoundTrip/2; travel > 0 {
		share += float64(travel) / float64(referenceRoundTrip)
	}
	return min(share, maxLogShare)
}

// Piece implements commit.Pacer.
func (c *Client) Piece(ctx context.Context, want int) (n int, done func(), err error) {
	limit, _ := c.findLogLimit()
	n = min(want, limit.piece)
	done, err = c.AdmitChange(ctx, n)
	if err != nil {
		return 0, nil, err
	}
	// Others may have arrived during the wait.
	limit, _ = c.findLogLimit()
	return min(n, limit.piece), done, nil
}

// AdmitChange waits until the account may propose a change of so many messages. The caller calls
// done when the proposal has ended. The only errors are those of ctx.
func (c *Client) AdmitChange(ctx context.Context, messages int) (done func(), err error) {
	limit, roundTrip := c.findLogLimit()
	apply := applyPerEntry + time.Duration(messages)*applyPerMessage
	window := limit.window + time.Duration(limit.roundTrips*float64(roundTrip))
	weight := int64(wholeWindow * apply / max(window, apply))
	if err := c.a.window.Acquire(ctx, weight); err != nil {
		return nil, err
	}
	c.AwaitLog(ctx)
	c.addToSlice(ctx, time.Duration(messages)*applyPerMessage)
	began := time.Now()
	isFirst := c.a.unanswered.Add(1) == 1
	return func() {
		c.recordRoundTrip(time.Since(began), isFirst)
		c.a.unanswered.Add(-1)
		c.a.window.Release(weight)
	}, nil
}

// findLogLimit returns the account's present limit, and the round trip of its changes.
func (c *Client) findLogLimit() (logLimit, time.Duration) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	return logLimits[c.s.findRivals(c.a, time.Now()).contention], c.a.roundTrip
}

// AwaitLog waits until the account's next change is due, light accounts lose their priority, or
// ctx ends. What is charged in the meantime delays only later changes. Unlike AdmitChange it reserves
// nothing, so it suits work that may or may not ask for pieces later.
func (c *Client) AwaitLog(ctx context.Context) {
	c.s.mu.Lock()
	due := c.a.changeDue
	c.s.mu.Unlock()
	for {
		wait := min(time.Until(due), c.findLogPriority())
		if wait <= 0 {
			return
		}
		c.s.recordDelay(c.a, wait)
		if !c.s.pauseCaller(ctx, wait) {
			return
		}
	}
}

// findLogPriority returns for how much longer light accounts have priority. If they do not, it forgives
// the account's wait, from which nobody would gain.
func (c *Client) findLogPriority() time.Duration {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	rest := c.s.findPriority(&c.s.logs, c.a, time.Now())
	if rest == 0 {
		c.a.changeDue = time.Time{}
	}
	return rest
}

// recordRoundTrip notes how long a change took. isFirst says that the account had no other change
// unanswered. The estimate falls at once and rises slowly, because a change is also slow if it waits
// behind others. A wait behind the account's own changes never raises it: that would widen the window,
// and so lengthen the wait again.
func (c *Client) recordRoundTrip(took time.Duration, isFirst bool) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	limit := c.a.roundTrip
	switch {
	case limit == 0:
		limit = maxRoundTrip
	case isFirst:
		limit += limit / 8
	}
	c.a.roundTrip = min(took, limit, maxRoundTrip)
}
