package billing

import (
	"context"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/frontend/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Customer is somebody who paid through Stripe before altmail took its events.
type Customer struct {
	Address   string // of an existing account
	Plan      string
	PaidUntil string // the last paid day, as 2027-01-31
	// Customer and Subscription are Stripe's ids. Both are empty for somebody who has prepaid.
	Customer, Subscription string
	// Canceled means that the subscription ends with its period.
	Canceled bool
}

// ImportCustomer sets an account's plan and date and binds its subscription, in one step. It then
// applies the events that have waited for that. Once Stripe has reported a payment for the account, it
// leaves plan and date as they are and returns a note, so an import can be repeated.
func (s *Service) ImportCustomer(ctx context.Context, c Customer) (notes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := c.checkFields(); err != nil {
		return nil, err
	}
	account, err := s.Directory.Find(ctx, c.Address)
	if err != nil {
		return nil, err
	}
	if c.Subscription != "" {
		if err := s.checkUnclaimed(ctx, c.Subscription, account.ID); err != nil {
			return nil, err
		}
	}
	err = s.changeLedger(ctx, account.ID, func(b *booking) error {
		notes = nil
		if b.terms.IsPending() {
			return mailstore.NewError(mailstore.ErrExists,
				"%s comes from the sign-up form, and may be a stranger's; see Import existing customers in docs/billing.md",
				c.Address)
		}
		if c.Subscription != "" {
			b.importSubscription(c)
		}
		if len(b.Payments) > 0 {
			notes = []string{c.Address + " keeps its plan and date, because Stripe has reported a payment"}
			return nil
		}
		b.change.Plan = c.Plan
		b.change.PaidUntil = c.PaidUntil
		if b.terms.Customer == "" {
			b.change.Customer = c.Customer
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return notes, s.retrySubscription(ctx, c.Subscription)
}

// importSubscription binds a customer's subscription. What an event has said about it is newer.
func (b *booking) importSubscription(c Customer) {
	sub := b.bindSubscription(c.Subscription, c.Customer)
	if sub.Changed.IsZero() {
		sub.Stopped = c.Canceled
	}
}

func (c Customer) checkFields() error {
	if _, err := time.Parse(time.DateOnly, c.PaidUntil); err != nil || c.Plan == "" || c.Plan == provision.None {
		return mailstore.NewError(mailstore.ErrBadName, "a customer needs a plan, and a last paid day such as 2027-01-31")
	}
	for prefix, id := range map[string]string{"cus_": c.Customer, "sub_": c.Subscription} {
		if id != "" && (!stripe.IsID(id) || !strings.HasPrefix(id, prefix)) {
			return mailstore.NewError(mailstore.ErrBadName, "%.40q is not an id of Stripe that begins with %s", id, prefix)
		}
	}
	if c.Canceled && c.Subscription == "" {
		return mailstore.NewError(mailstore.ErrBadName, "only a subscription can be canceled")
	}
	return nil
}

// ListSubscriptions returns the ids of an account's subscriptions that have not ended, from this node's state.
func ListSubscriptions(a *lookup.Account) ([]string, error) {
	l, _, err := lookup.ReadAccountRecord[ledger](a, recordLedger)
	if err != nil {
		return nil, err
	}
	var ids []string
	for _, sub := range l.Subscriptions {
		if !sub.Ended {
			ids = append(ids, sub.ID)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// DescribeLedger returns all that is stored about an account's payments, for its export.
func DescribeLedger(a *lookup.Account) (any, error) {
	l, _, err := lookup.ReadAccountRecord[ledger](a, recordLedger)
	if err != nil {
		return nil, err
	}
	for i := range l.Payments {
		l.Payments[i].Review = "" // it is advice for the operator
	}
	return ledger{Subscriptions: l.Subscriptions, Payments: l.Payments}, nil
}
