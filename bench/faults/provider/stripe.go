package provider

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/frontend/stripe/stripetest"
)

const (
	webhookSecret = "whsec_of_the_provider_run"
	// renewalGrace is how late a subscription's payment may be without a reminder.
	renewalGrace = 3 * day
	// mostLateCopies is the number of a payer's latest events that Stripe may repeat.
	mostLateCopies = 6
)

// payer is what Stripe knows about a customer. It does not go back in a restore.
type payer struct {
	reference string
	events    []event // in the order in which they happened
	lastTime  time.Time

	subscriber  *stripetest.Customer // nil without a subscription
	plan        plan                 // of the subscription
	isCancelled bool                 // the subscription ends with its period
}

// event is one of Stripe's events, with its meaning. The model applies events in the order in which they
// happened, and once. The cluster must reach the same result from any order.
type event struct {
	body   []byte
	renews *bool // nil if the event does not say

	// A payment has a plan, and either the end of its period or the time at which it was prepaid.
	plan         plan
	end, prepaid time.Time
}

// applyEvent changes an account as an event demands.
func (m *model) applyEvent(a *account, e event, now time.Time) {
	if e.renews != nil {
		a.renews = *e.renews
	}
	if e.plan.name == "" {
		return
	}
	a.plan = e.plan.name
	paidUntil := e.end.Truncate(day)
	if !e.prepaid.IsZero() {
		first := slices.MaxFunc([]time.Time{a.paidUntil.Add(day), e.prepaid.Truncate(day)}, time.Time.Compare)
		// If the last month lacks the day on which the period began, the period ends with that month.
		monthEnd := time.Date(first.Year(), first.Month()+time.Month(e.plan.months+1), 0, 0, 0, 0, 0, time.UTC)
		paidUntil = first.AddDate(0, e.plan.months, 0).Add(-day)
		if paidUntil.After(monthEnd) {
			paidUntil = monthEnd
		}
	}
	if a.closedBy == bySignUp {
		m.openPending(a)
	}
	if paidUntil.After(a.paidUntil) {
		m.recordPayment(a, paidUntil, now)
	}
}

// findPayer returns Stripe's side of an account. The billing system's customers can also pay there.
func (r *run) findPayer(a *account) (*payer, error) {
	if r.payers[a.customer] == nil {
		shown, err := r.showAccount(a)
		if err != nil {
			return nil, err
		}
		r.payers[a.customer] = &payer{reference: shown.PaymentReference}
	}
	return r.payers[a.customer], nil
}

// takeTime returns the time of a payer's next event. No two have the same second, so their order is clear.
func (r *run) takeTime(p *payer) time.Time {
	p.lastTime = slices.MaxFunc([]time.Time{r.readClock(), p.lastTime.Add(time.Second)}, time.Time.Compare)
	return p.lastTime
}

func (r *run) pickVersion() string {
	return pickOne(r, []string{stripetest.BeforeBasil, stripetest.AfterBasil})
}

// paySubscription begins a subscription, renews it, or changes its plan.
func (r *run) paySubscription(a *account) error {
	p, err := r.findPayer(a)
	if err != nil {
		return err
	}
	chosen := pickOne(r, plans)
	at := r.takeTime(p)
	invoice := stripetest.Invoice{
		ID: stripetest.NewID("in"), Price: chosen.formatPrice(), Start: at, End: at.AddDate(0, 1, 0),
	}
	switch {
	case p.subscriber == nil:
		r.noteStep("subscribes to %s", chosen.name)
		p.subscriber = new(stripetest.NewSubscriber(p.reference))
		p.subscriber.Version = r.pickVersion()
		p.isCancelled = false
		checkout := p.subscriber.CompleteCheckout(stripetest.Session{ID: stripetest.NewID("cs")}, at, true)
		p.events = append(p.events, event{body: checkout, renews: new(true)})
	case chosen == p.plan:
		r.noteStep("renews %s", chosen.name)
	default:
		r.noteStep("changes to %s", chosen.name)
		invoice.FormerPrice = p.plan.formatPrice()
	}
	p.plan = chosen
	p.events = append(p.events,
		event{body: p.subscriber.PayInvoice(invoice), plan: chosen, end: invoice.End},
		event{body: p.subscriber.UpdateSubscription(at, "active", p.isCancelled), renews: new(!p.isCancelled)})
	return r.sendDuringFault(a)
}

// payInAdvance buys a prepaid period, at once or by a direct debit.
func (r *run) payInAdvance(a *account) error {
	p, err := r.findPayer(a)
	if err != nil {
		return err
	}
	chosen := pickOne(r, plans)
	r.noteStep("prepays %s", chosen.name)
	c := stripetest.Customer{Reference: p.reference, Version: r.pickVersion()}
	session := stripetest.Session{
		ID: stripetest.NewID("cs"), PaymentLink: chosen.formatLinkID(), PaymentIntent: stripetest.NewID("pi"),
	}
	at := r.takeTime(p)
	payment := event{body: c.CompleteCheckout(session, at, true), plan: chosen, prepaid: at}
	if r.rng.IntN(2) == 0 {
		p.events = append(p.events, event{body: c.CompleteCheckout(session, at, false)})
		payment.body = c.ConfirmCheckout(session, at)
	}
	p.events = append(p.events, payment)
	return r.sendDuringFault(a)
}

