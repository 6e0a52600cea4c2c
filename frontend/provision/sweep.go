package provision

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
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

// Sweeper does the automatic work on accounts. It is safe for concurrent use.
type Sweeper struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Log    *slog.Logger
	// SweepPayments, if set, applies the payments that could not be applied before. Each sweep begins with it.
	SweepPayments func(context.Context) error

	Settings      *Settings
	Directory     *Directory
	Notifier      *Notifier
	Plans         *Plans
	Broadcasts    *Broadcasts
	Terms         *Terms
	SignUps       *SignUps
	Preservations *Preservations
	Closures      *Closures

	changed   atomic.Bool // whether the directory has changed since the last sweep
	heartbeat atomic.Pointer[knownHeartbeat]
	deferrals deferrals
}

// NoteChange reports to Run that the directory has changed. It does not block.
func (s *Sweeper) NoteChange() { s.changed.Store(true) }

// Run calls Sweep, while this node leads the directory, after each change and whenever something
// is due. It also sends the notices about quotas, and lets old mail expire. It returns when ctx ends.
func (s *Sweeper) Run(ctx context.Context, leads func() bool) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { s.keepHeartbeat(ctx, leads) })
	quotas := &quotaWatch{Sweeper: s}
	onEachNode := func() bool { return true }
	tasks.Go(func() { s.repeatChores(ctx, "mail all users whose accounts are nearly full", leads, quotas.findChores) })
	tasks.Go(func() { s.repeatChores(ctx, "mail a user whose account is full", onEachNode, s.findDeferredAccounts) })
	tasks.Go(func() { s.repeatChores(ctx, "expunge old mail from Trash and Junk", leads, s.findExpiryChores) })

	var due time.Time
	var last Policy
	pause := sweepTick
	for {
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(pause):
		}
		pause = sweepTick
		if !leads() {
			due = time.Time{}
			continue
		}
		now, _ := s.Settings.readClock()
		policy := s.Settings.readPolicy()
		directoryChanged := s.changed.Swap(false)
		policyChanged := policy.Schedule != last.Schedule || policy.UndoClose != last.UndoClose
		if !directoryChanged && !policyChanged && now.Before(due) {
			continue
		}
		began := time.Now()
		var err error
		due, err = s.Sweep(ctx)
		if err != nil && ctx.Err() == nil {
			s.Log.Warn("could not bring all accounts up to date with their terms; will try again", "err", err)
		}
		last = policy
		pause = min(max(sweepTick, sweepShare*time.Since(began)), time.Minute)
	}
}

// Sweep does the work that is due for all accounts: changed plans, steps of non-payment, erasures,
// the mails that announce both, and interrupted broadcasts. It returns when to call it again. Any
// node may call it at any time. It does nothing while logins are closed after a restore (H9).
func (s *Sweeper) Sweep(ctx context.Context) (due time.Time, err error) {
	began, _ := s.Settings.readClock()
	retry := began.Add(sweepRetry)
	err = s.Directory.checkMajority(ctx)
	if err != nil {
		return retry, err
	}
	err = s.renewHeartbeat(ctx)
	if err != nil {
		return retry, fmt.Errorf("renew the heartbeat: %w", err)
	}
	err = s.Lookup.CheckLoginsOpen()
	if errors.Is(err, mailstore.ErrLoginsClosed) {
		return retry, nil
	}
	if err != nil {
		return retry, err
	}
	now, err := s.Settings.readConditions()
	if err != nil {
		return retry, err
	}
	// A damaged record must not stop the work that does not need it.
	var paymentsErr error
	if s.SweepPayments != nil {
		paymentsErr = s.SweepPayments(ctx)
	}
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	broadcasts, broadcastsErr := lookup.ReadRecord[[]broadcast](s.Lookup, recordBroadcasts)
	all, termsErr := s.Lookup.ListTerms()
	w := &sweep{Sweeper: s, now: now, plans: plans, due: now.time.Add(sweepEvery)}
	w.recordResult(time.Time{}, errors.Join(paymentsErr, plansErr, broadcastsErr, termsErr))
	w.recordResult(time.Time{}, s.SignUps.dropReservations(ctx, all))
	for id, t := range all {
		at, err := w.sweepAccount(ctx, id, t)
		if isInterruption(ctx, err) {
			return retry, errors.Join(err, ctx.Err())
		}
		if err != nil {
			err = fmt.Errorf("account %v: %w", id, err)
		}
		w.recordResult(at, err)
	}
	if len(w.unannounced) > 0 {
		w.recordResult(now.time, s.Closures.announceClosures(ctx, now, w.unannounced))
	}
	w.continueBroadcasts(ctx, broadcasts)
	if w.err != nil {
		return w.due, w.err
	}
	s.Notifier.forgetAttempts()
	return w.due, nil
}

// sweep is one call of Sweep.
type sweep struct {
	*Sweeper
	now         conditions
	plans       lookup.Plans
	unannounced []closedAccount
	due         time.Time // of the next sweep
	err         error     // the first failure
}

// recordResult notes the outcome of one piece of work. at is when to look at it again, or zero.
func (w *sweep) recordResult(at time.Time, err error) {
	if err != nil {
		at = w.now.time.Add(sweepRetry)
	}
	if w.err == nil {
		w.err = err
	}
	if !at.IsZero() && at.Before(w.due) {
		w.due = at
	}
}

// sweepAccount does what the terms t show to be due, each after reading them again. It returns when
// to look again, or zero.
func (w *sweep) sweepAccount(ctx context.Context, id mailstore.AccountID, t lookup.Terms) (due time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	plan, ok := w.plans[t.Plan]
	if ok && t.Copied != listCopied(plan) {
		err := w.Plans.applyPlan(ctx, id, t)
		if err != nil {
			return time.Time{}, err
		}
	}
	w.recordResult(w.Preservations.sweepPreservation(ctx, w.now, id, t))
	w.recordResult(w.Terms.endFormerUndelete(ctx, w.now, id, t.FormerUndelete))
	if t.Closure.By == "" {
		return w.Terms.sweepUnpaid(ctx, w.now, id, t)
	}
	info, err := w.Lookup.AccountByID(id)
	if err != nil {
		return time.Time{}, err
	}
	if info.Status != lookup.Reopenable {
		return time.Time{}, nil
	}
	closed := closedAccount{info: info, terms: t}
	if !w.now.needsAnnouncement(t, info.Suspended) {
		return w.Closures.sweepClosed(ctx, w.now, closed)
	}
	if t.IsPending() {
		return w.now.time, w.SignUps.extendPending(ctx, w.now, id)
	}
	w.unannounced = append(w.unannounced, closed)
	return time.Time{}, nil
}

// continueBroadcasts finishes the broadcasts that their senders have abandoned.
func (w *sweep) continueBroadcasts(ctx context.Context, broadcasts []broadcast) {
	for _, b := range broadcasts {
		if !b.isRunning() {
			continue
		}
		abandoned := b.Updated.Add(abandonedAfter)
		if w.now.time.Before(abandoned) {
			w.recordResult(abandoned, nil)
			continue
		}
		_, err := w.Broadcasts.finishBroadcast(ctx, b.ID)
		w.recordResult(time.Time{}, err)
	}
}
