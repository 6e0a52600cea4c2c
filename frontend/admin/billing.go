package admin

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/ledger"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// ShowBilling returns the status of billing, and the payments that need the operator.
func (s *Server) ShowBilling(ctx context.Context, _ *adminpb.ShowBillingRequest) (*adminpb.Billing, error) {
	status, err := s.c.Billing.ReadStatus(ctx)
	if err != nil {
		return nil, err
	}
	out := &adminpb.Billing{
		Secrets:        uint32(status.Secrets),
		SignupObstacle: status.SignUpObstacle,
		AwaitsSecret:   status.AwaitsSecret,
		LastEvent:      formatMoment(status.LastEvent),
		StepsHeld:      status.StepsHeld,
		Paying:         map[string]uint32{},
		New:            uint32(status.New),
		Canceled:       uint32(status.Canceled),
		Late:           uint32(status.Late),
		Overdue:        uint32(status.Overdue),
		PayingTwice:    uint32(status.PayingTwice),
	}
	for plan, accounts := range status.Paying {
		out.Paying[cmp.Or(plan, provision.None)] = uint32(accounts)
	}
	for _, d := range status.Doubts {
		out.Subscriptions = append(out.Subscriptions, &adminpb.SubscriptionDoubt{
			Id:       d.Subscription,
			State:    d.State,
			Account:  s.c.Lookup.NameAccount(d.Account),
			Customer: d.Customer,
			Reason:   d.Reason,
		})
	}
	for _, item := range status.Items {
		described := &adminpb.BillingItem{
			Id:           item.ID(),
			Kind:         string(item.Event.Kind),
			Object:       item.Event.Object,
			Customer:     item.Event.Customer,
			Subscription: item.Event.Subscription,
			Received:     formatMoment(item.Received),
			State:        string(item.State),
			Reason:       item.Reason,
		}
		if item.Account != 0 {
			described.Account = cmp.Or(item.Address, s.c.Lookup.NameAccount(item.Account))
		}
		out.Items = append(out.Items, described)
	}
	return out, nil
}

const disableBillingVerb = "billing disable"

// SetWebhookSecrets turns Stripe's webhook on or off.
func (s *Server) SetWebhookSecrets(ctx context.Context, r *adminpb.SetWebhookSecretsRequest) (*adminpb.Billing, error) {
	if len(r.Secrets) == 0 {
		audit.SetVerb(ctx, disableBillingVerb)
	}
	if err := s.c.Billing.SetSecrets(ctx, r.Secrets); err != nil {
		return nil, err
	}
	return s.ShowBilling(ctx, nil)
}

// ApplyPayment gives a waiting payment to an account.
func (s *Server) ApplyPayment(ctx context.Context, r *adminpb.ApplyPaymentRequest) (*adminpb.Account, error) {
	account, err := s.describeChanged(ctx, r.Address, nil, s.c.Billing.AssignItem(ctx, r.Id, r.Address))
	if err != nil {
		return nil, err
	}
	if account.NeedsPassword {
		account.Notes = append(account.Notes, "! the account has no password; send the link of altmail account reset "+
			r.Address+" to the payer, whose other address is in Stripe's dashboard")
	}
	return account, nil
}

// RefundPayment takes back what one payment has bought.
func (s *Server) RefundPayment(ctx context.Context, r *adminpb.RefundPaymentRequest) (*adminpb.Account, error) {
	if stripe.IsID(r.Id) {
		audit.AddDetail(ctx, r.Id)
	}
	if r.Undo {
		audit.AddDetail(ctx, "undo")
		return s.describeChanged(ctx, r.Address, nil, s.c.Billing.UndoRefund(ctx, r.Id, r.Address))
	}
	notes, err := s.c.Billing.RefundPayment(ctx, r.Id, r.Address)
	return s.describeChanged(ctx, r.Address, notes, err)
}

// ImportStripeObject applies an object that the operator has exported from Stripe.
func (s *Server) ImportStripeObject(
	ctx context.Context, r *adminpb.ImportStripeObjectRequest,
) (*adminpb.ImportStripeObjectResponse, error) {
	defer clear(r.Object)
	notes, err := s.c.Billing.ImportObject(ctx, r.Object)
	return &adminpb.ImportStripeObjectResponse{Notes: notes}, err
}

