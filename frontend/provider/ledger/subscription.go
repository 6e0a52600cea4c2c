package ledger

import (
	"cmp"
	"slices"
	"time"

	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore/lookup"
)

// Subscription is what a ledger knows about one of Stripe's subscriptions.
type Subscription struct {
	ID       string `json:"id"`
	Customer string `json:"customer,omitempty"`
	// Changed is the time of the event that Stopped is from. Until the first, the subscription renews.
	Changed time.Time `json:"changed,omitzero"`
	Stopped bool      `json:"stopped,omitempty"`
	Ended   bool      `json:"ended,omitempty"` // it is stopped for good

	// Ordered is the time of its checkout, if the ledger has its whole history. Otherwise Billed is the day
	// until which it was paid before the ledger's invoices.
	Ordered time.Time  `json:"ordered,omitzero"`
	Billed  lookup.Day `json:"billed,omitempty"`
	// Failed is the last day on which Stripe or the operator said that it is not paid.
	Failed lookup.Day `json:"failed,omitempty"`
	// Postponed is the date that the operator has set in place of a missing renewal.
	Postponed lookup.Day `json:"postponed,omitempty"`
	// Announced means that the user and the operator were told to cancel it, and Accepted that the
	// operator has dismissed that.
	Announced bool `json:"announced,omitempty"`
	Accepted  bool `json:"accepted,omitempty"`
}

// IsRenewing reports whether Stripe is going to charge the subscription again.
func (s Subscription) IsRenewing() bool { return !s.Stopped && !s.Ended }

// isShownBy reports whether a payment shows that the subscription ran at its time. An invoice from long
// before the checkout is forged, and must not turn the operator's days into those of the subscription.
func (s Subscription) isShownBy(p Payment) bool {
	return p.Subscription == s.ID && p.Start.After(s.Ordered.Add(-time.Hour))
}

// RecordChange notes an event about the subscription. The newest counts. Of two in the same second,
// the one that stops it counts, because a needless reminder does less harm than a missing one.
func (s *Subscription) RecordChange(e stripe.Event) {
	s.Ended = s.Ended || e.Ended
	if e.Failed {
		s.Failed = max(s.Failed, lookup.FindDay(e.Created))
	}
	switch e.Created.Compare(s.Changed) {
	case 1:
		s.Changed = e.Created
		s.Stopped = !e.Renews
	case 0:
		s.Stopped = s.Stopped || !e.Renews
	}
}

// FindSubscription returns the subscription with an id, or nil.
func (l *Ledger) FindSubscription(id string) *Subscription {
	i := slices.IndexFunc(l.Subscriptions, func(s Subscription) bool { return s.ID == id })
	if i < 0 {
		return nil
	}
	return &l.Subscriptions[i]
}

// BindSubscription returns the ledger's subscription with the id of s, and adds s if there is none. A
// full ledger forgets its oldest subscription, or rather its oldest one that has ended.
func (l *Ledger) BindSubscription(s Subscription) *Subscription {
	if known := l.FindSubscription(s.ID); known != nil {
		known.Customer = cmp.Or(known.Customer, s.Customer)
		return known
	}
	if len(l.Subscriptions) >= MaxSubscriptions {
		drop := max(slices.IndexFunc(l.Subscriptions, func(s Subscription) bool { return s.Ended }), 0)
		l.Subscriptions = slices.Delete(l.Subscriptions, drop, drop+1)
	}
	l.Subscriptions = append(l.Subscriptions, s)
	return &l.Subscriptions[len(l.Subscriptions)-1]
}

// listInvoices returns the payments of a subscription, the oldest first.
func (l *Ledger) listInvoices(subscription string) []Payment {
	return slices.DeleteFunc(slices.Clone(l.Payments), func(p Payment) bool { return p.Subscription != subscription })
}

