package sweep

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// restartAfter lets time pass while no node runs, and sweeps in a new process.
func (s *shop) restartAfter(outage time.Duration) {
	s.Helper()
	wallClock := s.Settings.WallClock
	s.Rules = s.NewRules()
	s.Settings.WallClock = wallClock
	s.sweeper = New(s.Rules, billing.New(s.Rules, s.Store.Now))
	s.pass(outage)
}

// expectErasureAfter checks that Anna's account is erased after the given time, and no earlier.
func (s *shop) expectErasureAfter(wait time.Duration) {
	s.Helper()
	s.pass(wait - time.Minute)
	s.expectErased(false)
	s.pass(2 * time.Minute)
	s.expectErased(true)
}

// No payment can be recorded while the cluster is down, so that time uses up no wait.
func TestOutageRestartsWaits(t *testing.T) {
	s := newShop(t)
	s.closeUnpaid()
	s.SetTerms(bo, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	s.restartAfter(40 * day)
	s.ExpectStep(s.Anna, lookup.StepClosed, 2)
	s.ExpectStep(s.Bo, lookup.StepDeferred, 2)
	s.expectErasureAfter(7 * day)
}

func TestShortOutageRestartsNoWait(t *testing.T) {
	s := newShop(t)
	s.closeUnpaid()
	s.restartAfter(30 * time.Minute)
	s.ExpectStep(s.Anna, lookup.StepClosed, 1)
	s.expectErasureAfter(7*day - 30*time.Minute)
}

func TestClockJumpAfterRestartIsNoOutage(t *testing.T) {
	s := newShop(t)
	s.closeUnpaid()
	s.restartAfter(time.Minute)
	s.expectErasureAfter(7*day - time.Minute)
}

// The node that sweeps may outlast a loss of the majority.
func TestOutageWithoutRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.CloseAccount(anna, false)
		s.pass(0)
		s.pass(7*day - time.Hour)
		<-time.After(2 * time.Hour)
		s.pass(2 * time.Hour)
		s.expectErasureAfter(7 * day)
	})
}

func TestIdleClusterHasNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t)
		s.Settings.WallClock = time.Now
		s.CloseAccount(anna, false)
		s.pass(0)
		ctx, stop := context.WithTimeout(s.ctx, 3*outageAfter)
		defer stop()
		<-new(job.Runner).Start(ctx, job.Job{Step: job.NewStep(s.sweeper.RenewHeartbeat), Every: time.Minute})
		s.pass(0)
		s.ExpectStep(s.Anna, lookup.StepClosed, 1)
	})
}

// After all nodes were off for days, the cluster's time is behind the clocks until it is confirmed.
func TestWaitBeginsByWallClock(t *testing.T) {
	s := newShop(t)
	lag := 40 * day
	s.Settings.WallClock = func() time.Time { return s.Store.Now().Add(lag) }
	closed, err := s.Closures.CloseAccount(s.ctx, anna, true)
	s.Is(err, nil)
	if closed.Erasure.Before(s.Settings.WallClock().Add(6 * day)) {
		t.Errorf("at %v, the erasure is planned for %v", s.Settings.WallClock(), closed.Erasure)
	}
	s.SetTerms(bo, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	s.pass(0)

	s.Store.Advance(lag)
	lag = 0
	s.expectErasureAfter(7 * day)
	s.ExpectStep(s.Bo, lookup.StepDeferred, 1)
}

// A clock that falls back for a moment must not replace a wait by one that is over.
func TestClockFallingBackShortensNoWait(t *testing.T) {
	s := newShop(t)
	lag := 40 * day
	s.Settings.WallClock = func() time.Time { return s.Store.Now().Add(lag) }
	s.closeUnpaid()
	s.SetTerms(bo, provision.TermsChange{PaidUntil: s.formatDate(-70 * day), Step: "deferred"})
	lag = 0
	s.pass(0)

	s.Store.Advance(40 * day)
	s.expectErasureAfter(7 * day)
	s.ExpectStep(s.Bo, lookup.StepDeferred, 1)
}

// The leader announces a close, so the clock of the node that took the command decides nothing.
func TestCloseOnNodeWithWrongClock(t *testing.T) {
	s := newShop(t)
	s.Settings.WallClock = func() time.Time { return s.Store.Now().AddDate(1, 0, 0) }
	s.CloseAccount(anna, false)
	s.Settings.WallClock = nil
	s.pass(0)
	s.expectErasureAfter(7 * day)
}

// The record may have shown an outage, so each wait begins again, also after an earlier outage.
func TestDamagedHeartbeatCountsAsOutage(t *testing.T) {
	s := newShop(t)
	s.closeUnpaid()
	s.restartAfter(2 * day)
	s.Is(commit.SetRecord(s.ctx, s.Commit, provision.RecordHeartbeat, "damaged"), nil)
	s.pass(2 * day)
	s.ExpectStep(s.Anna, lookup.StepClosed, 3)
	s.expectErasureAfter(7 * day)
}
