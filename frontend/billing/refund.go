package billing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/stripe"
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
	err = s.mailReturn(ctx, item)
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

// findPrepayment returns the prepaid period of a payment intent, or nil.
func (l *ledger) findPrepayment(intent string) *payment {
	i := slices.IndexFunc(l.Payments, func(p payment) bool { return p.PaymentIntent == intent })
	if i < 0 || intent == "" {
		return nil
	}
	return &l.Payments[i]
}

// mailReturn sends the operator's mail about a refund or dispute, once for each event.
func (s *Service) mailReturn(ctx context.Context, item Item) error {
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
	advice, err := s.adviseOnReturn(ctx, item)
	if err != nil {
		return err
	}
	fmt.Fprintf(&b, "\n%s\n", advice)
	b.WriteString("If altmail billing status lists the payment as waiting, it has bought nothing; dismiss it instead.\n")
	b.WriteString("A refund cancels no subscription; do that in Stripe's dashboard.\n")
	fmt.Fprintf(&b, "When you are done: altmail billing dismiss %s\n", item.ID())
	return s.Notifier.NotifyOperator(ctx, "stripe "+item.ID(), "Stripe reports "+what+": "+e.Object, b.String())
}

// adviseOnReturn returns the paragraph that says how to take back what a payment has bought.
func (s *Service) adviseOnReturn(ctx context.Context, item Item) (string, error) {
	const unknown = "The account is not known. Look up the customer in Stripe's dashboard, and then:\n\n" +
		"    altmail account list --customer CUSTOMER\n" +
		"    altmail account set ADDRESS --paid-until DATE\n"
	if item.Account == 0 {
		return unknown, nil
	}
	a, err := s.Lookup.Open(ctx, item.Account)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return unknown, nil
	}
	if err != nil {
		return "", err
	}
	terms, err := a.ReadTerms()
	if err != nil {
		return "", err
	}
	l, _, err := lookup.ReadAccountRecord[ledger](a, recordLedger)
	if err != nil {
		return "", err
	}
	l.adoptDate(terms.PaidUntil)

	which := "this payment has"
	p := l.findPrepayment(item.Event.PaymentIntent)
	if p == nil && len(l.Payments) > 0 { // a charge names no invoice
		which = "its latest payment has"
		p = &l.Payments[len(l.Payments)-1]
	}
	flags := "--paid-until DATE"
	if p != nil && !p.Settled {
		flags = l.formatUndoFlags(*p)
	}
	return fmt.Sprintf("The account is %[1]s. To take back what %[2]s bought:\n\n"+
		"    altmail account set %[1]s %[3]s\n", a.Address(), which, flags), nil
}

// formatUndoFlags returns the flags of account set that undo one of the ledger's payments.
func (l *ledger) formatUndoFlags(p payment) string {
	dayBefore := findDay(p.Start).AddDate(0, 0, -1)
	flags := "--paid-until " + findLater(l.computeDate(p.ID), dayBefore).Format(time.DateOnly)
	last := len(l.Payments) - 1
	if last > 0 && l.Payments[last].ID == p.ID && l.Payments[last-1].Plan != p.Plan {
		flags += " --plan " + l.Payments[last-1].Plan
	}
	return flags
}
