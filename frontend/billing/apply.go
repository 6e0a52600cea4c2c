package billing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/frontend/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// invoiceMissing is the obstacle of a subscription's checkout, which names no plan and no date.
const invoiceMissing = "no invoice of its subscription is applied; the endpoint must also get the event invoice.paid"

// outcome is the result of an attempt to apply an event.
type outcome struct {
	account mailstore.AccountID // or 0
	// obstacle says why the event is not applied yet, and review why the operator should look at it
	// although it is.
	obstacle, review string
}

// applyItem applies a checkout, an invoice or a change of a subscription to its account.
func (s *Service) applyItem(ctx context.Context, item Item) (out outcome, err error) {
	e := item.Event
	out.account = item.Account
	if e.Kind == stripe.Unreadable {
		out.obstacle = "it cannot be read (" + e.Problem + ")"
		return out, nil
	}
	out.account, err = s.chooseAccount(ctx, item)
	if errors.Is(err, errClaimed) {
		return outcome{account: item.Account, obstacle: err.Error()}, nil
	}
	if err != nil {
		return outcome{account: item.Account}, err
	}
	missing := "it belongs to no account"
	if out.account != 0 {
		missing = "its account is erased"
		out, err = s.applyEvent(ctx, out.account, e)
		if !errors.Is(err, mailstore.ErrNoAccount) {
			return out, err
		}
	}
	if e.Kind == stripe.Checkout && !e.Paid { // its payment will be another event
		return out, nil
	}
	out.obstacle = missing
	return out, nil
}

// applyEvent changes an account's ledger and terms in one step.
func (s *Service) applyEvent(ctx context.Context, id mailstore.AccountID, e stripe.Event) (outcome, error) {
	out := outcome{account: id}
	source := "stripe " + string(e.Kind) + " " + e.Object
	err := s.changeLedger(s.Directory.BeginAudit(ctx, id, "account set", source), id, func(b *booking) error {
		plans, err := lookup.ReadRecord[lookup.Plans](s.Lookup, lookup.RecordPlans)
		if err != nil {
			return err
		}
		b.bookEvent(e, plans)
		out.obstacle = b.obstacle
		out.review = b.review
		return nil
	})
	return out, err
}

// booking is a change of a ledger, with what follows from it for the account's terms.
type booking struct {
	*ledger
	terms            *lookup.Terms
	change           provision.TermsChange
	obstacle, review string // see outcome
}

// changeLedger commits an edit of an account's ledger together with its terms.
func (s *Service) changeLedger(ctx context.Context, id mailstore.AccountID, edit func(*booking) error) error {
	return s.Terms.DecideTerms(ctx, id, func(c *commit.AccountChange) (provision.TermsChange, error) {
		// A customer's change of the plan must shorten the undelete time no sooner than a token's.
		b := &booking{terms: &c.Terms, change: provision.TermsChange{ByToken: true}}
		err := commit.EditRecord(c, recordLedger, func(l *ledger) error {
			b.ledger = l
			subscriptions := slices.Clone(l.Subscriptions)
			customers := l.listCustomers()
			if err := edit(b); err != nil {
				return err
			}
			b.deriveTerms(subscriptions, customers)
			return nil
		})
		if err != nil {
			return provision.TermsChange{}, err
		}
		return b.change, commit.EditRecord(c, lookup.RecordStripeIDs, func(ids *lookup.StripeIDs) error {
			*ids = b.listIDs()
			return nil
		})
	})
}

// deriveTerms lets the account's terms follow a change of its subscriptions and customers. Where the
// ledger has not changed, the operator's choices stay, and so does the operator's own customer reference.
func (b *booking) deriveTerms(formerSubscriptions []subscription, formerCustomers []string) {
	if !slices.Equal(b.Subscriptions, formerSubscriptions) {
		b.change.Renews = new(slices.ContainsFunc(b.Subscriptions, subscription.isRenewing))
	}
	customers := b.listCustomers()
	isFromStripe := b.terms.Customer == "" || slices.Contains(customers, b.terms.Customer)
	if isFromStripe && b.change.Customer == "" && !slices.Equal(customers, formerCustomers) && len(customers) > 0 {
		b.change.Customer = customers[len(customers)-1]
	}
}

func (b *booking) bookEvent(e stripe.Event, plans lookup.Plans) {
	switch e.Kind {
	case stripe.Subscription:
		b.bindSubscription(e.Subscription, e.Customer).recordChange(e)
	case stripe.Invoice:
		b.bookInvoice(e, plans)
	case stripe.Checkout:
		b.bookCheckout(e, plans)
	}
}

