package billing_test

import (
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/billing"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
	"altmail.se/altmail/mailstore/lookup"
)

// findItem returns the id of the listed item that begins with a prefix.
func (s *shop) findItem(prefix string) string {
	s.Helper()
	for _, item := range testkit.Must(s.ReadStatus(s.ctx)).Items {
		if strings.HasPrefix(item.ID(), prefix) {
			return item.ID()
		}
	}
	s.Fatalf("no item begins with %s", prefix)
	return ""
}

// The copy of a prepaid period still names the account from which the operator has taken it.
func TestCopyOfAssignedPrepayment(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	named, erased, chosen := s.signUp(), s.signUp(), s.signUp()
	testkit.Must(s.rules.Closures.EraseAccount(s.ctx, erased.address))
	payments := [][]byte{named.prepay(now, "new", "cs_1"), erased.prepay(now, "new", "cs_2")}
	s.post(payments...)
	testkit.Must(s.Plans.SetPlan(s.ctx, "large", func(p *lookup.Plan) { p.Sale.PrepaidID = "plink_new" }))
	testkit.NoError(t, s.AssignItem(s.ctx, "cs_1", chosen.address))
	testkit.NoError(t, s.AssignItem(s.ctx, "cs_2", chosen.address))

	s.post(payments...)
	s.wantStatusOf(named, lookup.Reopenable)
	s.wantAccount(chosen.id, "large", now.AddDate(2, 0, -1), false)
	s.wantStatus("", "")
}

func TestAssignedSubscriptionOfErasedAccount(t *testing.T) {
	for _, prefix := range []string{"in_", "cs_"} {
		t.Run(prefix, func(t *testing.T) {
			s := newShop(t)
			now := s.Now()
			erased, chosen := s.signUp(), s.signUp()
			testkit.Must(s.rules.Closures.EraseAccount(s.ctx, erased.address))
			events := [][]byte{erased.checkOut(now), erased.renew(now, "small")}
			s.post(events...)
			testkit.NoError(t, s.AssignItem(s.ctx, s.findItem(prefix), chosen.address))
			s.wantStatus("", "")
			s.post(events...)
			s.wantStatus("", "")
			s.wantAccount(chosen.id, "small", now.Add(30*day), true)
		})
	}
}

// If two accounts had a subscription, each invoice would go to either of them.
func TestSubscriptionHasOneAccount(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	named, chosen := s.signUp(), s.signUp()
	s.post(named.renew(now, "small"))
	testkit.NoError(t, s.AssignItem(s.ctx, s.findItem("in_"), chosen.address))
	s.post(named.checkOut(now))
	if ids := testkit.Must(billing.ListSubscriptions(s.store.Open(named.id))); len(ids) > 0 {
		t.Fatalf("the second account has %v too", ids)
	}
	s.wantStatus("", "cs_")
}

// A proration with a known price must not hide that the new period has an unknown one.
func TestInvoiceWithUnknownPeriod(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	end := s.Now().Add(30 * day)
	s.post(fmt.Appendf(nil, `{"id":"evt_1","type":"invoice.paid","created":%[1]d,"data":{"object":{
		"id":"in_mixed","subscription":%[3]q,"lines":{"data":[
		{"amount":100,"price":"price_large","period":{"end":%[1]d}},
		{"amount":900,"price":"price_new","period":{"end":%[2]d}}]}}}}`, end.Unix(), end.Add(30*day).Unix(), b.Subscription))
	s.wantStatus("", "in_mixed")
}

// The mail needs only one id that the dashboard finds.
func TestRefundWithoutChargeID(t *testing.T) {
	s := newShop(t)
	b := s.signUp()
	s.post(b.prepay(s.Now(), "small", "cs_1"))
	s.post(fmt.Appendf(nil, `{"id":"evt_1","type":"charge.refunded","created":%d,"data":{"object":{
		"customer":null,"payment_intent":"pi_cs_1","amount":9,"amount_refunded":9}}}`, s.Now().Unix()))
	s.wantMail(s.root, 1, "pi_cs_1", "altmail billing refund cs_1 "+b.address)
}

// The refund of an upgrade takes back no day, so the command must take back the plan.
func TestRefundOfUpgrade(t *testing.T) {
	s := newShop(t)
	now := s.Now()
	b := s.subscribe()
	end := now.Add(30 * day)
	upgrade := stripetest.Invoice{ID: "in_up", Price: "price_large", FormerPrice: "price_small", Start: now.Add(day), End: end}
	s.pass(day)
	s.post(b.PayInvoice(upgrade), b.RefundCharge("pi_1", s.Now()))
	s.wantAccount(b.id, "large", end, true)
	s.runMailedRefund()
	s.wantAccount(b.id, "small", end, true)
}

// The latest applied payment is not the refunded one, and the waiting one would later be applied.
func TestRefundOfWaitingPayment(t *testing.T) {
	s := newShop(t)
	b := s.subscribe()
	s.post(b.renew(s.Now().Add(30*day), "new"), b.RefundCharge("pi_1", s.Now()))
	s.wantMail(s.root, 1, "lists the payment as waiting")
}
