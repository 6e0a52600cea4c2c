package billing

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/stripe"
)

const (
	// recordLedger names the account's record that holds its ledger. Frozen.
	recordLedger = "stripe"
	// maxPayments is two years of monthly invoices. Stripe can repeat an event for 30 days.
	maxPayments      = 24
	maxSubscriptions = 24
)

// ledger is what Stripe has reported about an account. Its content does not depend on the order or
// the repetition of events. It has no amounts. The JSON is frozen.
type ledger struct {
	Subscriptions []subscription `json:"subscriptions,omitempty"`
	Payments      []payment      `json:"payments,omitempty"` // in the order of comparePayments
	// Base is the last paid day without those payments that are not settled, and Result that with them.
	Base   time.Time `json:"base,omitzero"`
	Result time.Time `json:"result,omitzero"`
	// Forgotten is the Start of the latest payment that was dropped to make room.
	Forgotten time.Time `json:"forgotten,omitzero"`
}

type subscription struct {
	ID       string `json:"id"`
	Customer string `json:"customer,omitempty"`
	// Changed is the time of the event that Stopped is from. Until the first, the subscription renews.
	Changed time.Time `json:"changed,omitzero"`
	Stopped bool      `json:"stopped,omitempty"`
	Ended   bool      `json:"ended,omitempty"` // it is stopped for good
}

// payment is a paid invoice, or a prepaid period.
type payment struct {
	ID            string `json:"id"` // of the invoice or session
	Customer      string `json:"customer,omitempty"`
	Subscription  string `json:"subscription,omitempty"`
	PaymentIntent string `json:"payment_intent,omitempty"`
	Plan          string `json:"plan"`

	// Start is when the invoice's period begins, or when the prepaid period was paid.
	Start   time.Time `json:"start"`
	Created time.Time `json:"created"`
	// An invoice has End, and a prepaid period has Months.
	End       time.Time `json:"end,omitzero"`
	Months    int       `json:"months,omitempty"`
	HasCredit bool      `json:"has_credit,omitempty"` // see stripe.Event

	// Settled means that somebody else has set the account's date since, for example after a refund.
	// The payment then no longer counts.
	Settled bool `json:"settled,omitempty"`
	// Review says why the operator should look at the payment, if at all.
	Review string `json:"review,omitempty"`
}

// comparePayments orders payments from the oldest to the newest. Stripe's times are in seconds, so
// a first invoice and that of a change of the plan can tie. The latter has a credit.
func comparePayments(a, b payment) int {
	return cmp.Or(
		a.Start.Compare(b.Start),
		a.Created.Compare(b.Created),
		compareBools(a.HasCredit, b.HasCredit),
		a.End.Compare(b.End),
		strings.Compare(a.ID, b.ID),
	)
}

// findDay returns 00:00 UTC of the day of a time.
func findDay(t time.Time) time.Time { return t.UTC().Truncate(24 * time.Hour) }

// extendDate returns the last paid day after the payment, given that before it, which may be zero. A
// prepaid period follows the paid time, or begins on the day of its payment if that is later.
func (p payment) extendDate(paidUntil time.Time) time.Time {
	if p.Settled {
		return paidUntil
	}
	if p.Months == 0 {
		return findLater(paidUntil, findDay(p.End))
	}
	first := findLater(paidUntil.AddDate(0, 0, 1), findDay(p.Start))
	next := first.AddDate(0, p.Months, 0)
	if next.Day() != first.Day() { // the last month lacks that day, so the period ends with the month
		return next.AddDate(0, 0, -next.Day())
	}
	return next.AddDate(0, 0, -1)
}

func findLater(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// computeDate returns the last paid day that the payments give, without the one with an id.
func (l *ledger) computeDate(without string) time.Time {
	date := l.Base
	for _, p := range l.Payments {
		if p.ID != without {
			date = p.extendDate(date)
		}
	}
	return date
}

// adoptDate makes the account's last paid day the base, if the ledger has not computed it.
func (l *ledger) adoptDate(paidUntil time.Time) {
	if paidUntil.Equal(l.Result) {
		return
	}
	l.Base = paidUntil
	l.Result = paidUntil
	for i := range l.Payments {
		l.Payments[i].Settled = true
	}
}

// findPayment returns the payment with an id, or nil.
func (l *ledger) findPayment(id string) *payment {
	i := slices.IndexFunc(l.Payments, func(p payment) bool { return p.ID == id })
	if i < 0 {
		return nil
	}
	return &l.Payments[i]
}

// isNewest reports whether no known payment is newer than p.
func (l *ledger) isNewest(p payment) bool {
	return len(l.Payments) == 0 || comparePayments(p, l.Payments[len(l.Payments)-1]) > 0
}

// addPayment adds a payment that the ledger lacks, and computes Result.
func (l *ledger) addPayment(p payment) {
	l.Payments = append(l.Payments, p)
	slices.SortFunc(l.Payments, comparePayments)
	if len(l.Payments) > maxPayments {
		oldest := l.Payments[0]
		l.Base = oldest.extendDate(l.Base)
		l.Forgotten = oldest.Start
		l.Payments = l.Payments[1:]
	}
	l.Result = l.computeDate("")
}

// hasInvoice reports whether an invoice of a subscription is paid.
func (l *ledger) hasInvoice(subscription string) bool {
	return slices.ContainsFunc(l.Payments, func(p payment) bool { return p.Subscription == subscription })
}

// bindSubscription returns the account's subscription with an id, which it adds if it is new. A full
// ledger forgets its oldest subscription, or rather its oldest one that has ended.
func (l *ledger) bindSubscription(id, customer string) *subscription {
	i := slices.IndexFunc(l.Subscriptions, func(s subscription) bool { return s.ID == id })
	if i < 0 {
		if len(l.Subscriptions) >= maxSubscriptions {
			drop := max(slices.IndexFunc(l.Subscriptions, func(s subscription) bool { return s.Ended }), 0)
			l.Subscriptions = slices.Delete(l.Subscriptions, drop, drop+1)
		}
		i = len(l.Subscriptions)
		l.Subscriptions = append(l.Subscriptions, subscription{ID: id})
	}
	s := &l.Subscriptions[i]
	s.Customer = cmp.Or(s.Customer, customer)
	return s
}

// recordChange notes an event about the subscription. The newest counts. Of two in the same second,
// the one that stops it counts, because a needless reminder does less harm than a missing one.
func (s *subscription) recordChange(e stripe.Event) {
	s.Ended = s.Ended || e.Ended
	switch e.Created.Compare(s.Changed) {
	case 1:
		s.Changed = e.Created
		s.Stopped = !e.Renews
	case 0:
		s.Stopped = s.Stopped || !e.Renews
	}
}

func (s subscription) isRenewing() bool { return !s.Stopped && !s.Ended }

// listCustomers returns the ids under which Stripe knows the account's user. The last is that of the
// newest payment that has one. Each Payment Link makes a new customer.
func (l *ledger) listCustomers() []string {
	var ids []string
	for _, s := range l.Subscriptions {
		ids = append(ids, s.Customer)
	}
	slices.Sort(ids)
	for _, p := range l.Payments {
		ids = append(ids, p.Customer)
	}
	return slices.DeleteFunc(ids, func(id string) bool { return id == "" })
}