func (b *booking) bookCheckout(e stripe.Event, plans lookup.Plans) {
	provision.RecordCheckout(b.terms, e.Created, e.Paid)
	if e.Subscription != "" {
		b.bindSubscription(e.Subscription, e.Customer)
		if e.Paid && !b.hasInvoice(e.Subscription) {
			b.obstacle = invoiceMissing
		}
		return
	}
	if !e.Paid || b.skipKnownPayment(e.Object) {
		return
	}
	// The session names no price, so its link stands for plan and period.
	for name, plan := range plans {
		if plan.Sale.PrepaidID == e.PaymentLink && e.PaymentLink != "" {
			b.bookPayment(payment{
				ID:            e.Object,
				Customer:      e.Customer,
				PaymentIntent: e.PaymentIntent,
				Plan:          name,
				Start:         e.Created,
				Created:       e.Created,
				Months:        plan.Sale.PrepaidMonths,
			})
			return
		}
	}
	b.obstacle = fmt.Sprintf("no plan has its Payment Link %q; see altmail plan set --prepaid-id", e.PaymentLink)
}

func (b *booking) bookInvoice(e stripe.Event, plans lookup.Plans) {
	b.bindSubscription(e.Subscription, e.Customer)
	if b.skipKnownPayment(e.Object) {
		return
	}
	p := payment{
		ID:           e.Object,
		Customer:     e.Customer,
		Subscription: e.Subscription,
		Created:      e.Created,
		HasCredit:    e.HasCredit,
	}
	for _, line := range e.Lines {
		plan := plans.FindByPrice(line.Price)
		isLater := line.End.After(p.End) || (line.End.Equal(p.End) && line.Start.After(p.Start))
		if plan != "" && isLater {
			p.Plan = plan
			p.Start = line.Start
			p.End = line.End
		}
	}
	if p.Plan == "" {
		provision.RecordCheckout(b.terms, e.Created, true)
		b.obstacle = fmt.Sprintf("no plan has its price %s; see altmail plan set --stripe-price", e.Lines[0].Price)
		return
	}
	if e.HasMoreLines {
		p.Review = "the event lacks some lines of the invoice; check the account's plan and date"
	}
	for _, line := range e.Lines {
		if line.End.After(p.End) {
			p.Review = fmt.Sprintf("it also pays until %s for the price %s, which no plan had; "+
				"check the account's plan and date", line.End.Format(time.DateOnly), line.Price)
		}
	}
	b.bookPayment(p)
}

// skipKnownPayment reports whether a payment was applied before. The attempt that did so may not have
// asked for its review.
func (b *booking) skipKnownPayment(id string) bool {
	known := b.findPayment(id)
	if known == nil {
		return false
	}
	b.review = known.Review
	return true
}

// bookPayment applies a payment that the ledger lacks.
func (b *booking) bookPayment(p payment) {
	if !p.Start.After(b.Forgotten) {
		b.obstacle = "it is older than the payments that the account remembers, so it may be a copy"
		return
	}
	b.adoptDate(b.terms.PaidUntil)
	if b.isNewest(p) {
		b.change.Plan = p.Plan
	}
	if b.carriesTimeOver(p) {
		p.Review = "the account's new plan also applies to time that was paid for another; check the account's date"
	}
	if b.terms.Closure.By != "" && !b.terms.OpensByPayment() {
		p.Review = "its account is closed; run altmail account reopen, or refund it and cancel the subscription"
	}
	b.addPayment(p)
	b.change.PaidUntil = b.Result.Format(time.DateOnly)
	b.review = p.Review
}

// carriesTimeOver reports whether, with a payment that the ledger lacks, the newest payment would give
// another plan for much more time than it buys. The longer payment may come first or last.
func (b *booking) carriesTimeOver(p payment) bool {
	newest := p
	formerPlan := b.terms.Plan
	formerDate := b.terms.PaidUntil
	if !b.isNewest(p) {
		newest = b.Payments[len(b.Payments)-1]
		formerPlan = p.Plan
		formerDate = p.extendDate(b.computeDate(newest.ID))
	}
	covered := findLater(newest.Start, newest.End).Add(provision.PlanChangeWindow)
	return newest.Plan != formerPlan && formerDate.After(covered)
}
