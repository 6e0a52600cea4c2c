package billing

import (
	"context"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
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
// only adds a later period of the subscription, so an import can be repeated. A later date without a
// subscription is then mailstore.ErrExists.
func (s *Service) ImportCustomer(ctx context.Context, c Customer) (notes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	date, err := provision.ParsePaidUntil(c.PaidUntil)
	paidUntil := lookup.FindDay(date)
	if err != nil || paidUntil == 0 || c.Plan == "" || c.Plan == provision.None {
		return nil, mailstore.NewError(mailstore.ErrBadName, "a customer needs a plan, and a last paid day such as 2027-01-31")
	}
	if err := c.checkIDs(); err != nil {
		return nil, err
	}
	account, err := s.Directory.Find(ctx, c.Address)
	if err != nil {
		return nil, err
	}
	if c.Subscription != "" {
		if err := s.checkSubscriptionFree(ctx, c.Subscription, account.ID); err != nil {
			return nil, err
		}
	}
	_, err = s.Terms.ChangeLedger(ctx, account.ID, func(b *provision.Booking) (err error) {
		notes = nil
		if b.Terms.IsPending() {
			return mailstore.NewError(mailstore.ErrExists,
				"%s comes from the sign-up form, and may be a stranger's; see Import existing customers in docs/billing.md",
				c.Address)
		}
		if len(b.Payments) == 0 {
			notes, err = c.setTerms(b, paidUntil)
		} else {
			notes, err = c.addLaterPeriod(b, paidUntil)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return notes, s.retrySubscription(ctx, c.Subscription)
}

// setTerms imports a customer for whom Stripe has reported no payment. An old file must undo nothing, so
// it sets no date that is earlier than the account's, or that the account has had before.
func (c Customer) setTerms(b *provision.Booking, paidUntil lookup.Day) (notes []string, err error) {
	change := provision.TermsChange{ByToken: true}
	if b.Terms.Customer == "" {
		change.Customer = c.Customer
	}
	if c.Subscription != "" {
		subscription := c.bindSubscription(b, paidUntil)
		subscription.Billed = max(subscription.Billed, paidUntil)
	}
	has := lookup.FindDay(b.Terms.PaidUntil)
	hadDate := func(former ledger.Correction) bool { return !former.Adopted && former.PaidUntil == paidUntil }
	if paidUntil >= has && !slices.ContainsFunc(b.Corrections, hadDate) {
		change.Plan = c.Plan
		change.PaidUntil = c.PaidUntil
	} else if paidUntil != has || c.Plan != b.Terms.Plan {
		notes = []string{"! " + c.Address + " keeps its plan and date, which seem to be newer; to change them, use altmail account set"}
	}
	return notes, b.CorrectTerms(change)
}

// addLaterPeriod imports a customer for whom Stripe has reported a payment.
func (c Customer) addLaterPeriod(b *provision.Booking, paidUntil lookup.Day) (notes []string, err error) {
	unchanged := []string{c.Address + " keeps its plan and date, because Stripe has reported a payment"}
	has := lookup.FindDay(b.Terms.PaidUntil)
	if c.Subscription == "" && paidUntil > has {
		return nil, mailstore.NewError(mailstore.ErrExists,
			"the payments of %[1]s last only until %[2]s; if this date is right, run: altmail account set %[1]s --paid-until %[3]s",
			c.Address, has, c.PaidUntil)
	}
	if c.Subscription == "" {
		return unchanged, nil
	}
	if _, exists := b.Plans[c.Plan]; !exists {
		return nil, mailstore.NewError(mailstore.ErrBadName, "there is no plan %.50q; see altmail plan list", c.Plan)
	}
	subscription := c.bindSubscription(b, paidUntil)
	if b.FindPeriodEnd(*subscription) == 0 { // the line does not say when it began
		subscription.Billed = min(paidUntil, has+1)
	}
	if paidUntil <= b.FindPeriodEnd(*subscription) {
		return unchanged, nil
	}
	return nil, importPeriod(b, *subscription, c.Plan, stripe.Line{End: paidUntil.FindStart()})
}

// bindSubscription binds a customer's subscription. What an event has said about it is newer, unless
// the customer has a later period.
func (c Customer) bindSubscription(b *provision.Booking, paidUntil lookup.Day) *ledger.Subscription {
	s := b.BindSubscription(ledger.Subscription{ID: c.Subscription, Customer: c.Customer})
	known := b.FindPeriodEnd(*s)
	if (s.Changed.IsZero() && paidUntil >= known) || (paidUntil > known && lookup.FindDay(s.Changed) < known) {
		s.Stopped = c.Canceled
	}
	return s
}

func (c Customer) checkIDs() error {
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
	l, _, err := lookup.ReadAccountRecord[ledger.Ledger](a, ledger.Record)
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
	l, _, err := lookup.ReadAccountRecord[ledger.Ledger](a, ledger.Record)
	if err != nil {
		return nil, err
	}
	for i := range l.Payments {
		l.Payments[i].Review = "" // it is advice for the operator
	}
	return ledger.Ledger{Subscriptions: l.Subscriptions, Payments: l.Payments, Corrections: l.Corrections}, nil
}
