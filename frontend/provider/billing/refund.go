package billing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// reportReturn mails a refund or dispute to the operator, who decides what it means for the account:
// it may be partial, or a gift. If the mail fails, the item waits and the sweep tries again.
func (s *Service) reportReturn(ctx context.Context, item Item) error {
	var err error
	item.Account, err = s.findPayer(ctx, item.Event)
	if err != nil {
		return err
	}
	l, err := lookup.PeekAccountRecord[ledger.Ledger](s.Lookup, item.Account, ledger.Record)
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) { // the mail then names no payment
		return err
	}
	payment, isCertain := findReturned(l, item.Event)
	if isCertain && payment.Refunded {
		return s.removeItem(ctx, item)
	}
	item.Payment = payment.ID
	advice := s.adviseOnReturn(item.Account, payment, isCertain)
	waiting, err := s.findWaitingPayment(item.Event.PaymentIntent)
	if err != nil {
		return err
	}
	if waiting != "" {
		advice = "That payment still waits. To keep it from being applied:\n\n    altmail billing dismiss " + waiting + "\n"
	}
	err = s.mailReturn(ctx, item, advice)
	if isTemporary(err) {
		return err
	}
	if err != nil {
		item.Reason = "it could not be mailed to the operator: " + err.Error()
		return s.storeItem(ctx, item)
	}
	item.State = Review
	item.Reason = "the account is unchanged; the mail about it has the command"
	return s.storeItem(ctx, item)
}

// findWaitingPayment returns the id of the waiting payment that has a payment intent, or "".
func (s *Service) findWaitingPayment(intent string) (string, error) {
	items, err := s.listItems()
	if err != nil || intent == "" {
		return "", err
	}
	for _, item := range items {
		if item.State == Waiting && item.isPayment() && item.Event.PaymentIntent == intent {
			return item.ID(), nil
		}
	}
	return "", nil
}

// findReturned returns the payment that a refund or dispute is about, or the zero Payment. Since API version
// 2025-03-31.basil, a charge names no invoice. The result is then the last that its customer got before it.
func findReturned(l ledger.Ledger, e stripe.Event) (p ledger.Payment, isCertain bool) {
	if named := cmp.Or(l.FindPayment(e.PaymentIntent), l.FindPayment(e.Invoice)); named != nil {
		return *named, true
	}
	if e.Invoice != "" || e.Customer == "" {
		return ledger.Payment{}, false
	}
	charged := cmp.Or(e.Charged, e.Created)
	for _, p := range slices.Backward(l.Payments) {
		// A checkout can charge a moment before it makes its invoice.
		isEarlier := cmp.Or(p.Created, p.Start).Before(charged.Add(time.Minute))
		if p.Subscription != "" && p.Customer == e.Customer && p.PaymentIntent == "" && isEarlier {
			return p, false
		}
	}
	return ledger.Payment{}, false
}

// mailReturn sends the operator's mail about a refund or dispute, once for each event.
func (s *Service) mailReturn(ctx context.Context, item Item, advice string) error {
	e := item.Event
	what := "a refund"
	if e.Kind == stripe.Dispute {
		what = "a dispute"
	} else if e.Partial {
		what = "a partial refund"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "Stripe reports %s. No account was changed.\n\nIts id in Stripe's dashboard: %s\n", what, e.Object)
	if e.PaymentIntent != "" {
		fmt.Fprintf(&b, "Payment: %s\n", e.PaymentIntent)
	}
	if e.Customer != "" {
		fmt.Fprintf(&b, "Customer: %s\n", e.Customer)
	}
	fmt.Fprintf(&b, "\n%s\n", advice)
	b.WriteString("If altmail billing status lists the payment as waiting, it has bought nothing; dismiss it instead.\n")
	b.WriteString("A refund cancels no subscription; do that in Stripe's dashboard.\n")
	fmt.Fprintf(&b, "If nothing more is to be done: altmail billing dismiss %s\n", item.ID())
	return s.Notifier.NotifyOperator(ctx, "stripe "+item.ID(), "Stripe reports "+what+": "+e.Object, b.String())
}

