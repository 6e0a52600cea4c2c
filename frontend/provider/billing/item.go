package billing

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// itemPrefix begins the names of the cluster's records that hold the items. Frozen.
	itemPrefix = "billing/items/"
	// itemRecords is their number. Each holds about 600 items; with more, Stripe is asked to repeat. Frozen.
	itemRecords = 16
	// keepItems is how long an item lasts that needs nobody. Stripe can repeat an event for 30 days.
	keepItems = 35 * 24 * time.Hour
)

// State is how far an Item is. The values are stored.
type State string

// These are the states of an Item.
const (
	Waiting   State = "waiting"   // it is not applied, or for a refund or dispute not mailed
	Review    State = "review"    // it is applied or mailed, and the operator should look at it
	Dismissed State = "dismissed" // it is done with, and kept only so that a late copy changes nothing
)

// Item is an event that is not done with. The JSON is frozen.
type Item struct {
	Event    stripe.Event        `json:"event"`
	State    State               `json:"state"`
	Account  mailstore.AccountID `json:"account,omitempty,string"` // or 0 if it is unknown
	Received time.Time           `json:"received"`                 // or dismissed
	Reason   string              `json:"reason,omitempty"`         // for the operator; it names no address
	// Address is that of a lost account which could not be replaced.
	Address string `json:"address,omitempty"`
	// Payment is the id of the payment that a refund or dispute is probably about.
	Payment string `json:"payment,omitempty"`
}

func (i *Item) markDismissed(now time.Time) {
	i.State = Dismissed
	i.Received = now.UTC().Truncate(time.Second)
	i.Address = ""
}

// ID returns the id by which the operator names the item, and finds it in Stripe's dashboard.
func (i Item) ID() string { return identifyEvent(i.Event) }

// identifyEvent returns the id that an event shares with its copies. Several events can report one
// payment, so that is named by its invoice or session.
func identifyEvent(e stripe.Event) string {
	if e.Kind == stripe.Invoice || (e.Kind == stripe.Checkout && e.Paid) {
		return e.Object
	}
	return e.ID
}

// isReturn reports whether the event is about money that went back to the payer.
func (i Item) isReturn() bool { return i.Event.Kind == stripe.Refund || i.Event.Kind == stripe.Dispute }

// isPayment reports whether the event may be about money that the provider got.
func (i Item) isPayment() bool {
	e := i.Event
	return e.Kind == stripe.Invoice || e.Kind == stripe.Unreadable || (e.Kind == stripe.Checkout && e.Paid)
}

// isPrepayment reports whether the event is the payment of a prepaid period.
func (i Item) isPrepayment() bool {
	return i.Event.Kind == stripe.Checkout && i.Event.Paid && i.Event.Subscription == ""
}

// hasExpired reports whether the item is to be removed. A payment stays until it is applied or dismissed.
func (i Item) hasExpired(now time.Time) bool {
	needsOperator := i.isPayment() || (i.isReturn() && i.State == Waiting)
	if needsOperator && i.State != Dismissed {
		return false
	}
	return now.Sub(i.Received) > keepItems
}

func nameItemRecord(id string) string {
	sum := sha256.Sum256([]byte(id))
	return fmt.Sprintf("%s%02d", itemPrefix, sum[0]%itemRecords)
}

// listItems returns all items as this node knows them, the oldest first.
func (s *Service) listItems() ([]Item, error) {
	var all []Item
	err := lookup.ScanRecords(s.Lookup, itemPrefix, func(items []Item) { all = append(all, items...) })
	if err != nil {
		return nil, fmt.Errorf("read Stripe's waiting events: %w", err)
	}
	slices.SortFunc(all, func(a, b Item) int {
		return cmp.Or(a.Received.Compare(b.Received), strings.Compare(a.ID(), b.ID()))
	})
	return all, nil
}

// readItem returns an item as this node knows it.
func (s *Service) readItem(id string) (item Item, found bool, err error) {
	items, err := lookup.ReadRecord[[]Item](s.Lookup, nameItemRecord(id))
	if err != nil {
		return Item{}, false, fmt.Errorf("read Stripe's waiting events: %w", err)
	}
	i := slices.IndexFunc(items, func(item Item) bool { return item.ID() == id })
	if i < 0 {
		return Item{}, false, nil
	}
	return items[i], true, nil
}

