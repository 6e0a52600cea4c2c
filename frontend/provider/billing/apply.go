package billing

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// invoiceMissing is the obstacle of a subscription's checkout, which names no plan and no date.
const invoiceMissing = "no invoice of its subscription is applied; the endpoint must also get the event invoice.paid"

// accountLost is the obstacle of a payment for the replacement of a lost account.
const accountLost = "its account was lost, in a restore or before this event came; " +
	"the address is kept and its mail is deferred until you run altmail billing apply"

// paidBeforeCorrection is the review of a payment that the operator may have recorded by hand.
const paidBeforeCorrection = "it may have been paid before you last set the account's date or plan; " +
	"check those with altmail billing show"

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
	if errors.Is(err, errSubscriptionTaken) {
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
	if item.Address != "" {
		out.obstacle = "its account was lost in a restore, and that address is no longer free"
	}
	return out, nil
}

// applyEvent changes an account's ledger and terms in one step.
func (s *Service) applyEvent(ctx context.Context, id mailstore.AccountID, e stripe.Event) (outcome, error) {
	out := outcome{account: id}
	source := "stripe " + string(e.Kind) + " " + e.Object
	ctx = s.Directory.BeginAudit(ctx, id, "account set", source)
	_, err := s.Terms.ChangeLedger(ctx, id, func(change *provision.Booking) error {
		b := booking{Booking: change}
		b.bookEvent(e)
		out.obstacle = b.obstacle
		out.review = b.review
		return nil
	})
	return out, err
}

// booking is the change of a ledger by one event.
type booking struct {
	*provision.Booking
	obstacle, review string // see outcome
}

// bindSubscription returns the ledger's subscription of an event, which it adds if that is new.
func bindSubscription(b *provision.Booking, e stripe.Event) *ledger.Subscription {
	s := ledger.Subscription{ID: e.Subscription, Customer: e.Customer}
	if e.Kind == stripe.Checkout {
		s.Ordered = e.Created
	}
	if e.Kind == stripe.Subscription { // it is older than the ledger, and only the account's date says how far it is paid
		s.Billed = lookup.FindDay(b.Terms.PaidUntil)
	}
	return b.BindSubscription(s)
}

func (b *booking) bookEvent(e stripe.Event) {
	switch e.Kind {
	case stripe.Subscription:
		bindSubscription(b.Booking, e).RecordChange(e)
	case stripe.Invoice:
		b.bookInvoice(e)
	case stripe.Checkout:
		b.bookCheckout(e)
	}
	if b.obstacle != "" {
		provision.RecordCheckout(b.Terms, e.Created, true)
	}
	if b.obstacle == invoiceMissing && b.Terms.Closure.Lost {
		b.obstacle = accountLost
	}
}

func (b *booking) bookCheckout(e stripe.Event) {
	provision.RecordCheckout(b.Terms, e.Created, e.Paid)
	if e.Subscription != "" {
		bindSubscription(b.Booking, e)
		if e.Paid && !b.HasInvoice(e.Subscription) {
			b.obstacle = invoiceMissing
		}
		return
	}
	if !e.Paid || b.skipKnownPayment(e.Object) {
		return
	}
	// The session names no price, so its link stands for plan and period.
	for name, plan := range b.Plans {
		if plan.Sale.PrepaidID == e.PaymentLink && e.PaymentLink != "" {
			b.bookPayment(ledger.Payment{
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

func (b *booking) bookInvoice(e stripe.Event) {
	bindSubscription(b.Booking, e)
	if b.skipKnownPayment(e.Object) {
		return
	}
	p := ledger.Payment{
		ID:            e.Object,
		Customer:      e.Customer,
		Subscription:  e.Subscription,
		PaymentIntent: e.PaymentIntent,
		Created:       e.Created,
		HasCredit:     e.HasCredit,
	}
	for _, line := range e.Lines {
		plan := b.Plans.FindByPrice(line.Price)
		isLater := line.End.After(p.End) || (line.End.Equal(p.End) && line.Start.After(p.Start))
		if plan != "" && isLater {
			p.Plan = plan
			p.Start = line.Start
			p.End = line.End
		}
	}
	if p.Plan == "" {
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
	known := b.FindPayment(id)
	if known == nil {
		return false
	}
	// After keepItems, nothing shows any longer that the operator has dismissed it.
	if !known.Refunded && b.Now.Sub(known.Created) < keepItems {
		b.review = known.Review
	}
	return true
}

// bookPayment applies a payment that the ledger lacks.
func (b *booking) bookPayment(p ledger.Payment) {
	if b.Terms.Closure.Lost {
		b.obstacle = accountLost
		return
	}
	if p.Months > 0 && b.IsCorrectedSince(p.Start) {
		p.Review = paidBeforeCorrection
	}
	if b.Terms.Closure.By != "" && !b.Terms.OpensByPayment() {
		p.Review = "its account is closed; run altmail account reopen, or refund it and cancel the subscription"
	}
	if err := b.AddPayment(p, b.Plans); err != nil {
		b.obstacle = err.Error()
		return
	}
	b.review = p.Review
	if added := b.FindPayment(p.ID); added != nil && p.Review == "" && b.IsGuessed(*added) {
		added.Review = paidBeforeCorrection
		b.review = added.Review
	}
}
