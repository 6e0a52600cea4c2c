package cluster

import (
	"cmp"
	"sync"
	"time"
)

// OverlapFrom is the round trip from which rounds overlap. Below it, waiting for a round
// costs little, and larger batches save CPU time.
const OverlapFrom = 3 * time.Millisecond

const (
	// overlapSteps is how many rounds may start in one round trip.
	overlapSteps = 16
	// maxOverlap is how many rounds may run beyond a window's size.
	maxOverlap = 24
	// minRoundGap is the shortest time between the starts of overlapping rounds.
	minRoundGap = time.Millisecond
)

// Window runs rounds, each of which sends the work that is queued to another node and waits
// for the answer. Work that arrives while the window is full forms the next batch.
//
// Over a long round trip, that work would wait for most of it. The window then starts
// further rounds at intervals. The interval grows with the time that rounds take beyond
// the round trip, so a slow disk or a busy node gets larger batches instead of a queue.
//
// Set the fields before the first call. The methods are safe for concurrent use.
type Window struct {
	// Size is how many rounds may run at any distance.
	Size int
	// Round runs one round. It reports whether it got an answer, so that its duration counts.
	// If it leaves work in the queue, it calls Wake or Hurry first.
	Round func() (answered bool)
	// RoundTrip, if set, returns the round trip. Otherwise the shortest recent round stands
	// for it. It is called with the window's lock.
	RoundTrip func() time.Duration
	// Go, if set, starts a goroutine, or returns false if the owner has stopped. It is called
	// with the window's lock.
	Go func(func()) bool

	mu       sync.Mutex
	wanted   bool // there is work that no round has seen
	hurried  bool // it fills a batch
	starting bool // a round is about to look at the queue
	running  int
	started  time.Time // of the newest round
	timer    *time.Timer
	shortest RecentMin
	excess   time.Duration // smoothed duration of rounds beyond the round trip
}

// Wake reports new work. It does not block.
func (w *Window) Wake() { w.requestRound(false) }

// Hurry is like Wake, for work that gains nothing by waiting because it fills a batch.
func (w *Window) Hurry() { w.requestRound(true) }

func (w *Window) requestRound(hurried bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wanted = true
	if hurried {
		w.hurried = true
	}
	w.startRound()
}

// Overlaps reports whether rounds may currently exceed the window's size.
func (w *Window) Overlaps() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, ok := w.roundGap()
	return ok
}

// roundTrip returns the round trip. Before the first round it assumes a long one. mu is held.
func (w *Window) roundTrip() time.Duration {
	if w.RoundTrip != nil {
		return w.RoundTrip()
	}
	if d, ok := w.shortest.Get(); ok {
		return d
	}
	return OverlapFrom
}

// roundGap returns the interval between overlapping rounds, or false if overlapping gains too
// little. mu is held.
func (w *Window) roundGap() (time.Duration, bool) {
	trip := w.roundTrip()
	gap := max(minRoundGap, trip/overlapSteps, w.excess/time.Duration(w.Size))
	return gap, trip >= OverlapFrom && w.excess <= 2*trip
}

// admitRound reports whether a round is due, and counts it as running. If one will be due
// later, it sets the timer. mu is held.
func (w *Window) admitRound() bool {
	if !w.wanted || w.starting || w.running >= w.Size+maxOverlap {
		return false
	}
	if w.running >= w.Size {
		gap, ok := w.roundGap()
		if !ok {
			return false
		}
		if left := gap - time.Since(w.started); left > 0 && !w.hurried {
			if w.timer == nil {
				w.timer = time.AfterFunc(left, w.endGap)
			}
			return false
		}
	}
	w.running++
	return true
}

func (w *Window) endGap() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = nil
	w.startRound()
}

// startRound starts a round if one is due. mu is held.
func (w *Window) startRound() {
	if !w.admitRound() {
		return
	}
	w.starting = true
	if w.Go == nil {
		go w.runRounds()
	} else if !w.Go(w.runRounds) {
		w.starting = false
		w.running--
	}
}

// runRounds runs an admitted round, and further ones as long as they are due at once.
func (w *Window) runRounds() {
	GrowStack()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.starting = false
	for {
		start := time.Now()
		if w.running == 1 && start.Sub(w.started) > time.Second+w.excess {
			w.excess = 0 // nothing is queued anywhere after a pause
		}
		w.wanted = false
		w.hurried = false
		w.started = start
		w.mu.Unlock()
		answered := w.Round()
		w.mu.Lock()
		w.running--
		if answered {
			took := time.Since(start)
			w.shortest.Record(took)
			// The cap lets the window recover soon from a single stall.
			trip := w.roundTrip()
			excess := min(max(took-trip, 0), 4*trip)
			w.excess += (excess - w.excess) / 4
		}
		if !w.admitRound() {
			return
		}
	}
}

// RecentMin is the shortest duration of the last one to two spans in which any was
// recorded. Of round trips, it is the one with the least queueing. The zero value is empty.
type RecentMin struct {
	Span time.Duration // 0 means two seconds

	current, previous time.Duration
	since             time.Time // when current began
}

// Record adds a duration.
func (m *RecentMin) Record(d time.Duration) {
	span := cmp.Or(m.Span, 2*time.Second)
	switch age := time.Since(m.since); {
	case age > 2*span:
		m.previous = d
		m.current = d
		m.since = time.Now()
	case age > span:
		m.previous = m.current
		m.current = d
		m.since = time.Now()
	default:
		m.current = min(m.current, d)
	}
}

// Get returns the minimum, and false if nothing was recorded.
func (m *RecentMin) Get() (time.Duration, bool) {
	return min(m.current, m.previous), !m.since.IsZero()
}
