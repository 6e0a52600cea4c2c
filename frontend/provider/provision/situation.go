package provision

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Situation holds what an automatic step depends on, beside its account.
type Situation struct {
	policy    Policy
	Time      time.Time // by which waits end
	WaitStart time.Time // see FindWaitStart
	// Incarnation changes with each restore, recovery and outage, which void all announcements.
	Incarnation  string
	Pause        string // see lookup.Reader.ReadErasurePause
	StripeSilent bool   // see Heartbeat
}

// ReadSituation returns the situation as this node knows them.
func (s *Settings) ReadSituation() (Situation, error) {
	pause, err := s.Lookup.ReadErasurePause()
	if err != nil {
		return Situation{}, err
	}
	beat, err := lookup.ReadRecord[Heartbeat](s.Lookup, RecordHeartbeat)
	if err != nil {
		return Situation{}, err
	}
	now, incarnation := s.ReadClock()
	if beat.Outages > 0 {
		incarnation = fmt.Sprintf("%s+%d", incarnation, beat.Outages)
	}
	return Situation{
		policy:       s.ReadPolicy(),
		Time:         now,
		WaitStart:    s.FindWaitStart(),
		Incarnation:  incarnation,
		Pause:        pause,
		StripeSilent: beat.StripeSilent,
	}, nil
}

// ReadSweepInputs returns the situation, and a text that changes with all that the automatic steps depend on,
// except the account and the time; see lookup.Agenda. The text has the versions of records, because a
// step may have been held back by a value that was in force only between two calls.
func (s *Settings) ReadSweepInputs() (now Situation, inputs string, err error) {
	versions, err := s.Lookup.ReadRecordVersions(
		lookup.RecordErasurePaused, lookup.RecordSettings, lookup.RecordPlans, lookup.RecordPostmaster)
	if err != nil {
		return Situation{}, "", err
	}
	now, err = s.ReadSituation()
	if err != nil {
		return Situation{}, "", err
	}
	return now, fmt.Sprintln(versions, now.policy.Schedule, now.policy.UndoClose, now.Incarnation, now.StripeSilent), nil
}

// confirmSituation returns the current situation for a change of an account. The change takes
// effect only if the pause and the settings are still the same then. So no step acts on former
// conditions once PauseErasure or a change of settings has returned.
func (s *Settings) confirmSituation(ctx context.Context, c *commit.AccountChange) (Situation, error) {
	err := c.DependOn(lookup.RecordErasurePaused, lookup.RecordSettings)
	if err != nil {
		return Situation{}, err
	}
	if s.SyncPolicy != nil {
		err := s.SyncPolicy(ctx)
		if err != nil {
			return Situation{}, err
		}
	}
	return s.ReadSituation()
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
		begin = FindLatest(begin, findPaidEnd(t).Add(p.Schedule.CloseAfter))
	}
	return FindLatest(begin.Add(p.UndoClose), t.Closure.Promised)
}

// isAnnounced reports whether the last announcement of a closed account's erasure still holds. A
// restore, recovery or outage voids it, because it may have lost a payment or a reopening. So does
// any change of the settings or of the account that gives another time.
func (now Situation) isAnnounced(t lookup.Terms, suspended bool) bool {
	c := t.Closure
	if c.Announced.IsZero() || c.Incarnation != now.Incarnation {
		return false
	}
	return now.policy.findErasure(t, suspended, c.Announced).Equal(c.Erasure)
}

// NeedsAnnouncement reports whether a closed account's erasure is to be announced now. During a
// pause or Stripe's silence, that is done only for a new close.
func (now Situation) NeedsAnnouncement(t lookup.Terms, suspended bool) bool {
	if now.Pause != "" || now.explainSilence(t) != "" {
		return t.Closure.Announced.IsZero()
	}
	return !now.isAnnounced(t, suspended)
}

// planErasure returns the earliest time of a closed account's erasure, or zero if it is kept.
func (now Situation) planErasure(t lookup.Terms, suspended bool) time.Time {
	if now.isAnnounced(t, suspended) {
		return t.Closure.Erasure
	}
	return now.policy.findErasure(t, suspended, now.WaitStart)
}

// mayErase reports whether an account is to be erased now.
func (now Situation) mayErase(t lookup.Terms, suspended bool) bool {
	if now.Pause != "" || now.explainSilence(t) != "" || t.Closure.By == "" || !now.isAnnounced(t, suspended) {
		return false
	}
	return !t.Closure.Erasure.IsZero() && !now.Time.Before(t.Closure.Erasure)
}

// Heartbeat shows when the cluster last worked. The JSON names are frozen.
type Heartbeat struct {
	At      time.Time `json:"at"`
	Outages int       `json:"outages,omitempty"`
	// StripeSilent means that Stripe's events have stopped, so that anybody may have paid. Its end
	// counts as an outage.
	StripeSilent bool `json:"stripe_silent,omitempty"`
}

// RecordHeartbeat names the cluster's record that holds the heartbeat.
const RecordHeartbeat = "sweep/heartbeat"
