package provider

import (
	"errors"
	"time"

	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const (
	// periodDays is the length of a subscription's period.
	periodDays = 30
	// renewalGrace is how late a subscription's payment may be without a reminder.
	renewalGrace = 3 * day
	// surplusNotice is the subject of the user's mail about a second payment.
	surplusNotice = "You pay twice for your mail account"
)

// The statuses of a subscription at Stripe.
const (
	active   = "active"
	pastDue  = "past_due"
	canceled = "canceled"
)

// subscription is one of Stripe's subscriptions.
type subscription struct {
	stripetest.Customer
	status         string
	invoice        payment // the last that was paid
	endsWithPeriod bool
	cardFails      bool
}

// findSubscription returns an account's subscription, or nil if it has none or that has ended.
func (r *run) findSubscription(a *account) *subscription {
	p := r.payers[a.customer]
	if p == nil {
		return nil
	}
	return p.subscription
}

// beginSubscription adds the events of a checkout.
func (r *run) beginSubscription(p *payer, chosen plan) {
	r.noteStep("subscribes to %s", chosen.name)
	s := &subscription{Customer: stripetest.NewSubscriber(p.reference), status: active}
	s.Version = r.pickVersion()
	p.subscription = s
	at := r.takeTime(p)
	p.addEvent(event{body: s.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, at, true)})
	p.payPeriod(chosen, at)
}

// payPeriod adds the invoice of a new period. That ends at midnight, and so never between two steps.
func (p *payer) payPeriod(chosen plan, start time.Time) {
	p.payInvoice(chosen, stripetest.Invoice{Start: start, End: start.Truncate(day).Add(periodDays * day)})
}

func (p *payer) payInvoice(chosen plan, in stripetest.Invoice) {
	s := p.subscription
	in.ID = stripetest.NewID("in")
	in.Price = chosen.formatPrice()
	s.status = active
	s.invoice = payment{id: in.ID, subscription: s.Subscription, plan: chosen, first: in.Start.Truncate(day), last: in.End}
	p.addEvent(event{body: s.PayInvoice(in), paid: s.invoice})
}

// reportStatus adds the event that has the present state of a payer's subscription.
func (r *run) reportStatus(p *payer) {
	s := p.subscription
	if s.status == canceled {
		p.subscription = nil
		p.addEvent(event{body: s.DeleteSubscription(r.takeTime(p))})
		return
	}
	p.addEvent(event{body: s.UpdateSubscription(r.takeTime(p), s.status, s.endsWithPeriod)})
}

// endPeriods adds the events of each period of an account's subscription that has ended.
func (r *run) endPeriods(a *account) {
	p := r.payers[a.customer]
	s := r.findSubscription(a)
	for s != nil && s.status == active && s.invoice.last.Before(r.readClock()) {
		switch {
		case s.endsWithPeriod:
			s.status = canceled
		case s.cardFails:
			s.status = pastDue
		default:
			p.payPeriod(s.invoice.plan, s.invoice.last)
		}
		r.noteEvent(a, "ends a period, and is "+s.status)
		r.reportStatus(p)
	}
}

// countDaysToRenewal returns in how many days the next period of a subscription ends, but at most limit.
func (r *run) countDaysToRenewal(limit int) int {
	for _, a := range r.listLiving() {
		s := r.findSubscription(a)
		if s != nil && s.status == active {
			limit = min(limit, r.countDaysUntil(s.invoice.last))
		}
	}
	return limit
}

