package pace

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

// modelSocket is a sender that, like CUBIC, widens its window until the queue is full.
type modelSocket struct {
	sample
	window float64
	limit  int
	err    error
}

func (s *modelSocket) readSample() (sample, error) { return s.sample, s.err }

func (s *modelSocket) setLimit(limit int) error {
	s.limit = limit
	return nil
}

// model is a link with a round trip of 20 ms and a queue of 300 ms.
type model struct {
	link
	direction Direction
	sockets   []*modelSocket
	queued    float64 // bytes
	jitter    float64 // the part of its mean by which a foreign delay varies
}

func startModel(d Direction, flows int) *model {
	m := &model{direction: d, jitter: 0.25}
	for range flows {
		s := &modelSocket{sample: sample{shortest: 20 * ms}, window: 64 << 10}
		m.sockets = append(m.sockets, s)
		m.watchFlow(&Flow{socket: s, direction: d})
	}
	return m
}

// carryFlows runs the link for 30 s. foreign is the mean of a delay that the flows do not cause. It
// returns the used share of the link, and the median of the queue.
func (m *model) carryFlows(mbit float64, foreign time.Duration) (share float64, queue time.Duration) {
	const step, steps = 10 * ms, 3000
	capacity := mbit * 1e6 / 8
	rng := rand.New(rand.NewPCG(1, 2))
	var queues []time.Duration
	for range steps {
		<-time.After(step)
		synctest.Wait()
		m.mu.Lock()
		queue := time.Duration(m.queued / capacity * float64(time.Second))
		queues = append(queues, queue)
		trip := 20*ms + queue + time.Duration(float64(foreign)*(1+m.jitter*(2*rng.Float64()-1)))
		var offers []float64
		offered := 0.0
		for _, s := range m.sockets {
			s.window = min(s.window*1.05, capacity*0.3/float64(len(m.sockets)))
			rate := s.window / trip.Seconds()
			if s.limit > 0 && m.direction == In {
				rate = min(rate, float64(s.limit)/trip.Seconds())
			} else if s.limit > 0 {
				rate = min(rate, float64(s.limit))
			}
			offers = append(offers, rate*step.Seconds())
			offered += rate * step.Seconds()
		}
		carried := min(m.queued+offered, capacity*step.Seconds())
		m.queued = min(m.queued+offered-carried, capacity*0.3)
		for i, s := range m.sockets {
			s.bytes += int64(carried * offers[i] / offered)
			s.trip = trip
			s.busy += step
		}
		share += carried / capacity / (steps * step).Seconds()
		m.mu.Unlock()
	}
	slices.Sort(queues)
	return share, queues[steps/2]
}

// runModels runs a test in both directions with few and many flows. Afterwards they must be released.
func runModels(t *testing.T, test func(*testing.T, *model)) {
	for _, d := range []Direction{Out, In} {
		for _, flows := range []int{1, 8} {
			t.Run(fmt.Sprint(d, flows), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := startModel(d, flows)
					test(t, m)
					<-time.After(5 * time.Second)
					synctest.Wait()
					if m.transfers != nil || m.sockets[0].limit != 0 {
						t.Error("an idle flow is still paced")
					}
				})
			})
		}
	}
}

func TestBulkLeavesTheQueueShort(t *testing.T) {
	runModels(t, func(t *testing.T, m *model) {
		for _, mbit := range []float64{100, 78, 20, 1000} {
			share, queue := m.carryFlows(mbit, 0)
			if share < 0.8 || queue > 15*ms {
				t.Errorf("at %v Mbit/s: a share of %.2f, and a queue of %v", mbit, share, queue)
			}
		}
	})
}

// TestForeignDelayStarvesNobody covers a radio link, a longer route and the queue of another program.
func TestForeignDelayStarvesNobody(t *testing.T) {
	for _, foreign := range []time.Duration{3 * ms, 10 * ms, 20 * ms, 200 * ms} {
		runModels(t, func(t *testing.T, m *model) {
			for range 4 {
				if share, _ := m.carryFlows(50, foreign); share < 0.7 {
					t.Errorf("with %v: a share of %.2f", foreign, share)
				}
			}
			if _, queue := m.carryFlows(50, 0); queue > 60*ms {
				t.Errorf("after %v: a queue of %v", foreign, queue)
			}
		})
	}
}

