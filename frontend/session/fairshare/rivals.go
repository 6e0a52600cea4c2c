package fairshare

import (
	"time"

	"golang.org/x/time/rate"
)

const (
	// calmRate is how many operations of light accounts in a second get no priority.
	calmRate = 10
	// priorityPerOperation is how much each further operation adds to a priority.
	priorityPerOperation = 25 * time.Millisecond
	// maxPriority bounds how long a priority outlasts the latest operation.
	maxPriority = 200 * time.Millisecond
	// minPause is the least pause after which an account's work counts as a new operation.
	minPause = 2 * time.Millisecond

	// lightPresence is how long after an operation a light account is expected to return.
	lightPresence = 10 * time.Second
	// heavyPresence is how long after an operation a heavy account counts as active.
	heavyPresence = 100 * time.Millisecond
	// maxLead is how much more usage an account may have than one that waits for a spare core.
	maxLead = 10 * time.Millisecond

	// overloadMemory is how long the node counts as congested after it was overloaded.
	overloadMemory = time.Second
	// changeMemory is how long after a change a heavy account counts as one that makes changes. It is
	// well above maxChangeDelay, or an account whose changes are held back would pass for a reader.
	changeMemory = 10 * time.Second
	// congestionFactor is how many times the work of a heavy account counts during congestion.
	congestionFactor = 2.5
)

// priority is the right of way of light accounts. It serves the operations that follow, so rare ones
// get none: heavy accounts would wait for nobody. They give way for a part of the time that grows
// with the rate of light operations: never up to ten a second, and always from fifty.
type priority struct {
	calm  *rate.Limiter
	until time.Time
}

func newPriority() priority { return priority{calm: rate.NewLimiter(calmRate, calmRate)} }

func (c *priority) addOperation(now time.Time) {
	if c.calm.AllowN(now, 1) {
		return
	}
	c.until = now.Add(min(c.computeRest(now)+priorityPerOperation, maxPriority))
}

func (c *priority) computeRest(now time.Time) time.Duration { return max(c.until.Sub(now), 0) }

// lastSeen holds the latest operations of two different accounts, newest first.
type lastSeen [2]operation

type operation struct {
	account *account
	at      time.Time
}

func (l *lastSeen) recordOperation(a *account, now time.Time) {
	if l[0].account != a {
		l[1] = l[0]
	}
	l[0] = operation{a, now}
}

// findOther returns the time of the latest operation of an account other than a.
func (l *lastSeen) findOther(a *account) time.Time {
	if l[0].account != a {
		return l[0].at
	}
	return l[1].at
}

// findPriority returns for how much longer an account has to give way because of a priority. The caller
// holds s.mu.
func (s *Scheduler) findPriority(c *priority, a *account, now time.Time) time.Duration {
	// An account that was light a moment ago does not give way to itself.
	if now.Sub(s.light.findOther(a)) > maxPriority || !a.isHeavy(now) {
		return 0
	}
	return c.computeRest(now)
}

// isCongested reports whether light operations follow each other so closely that their priorities pile
// up, and many of them have lately found no free core. The work that a heavy account leaves behind,
// such as garbage collection and compaction, then delays many of them. The caller holds s.mu.
func (s *Scheduler) isCongested(now time.Time) bool {
	return s.cores.computeRest(now) > maxPriority/2 && now.Sub(s.overloaded) < overloadMemory
}

// computeReserve returns how many cores an account leaves free for the next operation of a light
// account. Changes cause work at every node that nothing can pause, so during congestion an account that
// makes them leaves one more. The caller holds s.mu.
func (s *Scheduler) computeReserve(a *account, now time.Time) int {
	if s.isCongested(now) && now.Sub(a.changed) < changeMemory {
		return 2
	}
	return 1
}

// weighWork returns what an account is charged for some work. The caller holds s.mu.
func (s *Scheduler) weighWork(a *account, now time.Time, work time.Duration) time.Duration {
	if s.isCongested(now) && a.isHeavy(now) {
		return time.Duration(float64(work) * congestionFactor)
	}
	return work
}

// contention says who else wants the node.
type contention int

const (
	// alone means that nobody else is active.
	alone contention = iota
	// shared means that a heavy account is active, or that a light one is expected to return.
	shared
	// outranked means that the account is heavy, and that light ones have priority at the cores.
	outranked
)

// rivals describes the other accounts from the view of one.
type rivals struct {
	contention contention
	// heavy is the number of heavy accounts that are active.
	heavy int
	// areBehind is set if an account that has used less waits for a turn.
	areBehind bool
	// reserve is the number of cores that stay free while light accounts have priority.
	reserve int
}

// findRivals returns whom an account has to consider. The caller holds s.mu.
func (s *Scheduler) findRivals(a *account, now time.Time) rivals {
	r := rivals{reserve: s.computeReserve(a, now)}
	for id, other := range s.heavy {
		if other.waiting == 0 && now.Sub(other.active) > heavyPresence {
			delete(s.heavy, id)
			continue
		}
		if other == a {
			continue
		}
		r.heavy++
		if other.waiting > 0 && a.isAheadOf(other, now) {
			r.areBehind = true
		}
	}
	expectsLight := now.Sub(s.light.findOther(a)) < lightPresence

	switch {
	case s.findPriority(&s.cores, a, now) > 0:
		r.contention = outranked
	case r.heavy > 0 || expectsLight || a.isBackground:
		// Background work also gives way to other processes, which the scheduler does not know.
		r.contention = shared
	}
	return r
}

// isAheadOf reports whether the account has to leave a spare core to another.
func (a *account) isAheadOf(other *account, now time.Time) bool {
	return a.isBackground || a.computeUsage(now) > other.computeUsage(now)+maxLead
}
