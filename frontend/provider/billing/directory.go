package billing

// This file finds accounts by Stripe's ids. The account table is only in memory, so there is no stored
// index that erasure could miss.

import (
	"cmp"
	"context"
	"errors"

	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// resolveReference sets the account that a new item's checkout names. If that is gone although its user
// has paid, a new account takes its place.
func (s *Service) resolveReference(ctx context.Context, item *Item) error {
	e := item.Event
	id, address, err := s.Lookup.ResolvePaymentReference(e.Reference)
	item.Account = id
	if err != nil || address == "" {
		return err
	}
	info, err := s.Lookup.AccountByID(id)
	isLost := errors.Is(err, mailstore.ErrNoAccount)
	if err != nil && !isLost {
		return err
	}
	// A pending account expires while the webhook fails. An account that was in use leaves a reservation,
	// which keeps a copy of its event from bringing its address back.
	mayHaveExpired := info.Status == lookup.Closed && s.Now().Sub(e.Created) < s.Settings.ReadPolicy().Reservation
	if !isLost && !mayHaveExpired {
		return nil
	}
	owner, err := s.findOwner(ctx, e)
	if err != nil || owner != 0 {
		return err
	}
	replacement, err := s.SignUps.ReplaceLostAccount(ctx, id, address)
	if err != nil {
		return err
	}
	if replacement != 0 {
		item.Account = replacement
	} else if isLost {
		item.Address = address
	}
	return nil
}

// findOwner returns the account that has an event's subscription or prepaid period, or 0.
func (s *Service) findOwner(ctx context.Context, e stripe.Event) (mailstore.AccountID, error) {
	return s.Lookup.FindPayee(ctx, cmp.Or(e.Subscription, e.PaymentIntent))
}

// findCustomer returns the account with a customer reference, or 0 if there is not exactly one.
func (s *Service) findCustomer(ctx context.Context, customer string) (mailstore.AccountID, error) {
	accounts, err := s.Lookup.FindCustomer(ctx, customer)
	if err != nil || len(accounts) != 1 {
		return 0, err
	}
	return accounts[0], nil
}

// errSubscriptionTaken is the obstacle of an event that would give a subscription to a second account.
var errSubscriptionTaken = errors.New("its subscription belongs to another account")

// chooseAccount returns the account to which an item is to be applied, or 0, or errSubscriptionTaken. That is the
// item's own account, unless that is erased and the operator has given its subscription to another.
func (s *Service) chooseAccount(ctx context.Context, item Item) (mailstore.AccountID, error) {
	if item.Account == 0 {
		return s.findSubscriber(ctx, item.Event)
	}
	owner, err := s.findOwner(ctx, item.Event)
	if err != nil {
		return 0, err
	}
	if owner == 0 || owner == item.Account {
		return item.Account, nil
	}
	if item.Event.Subscription == "" { // it is the copy of a prepaid period that the operator has given away
		return owner, nil
	}
	info, err := s.Lookup.AccountByID(item.Account)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return 0, err
	}
	if err != nil || info.Status == lookup.Closing || info.Status == lookup.Closed {
		return owner, nil
	}
	return 0, errSubscriptionTaken
}

// findSubscriber returns the account of an event's subscription, or 0. An account of which Stripe has
// reported nothing yet is also found by its customer reference, which the operator has set.
func (s *Service) findSubscriber(ctx context.Context, e stripe.Event) (mailstore.AccountID, error) {
	owner, err := s.findOwner(ctx, e)
	if err != nil || owner != 0 || e.Subscription == "" {
		return owner, err
	}
	id, err := s.findCustomer(ctx, e.Customer)
	if err != nil || id == 0 {
		return 0, err
	}
	known, err := lookup.PeekAccountRecord[*lookup.StripeIDs](s.Lookup, id, lookup.RecordStripeIDs)
	if err != nil || known != nil {
		return 0, err
	}
	return id, nil
}

// findPayer returns the account whose payment a refund or dispute is about, or 0. Only a prepaid period
// is known by its payment intent, and a dispute names no customer.
func (s *Service) findPayer(ctx context.Context, e stripe.Event) (mailstore.AccountID, error) {
	owner, err := s.findOwner(ctx, e)
	if err != nil || owner != 0 {
		return owner, err
	}
	return s.findCustomer(ctx, e.Customer)
}
