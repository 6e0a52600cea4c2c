package provider

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const (
	webhookSecret = "whsec_of_the_provider_run"
	// mostLateCopies is the number of a payer's latest events that Stripe may repeat.
	mostLateCopies = 6
	// mostRefundable is the number of an account's latest payments of which one may be refunded.
	mostRefundable = 4
	// stripeLead is how far Stripe's clock is ahead. Its times are in seconds, and a payment must not seem
	// older than a date that the operator has just set.
	stripeLead = 5 * time.Second
)

// payer is what Stripe knows about a customer. It does not go back in a restore.
type payer struct {
	reference string
	address   string  // the one that is sealed in the reference
	events    []event // in the order in which they happened
	lastTime  time.Time

	subscription *subscription // nil if none goes on
}

// event is one of Stripe's events, with its meaning. The model applies events in the order in which they
// happened, and once. The cluster must reach the same result from any order.
type event struct {
	body     []byte
	paid     payment // zero if it reports none
	refunded string  // the id of a payment

	// These are the account's fields after the event.
	renews   bool
	renewing payment
}

// addEvent adds an event, together with the present state of the subscription.
func (p *payer) addEvent(e event) {
	s := p.subscription
	e.renews = s != nil && !s.endsWithPeriod
	if e.renews && s.status == active {
		e.renewing = s.invoice
	}
	p.events = append(p.events, e)
}

// findPayer returns Stripe's side of an account. The billing system's customers can also pay there.
func (r *run) findPayer(a *account) (*payer, error) {
	if r.payers[a.customer] == nil {
		shown, err := r.showAccount(a)
		if err != nil {
			return nil, err
		}
		r.payers[a.customer] = &payer{reference: shown.PaymentReference, address: a.address}
	}
	return r.payers[a.customer], nil
}

// takeTime returns the time of a payer's next event. No two have the same second, so their order is clear.
func (r *run) takeTime(p *payer) time.Time {
	p.lastTime = slices.MaxFunc([]time.Time{r.readClock().Add(stripeLead), p.lastTime.Add(time.Second)}, time.Time.Compare)
	return p.lastTime
}

func (r *run) pickVersion() string {
	return pickOne(r, []string{stripetest.BeforeBasil, stripetest.AfterBasil})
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
	body := c.CompleteCheckout(session, at, true)
	if r.rng.IntN(2) == 0 {
		p.addEvent(event{body: c.CompleteCheckout(session, at, false)})
		body = c.ConfirmCheckout(session, at)
	}
	p.addEvent(event{body: body, paid: payment{id: session.ID, plan: chosen, first: at.Truncate(day)}})
	return r.sendDuringFault(a)
}

// refundPayment refunds a payment, perhaps not for the first time. Late copies must not undo that.
func (r *run) refundPayment(a *account) error {
	if !a.hasPayments() {
		return r.payInAdvance(a)
	}
	p := r.payers[a.customer]
	chosen := pickOne(r, a.payments[max(len(a.payments)-mostRefundable, 0):])
	r.noteStep("%s of %s", chosen.plan.name, formatDate(chosen.first))
	var c stripetest.Customer
	if p.subscription != nil {
		c = p.subscription.Customer
	}
	p.addEvent(event{body: c.RefundCharge(stripetest.NewID("pi"), r.takeTime(p)), refunded: chosen.id})
	err := r.sendEvents(a)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(p.events, func(e event) bool { return e.paid.id == chosen.id })
	return r.postEvents(append(listLatest(p.events), p.events[i]))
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
	copies := slices.DeleteFunc(listLatest(r.payers[a.customer].events), func(event) bool { return r.rng.IntN(2) == 0 })
	err := r.postEvents(slices.Concat(r.listMissing(a), copies))
	if err != nil {
		return err
	}
	return r.followEvents(a)
}

// listMissing returns the events of an account that the cluster lacks.
func (r *run) listMissing(a *account) []event {
	p := r.payers[a.customer]
	if p == nil {
		return nil
	}
	return p.events[a.knownEvents:]
}

// applyMissing records that the cluster has got all events of an account, and returns the new ones.
func (r *run) applyMissing(a *account) []event {
	missing := r.listMissing(a)
	for _, e := range missing {
		r.applyEvent(a, e, r.readClock())
	}
	a.knownEvents += len(missing)
	r.noteEvent(a, fmt.Sprintf("has %s until %s", a.plan.name, formatDate(a.paidUntil)))
	return missing
}

// followEvents is applyMissing, after which the operator takes back each refunded payment that is not settled.
func (r *run) followEvents(a *account) error {
	for _, e := range r.applyMissing(a) {
		if !slices.ContainsFunc(a.payments, func(p payment) bool { return p.id == e.refunded }) {
			continue
		}
		a.recordRefund(e.refunded, r.readClock())
		err := r.runCommand("billing", "refund", e.refunded, a.address)
		if err != nil {
			return err
		}
	}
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
	return r.verifyRefused(event{body: stripetest.NewSubscriber("").DeleteSubscription(r.readClock())}, "503")
}

// verifyRefused checks that the webhook refuses an event with an HTTP status.
func (r *run) verifyRefused(e event, status string) error {
	return r.awaitSuccess("the webhook to answer "+status, func() error {
		err := r.postEvent(r.node, e)
		if err == nil {
			return finalError{fmt.Errorf("the webhook takes an event, but must answer %s", status)}
		}
		if strings.Contains(err.Error(), "answers "+status) {
			return nil
		}
		return err
	})
}

func (r *run) setWebhookSecret(secret string) error {
	_, err := r.pipeCommand(secret, "billing", "enable", "--secret-file", "-")
	return err
}

// exportMissing returns the JSON of the events that an account lacks, the newest first as in Stripe's list.
func (r *run) exportMissing(a *account) [][]byte {
	var objects [][]byte
	for _, e := range slices.Backward(r.listMissing(a)) {
		objects = append(objects, e.body)
	}
	return objects
}

// importObjects lets the operator import a list from Stripe's API.
func (r *run) importObjects(objects [][]byte) error {
	list := fmt.Sprintf(`{"object": "list", "has_more": false, "data": [%s]}`, bytes.Join(objects, []byte(",")))
	path, err := r.writeFile("export.json", list)
	if err != nil {
		return err
	}
	r.noteStep("billing import of %d objects", len(objects))
	_, err = r.pipeCommand("", "billing", "import", path)
	return err
}

// billingStatus is the result of billing status.
type billingStatus struct {
	Items     []billingItem
	StepsHeld bool `json:"steps_held"`
}

// billingItem is a payment or refund that needs the operator.
type billingItem struct {
	ID, Kind, State, Account, Reason string
}

func (r *run) showBilling() (billingStatus, error) {
	var status billingStatus
	output, err := r.pipeCommand("", "billing", "status", "--json")
	if err != nil {
		return status, err
	}
	err = json.Unmarshal([]byte(output), &status)
	return status, err
}
