package stripe_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

var (
	now   = time.Unix(1798761600, 0).UTC() // 2027-01-01
	later = now.AddDate(0, 1, 0)
)

func TestSignature(t *testing.T) {
	const (
		body = `{"id":"evt_1"}`
		// printf '1798761600.{"id":"evt_1"}' | openssl dgst -sha256 -hmac whsec_right
		mac   = "d27470b912a75aa6ec9d3fd43bab9bae1096f35c36121c62a04419c2a00b6211"
		wrong = "v1=00"
	)
	signAt := func(d time.Duration) string { return stripe.SignEvent([]byte(body), "whsec_right", now.Add(d)) }
	for name, c := range map[string]struct {
		field string
		want  error
	}{
		"right":                {"t=1798761600,v1=" + mac, nil},
		"one of several":       {"t=1798761600," + wrong + ",v1=zz,v1=" + mac + ",v0=1,secret=whsec_***ight", nil},
		"five minutes ago":     {signAt(-5 * time.Minute), nil},
		"older":                {signAt(-5*time.Minute - time.Second), stripe.ErrTime},
		"from the future":      {signAt(5*time.Minute + time.Second), stripe.ErrTime},
		"another time":         {"t=1798761601,v1=" + mac, stripe.ErrSignature},
		"a second time":        {signAt(-time.Hour) + ",t=1798761600", stripe.ErrSignature},
		"only the test scheme": {"t=1798761600,v0=" + mac, stripe.ErrSignature},
		"cut short":            {"t=1798761600,v1=" + mac[:32], stripe.ErrSignature},
		"empty":                {"t=1798761600,v1=", stripe.ErrSignature},
		"missing":              {"", stripe.ErrSignature},
		"the empty secret":     {stripe.SignEvent([]byte(body), "", now), stripe.ErrSignature},
	} {
		s, err := stripe.ParseSignature(c.field, now)
		if err == nil {
			err = s.Verify([]byte(body), []string{"", "whsec_former", "whsec_right"})
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s: error %v, want %v", name, err, c.want)
		}
	}
}

// wrapObject returns an event with the fields of an object, in which NOW and LATER stand for times.
func wrapObject(eventType, fields string) []byte {
	times := strings.NewReplacer("NOW", fmt.Sprint(now.Unix()), "LATER", fmt.Sprint(later.Unix()))
	return []byte(times.Replace(`{"id":"evt_1","created":NOW,"type":"` + eventType + `","data":{"object":{"id":"x_1",` + fields + `}}}`))
}

