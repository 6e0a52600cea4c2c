// Package ledger computes what an account is owed. It has no clock and no storage.
//
// Each payment buys days of one plan. Each day of the calendar uses up one of them: one of the largest
// plan that is paid for by then. The others wait, so no paid day is lost. docs/design/billing.md has
// the reasons.
package ledger

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/mailstore/lookup"
)

// Record names the account's record that holds its Ledger. Frozen.
const Record = "stripe"

const (
	// MaxEntries bounds the payments and corrections of a ledger. That is five years of monthly invoices.
	MaxEntries = 64
	// MaxSubscriptions bounds its subscriptions.
	MaxSubscriptions = 24
	// maxCustomers bounds its customers. Each costs the user a checkout.
	maxCustomers = 1000
)

// Ledger holds an account's payments, and the operator's corrections. It has no amounts. Call Adopt
// before any other method. The JSON is frozen.
type Ledger struct {
	Subscriptions []Subscription `json:"subscriptions,omitempty"`
	Payments      []Payment      `json:"payments,omitempty"` // the oldest first
	// Base and Result are set when version 0.1.0 books a payment. They are the last paid day without the
	// payments that are not settled, and with them.
	Base   time.Time `json:"base,omitzero"`
	Result time.Time `json:"result,omitzero"`
	// Forgotten is the Start of the latest payment that was dropped to make room.
	Forgotten time.Time `json:"forgotten,omitzero"`

	// Version 0.1.0 drops the other fields when it changes a ledger.

	Corrections []Correction `json:"corrections,omitempty"` // the oldest first
	// Carried has the days that are left of the dropped payments and corrections.
	Carried balance `json:"carried,omitempty"`
	// Applied is what the account had when the ledger was stored.
	Applied *Entitlement `json:"applied,omitempty"`
	// Reminded is the first day of the last smaller plan of which the user was told.
	Reminded lookup.Day `json:"reminded,omitempty"`
}

// Entitlement is a plan with a last paid day. Either may be missing.
type Entitlement struct {
	Plan      string     `json:"plan,omitempty"`
	PaidUntil lookup.Day `json:"paid_until,omitempty"`
}

// Payment is a paid invoice, or a prepaid period.
type Payment struct {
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

	// Settled is set by version 0.1.0, if somebody has set the account's date since the payment.
	Settled bool `json:"settled,omitempty"`
	// Review says why the operator should look at the payment, if at all.
	Review string `json:"review,omitempty"`

	// After is the number of the ledger's corrections that come before the payment.
	After int `json:"after,omitempty"`
	// Imported means that it stands in for invoices that only a list of subscriptions has shown.
	Imported bool `json:"imported,omitempty"`
	Refunded bool `json:"refunded,omitempty"`
}

// DescribePeriod returns the time that the payment has bought, such as "2027-01-04 to 2027-02-04".
func (p Payment) DescribePeriod() string {
	start := lookup.FindDay(p.Start)
	switch p.Months {
	case 0:
		return fmt.Sprintf("%s to %s", start, lookup.FindDay(p.End))
	case 1:
		return fmt.Sprintf("1 month (paid on %s)", start)
	}
	return fmt.Sprintf("%d months (paid on %s)", p.Months, start)
}

// comparePayments orders payments from the oldest to the newest. Stripe's times are in seconds, so
// a first invoice and that of a change of the plan can tie. The latter has a credit.
func comparePayments(a, b Payment) int {
	return cmp.Or(
		a.Start.Compare(b.Start),
		a.Created.Compare(b.Created),
		compareBools(a.HasCredit, b.HasCredit),
		a.End.Compare(b.End),
		strings.Compare(a.ID, b.ID),
	)
}

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// FindPayment returns the payment that has an id as its own or as that of its payment intent, or nil.
func (l *Ledger) FindPayment(id string) *Payment {
	i := slices.IndexFunc(l.Payments, func(p Payment) bool { return p.ID == id || p.PaymentIntent == id })
	if i < 0 || id == "" {
		return nil
	}
	return &l.Payments[i]
}

// ErrTooOld means that the ledger cannot tell a payment from one that it has dropped.
var ErrTooOld = errors.New("it is older than the payments that the account remembers, so it may be a copy")

// AddPayment adds a payment that the ledger lacks, or returns ErrTooOld. A payment that is reported late
// takes the place that it would have had in time. But no correction takes away what the operator did
// not know of.
func (l *Ledger) AddPayment(p Payment, plans lookup.Plans) error {
	if !p.Start.After(l.Forgotten) {
		return ErrTooOld
	}
	p.After = len(l.Corrections)
	for p.After > 0 && l.includesPayment(p.After-1, p, plans) {
		p.After--
		l.Corrections[p.After].Exact = false
	}
	l.Payments = append(l.Payments, p)
	slices.SortFunc(l.Payments, comparePayments)
	l.dropOldEntries(plans)
	return nil
}

// RefundPayment takes back the days of a result of FindPayment. A date that the operator has set since
// was counted from those days, so it goes back with them. A repeated call changes nothing.
func (l *Ledger) RefundPayment(p *Payment, plans lookup.Plans) {
	if p.Refunded {
		return
	}
	before := make([]lookup.Day, len(l.Corrections))
	for i := range before {
		before[i] = l.computeBalance(i, plans).findEnd(plans)
	}
	p.Refunded = true
	for i := p.After; i < len(l.Corrections); i++ {
		c := &l.Corrections[i]
		after := max(l.computeBalance(i, plans).findEnd(plans), lookup.FindDay(c.At)-1)
		if days := min(before[i], c.PaidUntil) - after; days > 0 {
			c.PaidUntil -= days
			c.Deductions = append(c.Deductions, Deduction{p.ID, int(days)})
		}
		if c.Adopted && c.Plan == p.Plan { // version 0.1.0 gave the newest plan for all the paid time
			c.SetsPlan = false
		}
	}
}

