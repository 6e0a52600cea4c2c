package ledger

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/mailstore/lookup"
)

// SwitchDays is how many paid days may be left when a subscription takes over from a prepaid period. With
// more, its user pays twice.
const SwitchDays = 31

// Statement is what follows from a ledger on one day.
type Statement struct {
	// Its plan is that of the day, or else that of the last paid day before it.
	Entitlement
	// Later has the plans that follow.
	Later []PlanChange
	// Renewing has the subscriptions that have paid and go on, the one to keep first.
	Renewing []Renewal
	Summary  lookup.LedgerSummary
}

// PlanChange is the beginning of another plan.
type PlanChange struct {
	Plan string
	From lookup.Day
}

// ListPeriods returns today's plan and the later ones, each with its last day.
func (s Statement) ListPeriods() []Entitlement {
	if s.PaidUntil == 0 {
		return nil
	}
	periods := []Entitlement{s.Entitlement}
	for i, next := range s.Later {
		periods[i].PaidUntil = next.From - 1
		periods = append(periods, Entitlement{next.Plan, s.PaidUntil})
	}
	return periods
}

// FindEndOfPlan returns the last day with a given plan or a larger one, or 0.
func (s Statement) FindEndOfPlan(plan string, plans lookup.Plans) (end lookup.Day) {
	for _, p := range s.ListPeriods() {
		if plans.ComparePlans(p.Plan, plan) >= 0 {
			end = p.PaidUntil
		}
	}
	return end
}

// HasFailedCard reports whether subscriptions go on, and none of them could be charged.
func (s Statement) HasFailedCard() bool {
	return len(s.Renewing) > 0 && s.Summary.Renewal == 0
}

// FindDowngrade returns the beginning of a smaller plan, unless a subscription is going to postpone it.
func (s Statement) FindDowngrade(plans lookup.Plans) (_ PlanChange, found bool) {
	renewsPlan := func(r Renewal) bool { return r.Due != 0 && (r.Plan == s.Plan || r.Plan == "") }
	if len(s.Later) == 0 || slices.ContainsFunc(s.Renewing, renewsPlan) {
		return PlanChange{}, false
	}
	return s.Later[0], plans.ComparePlans(s.Later[0].Plan, s.Plan) < 0
}

// Renewal describes a subscription that goes on.
type Renewal struct {
	Subscription
	// Plan is that of its newest invoice, and Began the start of its oldest. An imported one may have none.
	Plan  string
	Began time.Time
	// Due is the day on which Stripe should report a payment, or 0 if that is known to have failed.
	Due lookup.Day
	// Surplus means that it should be canceled, because something else pays for the account.
	Surplus bool
}

// String names the subscription for its user.
func (r Renewal) String() string {
	if r.Plan == "" {
		return "the subscription " + r.ID
	}
	return fmt.Sprintf("the subscription to the plan %s, paid since %s (%s)", r.Plan, lookup.FindDay(r.Began), r.ID)
}

// ComputeStatement returns what the account is owed on a day.
func (l *Ledger) ComputeStatement(today lookup.Day, plans lookup.Plans) Statement {
	var out Statement
	uses := l.computeBalance(len(l.Corrections), plans).scheduleDays(plans)
	for i, u := range uses {
		if i == 0 || u.from <= today {
			out.Plan = u.Plan
		}
		out.PaidUntil = u.until
	}
	if out.PaidUntil == 0 {
		out.PaidUntil = l.findRefundedStart()
	}
	for _, s := range l.Subscriptions {
		if held := l.findHeldPlan(s, today); plans.ComparePlans(held, out.Plan) > 0 {
			out.Plan = held
		}
	}
	plan := out.Plan
	for _, u := range uses {
		if u.until > today && u.Plan != plan && u.Plan != "" {
			out.Later = append(out.Later, PlanChange{u.Plan, max(u.from, today+1)})
			plan = u.Plan
		}
	}
	out.Renewing = l.listRenewals(plans)
	for i, r := range out.Renewing {
		out.Renewing[i].Surplus = !r.Accepted && (i > 0 || r.isPrepaid(uses, today, plans))
	}
	out.Summary = l.summarizeStatement(out)
	return out
}

