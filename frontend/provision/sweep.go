package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	sweepTick  = time.Second
	sweepEvery = time.Hour        // without a change or a due time
	sweepRetry = 15 * time.Second // after a failure
	// sweepShare is the ratio of the pause after a sweep to its duration.
	sweepShare = 10
)

// NoteChange tells Run that the directory has changed. It does not block.
func (s *Service) NoteChange() { s.changed.Store(true) }

// Run calls Sweep, while this node leads the directory, after each change and whenever something
// is due. It returns when ctx ends.
func (s *Service) Run(ctx context.Context, leads func() bool) {
	var due time.Time
	var last Policy
	for pause := sweepTick; ; {
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(pause):
		}
		if pause = sweepTick; !leads() {
			due = time.Time{}
			continue
		}
		now, _ := s.readClock()
		policy := s.readPolicy()
		if !s.changed.Swap(false) && now.Before(due) && policy.Schedule == last.Schedule {
			continue
		}
		began := time.Now()
		var err error
		if due, err = s.Sweep(ctx); err != nil && ctx.Err() == nil {
			s.Log.Warn("could not bring all accounts up to date with their terms; will try again", "err", err)
		}
		last, pause = policy, min(max(sweepTick, sweepShare*time.Since(began)), time.Minute)
	}
}

// Sweep does the work that is due for all accounts: changed plans, steps of non-payment and their mails,
// erasures and interrupted broadcasts. It returns when to call it again. Any node may call it at
// any time. It does nothing while logins are closed after a restore (H9).
func (s *Service) Sweep(ctx context.Context) (due time.Time, err error) {
	now, _ := s.readClock()
	retry := now.Add(sweepRetry)
	if err := s.checkMajority(ctx); err != nil {
		return retry, err
	}
	if reason, err := s.Lookup.Setting(lookup.SettingLoginsClosed); err != nil || len(reason) > 0 {
		return retry, err
	}
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	broadcasts, broadcastsErr := lookup.ReadRecord[[]broadcast](s.Lookup, recordBroadcasts)
	all, err := s.Lookup.ListTerms()
	err, due = errors.Join(plansErr, broadcastsErr, err), now.Add(sweepEvery)
	recordResult := func(at time.Time, failure error) {
		if failure != nil {
			at, err = retry, cmp.Or(err, failure)
		}
		if !at.IsZero() && at.Before(due) {
			due = at
		}
	}
	for id, t := range all {
		at, failure := s.sweepAccount(ctx, id, t, plans)
		if errors.Is(failure, cluster.ErrUnavailable) || ctx.Err() != nil {
			return retry, errors.Join(failure, ctx.Err())
		} else if failure != nil {
			failure = fmt.Errorf("account %v: %w", id, failure)
		}
		recordResult(at, failure)
	}
	for _, b := range broadcasts {
		if at := b.Updated.Add(abandonedAfter); len(b.Batch) > 0 && now.Before(at) {
			recordResult(at, nil)
		} else if len(b.Batch) > 0 {
			_, failure := s.finishBroadcast(ctx, b.ID)
			recordResult(time.Time{}, failure)
		}
	}
	return due, err
}

// sweepAccount does what the terms t show to be due, each after reading them again. It returns when
// to look again, or zero.
func (s *Service) sweepAccount(ctx context.Context, id mailstore.AccountID, t lookup.Terms, plans lookup.Plans) (due time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if p, ok := plans[t.Plan]; ok && t.Copied != listCopied(p) {
		if err := s.applyPlan(ctx, id, t); err != nil {
			return due, err
		}
	}
	now, incarnation := s.readClock()
	before := t.Unpaid
	if due = s.advanceStep(id, &t); t.Unpaid != before {
		stepCtx := ctx
		if t.Unpaid.Step != before.Step {
			stepCtx = s.beginAudit(ctx, id, "account set", "step "+t.Unpaid.Step.String())
		}
		if err := s.changeAccount(stepCtx, id, func(c *commit.AccountChange) error { s.advanceStep(id, &c.Terms); return nil }); err != nil {
			return due, err
		}
	}
	switch {
	case t.Unpaid.Step != lookup.StepNone && t.Unpaid.Announced.IsZero():
		// A mail that cannot be stored must not keep an account from being erased.
		if err = s.announceStep(ctx, id); err == nil || t.Closure.By == "" || t.Closure.Incarnation == incarnation && now.Before(t.Closure.Erasure) {
			return now, err
		}
	case t.Closure.By == "":
		return due, nil
	case t.Closure.Incarnation != incarnation:
	case now.Before(t.Closure.Erasure):
		return t.Closure.Erasure, nil
	}
	if t.Closure.Incarnation == incarnation {
		ctx = s.beginAudit(ctx, id, "account erase", "closed by "+t.Closure.By)
	}
	if err = s.eraseClosed(ctx, id); errors.Is(err, mailstore.ErrNotPermitted) { // its mail is still queued
		return now.Add(time.Minute), nil
	}
	return now, err
}

// beginAudit returns a context whose first change of the directory gets a record in the audit log.
func (s *Service) beginAudit(ctx context.Context, id mailstore.AccountID, verb, detail string) context.Context {
	if s.Audit != nil {
		ctx, _ = s.Audit.Begin(ctx, audit.WithChange, audit.Event{Verb: verb, Account: id, Object: id.String(), Detail: detail})
	}
	return ctx
}