// UndoRefund gives back the days that RefundPayment has taken. A repeated call changes nothing.
func (l *Ledger) UndoRefund(p *Payment) {
	p.Refunded = false
	for i := range l.Corrections {
		c := &l.Corrections[i]
		if j := slices.IndexFunc(c.Deductions, func(d Deduction) bool { return d.Payment == p.ID }); j >= 0 {
			c.PaidUntil += lookup.Day(c.Deductions[j].Days)
			c.Deductions = slices.Delete(c.Deductions, j, j+1)
		}
	}
}

// applyPayment returns a balance with one of the ledger's payments.
func (l *Ledger) applyPayment(b balance, p Payment, plans lookup.Plans) balance {
	switch {
	case p.Refunded:
		standsIn := func(old period) bool {
			return old.Source == fromImport && slices.Contains(old.Subscriptions, p.Subscription)
		}
		return b.removeDates(lookup.FindDay(p.Start)+1, lookup.FindDay(p.End), standsIn)
	case p.Months > 0:
		return b.addPrepayment(p, plans)
	}
	var billed lookup.Day
	if s := l.FindSubscription(p.Subscription); s != nil {
		billed = s.Billed
	}
	return b.addInvoice(p, billed, plans)
}

// computeBalance returns the days of the first n corrections, and of the payments before the next.
func (l *Ledger) computeBalance(n int, plans lookup.Plans) balance {
	b := l.Carried
	for i := range n + 1 {
		for _, p := range l.Payments {
			if p.After == i {
				b = l.applyPayment(b, p, plans)
			}
		}
		if i < n {
			b = b.applyCorrection(l.Corrections[i], l.listOlderSubscriptions(i), plans)
		}
	}
	return b
}

// listOlderSubscriptions returns the ids of the subscriptions that began before the ith correction.
func (l *Ledger) listOlderSubscriptions(i int) (ids []string) {
	c := l.Corrections[i]
	for _, s := range l.Subscriptions {
		isOlder := func(p Payment) bool { return s.isShownBy(p) && p.After <= i }
		if s.Ordered.IsZero() || (!c.Adopted && s.Ordered.Before(c.At)) || slices.ContainsFunc(l.Payments, isOlder) {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// dropOldEntries keeps the ledger within MaxEntries, without a change of its result.
func (l *Ledger) dropOldEntries(plans lookup.Plans) {
	for len(l.Payments)+len(l.Corrections) > MaxEntries {
		// No entry that stays can change the days before the oldest.
		var times []time.Time
		if len(l.Payments) > 0 {
			times = append(times, l.Payments[0].Start)
		}
		if len(l.Corrections) > 0 {
			times = append(times, l.Corrections[0].At)
		}
		if i := slices.IndexFunc(l.Payments, func(p Payment) bool { return p.After == 0 }); i >= 0 {
			l.dropPayment(i, plans)
		} else {
			l.dropCorrection(plans)
		}
		l.Carried = l.Carried.dropUsedDays(lookup.FindDay(slices.MinFunc(times, time.Time.Compare)), plans)
	}
}

func (l *Ledger) dropPayment(i int, plans lookup.Plans) {
	p := l.Payments[i]
	l.Carried = l.applyPayment(l.Carried, p, plans)
	l.Payments = slices.Delete(l.Payments, i, i+1)
	if p.Start.After(l.Forgotten) {
		l.Forgotten = p.Start
	}
	if s := l.FindSubscription(p.Subscription); s != nil && s.isShownBy(p) {
		s.Ordered = time.Time{}
		s.Billed = p.advanceEnd(s.Billed)
	}
}

func (l *Ledger) dropCorrection(plans lookup.Plans) {
	l.Carried = l.Carried.applyCorrection(l.Corrections[0], l.listOlderSubscriptions(0), plans)
	l.Corrections = l.Corrections[1:]
	for i := range l.Payments {
		l.Payments[i].After--
	}
}

// ListCustomers returns the ids under which Stripe knows the account's user. The last is that of the
// newest payment that has one. Each Payment Link makes a new customer.
func (l *Ledger) ListCustomers() []string {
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

// UpdateIDs makes the ids by which an account is found those of its ledger. A customer stays after the
// ledger has dropped its payments.
func (l *Ledger) UpdateIDs(ids *lookup.StripeIDs) {
	customers := ids.Customers
	for _, id := range l.ListCustomers() {
		if !slices.Contains(customers, id) {
			customers = append(customers, id)
		}
	}
	*ids = lookup.StripeIDs{Customers: customers[max(len(customers)-maxCustomers, 0):]}
	for _, s := range l.Subscriptions {
		ids.Subscriptions = append(ids.Subscriptions, s.ID)
	}
	for _, p := range l.Payments {
		// Those of invoices would take much memory in the account table, and have a customer.
		if p.PaymentIntent != "" && p.Subscription == "" {
			ids.PaymentIntents = append(ids.PaymentIntents, p.PaymentIntent)
		}
	}
}
