package stripego

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"testing"
	"time"

	acacia "github.com/stripe/stripe-go/v81" // the last major version before basil
	dahlia "github.com/stripe/stripe-go/v86"
	"github.com/stripe/stripe-go/v86/webhook"

	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/frontend/provider/stripe/stripetest"
)

const secret = "whsec_0123456789abcdefghijklmnopqrstuv"

func TestVerifyStripesSignature(t *testing.T) {
	now := time.Now()
	body := stripetest.NewSubscriber("reference").DeleteSubscription(now)
	for _, c := range []struct {
		name   string
		signed webhook.UnsignedPayload
		want   error
	}{
		{"right", webhook.UnsignedPayload{Payload: body, Secret: secret, Timestamp: now}, nil},
		{"other secret", webhook.UnsignedPayload{Payload: body, Secret: secret + "x"}, stripe.ErrSignature},
		{"other body", webhook.UnsignedPayload{Payload: body[1:], Secret: secret, Timestamp: now}, stripe.ErrSignature},
		{"other scheme", webhook.UnsignedPayload{Payload: body, Secret: secret, Scheme: "v0"}, stripe.ErrSignature},
		{"old", webhook.UnsignedPayload{Payload: body, Secret: secret, Timestamp: now.Add(-time.Hour)}, stripe.ErrTime},
	} {
		t.Run(c.name, func(t *testing.T) {
			field := webhook.GenerateTestSignedPayload(&c.signed).Header
			if err := verifySignature(field, body, now); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

func verifySignature(field string, body []byte, now time.Time) error {
	signature, err := stripe.ParseSignature(field, now)
	if err != nil {
		return err
	}
	return signature.Verify(body, []string{secret})
}

// TestSignLikeStripe covers all other tests of the webhook, which sign with stripe.SignEvent.
func TestSignLikeStripe(t *testing.T) {
	now := time.Now()
	body := stripetest.NewSubscriber("reference").DeleteSubscription(now)
	if err := webhook.ValidatePayload(body, stripe.SignEvent(body, secret, now), secret); err != nil {
		t.Error(err)
	}
}

// rewriter passes JSON through one of stripe-go's types, which drops each field that Stripe lacks.
type rewriter func(t *testing.T, text []byte) []byte

func rewriteAs[T any](t *testing.T, text []byte) []byte {
	t.Helper()
	var value T
	if err := json.Unmarshal(text, &value); err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(&value)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// rewriters has the type of each object, by API version.
var rewriters = map[string]map[string]rewriter{
	stripetest.BeforeBasil: {
		"event":            rewriteAs[acacia.Event],
		"checkout.session": rewriteAs[acacia.CheckoutSession],
		"invoice":          rewriteAs[acacia.Invoice],
		"subscription":     rewriteAs[acacia.Subscription],
		"charge":           rewriteAs[acacia.Charge],
		"dispute":          rewriteAs[acacia.Dispute],
	},
	stripetest.AfterBasil: {
		"event":            rewriteAs[dahlia.Event],
		"checkout.session": rewriteAs[dahlia.CheckoutSession],
		"invoice":          rewriteAs[dahlia.Invoice],
		"subscription":     rewriteAs[dahlia.Subscription],
		"charge":           rewriteAs[dahlia.Charge],
		"dispute":          rewriteAs[dahlia.Dispute],
	},
}

// rewriteEvent returns an event as the stripe-go of an API version writes it.
func rewriteEvent(t *testing.T, version string, body []byte) []byte {
	t.Helper()
	var event struct {
		Data struct{ Object json.RawMessage }
	}
	var object struct{ Object string }
	if err := json.Unmarshal(body, &event); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(event.Data.Object, &object); err != nil {
		t.Fatal(err)
	}
	rewritten := rewriters[version][object.Object](t, event.Data.Object)
	return rewriters[version]["event"](t, bytes.Replace(body, event.Data.Object, rewritten, 1))
}

func parseEvent(t *testing.T, body []byte) stripe.Event {
	t.Helper()
	e, err := stripe.ParseEvent(body)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func makeEvents(version string) map[string][]byte {
	now := time.Now()
	subscriber := stripetest.NewSubscriber("reference")
	subscriber.Version = version
	prepayer := stripetest.Customer{Reference: "reference", Version: version}
	prepaid := stripetest.Session{ID: "cs_2", PaymentLink: "plink_1", PaymentIntent: "pi_1"}
	invoice := stripetest.Invoice{
		ID: "in_1", Price: "price_2", FormerPrice: "price_1", Start: now, End: now.AddDate(0, 1, 0),
	}
	return map[string][]byte{
		"checkout":          subscriber.CompleteCheckout(stripetest.Session{ID: "cs_1"}, now, true),
		"unpaid checkout":   prepayer.CompleteCheckout(prepaid, now, false),
		"confirmed payment": prepayer.ConfirmCheckout(prepaid, now),
		"invoice":           subscriber.PayInvoice(invoice),
		"failed payment":    subscriber.UpdateSubscription(now, "past_due", false),
		"cancellation":      subscriber.UpdateSubscription(now, "active", true),
		"deletion":          subscriber.DeleteSubscription(now),
		"refund":            subscriber.RefundCharge("pi_1", now),
		"dispute":           subscriber.DisputeCharge("pi_1", now),
	}
}

// TestFieldsAreStripes checks that altmail reads the same from each of stripetest's events after it has
// passed through Stripe's types. Those also add all other fields, and expand the ids to objects.
func TestFieldsAreStripes(t *testing.T) {
	for version := range rewriters {
		for name, body := range makeEvents(version) {
			t.Run(version+"/"+name, func(t *testing.T) {
				want := parseEvent(t, body)
				if want.Kind == stripe.Ignored || want.Kind == stripe.Unreadable {
					t.Fatalf("the event is read as %+v", want)
				}
				got := parseEvent(t, rewriteEvent(t, version, body))
				if !reflect.DeepEqual(got, want) {
					t.Errorf("got  %+v\nwant %+v", got, want)
				}
			})
		}
	}
}

// TestOtherVersionLosesFields shows that TestFieldsAreStripes would notice a field that Stripe lacks.
func TestOtherVersionLosesFields(t *testing.T) {
	for version, other := range map[string]string{
		stripetest.BeforeBasil: stripetest.AfterBasil,
		stripetest.AfterBasil:  stripetest.BeforeBasil,
	} {
		got := parseEvent(t, rewriteEvent(t, other, makeEvents(version)["invoice"]))
		if got.Kind != stripe.Unreadable {
			t.Errorf("an invoice of %s survives the types of %s: %+v", version, other, got)
		}
	}
}
