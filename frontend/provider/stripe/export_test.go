package stripe_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const dashboardExport = "id,Customer ID,Customer Name,Plan,Status,Current Period Start (UTC),Current Period End (UTC),Cancel At Period End\n" +
	"sub_1,cus_1," + stripetest.PayerName + ",price_1,active,2027-01-01 00:00,2027-02-01 00:00:00,true\n"

func listSubscription(version, status string, cancels bool) []byte {
	c := stripetest.Customer{ID: "cus_1", Subscription: "sub_1", Version: version}
	return c.ListSubscription(status, cancels, stripetest.Invoice{Price: "price_1", Start: now, End: later})
}

func TestReadExport(t *testing.T) {
	const pages = `{"object":"list","has_more":true,"data":[{"id":"d","object":"subscription","created":1},{"id":"c","created":4}]}
		[{"id":"b","created":3}] {"id":"a","created":2,"data":{"object":{}}}`
	for text, isIncomplete := range map[string]bool{pages: true, pages + `{"object":"list","data":[]}`: false} {
		export, err := stripe.ReadExport(strings.NewReader(text))
		order := ""
		for _, o := range export.Objects {
			order += o.ID
		}
		if err != nil || order != "abcd" || export.Incomplete != isIncomplete {
			t.Errorf("order %q, incomplete %t, error %v", order, export.Incomplete, err)
		}
	}
	for _, text := range []string{pages[:50], `{"error":{"message":"no key"}}`, `[7]`} {
		if _, err := stripe.ReadExport(strings.NewReader(text)); err == nil {
			t.Errorf("%s is read", text)
		}
	}
}

func TestEveryFormOfSubscriptionMeansTheSame(t *testing.T) {
	export, err := stripe.ReadDashboardExport(strings.NewReader(dashboardExport))
	testkit.NoError(t, err)
	want := stripe.Event{
		Kind: stripe.Listing, ID: "sub_1", Object: "sub_1", Subscription: "sub_1", Customer: "cus_1",
		Created: now, Paid: true, Lines: []stripe.Line{{Price: "price_1", Start: now, End: later}},
	}
	for _, body := range [][]byte{
		export.Objects[0].JSON,
		listSubscription(stripetest.BeforeBasil, "active", true),
		listSubscription(stripetest.AfterBasil, "active", true),
	} {
		if got, err := stripe.ParseExported(body); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s gives %+v, error %v", body, got, err)
		}
	}
	for _, status := range []string{"past_due", "unpaid", "incomplete", "paused", "canceled"} {
		if got, err := stripe.ParseExported(listSubscription("", status, false)); err != nil || got.Paid {
			t.Errorf("%s gives %+v, error %v", status, got, err)
		}
	}
	if _, err := stripe.ReadDashboardExport(strings.NewReader(strings.Replace(dashboardExport, "Cancel At", "X", 1))); err == nil {
		t.Error("an export is read that does not say who has canceled")
	}
}

func TestOnlyPaidObjectsCount(t *testing.T) {
	const (
		invoice = `{"id":"in_1","object":"invoice","created":1,"subscription":"s","lines":{"data":[{"price":"p","period":{"end":2}}]},"status":`
		session = `{"id":"cs_1","object":"checkout.session","created":1,"mode":"payment","payment_status":"no_payment_required","status":`
	)
	for body, want := range map[string]stripe.Kind{
		invoice + `"paid"}`:     stripe.Invoice,
		invoice + `"open"}`:     stripe.Ignored,
		session + `"complete"}`: stripe.Checkout,
		session + `"expired"}`:  stripe.Ignored,
	} {
		if got, err := stripe.ParseExported([]byte(body)); err != nil || got.Kind != want {
			t.Errorf("%s gives %+v, error %v", body, got, err)
		}
	}
	if _, err := stripe.ParseExported([]byte(`{"id":"price_1","object":"price","type":"recurring"}`)); !errors.Is(err, stripe.ErrNoExport) {
		t.Errorf("a price gives the error %v", err)
	}
}

func FuzzReadExport(f *testing.F) {
	f.Add([]byte(dashboardExport))
	f.Add(fmt.Appendf(nil, `{"data":[%s]}`, listSubscription("", "active", false)))
	f.Add(stripetest.NewSubscriber("").RefundCharge("pi_1", now))
	f.Fuzz(func(t *testing.T, file []byte) {
		export, err := stripe.ReadExport(bytes.NewReader(file))
		if err != nil {
			export, err = stripe.ReadDashboardExport(bytes.NewReader(file))
		}
		if err != nil {
			return
		}
		for _, o := range export.Objects {
			e, err := stripe.ParseExported(o.JSON)
			e.Reference = "" // it is not stored
			if strings.Contains(fmt.Sprint(o.ID, e, err), stripetest.PayerName) || (e.Kind == stripe.Listing && len(e.Lines) == 0) {
				t.Fatalf("%s gives %+v, error %v", o.JSON, e, err)
			}
		}
	})
}