// changeItem commits an edit of an item. The zero Item stands for none, before and after the edit.
func (s *Service) changeItem(ctx context.Context, id string, edit func(*Item) error) error {
	return commit.ChangeRecord(ctx, s.Commit, nameItemRecord(id), func(items *[]Item) error {
		i := slices.IndexFunc(*items, func(item Item) bool { return item.ID() == id })
		if i < 0 {
			i = len(*items)
			*items = append(*items, Item{})
		}
		if err := edit(&(*items)[i]); err != nil {
			return err
		}
		*items = slices.DeleteFunc(*items, func(item Item) bool { return item.State == "" })
		if len(*items) == 0 {
			*items = nil
		}
		return nil
	})
}

// storeItem adds an item, or updates one that is waiting. It undoes no decision of the operator.
func (s *Service) storeItem(ctx context.Context, item Item) error {
	known, _, err := s.readItem(item.ID())
	if err != nil || reflect.DeepEqual(known, item) {
		return err
	}
	return s.changeItem(ctx, item.ID(), func(stored *Item) error {
		if stored.State == "" || stored.State == Waiting {
			account := cmp.Or(stored.Account, item.Account)
			*stored = item
			stored.Account = account
		}
		return nil
	})
}

// removeItem removes an item, if it is stored and still has the same state.
func (s *Service) removeItem(ctx context.Context, item Item) error {
	_, found, err := s.readItem(item.ID())
	if err != nil || !found {
		return err
	}
	return s.changeItem(ctx, item.ID(), func(stored *Item) error {
		if stored.State == item.State {
			*stored = Item{}
		}
		return nil
	})
}

func newNoItemError(id string) error {
	return mailstore.NewError(mailstore.ErrBadName, "no event with the id %.300q is listed; see altmail billing status", id)
}

// DismissItem ends the attempts and warnings for an item or a Doubt. A repeated call changes nothing.
func (s *Service) DismissItem(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	subscriber, err := s.Lookup.FindPayee(ctx, id)
	if err != nil {
		return err
	}
	if subscriber != 0 {
		return s.dismissSubscription(ctx, subscriber, id)
	}
	var dismissed Item
	err = s.changeItem(ctx, id, func(item *Item) error {
		if item.State == "" {
			return newNoItemError(id)
		}
		if item.State != Dismissed {
			item.markDismissed(s.Now())
		}
		dismissed = *item
		return nil
	})
	if err != nil || dismissed.Reason != accountLost {
		return err
	}
	return s.SignUps.ExpireReplacement(ctx, dismissed.Account)
}

// AssignItem applies a waiting payment to the account of an address, and with it the payment's
// subscription. If something else still keeps it from being applied, it returns mailstore.ErrNotPermitted.
func (s *Service) AssignItem(ctx context.Context, id, address string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	account, err := s.Directory.Find(ctx, address)
	if err != nil {
		return err
	}
	var assigned Item
	err = s.changeItem(ctx, id, func(item *Item) error {
		if item.State == "" {
			return newNoItemError(id)
		}
		if item.State != Waiting || !item.isPayment() || item.Event.Kind == stripe.Unreadable {
			return mailstore.NewError(mailstore.ErrNotPermitted, "%s is not a readable payment that waits", id)
		}
		if err := s.checkSubscriptionFree(ctx, item.Event.Subscription, account.ID); err != nil {
			return err
		}
		item.Account = account.ID
		item.Address = ""
		assigned = *item
		return nil
	})
	if err != nil {
		return err
	}
	err = s.Commit.ChangeTerms(ctx, account.ID, func(t *lookup.Terms) error {
		t.Closure.Lost = false
		return nil
	})
	if err != nil {
		return err
	}
	if err := s.advanceItem(ctx, assigned); err != nil {
		return err
	}
	if err := s.retrySubscription(ctx, assigned.Event.Subscription); err != nil {
		return err
	}
	left, _, err := s.readItem(id)
	if err != nil || left.State != Waiting {
		return err
	}
	return mailstore.NewError(mailstore.ErrNotPermitted,
		"%s now belongs to %s, but still waits: %s", id, address, left.Reason)
}

// checkSubscriptionFree returns mailstore.ErrExists if a subscription belongs to another account than id.
func (s *Service) checkSubscriptionFree(ctx context.Context, subscription string, id mailstore.AccountID) error {
	owner, err := s.Lookup.FindPayee(ctx, subscription)
	if err != nil {
		return err
	}
	if owner != 0 && owner != id {
		return mailstore.NewError(mailstore.ErrExists,
			"the subscription %s belongs to %s", subscription, s.Lookup.NameAccount(owner))
	}
	return nil
}