// cancelSubscription ends a subscription, lets it end with its period, or takes that back.
func (r *run) cancelSubscription(a *account) error {
	p := r.payers[a.customer]
	if p == nil || p.subscriber == nil {
		return r.paySubscription(a)
	}
	at := r.takeTime(p)
	if r.rng.IntN(3) == 0 {
		r.noteStep("it ends")
		p.events = append(p.events, event{body: p.subscriber.DeleteSubscription(at), renews: new(false)})
		p.subscriber = nil
		return r.sendDuringFault(a)
	}
	p.isCancelled = !p.isCancelled
	r.noteStep("cancelled: %t", p.isCancelled)
	update := p.subscriber.UpdateSubscription(at, "active", p.isCancelled)
	p.events = append(p.events, event{body: update, renews: new(!p.isCancelled)})
	return r.sendDuringFault(a)
}

// refundPayment reports a refund, and lets the operator set the date back. Late copies must not undo that.
func (r *run) refundPayment(a *account) error {
	if !a.hasPaidStripe() {
		return r.payInAdvance(a)
	}
	p := r.payers[a.customer]
	var c stripetest.Customer
	if p.subscriber != nil {
		c = *p.subscriber
	}
	p.events = append(p.events, event{body: c.RefundCharge(stripetest.NewID("pi"), r.takeTime(p))})
	err := r.sendEvents(a)
	if err != nil {
		return err
	}
	err = r.observeAccounts()
	if err != nil {
		return err
	}
	err = r.stopPaying(a)
	if err != nil {
		return err
	}
	return r.postEvents(listLatest(p.events))
}

func listLatest(events []event) []event {
	return slices.Clone(events[max(len(events)-mostLateCopies, 0):])
}

// sendDuringFault is sendEvents, during which a node may be killed. That stays down until an action needs all.
func (r *run) sendDuringFault(a *account) error {
	victim := r.pickVictim()
	if r.rng.IntN(4) > 0 || victim == r.node || len(r.listRunning()) < len(r.cluster.Nodes) {
		return r.sendEvents(a)
	}
	r.noteStep("%s is killed", victim.Name)
	killed := make(chan error, 1)
	time.AfterFunc(time.Duration(r.rng.IntN(30_000))*time.Microsecond, func() { killed <- victim.Kill() })
	return errors.Join(r.sendEvents(a), <-killed)
}

// sendEvents sends the events that an account lacks, with copies of them and of earlier ones.
func (r *run) sendEvents(a *account) error {
	all := r.payers[a.customer].events
	missing := all[a.knownEvents:]
	copies := slices.DeleteFunc(listLatest(all), func(event) bool { return r.rng.IntN(2) == 0 })
	err := r.postEvents(slices.Concat(missing, copies))
	if err != nil {
		return err
	}
	for _, e := range missing {
		r.applyEvent(a, e, r.readClock())
	}
	a.knownEvents = len(all)
	r.noteStep("(%s has %s until %s)", a.customer, a.plan, formatDate(a.paidUntil))
	return nil
}

// postEvents shuffles events, and repeats each at one node after the other until it gets 200.
func (r *run) postEvents(events []event) error {
	r.rng.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
	for _, e := range events {
		turn := r.rng.IntN(len(r.cluster.Nodes))
		err := r.awaitSuccess("the webhook to take an event", func() error {
			turn++
			return r.postEvent(r.cluster.Nodes[turn%len(r.cluster.Nodes)], e)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *run) postEvent(n *lab.Node, e event) error {
	return stripetest.PostEvent(r.ctx, n.Web, webhookSecret, r.readClock(), e.body)
}

// verifyWebhookClosed checks that a restored cluster asks Stripe to repeat an event, until it is opened.
func (r *run) verifyWebhookClosed() error {
	err := r.postEvent(r.node, event{body: stripetest.NewSubscriber("").DeleteSubscription(r.readClock())})
	if !strings.Contains(fmt.Sprint(err), "answers 503") {
		return fmt.Errorf("an event before cluster open must get 503, but its result is %v", err)
	}
	return nil
}

// resendEvents lets Stripe repeat the events that a restore has lost.
func (r *run) resendEvents() error {
	for _, a := range slices.Concat(r.listLiving(), r.listPending()) {
		if r.payers[a.customer] == nil {
			continue
		}
		err := r.sendEvents(a)
		if err != nil {
			return blameAccount(a, err)
		}
	}
	return r.observeAccounts()
}