// renewSubscriptions lets Stripe report the periods that have ended.
func (r *run) renewSubscriptions() error {
	for _, a := range r.listLiving() {
		r.endPeriods(a)
		if len(r.listMissing(a)) == 0 {
			continue
		}
		err := r.sendEvents(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	return r.observeAccounts()
}

// paySubscription begins a subscription, replaces its failed card, or changes its plan.
func (r *run) paySubscription(a *account) error {
	p, err := r.findPayer(a)
	if err != nil {
		return err
	}
	s := p.subscription
	switch {
	case s == nil:
		a.notices++ // it may pay twice
		r.beginSubscription(p, pickOne(r, plans))
	case s.status == pastDue:
		r.noteStep("pays with a new card")
		s.cardFails = false
		p.payPeriod(s.invoice.plan, r.takeTime(p))
	default:
		former := s.invoice.plan
		chosen := plans[0]
		if chosen == former {
			chosen = plans[1]
		}
		r.noteStep("changes to %s", chosen.name)
		p.payInvoice(chosen, stripetest.Invoice{Start: r.takeTime(p), End: s.invoice.last, FormerPrice: former.formatPrice()})
	}
	r.reportStatus(p)
	return r.sendDuringFault(a)
}

// cancelSubscription ends a subscription, lets it end with its period, or takes that back.
func (r *run) cancelSubscription(a *account) error {
	s := r.findSubscription(a)
	if s == nil {
		return r.paySubscription(a)
	}
	if r.rng.IntN(3) == 0 || s.status == pastDue {
		return r.endSubscription(a)
	}
	s.endsWithPeriod = !s.endsWithPeriod
	r.noteStep("ends with its period: %t", s.endsWithPeriod)
	r.reportStatus(r.payers[a.customer])
	return r.sendDuringFault(a)
}

// endSubscription ends an account's subscription at once, if it has one.
func (r *run) endSubscription(a *account) error {
	s := r.findSubscription(a)
	if s == nil {
		return nil
	}
	r.noteEvent(a, "ends its subscription")
	s.status = canceled
	r.reportStatus(r.payers[a.customer])
	err := r.sendEvents(a)
	if err != nil {
		return err
	}
	return r.observeAccounts()
}

// failCard lets a subscriber's next renewal fail, and passes the time until the reminder. If the renewal
// has failed already, it passes the time until a further step.
func (r *run) failCard(a *account) error {
	r.noteStep("%s", a.customer)
	if r.findSubscription(a) == nil {
		err := r.paySubscription(a)
		if err != nil {
			return err
		}
		err = r.observeAccounts()
		if err != nil {
			return err
		}
	}
	s := r.findSubscription(a)
	if s.status == pastDue {
		return r.passDays(periodDays)
	}
	s.cardFails = true
	return r.passDays(r.countDaysUntil(s.invoice.last.Add(day + renewalGrace)))
}

// subscribeTwice gives an account two new subscriptions. The user and the operator must be told, and the
// operator cancels the one that the mail names. The days of both count.
func (r *run) subscribeTwice(a *account) error {
	if !a.canLogIn() {
		return nil
	}
	err := r.endSubscription(a)
	if err != nil {
		return err
	}
	p, err := r.findPayer(a)
	if err != nil {
		return err
	}
	notices, err := r.countSubject(a, inbox, surplusNotice)
	if err != nil {
		return err
	}
	a.notices += 2 // beside prepaid time, both are surplus
	r.beginSubscription(p, pickOne(r, plans))
	surplus := p.subscription
	r.beginSubscription(p, pickOne(r, plans))
	if surplus.invoice.plan.size > p.subscription.invoice.plan.size {
		surplus, p.subscription = p.subscription, surplus
	}
	err = r.sendDuringFault(a)
	if err != nil {
		return err
	}
	err = r.awaitSurplusWarnings(a, surplus, notices)
	if err != nil {
		return err
	}
	p.addEvent(event{body: surplus.DeleteSubscription(r.takeTime(p))})
	return r.sendEvents(a)
}

// awaitSurplusWarnings waits for the condition and the two mails about a second subscription. The user had
// a number of such notices before.
func (r *run) awaitSurplusWarnings(a *account, surplus *subscription, notices int) error {
	err := r.awaitCondition("customers_paying_twice", true)
	if err != nil {
		return err
	}
	operator := &account{address: r.cluster.Account.Address, password: r.cluster.Account.Password}
	err = r.awaitSubject(operator, inbox, "A customer pays twice: cancel "+surplus.Subscription, 1)
	if err != nil {
		return err
	}
	return r.awaitSuccess("the user's notice of a second subscription", func() error {
		n, err := r.countSubject(a, inbox, surplusNotice)
		if err == nil && n <= notices {
			return errors.New("the INBOX has no new one")
		}
		return err
	})
}
