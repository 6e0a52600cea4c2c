package provision

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Standing describes an account's plan and payment.
type Standing struct {
	Plan, Customer string
	PaidUntil      time.Time // the last paid day, at 00:00 UTC; zero if there is none
	// Step is the step of non-payment: reminder, read-only, deferred, closed, or empty.
	Step string
	Outlook
	Aliases int // how many the user may make
	// Forwarding and Redirects are set if plan and step allow them.
	Forwarding, Redirects, ReadOnly bool
	// UndoClose is as in Policy.
	UndoClose time.Duration
	// ClosedBy is operator, user or non-payment while a close can be undone, and sign-up while the
	// account is pending.
	ClosedBy string
	Renews   bool // see lookup.Terms
}

// ReadStanding returns the standing of a user's account.
func (s *TermsService) ReadStanding(ctx context.Context, id mailstore.AccountID) (Standing, error) {
	a, _, err := s.Directory.openOwn(ctx, id)
	if err != nil {
		return Standing{}, err
	}
	return s.DescribeStanding(a)
}

// DescribeStanding is ReadStanding from this node's state, whatever the account's status. With an
// error it also returns what it could read.
func (s *TermsService) DescribeStanding(a *lookup.Account) (Standing, error) {
	t, termsErr := a.ReadTerms()
	allowed, err := a.ReadAllowance()
	out := Standing{
		Plan:       t.Plan,
		Customer:   t.Customer,
		PaidUntil:  t.PaidUntil,
		Step:       t.Unpaid.Step.String(),
		ClosedBy:   t.Closure.By,
		Renews:     t.Renews,
		Aliases:    s.Settings.findAliasLimit(allowed),
		Forwarding: allowed.Forwarding,
		Redirects:  allowed.Redirects,
		ReadOnly:   allowed.ReadOnly,
		UndoClose:  s.Settings.ReadPolicy().UndoClose,
	}
	now, conditionsErr := s.Settings.ReadSituation()
	info, infoErr := s.Lookup.AccountByID(a.ID())
	out.Outlook = s.findOutlook(now, info, t)
	return out, errors.Join(termsErr, err, conditionsErr, infoErr)
}

// Outlook is the next automatic step of an account.
type Outlook struct {
	// NextStep is a step of non-payment, "erasure", or empty if none is planned. NextStepAt is its
	// earliest time.
	NextStep   string
	NextStepAt time.Time
	// Obstacle says what keeps the account from that step, or a closed one from being erased.
	Obstacle string
	// AwaitsStripe means that the obstacle is Stripe's silence, so the account may well be paid for.
	AwaitsStripe bool

	due time.Time // when the step is or was due, if the cluster still means to take it
}

// findOutlook returns the next automatic step of an account, from this node's state.
func (s *TermsService) findOutlook(now Situation, i lookup.AccountInfo, t lookup.Terms) Outlook {
	var out Outlook
	due := t.Closure.Erasure
	if t.Closure.By != "" {
		out.Obstacle = now.policy.explainKeeping(t, i.Suspended)
		if out.Obstacle != "" {
			return out
		}
		out.NextStep = "erasure"
		out.NextStepAt = now.planErasure(t, i.Suspended)
	} else {
		next, at := s.findNextStep(i.ID, t, now.WaitStart)
		if next == lookup.StepNone {
			return out
		}
		out.NextStep = next.String()
		out.NextStepAt = at
		due = at
		if i.Suspended {
			out.Obstacle = "the account is suspended"
			return out
		}
	}
	out.Obstacle = now.explainSilence(t)
	if out.Obstacle != "" {
		out.AwaitsStripe = true
		return out
	}
	out.due = due
	switch {
	case now.Pause != "":
		out.Obstacle = "erasure is paused"
	case t.Closure.By != "" && !now.isAnnounced(t, i.Suspended):
		out.Obstacle = "it is not announced yet"
	case t.Closure.By != "" && !due.IsZero() && now.Time.Sub(due) > stuckAfter:
		out.Obstacle = "the account may have queued mail"
	}
	return out
}

// isUnpaid reports whether an account has reached a step of non-payment, or the first one is due.
func (s *TermsService) isUnpaid(now Situation, id mailstore.AccountID, t lookup.Terms) bool {
	if t.FindStep() != lookup.StepNone {
		return t.Unpaid.Step != lookup.StepNone
	}
	next, at := s.findNextStep(id, t, now.Time)
	return next != lookup.StepNone && !now.Time.Before(at) && now.explainSilence(t) == ""
}

// stuckAfter is how late a step may be, outside a pause, before cluster status warns.
const stuckAfter = time.Hour
