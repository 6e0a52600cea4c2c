package pace

import (
	"errors"
	"math"
	"net"
	"sync"
	"time"
)

const (
	// interval is the time between two rounds of adjustment.
	interval = 100 * time.Millisecond
	// looks is how often the round trip is read in an interval. The lowest counts, because jitter is no queue.
	looks = 4
	// A round trip may exceed the shortest one by a third and allowedQueue.
	allowedQueue = 3 * time.Millisecond
	// longQueue is a delay that jitter does not explain.
	longQueue = 30 * time.Millisecond
	// drainTime is the time in which a sender tries to empty a queue.
	drainTime = 300 * time.Millisecond
	// keptShare is the part of the link's capacity below which no flow is slowed. A queue that remains
	// there is somebody else's. Likewise, each flow keeps that part of an equal share.
	keptShare = 0.8
	// settleRounds is for how many rounds a flow must be idle until it is released, or slowed in vain until
	// its delay is tolerated.
	settleRounds = 10
	// idleRate is the rate, in bytes per second, below which a flow carries no bulk.
	idleRate = 16 << 10
	// minWindow is the smallest window, in bytes. With less, a sender would wait for delayed acknowledgments.
	minWindow = 6 << 10
)

// socket is one direction of a connection.
type socket interface {
	readSample() (sample, error)
	// setLimit sets the bytes per second of an outgoing flow, or the window of an incoming one. 0 means none.
	setLimit(int) error
}

// sample is what the kernel knows of a flow.
type sample struct {
	bytes          int64         // that have arrived
	busy           time.Duration // for which the sender has had data
	trip, shortest time.Duration
}

// link paces the busy flows of one direction. It has a goroutine while there are any.
type link struct {
	mu        sync.Mutex
	transfers map[*Flow]*transfer // nil without the goroutine
	refusal   error

	// rate is the smoothed sum of the flows, and capacity its highest value, in bytes per second.
	rate, capacity float64
	lowRounds      int
}

// transfer is the state of a flow while it is busy.
type transfer struct {
	sample
	lowest     time.Duration // round trip of this interval, or 0
	highest    time.Duration // likewise
	peakTrip   time.Duration // the highest of the last interval
	sampled    time.Time
	rate       float64 // in bytes per second
	duty       float64 // the part of the time in which the sender has data
	limit      float64 // as for socket.setLimit
	calmRounds int     // since it was last slowed
	idleRounds int

	// tolerated is a delay that slowing did not remove, such as that of a radio link. It fades, and ends
	// with the delay.
	tolerated  time.Duration
	vainRounds int           // with a queue although the link was not full
	vainQueue  time.Duration // in the first of them
}

func (l *link) getRefusal() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refusal
}

// watchFlow paces a flow until it is idle or closed.
func (l *link) watchFlow(f *Flow) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.transfers[f] != nil {
		return
	}
	first, err := f.socket.readSample()
	if err != nil {
		l.dropFlow(f, err)
		return
	}
	if l.transfers == nil {
		l.transfers = map[*Flow]*transfer{}
		l.rate, l.capacity = 0, 0
		go l.runRounds()
	}
	l.transfers[f] = &transfer{sample: first, duty: 1, sampled: time.Now()}
}

// dropFlow stops watching a flow. mu is held.
func (l *link) dropFlow(f *Flow, err error) {
	delete(l.transfers, f)
	if !errors.Is(err, net.ErrClosed) {
		l.refusal = err
	}
}

func (l *link) runRounds() {
	for {
		for range looks {
			time.Sleep(interval / looks)
			l.measureTrips()
		}
		if !l.adjustFlows() {
			return
		}
	}
}

func (l *link) measureTrips() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for f, t := range l.transfers {
		s, err := f.socket.readSample()
		if err != nil {
			l.dropFlow(f, err)
			continue
		}
		if t.lowest == 0 || s.trip < t.lowest {
			t.lowest = s.trip
		}
		t.highest = max(t.highest, s.trip)
	}
}

// adjustFlows runs one round, and reports whether any flow remains.
func (l *link) adjustFlows() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	total, busy := l.measureFlows()
	l.recordRate(total)
	for f, t := range l.transfers {
		before := t.limit
		switch {
		case t.idleRounds >= settleRounds:
			t.limit = 0
			l.dropFlow(f, nil)
		case t.idleRounds > 0 || total == 0:
		case t.rate < keptShare*total/float64(busy):
			t.raiseToShare(f.direction, total/float64(busy))
		default:
			t.adjustLimit(f.direction, keptShare*l.capacity/total, total/float64(busy))
		}
		// A slow flow gets few acknowledgments, so its round trip stays long after the queue has gone.
		if f.direction == Out && t.limit > 0 && t.idleRounds == 0 {
			t.limit = max(t.limit, keptShare*keptShare*l.capacity/float64(busy))
		}
		// An unchanged limit is set again, because the kernel's own tuning of the window overwrites it.
		if before == 0 && t.limit == 0 {
			continue
		}
		if err := f.socket.setLimit(int(min(t.limit, math.MaxInt32))); err != nil {
			l.dropFlow(f, err)
		}
	}
	if len(l.transfers) == 0 {
		l.transfers = nil
	}
	return l.transfers != nil
}

