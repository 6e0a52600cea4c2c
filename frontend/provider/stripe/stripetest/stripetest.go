// Package stripetest plays Stripe's part, for the demo and for tests. Its events have the fields that
// Stripe's API reference describes. They were not compared with real ones.
package stripetest

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"altmail.se/altmail/frontend/provider/stripe"
)

// PayerName is in the events wherever Stripe names the payer. altmail must store it nowhere.
const PayerName = "Hildegard Zahlerin"

// These are the API versions of the events. The second has moved an invoice's subscription and prices.
const (
	BeforeBasil = "2025-02-24.acacia"
	AfterBasil  = "2026-12-16.endive"
)

type object = map[string]any

// NewID returns a random id with a prefix such as "in".
func NewID(prefix string) string { return prefix + "_" + rand.Text() }

// Customer makes the events of one purchase through a Payment Link.
type Customer struct {
	Reference string // client_reference_id
	// ID is the customer's, and Subscription that of its subscription. A prepaid period has neither.
	ID, Subscription string
	Version          string // "" is AfterBasil
}

// NewSubscriber returns a customer with a subscription.
func NewSubscriber(reference string) Customer {
	return Customer{Reference: reference, ID: NewID("cus"), Subscription: NewID("sub")}
}

// encodeEvent returns the body of an event.
func (c Customer) encodeEvent(eventType string, at time.Time, o object) []byte {
	version := c.Version
	if version == "" {
		version = AfterBasil
	}
	return encodeObject(object{
		"id":          NewID("evt"),
		"object":      "event",
		"api_version": version,
		"created":     at.Unix(),
		"livemode":    false,
		"type":        eventType,
		"data":        object{"object": o},
	})
}

// encodeObject returns JSON. It panics only if o holds a value that JSON lacks.
func encodeObject(o object) []byte {
	body, err := json.MarshalIndent(o, "", "  ")
	if err != nil {
		panic(err)
	}
	return body
}

// formatNullable returns JSON's null for an empty id.
func formatNullable(id string) any {
	if id == "" {
		return nil
	}
	return id
}

func describePayer() object {
	return object{
		"name":    PayerName,
		"email":   "hildegard@payer.example",
		"address": object{"line1": "Zahlergatan 7", "city": "Lund", "country": "SE"},
	}
}

// Session is a checkout session.
type Session struct {
	ID string
	// PaymentLink and PaymentIntent are those of a prepaid period.
	PaymentLink, PaymentIntent string
}

// CompleteCheckout returns checkout.session.completed.
func (c Customer) CompleteCheckout(s Session, at time.Time, paid bool) []byte {
	return c.encodeEvent("checkout.session.completed", at, c.describeSession(s, paid))
}

// ConfirmCheckout returns checkout.session.async_payment_succeeded.
func (c Customer) ConfirmCheckout(s Session, at time.Time) []byte {
	return c.encodeEvent("checkout.session.async_payment_succeeded", at, c.describeSession(s, true))
}

func (c Customer) describeSession(s Session, paid bool) object {
	mode, status := "subscription", "unpaid"
	if c.Subscription == "" {
		mode = "payment"
	}
	if paid {
		status = "paid"
	}
	return object{
		"id":                  s.ID,
		"object":              "checkout.session",
		"client_reference_id": formatNullable(c.Reference),
		"customer":            formatNullable(c.ID),
		"customer_details":    describePayer(),
		"mode":                mode,
		"payment_intent":      formatNullable(s.PaymentIntent),
		"payment_link":        formatNullable(s.PaymentLink),
		"payment_status":      status,
		"status":              "complete",
		"subscription":        formatNullable(c.Subscription),
	}
}

// Invoice pays for a period of a subscription. It is made at Start.
type Invoice struct {
	ID, Price  string
	Start, End time.Time
	// FormerPrice, if set, adds a line that credits the period at that price, as after a change of the plan.
	FormerPrice string
}