// ShowPayments returns what an account is owed, with the payments and corrections that this follows from.
func (s *Server) ShowPayments(ctx context.Context, r *adminpb.ShowPaymentsRequest) (*adminpb.Payments, error) {
	account, err := s.c.Provision.Directory.Find(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	l, owed, err := s.c.Provision.Plans.ReadLedger(account.ID)
	if err != nil {
		return nil, err
	}
	out := &adminpb.Payments{}
	for _, period := range owed.ListPeriods() {
		out.Periods = append(out.Periods, &adminpb.Payments_Period{Plan: period.Plan, Until: period.PaidUntil.String()})
	}
	for i := range len(l.Corrections) + 1 {
		for _, p := range l.Payments {
			if p.After == i {
				out.Entries = append(out.Entries, describePayment(p))
			}
		}
		if i < len(l.Corrections) {
			out.Entries = append(out.Entries, describeCorrection(l.Corrections[i]))
		}
	}
	return out, nil
}

func describePayment(p ledger.Payment) *adminpb.Payments_Entry {
	kind := "invoice"
	if p.Imported {
		kind = "import"
	} else if p.Months > 0 {
		kind = "prepayment"
	}
	return &adminpb.Payments_Entry{
		Kind:         kind,
		Day:          formatOptionalTime(p.Start, time.DateOnly),
		Plan:         p.Plan,
		Period:       p.DescribePeriod(),
		Refunded:     p.Refunded,
		Id:           p.ID,
		Customer:     p.Customer,
		Subscription: p.Subscription,
	}
}

func describeCorrection(c ledger.Correction) *adminpb.Payments_Entry {
	out := &adminpb.Payments_Entry{Kind: "correction", Plan: c.Plan, Period: "no last paid day"}
	if !c.Adopted {
		out.Day = formatOptionalTime(c.At, time.DateOnly)
	}
	if c.PaidUntil != 0 {
		out.Period = "until " + c.PaidUntil.String()
	}
	return out
}

// DismissPayment removes a payment, refund or dispute from the status.
func (s *Server) DismissPayment(ctx context.Context, r *adminpb.DismissPaymentRequest) (*adminpb.Billing, error) {
	if err := s.c.Billing.DismissItem(ctx, r.Id); err != nil {
		return nil, err
	}
	return s.ShowBilling(ctx, nil)
}

// ImportCustomer gives an account the plan, date and subscription that it has at Stripe.
func (s *Server) ImportCustomer(ctx context.Context, r *adminpb.ImportCustomerRequest) (*adminpb.Account, error) {
	notes, err := s.c.Billing.ImportCustomer(ctx, billing.Customer{
		Address:      r.Address,
		Plan:         r.Plan,
		PaidUntil:    r.PaidUntil,
		Customer:     r.Customer,
		Subscription: r.Subscription,
		Canceled:     r.Canceled,
	})
	return s.describeChanged(ctx, r.Address, notes, err)
}

// addPayment adds to an account's description what ties it to Stripe, if billing is on.
func (s *Server) addPayment(out *adminpb.Account, a *lookup.Account) error {
	isOn, err := s.c.Provision.Settings.IsBillingOn()
	if err != nil || !isOn {
		return err
	}
	out.PaymentReference, err = s.c.Lookup.DerivePaymentReference(a.ID(), a.Address())
	if err != nil {
		return err
	}
	out.Subscriptions, err = billing.ListSubscriptions(a)
	return err
}

// editSale copies those fields of a request that are present to a plan. provision.None empties a field.
func editSale(sale *lookup.Sale, r *adminpb.SetPlanRequest) {
	copyText := func(to, from *string) {
		copyIfSet(to, from)
		if *to == provision.None {
			*to = ""
		}
	}
	copyText(&sale.Description, r.Description)
	copyText(&sale.SubscribeURL, r.SubscribeUrl)
	copyText(&sale.PrepaidURL, r.PrepaidUrl)
	copyText(&sale.PrepaidID, r.PrepaidId)
	if r.PrepaidMonths != nil {
		sale.PrepaidMonths = int(min(*r.PrepaidMonths, math.MaxInt32))
	}
	if slices.Equal(r.StripePrices, []string{provision.None}) {
		sale.Prices = nil
	} else if len(r.StripePrices) > 0 {
		sale.Prices = r.StripePrices
	}
}
