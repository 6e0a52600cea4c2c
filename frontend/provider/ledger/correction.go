package ledger

import (
	"slices"
	"time"

	"altmail.se/altmail/mailstore/lookup"
)

// Correction is a date or plan that the operator or an API token has set.
type Correction struct {
	At time.Time `json:"at,omitzero"`
	// Its plan is that of the days that it adds, and with SetsPlan that of all days from At.
	Entitlement
	SetsPlan bool `json:"sets_plan,omitempty"`
	// Exact means that it also takes days or a larger plan away. Otherwise it is a minimum, so a payment
	// that it stands for counts once when its event comes late.
	Exact bool `json:"exact,omitempty"`
	// Adopted means that it was made without the ledger, at some time before At.
	Adopted bool `json:"adopted,omitempty"`
	// Deductions say how far later refunds have moved its date back.
	Deductions []Deduction `json:"deductions,omitempty"`
}

// Deduction is a number of days that the refund of a payment has taken.
type Deduction struct {
	Payment string `json:"payment"`
	Days    int    `json:"days"`
}

// mayFollow reports whether the correction may have been made after a payment at a time.
func (c Correction) mayFollow(paid time.Time) bool {
	if c.Adopted { // the payment's own event may have caused the adoption
		paid = paid.Add(time.Minute)
	}
	return paid.Before(c.At)
}

// includesPayment reports whether the ith correction stands for a payment that the ledger lacks. The time
// of an adopted one is unknown, so that must have about the date which the payment gives.
func (l *Ledger) includesPayment(i int, p Payment, plans lookup.Plans) bool {
	const slack = 7 // days
	c := l.Corrections[i]
	if !c.mayFollow(p.Start) {
		return false
	}
	if !c.Adopted {
		return !c.Exact
	}
	before := l.computeBalance(i, plans)
	distance := l.applyPayment(before, p, plans).findEnd(plans) - c.PaidUntil
	return before.findEnd(plans) < c.PaidUntil && -slack <= distance && distance <= slack
}

// undoCorrection removes the ledger's last entry if that is a correction, and the account has a wanted
// plan and date without it. So the repair of a mistyped date brings back each day with its plan.
func (l *Ledger) undoCorrection(wanted Entitlement, today lookup.Day, plans lookup.Plans) bool {
	n := len(l.Corrections)
	if n == 0 || slices.ContainsFunc(l.Payments, func(p Payment) bool { return p.After == n }) {
		return false
	}
	without := *l
	without.Corrections = l.Corrections[:n-1]
	if without.ComputeStatement(today, plans).Entitlement != wanted {
		return false
	}
	*l = without
	return true
}

// AddCorrection records that the operator has changed an account's plan or date.
func (l *Ledger) AddCorrection(before, after Entitlement, now time.Time, plans lookup.Plans) {
	if before == after || (before.PaidUntil == 0 && after.PaidUntil == 0) {
		return
	}
	today := lookup.FindDay(now)
	if l.undoCorrection(after, today, plans) {
		l.postponeRenewals(today, 0)
		return
	}
	if after.PaidUntil != before.PaidUntil {
		l.postponeRenewals(today, after.PaidUntil)
	}
	changesPlan := after.Plan != before.Plan
	// An account keeps the plan of its last paid day, so a date in the past must not bring a former one back.
	c := Correction{At: now, Entitlement: after, SetsPlan: changesPlan || after.PaidUntil < today}
	coversPaidDays := before.PaidUntil >= min(today, after.PaidUntil)
	lowersPlan := changesPlan && coversPaidDays && plans.ComparePlans(after.Plan, before.Plan) <= 0
	c.Exact = after.PaidUntil < before.PaidUntil || lowersPlan
	if later := l.ComputeStatement(today, plans).Later; !c.SetsPlan && len(later) > 0 {
		c.Plan = later[len(later)-1].Plan
	}
	l.Corrections = append(l.Corrections, c)
	l.dropOldEntries(plans)
}

// IsCorrectedSince reports whether the operator may have set the account's plan or date after a payment.
func (l *Ledger) IsCorrectedSince(paid time.Time) bool {
	return slices.ContainsFunc(l.Corrections, func(c Correction) bool { return c.mayFollow(paid) })
}

// IsGuessed reports whether only its date suggests that a correction stands for the first invoice of a
// new subscription.
func (l *Ledger) IsGuessed(p Payment) bool {
	s := l.FindSubscription(p.Subscription)
	isFirst := s != nil && !s.Ordered.IsZero() && len(l.listInvoices(s.ID)) == 1
	return isFirst && p.After < len(l.Corrections) && l.Corrections[p.After].Adopted
}

// Adopt makes the ledger give the plan and date that an account has, if they were set without it: when
// the account was added, while billing was off, or by version 0.1.0. now may be any time since then.
func (l *Ledger) Adopt(has Entitlement, now time.Time, plans lookup.Plans) {
	if l.Applied != nil && *l.Applied == has {
		return
	}
	// With each payment, version 0.1.0 has promised one plan for all the paid time.
	hasOnePlan := !l.Result.IsZero()
	if l.Applied == nil {
		l.convertFormerLedger(has)
	}
	l.Applied = &has
	owed := l.ComputeStatement(lookup.FindDay(now), plans)
	setsPlan := owed.Plan != has.Plan || (hasOnePlan && len(owed.Later) > 0)
	if (owed.PaidUntil == has.PaidUntil && !setsPlan) || (owed.PaidUntil == 0 && has.PaidUntil == 0) {
		return
	}
	setsPlan = setsPlan || has.PaidUntil < lookup.FindDay(now) // see AddCorrection
	l.Corrections = append(l.Corrections, Correction{At: now, Entitlement: has, SetsPlan: setsPlan, Exact: true, Adopted: true})
	l.dropOldEntries(plans)
}

// convertFormerLedger translates what version 0.1.0 has stored.
func (l *Ledger) convertFormerLedger(has Entitlement) {
	if !l.Base.IsZero() {
		base := Correction{Entitlement: Entitlement{has.Plan, lookup.FindDay(l.Base)}, Exact: true, Adopted: true}
		for i, p := range l.Payments {
			if p.Settled {
				base.At = p.Start
			} else {
				l.Payments[i].After = 1
			}
		}
		l.Corrections = []Correction{base}
	}
	l.Base = time.Time{}
	l.Result = time.Time{}
	for i := range l.Payments {
		l.Payments[i].Settled = false
	}
	for i := range l.Subscriptions {
		s := &l.Subscriptions[i]
		s.Failed = lookup.FindDay(s.Changed) // it kept no status, so any event may have reported a failure
		if !l.HasInvoice(s.ID) {
			s.Billed = has.PaidUntil
		}
	}
}
