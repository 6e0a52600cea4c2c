package billing

import (
	"errors"
	"slices"

	"altmail.se/altmail/frontend/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// recordIDs names the account's record that holds its ledgerIDs. Frozen.
const recordIDs = "stripe/ids"

// ledgerIDs repeats those ids of a ledger by which events name its account. It is a small fraction of the
// ledger, and so can be read for all accounts. The JSON is frozen.
type ledgerIDs struct {
	Subscriptions  []string `json:"subscriptions,omitempty"`
	Customers      []string `json:"customers,omitempty"`
	PaymentIntents []string `json:"payment_intents,omitempty"`
}

func (l *ledger) listIDs() ledgerIDs {
	ids := ledgerIDs{Customers: slices.Compact(slices.Sorted(slices.Values(l.listCustomers())))}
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

// directory finds accounts by Stripe's ids. It reads those of all accounts at the first question, like
// the sweep that follows each change of an account. So there is no index that erasure could miss.
type directory struct {
	*Service
	ids            map[mailstore.AccountID]ledgerIDs
	bySubscription map[string]mailstore.AccountID
	byReference    map[string][]mailstore.AccountID // by lookup.Terms.Customer
}

// readIDs leaves out damaged records. The events of their accounts then wait, and the operator sees them.
func (d *directory) readIDs() error {
	if d.ids != nil {
		return nil
	}
	all, err := lookup.ListAccountRecords[ledgerIDs](d.Lookup, recordIDs)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return err
	}
	d.ids = all
	d.bySubscription = map[string]mailstore.AccountID{}
	for account, ids := range all {
		for _, subscription := range ids.Subscriptions {
			d.bySubscription[subscription] = account
		}
	}
	return nil
}

// findCustomer returns the account with a customer reference, or 0 if there is not exactly one.
func (d *directory) findCustomer(customer string) (mailstore.AccountID, error) {
	if customer == "" {
		return 0, nil
	}
	if d.byReference == nil {
		all, err := d.Lookup.ListTerms()
		if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
			return 0, err
		}
		d.byReference = map[string][]mailstore.AccountID{}
		for id, t := range all {
			d.byReference[t.Customer] = append(d.byReference[t.Customer], id)
		}
	}
	if len(d.byReference[customer]) != 1 {
		return 0, nil
	}
	return d.byReference[customer][0], nil
}

// errClaimed is the obstacle of an event that would give a subscription to a second account.
var errClaimed = errors.New("its subscription belongs to another account")

// chooseAccount returns the account to which an item is to be applied, or 0, or errClaimed. That is the
// item's own account, unless that is erased and the operator has given its subscription to another.
func (d *directory) chooseAccount(item Item) (mailstore.AccountID, error) {
	if item.Account == 0 {
		return d.findSubscriber(item.Event)
	}
	if item.Event.Subscription == "" {
		return item.Account, nil
	}
	if err := d.readIDs(); err != nil {
		return 0, err
	}
	owner, ok := d.bySubscription[item.Event.Subscription]
	if !ok || owner == item.Account {
		return item.Account, nil
	}
	info, err := d.Lookup.AccountByID(item.Account)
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
func (d *directory) findSubscriber(e stripe.Event) (mailstore.AccountID, error) {
	if e.Subscription == "" {
		return 0, nil
	}
	if err := d.readIDs(); err != nil {
		return 0, err
	}
	if id, ok := d.bySubscription[e.Subscription]; ok {
		return id, nil
	}
	id, err := d.findCustomer(e.Customer)
	if err != nil {
		return 0, err
	}
	if _, isKnown := d.ids[id]; isKnown {
		return 0, nil
	}
	return id, nil
}

// findPayer returns the account whose payment a refund or dispute is about, or 0. Only a prepaid period
// is known by its payment intent, and a dispute names no customer.
func (d *directory) findPayer(e stripe.Event) (mailstore.AccountID, error) {
	if err := d.readIDs(); err != nil {
		return 0, err
	}
	var customers []mailstore.AccountID
	for account, ids := range d.ids {
		if slices.Contains(ids.PaymentIntents, e.PaymentIntent) {
			return account, nil
		}
		if slices.Contains(ids.Customers, e.Customer) {
			customers = append(customers, account)
		}
	}
	switch len(customers) {
	case 0:
		return d.findCustomer(e.Customer)
	case 1:
		return customers[0], nil
	}
	return 0, nil
}
