package provision

import (
	"time"
)

// Policy holds the cluster's settings for accounts. The zero Policy has no steps of
// non-payment, no automatic erasure, no holds, and no aliases for users without a plan.
type Policy struct {
	DefaultPlan  string // of new accounts
	DefaultQuota uint64 // of new accounts without a plan, and of new plans
	Aliases      int    // that a user without a plan may make
	AliasDomains []string
	Reserved     []string // local parts, beside the built-in ones
	Hold         time.Duration
	UndoClose    time.Duration // between the announcement of a close and the erasure; 0: never
	Schedule     Schedule
	Contact      string // the operator's address, or empty
}

// Schedule holds the times of the steps of non-payment, counted from the end of the last paid
// day. A step with 0 is left out. If any step is on, a reminder precedes it.
type Schedule struct {
	RemindBefore, ReadOnlyAfter, DeferAfter, CloseAfter time.Duration
}

func (s *Service) readPolicy() Policy {
	if s.Policy == nil {
		return Policy{}
	}
	return s.Policy()
}

// readClock returns the cluster's time and incarnation.
func (s *Service) readClock() (now time.Time, incarnation string) {
	now = time.Now()
	if s.Clock != nil {
		now, incarnation = s.Clock()
	}
	return now.UTC().Truncate(time.Second), incarnation
}

// findWaitStart returns the time from which a wait that begins now is counted. That is the later of
// the cluster's time and the wall clock, so that the wait stays whole when the former catches up.
func (s *Service) findWaitStart() time.Time {
	now, _ := s.readClock()
	if s.WallClock == nil {
		return now
	}
	return findLatest(now, s.WallClock().UTC().Truncate(time.Second))
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
