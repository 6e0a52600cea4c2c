// Package sweep does the automatic work on accounts. It finds the payments, steps of non-payment and
// erasures that are due, for which packages billing and provision have the rules. It also mails users
// whose accounts are full, and lets old mail in Trash and Junk expire.
package sweep

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds one piece of work for one account.
const callTimeout = 10 * time.Second

// itemLimit is how long all work for one account or broadcast may take without progress.
const itemLimit = 2 * time.Minute

const (
	sweepTick  = time.Second
	sweepEvery = time.Hour        // without a change or a due time
	sweepRetry = 15 * time.Second // after a failure
	// sweepShare is the ratio of the pause after a sweep to its duration. Each sweep tries all of
	// Stripe's waiting events, which can be thousands.
	sweepShare = 10
)

// Sweeper does the automatic work on accounts. Its steps may run beside each other, but not beside themselves.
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
	Terms         *provision.TermsService
	SignUps       *provision.SignUps
	Preservations *provision.Preservations
	Closures      *provision.Closures

	changed   atomic.Bool // whether the directory has changed since the last sweep
	heartbeat atomic.Pointer[knownHeartbeat]
	deferrals deferrals

	// Each agenda belongs to one job: Step, WatchQuotas or ExpireFolders.
	accounts, quotas, expiries lookup.Agenda
	outdatedQuotas             map[mailstore.AccountID]bool // as the last WatchQuotas found them

	// Only Step and ForgetSchedule use these two.
	nextSweep  time.Time
	lastPolicy provision.Policy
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
		accounts:      lookup.Agenda{Lookup: rules.Lookup, Limit: itemLimit},
		quotas:        lookup.Agenda{Lookup: rules.Lookup, Limit: itemLimit, FollowsMail: true},
		expiries:      lookup.Agenda{Lookup: rules.Lookup, Limit: itemLimit, FollowsMail: true},
	}
}

// NoteChange reports to Step that the directory has changed. It does not block.
func (s *Sweeper) NoteChange() { s.changed.Store(true) }

// Step calls Sweep after each change and whenever something is due. It is for the directory's leader,
// and must not run beside itself.
func (s *Sweeper) Step(ctx context.Context) (job.Result, error) {
	now, _ := s.Settings.ReadClock()
	policy := s.Settings.ReadPolicy()
	directoryChanged := s.changed.Swap(false)
	policyChanged := policy.Schedule != s.lastPolicy.Schedule || policy.UndoClose != s.lastPolicy.UndoClose
	if !directoryChanged && !policyChanged && now.Before(s.nextSweep) {
		return job.Result{Idle: true}, nil
	}
	began := time.Now()
	s.nextSweep = time.Time{} // a sweep that panics is repeated
	due, err := s.Sweep(ctx)
	s.nextSweep = due
	s.lastPolicy = policy
	return job.Result{Next: min(max(sweepTick, sweepShare*time.Since(began)), time.Minute)}, err
}

// ForgetSchedule makes the next Step sweep all accounts.
func (s *Sweeper) ForgetSchedule() {
	s.nextSweep = time.Time{}
	s.accounts.Reset()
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
	err = s.RenewHeartbeat(ctx)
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
	// After a start, a waiting payment would time out on the table, and its account's next step would not.
	tableErr := s.Lookup.UpdateTable(ctx)
	if err := s.Billing.WatchSilence(ctx); err != nil {
		return retry, fmt.Errorf("check for missing events of Stripe: %w", err)
	}
	now, inputs, err := s.Settings.ReadSweepInputs()
	if err != nil {
		return retry, err
	}
	// A damaged record must not stop the work that does not need it.
	paymentsErr := s.Billing.SweepItems(ctx)
	plans, plansErr := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
	broadcasts, broadcastsErr := lookup.ReadRecord[[]provision.BroadcastProgress](s.Lookup, provision.RecordBroadcasts)
	w := &sweep{Sweeper: s, now: now, plans: plans, due: now.Time.Add(sweepEvery)}
	w.recordResult(time.Time{}, errors.Join(tableErr, paymentsErr, plansErr, broadcastsErr))
	inputs += fmt.Sprint(plansErr != nil)
	w.recordResult(time.Time{}, s.accounts.VisitAccounts(ctx, now.Time, inputs, w.sweepAccount))
	w.recordResult(s.accounts.FindDue(), nil)
	w.recordResult(time.Time{}, s.SignUps.DropReservations(ctx))
	if ctx.Err() != nil {
		return retry, w.err
	}
	if len(w.unannounced) > 0 {
		w.recordResult(now.Time, s.Closures.AnnounceClosures(ctx, now, w.unannounced))
	}
	w.recordResult(time.Time{}, s.Plans.ApplyPlans(ctx, w.outdated))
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
	outdated    []mailstore.AccountID // they lack the values of their plan
	unannounced []provision.ClosedAccount
	due         time.Time // of the next sweep
	err         error     // of all parts
}

// recordResult notes the outcome of one part of the sweep. at is when to look at it again, or zero.
func (w *sweep) recordResult(at time.Time, err error) {
	if err != nil {
		at = w.now.Time.Add(sweepRetry)
	}
	w.due = findEarliest(w.due, at)
	w.err = errors.Join(w.err, err)
}

// sweepAccount does what an account's profile shows to be due, each after reading the stored terms
// again. It returns when to look again, or zero.
func (w *sweep) sweepAccount(ctx context.Context, p lookup.Profile) (due time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t, err := w.Lookup.RecallTerms(p)
	if err != nil {
		return time.Time{}, err
	}
	t, ledgerDue, ledgerErr := w.Billing.SweepLedger(ctx, p, t)
	plan, ok := w.plans[t.Plan]
	if ok && t.Copied != provision.ListCopied(plan) {
		w.outdated = append(w.outdated, p.ID)
		w.accounts.Add(p.ID) // in case that fails
	}
	preservationDue, preservationErr := w.Preservations.SweepPreservation(ctx, w.now, p.ID, t)
	undeleteDue, undeleteErr := w.Terms.EndFormerUndelete(ctx, w.now, p.ID, t.FormerUndelete)
	due = findEarliest(ledgerDue, preservationDue, undeleteDue)
	err = errors.Join(ledgerErr, preservationErr, undeleteErr)
	if ledgerErr != nil { // the account may be paid for
		return due, err
	}
	stepDue, stepErr := w.takeNextStep(ctx, p.ID, t)
	return findEarliest(due, stepDue), errors.Join(err, stepErr)
}

// takeNextStep advances an account that is unpaid or closed. It returns when to look again, or zero.
func (w *sweep) takeNextStep(ctx context.Context, id mailstore.AccountID, t lookup.Terms) (due time.Time, err error) {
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
	w.accounts.Add(id) // in case that fails
	return time.Time{}, nil
}

// continueBroadcasts finishes the broadcasts that their senders have abandoned.
func (w *sweep) continueBroadcasts(ctx context.Context, broadcasts []provision.BroadcastProgress) {
	batch := job.NewBatch(ctx, "broadcast", itemLimit)
	for i, b := range broadcasts {
		if !b.IsRunning() {
			continue
		}
		abandoned := b.Updated.Add(provision.AbandonedAfter)
		if w.now.Time.Before(abandoned) {
			w.recordResult(abandoned, nil)
			continue
		}
		batch.Do(i, func(ctx context.Context) error {
			_, err := w.Broadcasts.FinishBroadcast(ctx, b.ID)
			return err
		})
	}
	w.recordResult(time.Time{}, batch.Err())
}
