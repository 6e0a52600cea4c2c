package provision

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// pendingRefresh is when a mark without a next step is looked at again. Each mark has such a time, so
// that the agenda also visits an account that an install has removed.
const pendingRefresh = 24 * time.Hour

// Pending is an account that is closed or preserved, or that non-payment is going to close.
type Pending struct {
	Address   string // the account's id if its addresses are damaged
	PaidUntil time.Time
	Step      string // of non-payment, or empty
	ClosedBy  string // operator, user, non-payment, sign-up, or empty
	// PreservedUntil is the last day of the account's preservation, or zero.
	PreservedUntil time.Time
	Outlook

	account  lookup.AccountInfo
	isUnpaid bool // it has reached a step of non-payment, or the first one is due
}

// ListPending returns the accounts that are closed, unpaid or preserved, by address, and why erasure is
// paused (see lookup.Reader.ReadErasurePause). Accounts whose terms are damaged take no automatic step,
// and are left out.
func (s *Closures) ListPending(ctx context.Context) (pending []Pending, pause string, err error) {
	err = s.Directory.CheckMajority(ctx)
	if err != nil {
		return nil, "", err
	}
	now, marks, err := s.findPendingAccounts(ctx)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return nil, "", err
	}
	pending, err = s.readPending(now, marks)
	return pending, now.Pause, err
}

// readPending describes the accounts of some marks that are still pending, sorted by address.
func (s *Closures) readPending(now Situation, marks []pendingMark) ([]Pending, error) {
	var all []Pending
	for _, mark := range marks {
		profile, _ := s.Lookup.RecallProfile(mark.account)
		t, err := s.Lookup.RecallTerms(profile)
		if err != nil {
			return nil, err
		}
		if p, ok := s.describePending(now, profile, t); ok {
			all = append(all, p)
		}
	}
	slices.SortFunc(all, func(a, b Pending) int { return strings.Compare(a.Address, b.Address) })
	return all, nil
}

// describePending describes an account with the terms t, and reports whether it is pending.
func (s *Closures) describePending(now Situation, p lookup.Profile, t lookup.Terms) (Pending, bool) {
	isUnpaid := s.Terms.isUnpaid(now, p.ID, t)
	if !isUnpaid && t.Closure.By == "" && !t.IsPreserved() {
		return Pending{}, false
	}
	i := p.BuildInfo()
	if len(i.Addresses) == 0 && p.IsErased() {
		return Pending{}, false
	}
	outlook := s.Terms.findOutlook(now, i, t)
	if t.Closure.By != "" && t.IsPreserved() {
		outlook = Outlook{Obstacle: explainPreservation(t)}
	}
	address := p.ID.String()
	if len(i.Addresses) > 0 {
		address = i.Addresses[0]
	} else {
		outlook.Obstacle = "its addresses are damaged; run: altmail check"
	}
	return Pending{
		Address:        address,
		PaidUntil:      t.PaidUntil,
		Step:           t.Unpaid.Step.String(),
		ClosedBy:       t.Closure.By,
		PreservedUntil: t.Preservation.Until,
		Outlook:        outlook,
		account:        i,
		isUnpaid:       isUnpaid,
	}, true
}

// pendingAccounts keeps a mark for each pending account, so that cluster status need not read them.
type pendingAccounts struct {
	mu     sync.Mutex
	agenda lookup.Agenda
	marks  map[mailstore.AccountID]pendingMark
}

// pendingMark is what cluster status needs of a Pending. Its times are Unix times, or 0.
type pendingMark struct {
	account                                   mailstore.AccountID
	erasure                                   int64
	due                                       int64 // see Outlook
	isSignUp, isClosed, isUnpaid, isPreserved bool
}

// findPendingAccounts returns the marks of all pending accounts, from this node's state. If some
// accounts are damaged, it returns the others with the error.
func (s *Closures) findPendingAccounts(ctx context.Context) (Situation, []pendingMark, error) {
	known := &s.pending
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.marks == nil {
		known.marks = map[mailstore.AccountID]pendingMark{}
		known.agenda.Lookup = s.Lookup
	}
	now, inputs, err := s.Settings.ReadSweepInputs()
	if err != nil {
		// Without %w, because callers go on after the damage of an account.
		return Situation{}, nil, fmt.Errorf("read the state of erasure: %v", err)
	}
	err = known.agenda.VisitAccounts(ctx, now.Time, inputs, func(_ context.Context, p lookup.Profile) (time.Time, error) {
		return s.markAccount(now, p)
	})
	return now, slices.Collect(maps.Values(known.marks)), err
}

// markAccount sets or removes an account's mark, and returns when that changes by itself.
func (s *Closures) markAccount(now Situation, profile lookup.Profile) (due time.Time, err error) {
	delete(s.pending.marks, profile.ID)
	t, err := s.Lookup.RecallTerms(profile)
	if err != nil {
		return time.Time{}, err
	}
	p, isPending := s.describePending(now, profile, t)
	if !isPending {
		_, reminder := s.Terms.findNextStep(profile.ID, t, now.Time)
		if !reminder.After(now.Time) { // only a change ends Stripe's silence
			return time.Time{}, nil
		}
		return reminder, nil
	}
	mark := pendingMark{
		account:     profile.ID,
		isSignUp:    t.IsPending(),
		isClosed:    p.ClosedBy != "",
		isUnpaid:    p.isUnpaid,
		isPreserved: t.IsPreserved(),
	}
	if p.NextStep == "erasure" {
		mark.erasure = p.NextStepAt.Unix()
	}
	if !p.due.IsZero() {
		mark.due = p.due.Unix()
	}
	s.pending.marks[profile.ID] = mark
	switch {
	case mark.erasure != 0 && !now.isAnnounced(t, profile.Suspended):
		return now.Time.Add(time.Minute), nil // its earliest time moves with the clock
	case p.NextStepAt.After(now.Time):
		return p.NextStepAt, nil
	}
	return now.Time.Add(pendingRefresh), nil
}

