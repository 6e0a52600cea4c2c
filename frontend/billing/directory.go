package billing

// This file finds accounts by Stripe's ids. The account table is only in memory, so there is no stored
// index that erasure could miss.

import (
	"context"
	"errors"
	"slices"

	"altmail.se/altmail/frontend/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

func (l *ledger) listIDs() lookup.StripeIDs {
	ids := lookup.StripeIDs{Customers: slices.Compact(slices.Sorted(slices.Values(l.listCustomers())))}
	for _, s := range l.Subscriptions {
		ids.Subscriptions = append(ids.Subscriptions, s.ID)
	}
	for _, p := range l.Payments {
		if p.PaymentIntent != "" {
			ids.PaymentIntents = append(ids.PaymentIntents, p.PaymentIntent)
		}
	}
	return ids
}

// findHolders returns the accounts whose stored record has one of Stripe's ids in a given list. The table
// leaves out damaged records. The events of their accounts then wait, and the operator sees them.
func (s *Service) findHolders(
	ctx context.Context, id string, list func(lookup.StripeIDs) []string,
) ([]mailstore.AccountID, error) {
	candidates, err := s.Lookup.FindReference(ctx, id)
	if err != nil {
		return nil, err
	}
	var holders []mailstore.AccountID
	for _, account := range candidates {
		ids, err := lookup.PeekAccountRecord[lookup.StripeIDs](s.Lookup, account, lookup.RecordStripeIDs)
		if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
			return nil, err
		}
		if slices.Contains(list(ids), id) {
			holders = append(holders, account)
		}
	}
	return holders, nil
}

// findOwner returns the account to which a subscription is bound, or 0.
func (s *Service) findOwner(ctx context.Context, subscription string) (mailstore.AccountID, error) {
	owners, err := s.findHolders(ctx, subscription, func(ids lookup.StripeIDs) []string { return ids.Subscriptions })
	if err != nil || len(owners) == 0 {
		return 0, err
	}
	return owners[0], nil
}

// findCustomer returns the account with a customer reference, or 0 if there is not exactly one.
func (s *Service) findCustomer(ctx context.Context, customer string) (mailstore.AccountID, error) {
	accounts, err := s.Lookup.FindCustomer(ctx, customer)
	if err != nil || len(accounts) != 1 {
		return 0, err
	}
	return accounts[0], nil
}

// errClaimed is the obstacle of an event that would give a subscription to a second account.
var errClaimed = errors.New("its subscription belongs to another account")

// chooseAccount returns the account to which an item is to be applied, or 0, or errClaimed. That is the
// item's own account, unless that is erased and the operator has given its subscription to another.
func (s *Service) chooseAccount(ctx context.Context, item Item) (mailstore.AccountID, error) {
	if item.Account == 0 {
		return s.findSubscriber(ctx, item.Event)
	}
	if item.Event.Subscription == "" {
		return item.Account, nil
	}
	owner, err := s.findOwner(ctx, item.Event.Subscription)
	if err != nil {
		return 0, err
	}
	if owner == 0 || owner == item.Account {
		return item.Account, nil
	}
	info, err := s.Lookup.AccountByID(item.Account)
	if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
		return 0, err
	}
	if err != nil || info.Status == lookup.Closing || info.Status == lookup.Closed {
		return owner, nil
	}
	return 0, errClaimed
}

// findSubscriber returns the account of an event's subscription, or 0. An account of which Stripe has
// reported nothing yet is also found by its customer reference, which the operator has set.
func (s *Service) findSubscriber(ctx context.Context, e stripe.Event) (mailstore.AccountID, error) {
	if e.Subscription == "" {
		return 0, nil
	}
	owner, err := s.findOwner(ctx, e.Subscription)
	if err != nil || owner != 0 {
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
	payers, err := s.findHolders(ctx, e.PaymentIntent, func(ids lookup.StripeIDs) []string { return ids.PaymentIntents })
	if err != nil {
		return 0, err
	}
	if len(payers) > 0 {
		return payers[0], nil
	}
	customers, err := s.findHolders(ctx, e.Customer, func(ids lookup.StripeIDs) []string { return ids.Customers })
	if err != nil {
		return 0, err
	}
	switch len(customers) {
	case 0:
		return s.findCustomer(ctx, e.Customer)
	case 1:
		return customers[0], nil
	}
	return 0, nil
}