func TestParseEvent(t *testing.T) {
	const (
		completed = "checkout.session.completed"
		updated   = "customer.subscription.updated"
		period    = `"period":{"start":NOW,"end":LATER}`
		newLine   = `{"amount":1,` + period + `,"pricing":{"price_details":{"price":"price_1"}}}`
		credit    = `{"amount":-1,` + period + `,"pricing":{"price_details":{"price":"price_0"}}}`
		newParent = `"parent":{"subscription_details":{"subscription":"sub_1"}},"period_end":NOW,`
	)
	lines := []stripe.Line{{Price: "price_1", Start: now, End: later}}
	unreadable := stripe.Event{Kind: stripe.Unreadable}
	for name, c := range map[string]struct {
		eventType, fields string
		want              stripe.Event
	}{
		"prepaid": {completed, `"mode":"payment","payment_status":"paid","customer":null,"payment_link":"plink_1","payment_intent":"pi_1","client_reference_id":"r"`,
			stripe.Event{Kind: stripe.Checkout, Paid: true, PaymentLink: "plink_1", PaymentIntent: "pi_1", Reference: "r"}},
		"direct debit": {completed, `"mode":"subscription","payment_status":"unpaid","subscription":"sub_1"`,
			stripe.Event{Kind: stripe.Checkout, Subscription: "sub_1"}},
		"coupon":          {completed, `"mode":"payment","payment_status":"no_payment_required"`, stripe.Event{Kind: stripe.Checkout, Paid: true}},
		"stored card":     {completed, `"mode":"setup","payment_status":"no_payment_required"`, stripe.Event{}},
		"no status":       {completed, `"mode":"payment"`, unreadable},
		"no subscription": {completed, `"mode":"subscription","payment_status":"paid"`, unreadable},
		"a name as an id": {completed, `"mode":"payment","payment_status":"paid","customer":"Anna Berg"`, unreadable},

		"invoice since basil": {"invoice.paid", newParent + `"lines":{"data":[` + newLine + `]}`,
			stripe.Event{Kind: stripe.Invoice, Subscription: "sub_1", Lines: lines}},
		"invoice before basil": {"invoice.paid", `"subscription":"sub_1","lines":{"data":[{"amount":0,` + period + `,"price":{"id":"price_1"}}]}`,
			stripe.Event{Kind: stripe.Invoice, Subscription: "sub_1", Lines: lines}},
		"change of plan": {"invoice.paid", newParent + `"lines":{"has_more":true,"data":[` + credit + `,` + newLine + `]}`,
			stripe.Event{Kind: stripe.Invoice, Subscription: "sub_1", Lines: lines, HasCredit: true, HasMoreLines: true}},
		"only a credit":      {"invoice.paid", newParent + `"lines":{"data":[` + credit + `]}`, stripe.Event{}},
		"invoice of prepaid": {"invoice.paid", `"parent":null,"billing_reason":"manual","lines":{"data":[` + newLine + `]}`, stripe.Event{}},
		"moved subscription": {"invoice.paid", `"billing_reason":"subscription_cycle","lines":{"data":[` + newLine + `]}`, unreadable},
		"moved price":        {"invoice.paid", newParent + `"lines":{"data":[{"amount":1,` + period + `}]}`, unreadable},
		"no lines":           {"invoice.paid", newParent + `"lines":{"data":[]}`, unreadable},
		"lines as text":      {"invoice.paid", newParent + `"lines":"Anna Berg"`, unreadable},
		"thin":               {"v1.invoice.paid", `"x":1`, unreadable},

		"active":             {updated, `"status":"active","cancel_at":null`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1", Renews: true}},
		"past due":           {updated, `"status":"past_due"`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1", Renews: true, Failed: true}},
		"given up":           {updated, `"status":"unpaid"`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1", Failed: true}},
		"ends with period":   {updated, `"status":"active","cancel_at_period_end":true`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1"}},
		"ends at a time":     {updated, `"status":"active","cancel_at":LATER`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1"}},
		"paused":             {updated, `"status":"paused"`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1"}},
		"collection paused":  {updated, `"status":"active","pause_collection":{"behavior":"void"}`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1"}},
		"deleted":            {"customer.subscription.deleted", `"status":"active"`, stripe.Event{Kind: stripe.Subscription, Subscription: "x_1", Ended: true}},
		"partial refund":     {"charge.refunded", `"amount":2,"amount_refunded":1`, stripe.Event{Kind: stripe.Refund, Partial: true}},
		"dispute":            {"charge.dispute.created", `"payment_intent":"pi_1"`, stripe.Event{Kind: stripe.Dispute, PaymentIntent: "pi_1"}},
		"unknown in any way": {"customer.created", `"customer":7`, stripe.Event{}},
	} {
		got, err := stripe.ParseEvent(wrapObject(c.eventType, c.fields))
		if err != nil || got.Kind != c.want.Kind || strings.Contains(fmt.Sprint(got), "Berg") {
			t.Errorf("%s: got %+v, error %v", name, got, err)
		}
		if got.Kind == stripe.Ignored {
			continue
		}
		c.want.ID = "evt_1"
		c.want.Object = "x_1"
		if got.Kind == stripe.Unreadable {
			c.want.Problem = got.Problem
		} else {
			c.want.Created = now
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s:\n got %+v\nwant %+v", name, got, c.want)
		}
	}
	for _, body := range []string{"", "[]", "{}", `{"type":7}`, `{"type":"invoice.paid"`} {
		if _, err := stripe.ParseEvent([]byte(body)); !errors.Is(err, stripe.ErrNoEvent) {
			t.Errorf("%q: error %v", body, err)
		}
	}
}

// Whatever the body, the stored form of its event has only ids and fixed texts.
func FuzzParseEvent(f *testing.F) {
	for _, version := range []string{stripetest.BeforeBasil, stripetest.AfterBasil} {
		c := stripetest.Customer{Reference: stripetest.PayerName, ID: "cus_1", Subscription: "sub_1", Version: version}
		f.Add(c.CompleteCheckout(stripetest.Session{ID: "cs_1"}, now, true))
		f.Add(c.PayInvoice(stripetest.Invoice{ID: "in_1", Price: "price_1", FormerPrice: "price_0", Start: now, End: later}))
		f.Add(c.UpdateSubscription(now, "active", true))
		f.Add(c.RefundCharge("pi_1", now))
		f.Add(c.DisputeCharge("pi_1", now))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		e, err := stripe.ParseEvent(body)
		if err != nil || e.Kind == stripe.Ignored {
			return
		}
		stored, err := json.Marshal(e)
		if err != nil || len(stored) > 10_000 || strings.Contains(string(stored), stripetest.PayerName) {
			t.Fatalf("stored as %s, error %v", stored, err)
		}
		if !stripe.IsID(e.ID) || (e.Kind == stripe.Invoice && len(e.Lines) == 0) {
			t.Fatalf("incomplete event %+v", e)
		}
	})
}

func FuzzParseSignature(f *testing.F) {
	f.Add("t=1798761600,v1=00,v0=zz")
	f.Fuzz(func(t *testing.T, field string) {
		s, err := stripe.ParseSignature(field, now)
		if err == nil && s.Verify([]byte("{}"), []string{"whsec_unknown"}) == nil {
			t.Fatal("a signature was made without the secret")
		}
	})
}