// measureFlows samples all flows. It returns the sum of their rates, and how many are not idle. mu is held.
func (l *link) measureFlows() (total float64, busy int) {
	for f, t := range l.transfers {
		s, err := f.socket.readSample()
		if err != nil {
			l.dropFlow(f, err)
			continue
		}
		seconds := max(time.Since(t.sampled), interval/2).Seconds()
		rate := float64(max(s.bytes-t.bytes, 0)) / seconds
		t.duty += (min((s.busy-t.busy).Seconds()/seconds, 1) - t.duty) / 2
		if t.rate == 0 {
			t.rate = rate
		}
		t.rate += (rate - t.rate) / 2
		t.sample = s
		t.trip, t.lowest = t.lowest, 0
		t.peakTrip, t.highest = t.highest, 0
		t.sampled = time.Now()
		total += t.rate
		t.idleRounds++
		if t.rate >= idleRate || (f.direction == Out && t.limit > 0 && t.duty > 0.5) { // a low limit causes long gaps
			t.idleRounds = 0
			busy++
		}
	}
	return total, busy
}

// recordRate updates the capacity. Below keptShare all limits rise, so if the rate stays there, the capacity
// has fallen. Near keptShare it also fades, because a burst may have exaggerated it. mu is held.
func (l *link) recordRate(total float64) {
	l.rate += (total - l.rate) / 8
	l.capacity = max(l.capacity, l.rate)
	if l.rate < 1.05*keptShare*l.capacity {
		l.capacity *= 0.995
	}
	l.lowRounds++
	if total >= keptShare*l.capacity {
		l.lowRounds = 0
	}
	if l.lowRounds >= 2*settleRounds || (total < l.capacity && l.isSaturated(total)) {
		// One round may hold a burst. Too low a value rises again while the link is full.
		l.rate, l.capacity = keptShare*total, keptShare*total
	}
}

// isSaturated reports whether most bytes wait in a long queue although nothing slows them. The link then
// carries all that it can. mu is held.
func (l *link) isSaturated(total float64) bool {
	queued := 0.0
	for _, t := range l.transfers {
		if (t.limit == 0 || t.calmRounds > settleRounds) && t.trip > t.shortest+longQueue {
			queued += t.rate
		}
	}
	return queued > total/2
}

// adjustLimit lowers the limit if the flow queues, and raises it otherwise. least is the factor that would
// take the link to keptShare.
func (t *transfer) adjustLimit(d Direction, least, equalShare float64) {
	t.tolerated = min(t.tolerated-t.tolerated/64, 2*max(t.peakTrip-t.shortest, 0))
	queue := t.trip - t.shortest
	allowed := allowedQueue + t.shortest/3
	// Far below keptShare, the capacity has fallen, and the queue may well be this flow's.
	isAtKeptShare := least > 0.9 && least < 1.2
	switch {
	case queue > t.tolerated+allowed && isAtKeptShare:
		t.recordVainRound(queue)
	case least < 0.86 || queue < allowed/2:
		t.vainRounds = 0
	}
	excess := queue - t.tolerated
	if excess <= allowed || least >= 1 {
		t.raiseLimit()
		return
	}
	rate := t.rate + (equalShare-t.rate)/16 // so that a body reaches all nodes at about the same time
	t.calmRounds = 0
	if d == In {
		usualTrip := (t.trip + t.peakTrip) / 2 // with jitter, a window for the lowest would starve the sender
		span := max((t.shortest + t.tolerated + allowedQueue).Seconds(), usualTrip.Seconds()*max(least, 0.5))
		t.limit = max(rate*span, minWindow)
		return
	}
	rate /= max(t.duty, 0.1) // a limit at the mean of a sender with pauses would lower that mean again and again
	if t.limit > 0 {
		rate = min(rate, t.limit)
	}
	t.limit = max(rate*max(1-excess.Seconds()/drainTime.Seconds(), least, keptShare), 2*idleRate)
}

// recordVainRound tolerates a queue that has not shrunk in settleRounds, although the flow was slowed.
func (t *transfer) recordVainRound(queue time.Duration) {
	if t.limit == 0 || t.vainRounds == 0 {
		t.vainRounds = 0
		t.vainQueue = queue
	}
	t.vainRounds++
	if t.vainRounds < settleRounds {
		return
	}
	t.vainRounds = 0
	if t.vainQueue-queue < interval/2 {
		t.tolerated = 2 * min(queue, t.vainQueue)
		t.calmRounds = settleRounds
	}
}

// raiseToShare is raiseLimit for a flow below an equal share. While it queues, it gets no more than that.
func (t *transfer) raiseToShare(d Direction, equalShare float64) {
	t.raiseLimit()
	if d == Out && t.trip > t.shortest+t.tolerated+longQueue && (t.limit == 0 || t.limit > equalShare) {
		t.limit = max(equalShare, 2*idleRate)
		t.calmRounds = 0
	}
}

// raiseLimit raises the limit ever faster, until there is none.
func (t *transfer) raiseLimit() {
	t.calmRounds++
	t.limit *= 1 + 0.015*float64(t.calmRounds)
	if t.limit > math.MaxInt32/2 {
		t.limit = 0
	}
}