// findRefundedStart returns the last paid day of an account without paid days: the day before its
// refunded payments, or 0 if the operator has removed its date since.
func (l *Ledger) findRefundedStart() lookup.Day {
	i := slices.IndexFunc(l.Payments, func(p Payment) bool { return p.After == len(l.Corrections) })
	if i < 0 {
		return 0
	}
	return lookup.FindDay(l.Payments[i].Start) - 1
}

// findHeldPlan returns the plan of a subscription whose renewal is missing, or "". It stays in force,
// because silence is not non-payment.
func (l *Ledger) findHeldPlan(s Subscription, today lookup.Day) string {
	if !s.IsRenewing() || l.FindPeriodEnd(s) > today || l.HasFailed(s) || !l.HasInvoice(s.ID) {
		return ""
	}
	invoices := l.listInvoices(s.ID)
	newest := invoices[len(invoices)-1]
	overrides := func(c Correction) bool { return c.SetsPlan }
	if newest.Refunded || slices.ContainsFunc(l.Corrections[newest.After:], overrides) {
		return ""
	}
	return newest.Plan
}

// listRenewals returns Statement.Renewing, without Surplus.
func (l *Ledger) listRenewals(plans lookup.Plans) (all []Renewal) {
	for _, s := range l.Subscriptions {
		end := l.FindPeriodEnd(s)
		if !s.IsRenewing() || end == 0 {
			continue
		}
		r := Renewal{Subscription: s}
		if invoices := l.listInvoices(s.ID); len(invoices) > 0 {
			r.Began = invoices[0].Start
			r.Plan = invoices[len(invoices)-1].Plan
		}
		if !l.HasFailed(s) {
			r.Due = max(end, s.Postponed)
		}
		all = append(all, r)
	}
	// Advice that was given stays, or the user might cancel both. Otherwise the one to keep has a card that
	// works, and then the larger plan. Stripe's portal shows the newest.
	slices.SortFunc(all, func(a, b Renewal) int {
		return -cmp.Or(
			compareBools(!a.Announced, !b.Announced),
			compareBools(a.Due != 0, b.Due != 0),
			plans.ComparePlans(a.Plan, b.Plan),
			a.Began.Compare(b.Began),
			strings.Compare(a.ID, b.ID),
		)
	})
	return all
}

// isPrepaid reports whether the user has prepaid since the subscription began, or has much time left
// to which the subscription adds no larger plan.
func (r Renewal) isPrepaid(uses []use, today lookup.Day, plans lookup.Plans) bool {
	var days lookup.Day
	for _, u := range uses {
		isPrepaid := u.Source == fromPrepayment || (u.Source == fromCorrection && !slices.Contains(u.Subscriptions, r.ID))
		if !isPrepaid || u.until <= today {
			continue
		}
		if u.Paid.After(r.Began) {
			return true
		}
		if plans.ComparePlans(u.Plan, r.Plan) >= 0 {
			days += u.until - max(u.from-1, today)
		}
	}
	return days > SwitchDays
}

func (l *Ledger) summarizeStatement(st Statement) lookup.LedgerSummary {
	out := lookup.LedgerSummary{Known: true, ChangesPlan: len(st.Later) > 0}
	for _, r := range st.Renewing {
		out.PaysTwice = out.PaysTwice || r.Surplus
		if r.Due != 0 {
			out.Renewal = min(cmp.Or(out.Renewal, forever), r.Due)
		}
	}
	if len(l.Payments) == 0 && len(l.Corrections) == 0 { // a checkout that was never paid cancels nothing
		return out
	}
	wasImported := slices.ContainsFunc(l.Subscriptions, func(s Subscription) bool { return s.Billed != 0 })
	if len(l.Payments) > 0 && l.Payments[0].After == 0 && len(l.Carried) == 0 && !wasImported {
		out.Joined = lookup.FindDay(l.Payments[0].Start)
	}
	if !slices.ContainsFunc(l.Subscriptions, Subscription.IsRenewing) {
		for _, s := range l.Subscriptions {
			out.Canceled = max(out.Canceled, lookup.FindDay(s.Changed))
		}
	}
	return out
}
