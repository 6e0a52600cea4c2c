package admin

import (
	"context"
	"math"
	"slices"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/billing"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// ShowBilling returns the status of billing, and the payments that need the operator.
func (s *Server) ShowBilling(ctx context.Context, _ *adminpb.ShowBillingRequest) (*adminpb.Billing, error) {
	status, err := s.c.Billing.ReadStatus(ctx)
	if err != nil {
		return nil, err
	}
	out := &adminpb.Billing{Secrets: uint32(status.Secrets), SignupObstacle: status.SignUpObstacle}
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
			described.Account = s.c.Lookup.NameAccount(item.Account)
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
	return s.describeChanged(ctx, r.Address, nil, s.c.Billing.AssignItem(ctx, r.Id, r.Address))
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
	out.PaymentReference, err = s.c.Provision.Plans.DeriveReference(a.ID())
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
