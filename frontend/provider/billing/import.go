package billing

import (
	"context"
	"fmt"
	"slices"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// ImportObject applies the JSON of a stripe.Exported, and is safe to repeat. The operator vouches for
// it, so it needs no signature, and also works while logins are closed. An event is handled as by the
// webhook. A subscription that cannot be applied, and any other object, is mailstore.ErrBadName.
func (s *Service) ImportObject(ctx context.Context, object []byte) (notes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	e, err := stripe.ParseExported(object)
	if err != nil {
		return nil, mailstore.NewError(mailstore.ErrBadName, "%v", err)
	}
	if e.Kind == stripe.Ignored {
		return nil, nil
	}
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	if e.Kind == stripe.Listing {
		return s.importListing(ctx, e)
	}
	return nil, s.handleEvent(ctx, e)
}

// importListing brings a subscription up to the state that Stripe's list shows. A list has no date, so
// if it disagrees with an event of the same period, the operator gets a note.
func (s *Service) importListing(ctx context.Context, e stripe.Event) (notes []string, err error) {
	account, err := s.findSubscriber(ctx, e)
	if err != nil || (account == 0 && e.Ended) {
		return nil, err
	}
	if account == 0 {
		return nil, mailstore.NewError(mailstore.ErrBadName,
			"the subscription belongs to no account; import its checkout session, or a line with its address")
	}
	_, err = s.Terms.ChangeLedger(ctx, account, func(b *provision.Booking) error {
		notes = nil
		if err := bookListing(b, e); err != nil {
			return err
		}
		known := b.FindSubscription(e.Subscription)
		if !known.Ended && known.IsRenewing() != e.Renews && e.Lines[0].End.After(b.Now) {
			flag := map[bool]string{true: "--renews", false: "--no-renews"}[e.Renews]
			notes = []string{fmt.Sprintf("! the list and an event of %s disagree on whether %s renews; "+
				"if the list is newer: altmail account set %s %s", lookup.FindDay(known.Changed), known.ID, b.Account.Address(), flag)}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return notes, s.retrySubscription(ctx, e.Subscription)
}

func bookListing(b *provision.Booking, e stripe.Event) error {
	if b.Terms.Closure.Lost {
		return mailstore.NewError(mailstore.ErrBadName,
			"the subscription's account was lost; import its invoice too, and run altmail billing apply")
	}
	subscription := bindSubscription(b, e)
	hadFailed := b.HasFailed(*subscription)
	known := b.FindPeriodEnd(*subscription)
	subscription.RecordChange(e)

	i := slices.IndexFunc(e.Lines, func(line stripe.Line) bool { return b.Plans.FindByPrice(line.Price) != "" })
	line := e.Lines[max(i, 0)]
	if !e.Paid || (e.Ended && hadFailed) {
		// Stripe begins new periods while it is not paid, so the former ones count only if no failure is known.
		if hadFailed || known == 0 || lookup.FindDay(line.Start) <= known {
			return nil
		}
		line.End = line.Start
	}
	if i < 0 && lookup.FindDay(line.End) <= known {
		return nil
	}
	if i < 0 {
		return mailstore.NewError(mailstore.ErrBadName, "no plan has its price %s; see altmail plan set --stripe-price", line.Price)
	}
	return importPeriod(b, *subscription, b.Plans.FindByPrice(line.Price), line)
}

// importPeriod records that a subscription is paid until the end of a line.
func importPeriod(b *provision.Booking, s ledger.Subscription, plan string, line stripe.Line) error {
	if err := b.ImportPeriod(s, plan, line.Start, line.End, b.Plans); err != nil {
		return mailstore.NewError(mailstore.ErrBadName, "%v", err)
	}
	return nil
}