// HasInvoice reports whether an invoice of a subscription was paid.
func (l *Ledger) HasInvoice(subscription string) bool {
	return slices.ContainsFunc(l.Payments, func(p Payment) bool { return p.Subscription == subscription })
}

// advanceEnd returns the end of a subscription's period after an invoice, given that before it.
func (p Payment) advanceEnd(end lookup.Day) lookup.Day {
	if p.HasCredit {
		return lookup.FindDay(p.End)
	}
	return max(end, lookup.FindDay(p.End))
}

// FindPeriodEnd returns the day until which Stripe has charged a subscription, or 0. A refund does not
// change that.
func (l *Ledger) FindPeriodEnd(s Subscription) lookup.Day {
	end := s.Billed
	for _, p := range l.Payments {
		if p.Subscription == s.ID {
			end = p.advanceEnd(end)
		}
	}
	return end
}

// FindLatestRenewal returns the latest end of a period among the subscriptions that go on, or 0.
func (l *Ledger) FindLatestRenewal() (latest lookup.Day) {
	for _, s := range l.Subscriptions {
		if s.IsRenewing() {
			latest = max(latest, l.FindPeriodEnd(s))
		}
	}
	return latest
}

// HasFailed reports whether the payment for the time after a subscription's period is known to have failed.
func (l *Ledger) HasFailed(s Subscription) bool {
	const slack = 1 // an imported date may be that of another time zone
	return s.Failed != 0 && s.Failed >= l.FindPeriodEnd(s)-slack
}

// ImportPeriod records that a list of subscriptions shows one as paid until a time. It adds only what no
// invoice has shown, refunded or not, so an old list changes nothing. start may be zero for a
// subscription whose period is known and ends earlier. The error is ErrTooOld.
func (l *Ledger) ImportPeriod(s Subscription, plan string, start, end time.Time, plans lookup.Plans) error {
	known, day := l.FindPeriodEnd(s), lookup.FindDay(end)
	p := Payment{
		ID:       s.ID + "_" + day.String() + "_" + plan,
		Customer: s.Customer, Subscription: s.ID, Plan: plan, Start: start, End: end, Imported: true,
	}
	if day > known && day == s.Billed { // an invoice has credited that period since its import
		return nil
	}
	invoices := l.listInvoices(s.ID)
	if day < known {
		// The list is old, unless a shorter period has replaced that of the newest invoice.
		isReplaced := func(p Payment) bool { return !p.Imported && lookup.FindDay(p.End) == known && start.After(p.Start) }
		if len(invoices) == 0 || !isReplaced(invoices[len(invoices)-1]) {
			return nil
		}
		p.HasCredit = true
	}
	if known != 0 && day > known && (start.IsZero() || lookup.FindDay(start) >= known) {
		p.Start = known.FindStart()
	}
	for _, invoice := range invoices {
		if lookup.FindDay(invoice.End) != day {
			continue
		}
		if plans.ComparePlans(invoice.Plan, plan) >= 0 {
			return nil
		}
		p.Start = invoice.Start.Add(time.Second) // the list does not say when the plan was changed
	}
	return l.AddPayment(p, plans)
}

// postponeRenewals lets a date of the operator stand for the renewals that are missing today.
func (l *Ledger) postponeRenewals(today, paidUntil lookup.Day) {
	for i := range l.Subscriptions {
		s := &l.Subscriptions[i]
		s.Postponed = 0
		if l.FindPeriodEnd(*s) <= today {
			s.Postponed = paidUntil
		}
	}
}

// FailRenewals records the operator's decision that the renewals which are missing today are not paid.
func (l *Ledger) FailRenewals(today lookup.Day) {
	for i := range l.Subscriptions {
		l.FailRenewal(&l.Subscriptions[i], today)
	}
}

// FailRenewal is FailRenewals for one subscription.
func (l *Ledger) FailRenewal(s *Subscription, today lookup.Day) {
	if end := l.FindPeriodEnd(*s); end <= today {
		s.Failed = max(s.Failed, end)
	}
}
