package provision

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// conditions holds what an automatic step depends on, beside its account.
type conditions struct {
	policy    Policy
	time      time.Time // by which waits end
	waitStart time.Time // see findWaitStart
	// incarnation changes with each restore, recovery and outage, which void all announcements.
	incarnation string
	pause       string // see lookup.Reader.ReadErasurePause
}

// readConditions returns the conditions as this node knows them.
func (s *Settings) readConditions() (conditions, error) {
	pause, err := s.Lookup.ReadErasurePause()
	if err != nil {
		return conditions{}, err
	}
	beat, err := lookup.ReadRecord[heartbeat](s.Lookup, recordHeartbeat)
	if err != nil {
		return conditions{}, err
	}
	now, incarnation := s.readClock()
	if beat.Outages > 0 {
		incarnation = fmt.Sprintf("%s+%d", incarnation, beat.Outages)
	}
	return conditions{
		policy:      s.readPolicy(),
		time:        now,
		waitStart:   s.findWaitStart(),
		incarnation: incarnation,
		pause:       pause,
	}, nil
}

// confirmConditions returns the current conditions for a change of an account. The change takes
// effect only if the pause and the settings are still the same then. So no step acts on former
// conditions once PauseErasure or a change of settings has returned.
func (s *Settings) confirmConditions(ctx context.Context, c *commit.AccountChange) (conditions, error) {
	err := c.DependOn(lookup.RecordErasurePaused, lookup.RecordSettings)
	if err != nil {
		return conditions{}, err
	}
	if s.SyncPolicy != nil {
		err := s.SyncPolicy(ctx)
		if err != nil {
			return conditions{}, err
		}
	}
	return s.readConditions()
}

// explainKeeping returns why a closed account is not erased automatically, or "" if it is.
func (p Policy) explainKeeping(t lookup.Terms, suspended bool) string {
	switch {
	case suspended && !t.Closure.AfterSuspension:
		return "the account is suspended"
	case t.IsPending() && t.Closure.PaidSince:
		return "its payment is not applied yet; see altmail billing status"
	case t.IsPending():
		return ""
	case t.Closure.PaidSince:
		return "it was paid for after the close"
	case p.UndoClose == 0:
		return "accounts.undo_close is 0s"
	case t.Closure.By == byNonPayment && p.Schedule.CloseAfter == 0:
		return "accounts.close_after is 0s"
	}
	return ""
}

// findErasure returns the time of a closed account's erasure if that is announced at a given time,
// or zero if the account is kept. Non-payment erases no account before its schedule allows that,
// even one that was closed by hand.
func (p Policy) findErasure(t lookup.Terms, suspended bool, announced time.Time) time.Time {
	if p.explainKeeping(t, suspended) != "" {
		return time.Time{}
	}
	if t.IsPending() {
		return t.Closure.Promised
	}
	begin := announced
	if t.Closure.By == byNonPayment && !t.PaidUntil.IsZero() {
		begin = findLatest(begin, findPaidEnd(t).Add(p.Schedule.CloseAfter))
	}
	return findLatest(begin.Add(p.UndoClose), t.Closure.Promised)
}

// isAnnounced reports whether the last announcement of a closed account's erasure still holds. A
// restore, recovery or outage voids it, because it may have lost a payment or a reopening. So does
// any change of the settings or of the account that gives another time.
func (now conditions) isAnnounced(t lookup.Terms, suspended bool) bool {
	c := t.Closure
	if c.Announced.IsZero() || c.Incarnation != now.incarnation {
		return false
	}
	return now.policy.findErasure(t, suspended, c.Announced).Equal(c.Erasure)
}

// needsAnnouncement reports whether a closed account's erasure is to be announced now. During a
// pause that is done only for a new close.
func (now conditions) needsAnnouncement(t lookup.Terms, suspended bool) bool {
	if now.pause != "" {
		return t.Closure.Announced.IsZero()
	}
	return !now.isAnnounced(t, suspended)
}

// planErasure returns the earliest time of a closed account's erasure, or zero if it is kept.
func (now conditions) planErasure(t lookup.Terms, suspended bool) time.Time {
	if now.isAnnounced(t, suspended) {
		return t.Closure.Erasure
	}
	return now.policy.findErasure(t, suspended, now.waitStart)
}

// mayErase reports whether an account is to be erased now.
func (now conditions) mayErase(t lookup.Terms, suspended bool) bool {
	if now.pause != "" || t.Closure.By == "" || !now.isAnnounced(t, suspended) {
		return false
	}
	return !t.Closure.Erasure.IsZero() && !now.time.Before(t.Closure.Erasure)
}

// heartbeat shows when the cluster last worked. The JSON names are frozen.
type heartbeat struct {
	At      time.Time `json:"at"`
	Outages int       `json:"outages,omitempty"`
}

// recordHeartbeat names the cluster's record that holds the heartbeat.
const recordHeartbeat = "sweep/heartbeat"
