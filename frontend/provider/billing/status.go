package billing

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// patience is how long a payment may wait for another event before cluster status warns. The first
	// invoice of a subscription often comes a second before the checkout that names its account.
	patience = 10 * time.Minute
	// maxNamed bounds the ids in one line of cluster status.
	maxNamed = 3
)

// Status describes a cluster's billing for the operator.
type Status struct {
	Secrets int // 0 means that billing is off
	// SignUpObstacle says why strangers cannot sign up, or is empty.
	SignUpObstacle string
	// Items are those that the operator may have to act on, the oldest first.
	Items []Item
	// Doubts are those of at most 1,000 accounts. Figures counts all.
	Doubts []Doubt
	Figures
	// AwaitsSecret means that the webhook takes no event since a restore.
	AwaitsSecret bool
}

// Figures describe the business.
type Figures struct {
	lookup.CustomerCounts
	// Overdue counts the accounts whose renewal has been awaited for some days.
	Overdue int
	// LastEvent is when the webhook last took an event, exact to a minute, or zero.
	LastEvent time.Time
	// StepsHeld means that no account takes a step of non-payment; see Service.WatchSilence.
	StepsHeld bool

	latestOverdue lookup.Day
}

// ReadFigures returns the figures from this node's state. It reads no account.
func (s *Service) ReadFigures(ctx context.Context) (Figures, error) {
	today := s.findToday()
	counts, err := s.Lookup.CountCustomers(ctx, today)
	if err != nil {
		return Figures{}, err
	}
	last, err := s.readLastEvent()
	if err != nil {
		return Figures{}, err
	}
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return Figures{}, err
	}
	out := Figures{CustomerCounts: counts, LastEvent: last, StepsHeld: now.StripeSilent}
	for due, accounts := range counts.Awaited {
		if due <= today-overdueDays {
			out.Overdue += accounts
			out.latestOverdue = max(out.latestOverdue, due)
		}
	}
	return out, nil
}

// ReadStatus returns the status of billing.
func (s *Service) ReadStatus(ctx context.Context) (Status, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return Status{}, err
	}
	hook, err := s.readEndpoint()
	if err != nil {
		return Status{}, err
	}
	obstacle, err := s.SignUps.FindSignUpObstacle()
	if err != nil {
		return Status{}, err
	}
	items, err := s.listOpenItems()
	if err != nil {
		return Status{}, err
	}
	figures, err := s.ReadFigures(ctx)
	if err != nil {
		return Status{}, err
	}
	doubts, err := s.listDoubts(ctx)
	if err != nil {
		return Status{}, err
	}
	closed := s.checkSecretsCurrent()
	if closed != nil && !errors.Is(closed, mailstore.ErrLoginsClosed) {
		return Status{}, closed
	}
	return Status{
		Secrets:        len(hook.Secrets),
		SignUpObstacle: obstacle,
		Items:          items,
		Doubts:         doubts,
		Figures:        figures,
		AwaitsSecret:   closed != nil && len(hook.Secrets) > 0,
	}, nil
}

// listOpenItems returns the items about money that are not dismissed, as this node knows them.
func (s *Service) listOpenItems() ([]Item, error) {
	items, err := s.listItems()
	if err != nil {
		return nil, err
	}
	isQuiet := func(i Item) bool { return i.State == Dismissed || (!i.isPayment() && !i.isReturn()) }
	return slices.DeleteFunc(items, isQuiet), nil
}

// SummarizeBilling returns the lines of cluster status about billing, from this node's state. Notes
// describe the usual course, and warnings need the operator.
func (s *Service) SummarizeBilling(ctx context.Context) []condition.Condition {
	payments, paymentsErr := s.describeBilling()
	subscriptions, subscriptionsErr := s.describeSubscriptions(ctx)
	out := slices.Concat(payments, subscriptions)
	if err := errors.Join(paymentsErr, subscriptionsErr); err != nil {
		return append(out, condition.Unreadable.New("billing",
			"could not check the payments: %v; try: altmail billing status", err))
	}
	return out
}

func (s *Service) describeBilling() (out []condition.Condition, err error) {
	items, err := s.listOpenItems()
	if err != nil {
		return out, err
	}
	var early, stuck, returned []string
	for _, item := range items {
		switch {
		case item.isReturn() && item.State == Review:
			returned = append(returned, item.ID())
		case item.awaitsEvent() && s.Now().Sub(item.Received) < patience:
			early = append(early, item.ID())
		default:
			stuck = append(stuck, item.ID())
		}
	}
	out = slices.Concat(
		describeItems(paymentsWaiting, "payments that are not applied yet, and wait for another event from Stripe", early),
		describeItems(refundsOpen, "refunds and disputes for you to review", returned),
		describeItems(paymentsStuck, "payments that could not be applied, or need your review", stuck))

	hook, err := s.readEndpoint()
	if err != nil {
		return out, err
	}
	theft, err := s.Domains.FindTheft()
	if err != nil {
		return out, err
	}
	if len(hook.Secrets) > 0 && hook.Theft != theft {
		out = append(out, secretStolen.New("",
			"a stolen node knew the secret of Stripe's webhook, so its thief can forge payments; "+
				"roll the secret in Stripe's dashboard, and run: altmail billing enable"))
	}
	signUp, err := s.SignUps.ListSignUpWarnings()
	return append(out, signUp...), err
}

// describeSubscriptions returns the lines about the accounts that have a Doubt.
func (s *Service) describeSubscriptions(ctx context.Context) (out []condition.Condition, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	figures, err := s.ReadFigures(ctx)
	if errors.Is(err, cluster.ErrUnavailable) { // another line says that the accounts are still loading
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if figures.Overdue > 0 {
		effect := "They take no step of non-payment"
		if figures.StepsHeld {
			effect = "Other payments may be missing too, so no account takes a step of non-payment"
		}
		out = append(out, renewalsOverdue.New("",
			"subscribers whose renewal Stripe has not reported: %d. %s; "+
				"check the webhook in Stripe's dashboard, and see altmail billing status", figures.Overdue, effect))
	}
	if figures.PayingTwice > 0 {
		out = append(out, payingTwice.New("",
			"customers who pay twice: %d; altmail billing status says which subscription to cancel", figures.PayingTwice))
	}
	return out, nil
}

// awaitsEvent reports whether an item is usually resolved by another event of its subscription.
func (i Item) awaitsEvent() bool {
	if i.State != Waiting || i.Event.Subscription == "" {
		return false
	}
	if i.Event.Kind == stripe.Invoice {
		return i.Account == 0
	}
	return i.Reason == invoiceMissing
}

// describeItems returns a line about the items with some ids, or none.
func describeItems(kind condition.Kind, what string, ids []string) []condition.Condition {
	if len(ids) == 0 {
		return nil
	}
	named := strings.Join(ids[:min(len(ids), maxNamed)], ", ")
	if len(ids) > maxNamed {
		named += " and others"
	}
	return []condition.Condition{kind.New("", "%s: %d (%s); see altmail billing status", what, len(ids), named)}
}