// adviseOnReturn returns the paragraph that says how to take back what a payment has bought.
func (s *Service) adviseOnReturn(account mailstore.AccountID, p ledger.Payment, isCertain bool) string {
	if account == 0 {
		return "The account is not known. Look up the customer and the invoice in Stripe's dashboard, and then:\n\n" +
			"    altmail account list --customer CUSTOMER\n" +
			"    altmail billing refund INVOICE ADDRESS\n"
	}
	address := s.Lookup.NameAccount(account)
	if p.Imported { // it may stand for several invoices
		return fmt.Sprintf("The account is %[1]s, which lacks the invoice. Export that from Stripe, and then:\n\n"+
			"    altmail billing import FILE\n"+
			"    altmail billing refund INVOICE %[1]s\n", address)
	}
	if p.ID == "" || p.Refunded {
		return fmt.Sprintf("The account is %[1]s. Look up the invoice in Stripe's dashboard, and then:\n\n"+
			"    altmail billing refund INVOICE %[1]s\n", address)
	}
	advice := fmt.Sprintf("The account is %[1]s. To take back the plan %[2]s for %[3]s:\n\n"+
		"    altmail billing refund %[4]s %[1]s\n", address, p.Plan, p.DescribePeriod(), p.ID)
	if isCertain {
		return advice
	}
	return advice + "\nStripe's event names no invoice, so first check in its dashboard that this is the right one.\n" +
		"To list the others: altmail billing show " + address + "\n"
}

// RefundPayment takes back the days that one payment has bought for an account, and dismisses the refunds
// and disputes about it. id is that of its invoice, session or payment intent; an unknown one is
// mailstore.ErrBadName. A repeated call changes nothing, and neither does a copy of the payment's event.
func (s *Service) RefundPayment(ctx context.Context, id, address string) (notes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var refunded string
	err = s.changePayment(ctx, id, address, func(b *provision.Booking, p *ledger.Payment) {
		b.RefundPayment(p, b.Plans)
		refunded = p.ID
		notes = []string{"the plan " + p.Plan + " for " + p.DescribePeriod() + " is taken back"}
		if subscription := b.FindSubscription(p.Subscription); subscription != nil && subscription.IsRenewing() {
			notes = append(notes, "! "+p.Subscription+" still renews; to end that, cancel it in Stripe's dashboard")
		}
	})
	if err != nil {
		return nil, err
	}
	return notes, s.dismissReviews(ctx, refunded)
}

// UndoRefund lets a payment count again after RefundPayment, with the same arguments and errors.
func (s *Service) UndoRefund(ctx context.Context, id, address string) error {
	return s.changePayment(ctx, id, address, (*provision.Booking).UndoRefund)
}

// changePayment commits an edit of one of an account's payments.
func (s *Service) changePayment(ctx context.Context, id, address string, edit func(*provision.Booking, *ledger.Payment)) error {
	return s.Directory.WithAccount(ctx, address, func(ctx context.Context, account mailstore.AccountID) error {
		_, err := s.Terms.ChangeLedger(ctx, account, func(b *provision.Booking) error {
			p := b.FindPayment(id)
			if p == nil {
				return mailstore.NewError(mailstore.ErrBadName,
					"%[1]s has no payment %.300[2]q; see altmail billing show %[1]s", address, id)
			}
			edit(b, p)
			return nil
		})
		return err
	})
}

// dismissReviews dismisses the items that ask the operator to look at a payment.
func (s *Service) dismissReviews(ctx context.Context, payment string) error {
	items, err := s.listItems()
	if err != nil {
		return err
	}
	for _, item := range items {
		if item.State != Review || (item.Payment != payment && item.ID() != payment) {
			continue
		}
		if err := s.DismissItem(ctx, item.ID()); err != nil {
			return err
		}
	}
	return nil
}