// TestJitterStarvesNobody covers a radio link on which some packets have no delay at all.
func TestJitterStarvesNobody(t *testing.T) {
	runModels(t, func(t *testing.T, m *model) {
		m.jitter = 1
		for i, least := range []float64{0.35, 0.7, 0.7, 0.7} { // it takes a while to see that the delay is foreign
			if share, _ := m.carryFlows(50, 100*ms); share < least {
				t.Errorf("in period %d: a share of %.2f", i, share)
			}
		}
	})
}

// TestToleranceEndsWithTheDelay covers a sender whose round trip stays long for a while, because it gets few
// acknowledgments. That looks like a foreign delay, and must not let it fill the queue afterwards.
func TestToleranceEndsWithTheDelay(t *testing.T) {
	const share = 200e3
	x := &transfer{sample: sample{trip: 60 * ms}, peakTrip: 60 * ms, rate: share, duty: 1, limit: share}
	for range settleRounds {
		x.adjustLimit(Out, 1, share)
	}
	if x.tolerated < x.trip {
		t.Fatalf("of a lasting delay, only %v are tolerated", x.tolerated)
	}

	x.trip, x.peakTrip = 4*ms, 4*ms
	x.adjustLimit(Out, 1, share)
	before := x.limit
	x.trip, x.peakTrip = 60*ms, 60*ms
	x.adjustLimit(Out, keptShare, share)
	if x.limit >= before {
		t.Errorf("with a full link and a new queue, the limit rose from %.0f to %.0f", before, x.limit)
	}
}

// TestBurstDoesNotHideAFullLink measures the capacity anew in a round that a burst of acknowledgments has
// inflated. If keptShare of that still filled the link, its queue would count as somebody else's.
func TestBurstDoesNotHideAFullLink(t *testing.T) {
	const capacity, burst = 2400e3, 3300e3
	x := &transfer{sample: sample{trip: 100 * ms}, rate: burst}
	l := link{rate: 3 * capacity, capacity: 3 * capacity, transfers: map[*Flow]*transfer{{}: x}}
	l.recordRate(burst)
	x.limit = burst
	for range settleRounds {
		l.recordRate(capacity)
	}
	if least := keptShare * l.capacity / capacity; least > 0.9 {
		t.Errorf("the flows may not be slowed below %.2f of the link", least)
	}
}

// TestUnmeasuredTripSlowsNobody covers a new flow, whose round trip is 0 in its first round.
func TestUnmeasuredTripSlowsNobody(t *testing.T) {
	const share = 200e3
	x := &transfer{sample: sample{shortest: 20 * ms}, rate: share, duty: 1}
	x.adjustLimit(Out, keptShare, share)
	x.trip, x.peakTrip = x.shortest, x.shortest
	x.adjustLimit(Out, keptShare, share)
	if x.limit != 0 {
		t.Errorf("without a queue, it got a limit of %.0f", x.limit)
	}
}

func TestOnlyARefusalIsReported(t *testing.T) {
	defer func() { host[In].refusal = nil }()
	for notes, err := range []error{net.ErrClosed, errors.ErrUnsupported} {
		f := &Flow{socket: &modelSocket{err: err}, direction: In}
		f.RecordBytes(watchEvery)
		if got := ListNotes(); len(got) != notes {
			t.Errorf("after %v: %v", err, got)
		}
	}
}

// TestSenderInAGapStaysPaced covers the pause after a large segment. Its socket may hold megabytes more.
func TestSenderInAGapStaysPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(modelSocket)
		l := link{transfers: map[*Flow]*transfer{{socket: s}: {limit: 2 * idleRate, duty: 1, sampled: time.Now()}}}
		for range 2 * settleRounds {
			<-time.After(interval)
			s.busy += interval
			if !l.adjustFlows() {
				t.Fatal("it was released")
			}
		}
	})
}