// SummarizeErasures returns the lines of cluster status about pending erasures, from this node's
// state. Notes describe the usual course, and warnings need the operator.
func (s *Closures) SummarizeErasures(ctx context.Context) (out []condition.Condition) {
	if s.isLoadingAccounts(ctx) {
		return []condition.Condition{accountsLoading.New("",
			"this node is still loading its accounts, so closed, unpaid and preserved ones are not shown; ask again in a minute")}
	}
	now, marks, err := s.findPendingAccounts(ctx)
	if err != nil { // after damage, the marks of the other accounts are still there
		out = append(out, condition.Unreadable.New("terms", "could not read the terms of all accounts: %v; run: altmail check", err))
	}
	preserved, err := s.readPending(now, slices.DeleteFunc(slices.Clone(marks), func(m pendingMark) bool { return !m.isPreserved }))
	if err != nil {
		return append(out, condition.Unreadable.New("erasures",
			"could not list the pending erasures: %v; try: altmail erasure list", err))
	}
	out = append(out, s.Preservations.describePreservations(ctx, preserved)...)
	marks = slices.DeleteFunc(marks, func(m pendingMark) bool { return !m.isClosed && !m.isUnpaid })
	return append(out, s.describeErasures(ctx, now, marks)...)
}

// isLoadingAccounts reports whether the account table needs longer than the status may wait. Other
// errors come again when the table is read.
func (s *Closures) isLoadingAccounts(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return errors.Is(s.Lookup.UpdateTable(ctx), cluster.ErrUnavailable)
}

// describeErasures returns the lines about accounts that are closed or unpaid.
func (s *Closures) describeErasures(ctx context.Context, now Situation, marks []pendingMark) (out []condition.Condition) {
	var erasures []time.Time
	var signUps, kept, unpaid, due, stuck int
	for _, m := range marks {
		switch {
		case m.isSignUp:
			signUps++
		case m.erasure != 0:
			erasures = append(erasures, time.Unix(m.erasure, 0).UTC())
		case m.isClosed:
			kept++
		default:
			unpaid++
		}
		if m.due == 0 {
			continue
		}
		late := now.Time.Sub(time.Unix(m.due, 0))
		if late > 0 {
			due++
		}
		if late > stuckAfter && m.isClosed {
			stuck++
		}
	}
	if len(erasures) > 0 {
		out = append(out, erasurePending.New("",
			"closed accounts that wait for their erasure: %d, the first at %s; "+
				"see altmail erasure list. To stop that: altmail erasure pause",
			len(erasures), formatTime(slices.MinFunc(erasures, time.Time.Compare))))
	}
	if signUps > 0 {
		out = append(out, signUpsPending.New("", "sign-ups that wait for their payment: %d; see altmail erasure list", signUps))
	}
	if kept > 0 {
		out = append(out, accountsKept.New("", "closed accounts that are kept: %d; altmail erasure list says why", kept))
	}
	if unpaid > 0 {
		out = append(out, accountsUnpaid.New("", "accounts that need a payment: %d; see altmail erasure list", unpaid))
	}
	return append(out, s.describeObstacles(ctx, now.Pause, due, stuck, len(marks) > signUps)...)
}

// describeObstacles returns what holds back automatic steps. due and stuck count the accounts whose
// step is due, and whose erasure is overdue.
func (s *Closures) describeObstacles(ctx context.Context, pause string, due, stuck int, needsNotices bool) (out []condition.Condition) {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the status must not wait for a majority
	defer cancel()
	var postmasterErr error
	if needsNotices {
		postmasterErr = s.Notifier.checkPostmaster(ctx)
	}
	cannotNotify := errors.Is(postmasterErr, mailstore.ErrNoAddress) || errors.Is(postmasterErr, mailstore.ErrNotPermitted)
	switch {
	case pause != "" && due > 0:
		out = append(out, erasureHeld.New("",
			"%s, and holds back steps that are due (accounts: %d); review them and go on with: altmail erasure resume",
			DescribePause(pause), due))
	case pause != "":
		out = append(out, erasurePaused.New("", "%s; to end that: altmail erasure resume", DescribePause(pause)))
	case cannotNotify:
		out = append(out, postmasterUnusable.New("",
			"erasures and steps of non-payment cannot be announced, because %v", postmasterErr))
	case stuck > 0:
		out = append(out, erasureOverdue.New("",
			"the erasure of closed accounts is overdue (accounts: %d); "+
				"see altmail erasure list, altmail queue list and journalctl -u altmail", stuck))
	}
	isBusy := ctx.Err() != nil || errors.Is(postmasterErr, cluster.ErrUnavailable)
	if postmasterErr != nil && !cannotNotify && !isBusy {
		out = append(out, condition.Unreadable.New("postmaster",
			"could not check the default postmaster: %v; run: altmail check", postmasterErr))
	}
	return out
}

// DescribePause returns a sentence without a full stop for the reason of a pause of erasure.
func DescribePause(reason string) string {
	switch reason {
	case lookup.PausedByRestore:
		return "erasure is paused since a restore or recovery"
	case lookup.PausedBySkip:
		return "erasure is paused since a log entry was skipped"
	}
	return "erasure is paused by the operator"
}
