package billing

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore/lookup"
)

func TestStoredFormats(t *testing.T) {
	at := time.Unix(1798761600, 0).UTC()
	const date = `"2027-01-01T00:00:00Z"`
	for want, value := range map[string]any{
		`{"secrets":["s"],"theft":1}`: endpoint{[]string{"s"}, 1, ""},
		`{"subscriptions":["sub"],"customers":["cus"],"payment_intents":["pi"]}`: lookup.StripeIDs{
			Subscriptions: []string{"sub"}, Customers: []string{"cus"}, PaymentIntents: []string{"pi"},
		},
		`{"confirmed":"i"}`: endpoint{Confirmed: "i"},
		`{"event":{"kind":"","id":"","failed":true,"charged":T,"invoice":"in"},"state":"","received":T,"address":"a","payment":"p"}`: Item{
			Event: stripe.Event{Failed: true, Charged: at, Invoice: "in"}, Received: at, Address: "a", Payment: "p",
		},
		`{"event":{"kind":"invoice","id":"evt","object":"in","created":T,"customer":"cus","subscription":"sub",` +
			`"payment_intent":"pi","payment_link":"plink","paid":true,"lines":[{"price":"price","start":T,"end":T}],` +
			`"has_credit":true,"has_more_lines":true,"renews":true,"ended":true,"partial":true,"problem":"p"},` +
			`"state":"waiting","account":"7","received":T,"reason":"r"}`: Item{
			stripe.Event{
				Kind: stripe.Invoice, ID: "evt", Object: "in", Created: at, Customer: "cus", Subscription: "sub",
				PaymentIntent: "pi", Reference: "not stored", PaymentLink: "plink", Paid: true,
				Lines:     []stripe.Line{{Price: "price", Start: at, End: at}},
				HasCredit: true, HasMoreLines: true, Renews: true, Ended: true, Partial: true, Problem: "p",
			},
			Waiting, 7, at, "r", "", "",
		},
	} {
		raw, err := json.Marshal(value)
		testkit.NoError(t, err)
		if got := strings.ReplaceAll(string(raw), date, "T"); got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
	}
	if got := fmt.Sprint(nameItemRecord("in_1"), " ", nameItemRecord("in_2")); got != "billing/items/13 billing/items/07" {
		t.Errorf("the records of two items are %s", got)
	}
}