// PayInvoice returns invoice.paid.
func (c Customer) PayInvoice(in Invoice) []byte {
	var lines []object
	if in.FormerPrice != "" {
		lines = append(lines, c.describeLine(in, in.FormerPrice, -1900))
	}
	lines = append(lines, c.describeLine(in, in.Price, 3900))
	o := object{
		"id":               in.ID,
		"object":           "invoice",
		"billing_reason":   "subscription_cycle",
		"created":          in.Start.Unix(),
		"customer":         c.ID,
		"customer_address": describePayer()["address"],
		"customer_name":    PayerName,
		"lines":            object{"object": "list", "data": lines, "has_more": false},
		"period_end":       in.Start.Unix(),
		"status":           "paid",
	}
	if c.Version == BeforeBasil {
		o["subscription"] = c.Subscription
	} else {
		o["parent"] = object{"type": "subscription_details", "subscription_details": object{"subscription": c.Subscription}}
	}
	return c.encodeEvent("invoice.paid", in.Start, o)
}

func (c Customer) describeLine(in Invoice, price string, amount int) object {
	line := object{
		"id":     NewID("il"),
		"object": "line_item",
		"amount": amount,
		"period": object{"start": in.Start.Unix(), "end": in.End.Unix()},
	}
	if c.Version == BeforeBasil {
		line["price"] = object{"id": price, "object": "price"}
	} else {
		line["pricing"] = object{"type": "price_details", "price_details": object{"price": price}}
	}
	return line
}

// UpdateSubscription returns customer.subscription.updated, with a status such as "active" or "past_due".
func (c Customer) UpdateSubscription(at time.Time, status string, cancelAtPeriodEnd bool) []byte {
	return c.encodeEvent("customer.subscription.updated", at, c.describeSubscription(status, cancelAtPeriodEnd))
}

// DeleteSubscription returns customer.subscription.deleted.
func (c Customer) DeleteSubscription(at time.Time) []byte {
	return c.encodeEvent("customer.subscription.deleted", at, c.describeSubscription("canceled", false))
}

func (c Customer) describeSubscription(status string, cancelAtPeriodEnd bool) object {
	return object{
		"id":                   c.Subscription,
		"object":               "subscription",
		"cancel_at":            nil,
		"cancel_at_period_end": cancelAtPeriodEnd,
		"customer":             c.ID,
		"pause_collection":     nil,
		"status":               status,
	}
}

// ListSubscription returns the subscription as Stripe's API lists it, with the price and period of an invoice.
func (c Customer) ListSubscription(status string, cancelAtPeriodEnd bool, current Invoice) []byte {
	o := c.describeSubscription(status, cancelAtPeriodEnd)
	item := object{"id": NewID("si"), "object": "subscription_item", "price": object{"id": current.Price, "object": "price"}}
	o["items"] = object{"object": "list", "data": []object{item}, "has_more": false}
	withPeriod := item
	if c.Version == BeforeBasil {
		withPeriod = o
	}
	withPeriod["current_period_start"] = current.Start.Unix()
	withPeriod["current_period_end"] = current.End.Unix()
	return encodeObject(o)
}

// RefundCharge returns charge.refunded for the whole amount of a payment intent.
func (c Customer) RefundCharge(paymentIntent string, at time.Time) []byte {
	return c.encodeEvent("charge.refunded", at, object{
		"id":              NewID("ch"),
		"object":          "charge",
		"amount":          3900,
		"amount_refunded": 3900,
		"billing_details": describePayer(),
		"customer":        formatNullable(c.ID),
		"payment_intent":  paymentIntent,
	})
}

// DisputeCharge returns charge.dispute.created.
func (c Customer) DisputeCharge(paymentIntent string, at time.Time) []byte {
	return c.encodeEvent("charge.dispute.created", at, object{
		"id":             NewID("dp"),
		"object":         "dispute",
		"amount":         3900,
		"charge":         NewID("ch"),
		"evidence":       object{"customer_name": PayerName},
		"payment_intent": paymentIntent,
	})
}

// client accepts any certificate, because the nodes of the demo and of tests sign their own.
var client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}

// PostEvent signs an event for a time, and sends it to a node's web listener at host:port. Any answer but
// 200 is an error.
func PostEvent(ctx context.Context, web, secret string, at time.Time, body []byte) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+web+"/billing/stripe", bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json; charset=utf-8")
	r.Header.Set(stripe.SignatureHeader, stripe.SignEvent(body, secret, at))
	answer, err := client.Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, 1024))
	if err != nil {
		return err
	}
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("the webhook answers %s: %s", answer.Status, bytes.TrimSpace(text))
	}
	return nil
}
