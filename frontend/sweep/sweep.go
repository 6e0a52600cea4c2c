// Package sweep does the automatic work on accounts. It finds the payments, steps of non-payment and
// erasures that are due, for which packages billing and provision have the rules. It also mails users
// whose accounts are full, and lets old mail in Trash and Junk expire.
package sweep

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/billing"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds one piece of work for one account.
const callTimeout = 10 * time.Second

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

	Billing       *billing.Service
	Settings      *provision.Settings
	Directory     *provision.Directory
	Notifier      *provision.Notifier
	Plans         *provision.Plans
	Broadcasts    *provision.Broadcasts
	Terms         *provision.Terms
	SignUps       *provision.SignUps
	Preservations *provision.Preservations
	Closures      *provision.Closures

	changed   atomic.Bool // whether the directory has changed since the last sweep
	heartbeat atomic.Pointer[knownHeartbeat]
	deferrals deferrals
}

// New returns the Sweeper for the cluster that the rules apply to.
func New(rules *provision.Rules, payments *billing.Service) *Sweeper {
	return &Sweeper{
		Lookup:        rules.Lookup,
		Commit:        rules.Commit,
		Log:           rules.Log,
		Billing:       payments,
		Settings:      rules.Settings,
		Directory:     rules.Directory,
		Notifier:      rules.Notifier,
		Plans:         rules.Plans,
		Broadcasts:    rules.Broadcasts,
		Terms:         rules.Terms,
		SignUps:       rules.SignUps,
		Preservations: rules.Preservations,
		Closures:      rules.Closures,
	}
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
	var last provision.Policy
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
		now, _ := s.Settings.ReadClock()
		policy := s.Settings.ReadPolicy()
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
	began, _ := s.Settings.ReadClock()
	retry := began.Add(sweepRetry)
	err = s.Directory.CheckMajority(ctx)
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
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return retry, err
	}
	// A damaged record must not stop the work that does not need it.
	paymentsErr := s.Billing.SweepItems(ctx)
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	broadcasts, broadcastsErr := lookup.ReadRecord[[]provision.BroadcastProgress](s.Lookup, provision.RecordBroadcasts)
	all, termsErr := s.Lookup.ListTerms()
	w := &sweep{Sweeper: s, now: now, plans: plans, due: now.Time.Add(sweepEvery)}
	w.recordResult(time.Time{}, errors.Join(paymentsErr, plansErr, broadcastsErr, termsErr))
	w.recordResult(time.Time{}, s.SignUps.DropReservations(ctx, all))
	for id, t := range all {
		at, err := w.sweepAccount(ctx, id, t)
		if provision.IsInterruption(ctx, err) {
			return retry, errors.Join(err, ctx.Err())
		}
		if err != nil {
			err = fmt.Errorf("account %v: %w", id, err)
		}
		w.recordResult(at, err)
	}
	if len(w.unannounced) > 0 {
		w.recordResult(now.Time, s.Closures.AnnounceClosures(ctx, now, w.unannounced))
	}
	w.continueBroadcasts(ctx, broadcasts)
	if w.err != nil {
		return w.due, w.err
	}
	s.Notifier.ForgetAttempts()
	return w.due, nil
}

// sweep is one call of Sweep.
type sweep struct {
	*Sweeper
	now         provision.Situation
	plans       lookup.Plans
	unannounced []provision.ClosedAccount
	due         time.Time // of the next sweep
	err         error     // the first failure
}

// recordResult notes the outcome of one piece of work. at is when to look at it again, or zero.
func (w *sweep) recordResult(at time.Time, err error) {
	if err != nil {
		at = w.now.Time.Add(sweepRetry)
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
	if ok && t.Copied != provision.ListCopied(plan) {
		err := w.Plans.ApplyPlan(ctx, id, t)
		if err != nil {
			return time.Time{}, err
		}
	}
	w.recordResult(w.Preservations.SweepPreservation(ctx, w.now, id, t))
	w.recordResult(w.Terms.EndFormerUndelete(ctx, w.now, id, t.FormerUndelete))
	if t.Closure.By == "" {
		return w.Terms.SweepUnpaid(ctx, w.now, id, t)
	}
	info, err := w.Lookup.AccountByID(id)
	if err != nil {
		return time.Time{}, err
	}
	if info.Status != lookup.Reopenable {
		return time.Time{}, nil
	}
	closed := provision.ClosedAccount{Info: info, Terms: t}
	if !w.now.NeedsAnnouncement(t, info.Suspended) {
		return w.Closures.SweepClosed(ctx, w.now, closed)
	}
	if t.IsPending() {
		return w.now.Time, w.SignUps.ExtendPending(ctx, w.now, id)
	}
	w.unannounced = append(w.unannounced, closed)
	return time.Time{}, nil
}

// continueBroadcasts finishes the broadcasts that their senders have abandoned.
func (w *sweep) continueBroadcasts(ctx context.Context, broadcasts []provision.BroadcastProgress) {
	for _, b := range broadcasts {
		if !b.IsRunning() {
			continue
		}
		abandoned := b.Updated.Add(provision.AbandonedAfter)
		if w.now.Time.Before(abandoned) {
			w.recordResult(abandoned, nil)
			continue
		}
		_, err := w.Broadcasts.FinishBroadcast(ctx, b.ID)
		w.recordResult(time.Time{}, err)
	}
}
