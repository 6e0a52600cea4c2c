package stripe

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Kind is what an event is about. The values are stored.
type Kind string

// These are the kinds of events.
const (
	Ignored      Kind = ""
	Checkout     Kind = "checkout"     // a customer has completed a Payment Link
	Invoice      Kind = "invoice"      // an invoice of a subscription is paid
	Subscription Kind = "subscription" // a subscription has changed or ended
	Refund       Kind = "refund"
	Dispute      Kind = "dispute"
	Listing      Kind = "listing"    // a subscription in an export; see ParseExported
	Unreadable   Kind = "unreadable" // it has one of these types, but lacks what altmail needs
)

// Event is all that altmail takes from one of Stripe's events: ids, times and a few choices. It has
// no free text, and so nothing about the payer. The JSON is frozen.
type Event struct {
	Kind Kind   `json:"kind"`
	ID   string `json:"id"` // of the event
	// Object is the id of the session, invoice, subscription, charge or dispute.
	Object string `json:"object,omitempty"`
	// Created is when the event happened. For an Invoice, it is when that was made.
	Created time.Time `json:"created,omitzero"`

	Customer      string `json:"customer,omitempty"`
	Subscription  string `json:"subscription,omitempty"`
	PaymentIntent string `json:"payment_intent,omitempty"`

	// Reference is the client_reference_id of a Checkout. The payer can put any text there, so it is
	// not stored.
	Reference   string `json:"-"`
	PaymentLink string `json:"payment_link,omitempty"` // of a Checkout
	Paid        bool   `json:"paid,omitempty"`         // a Checkout needs no further payment

	// Lines are those of an Invoice that buy a period. HasCredit means that another line credits
	// unused time, as after a change of the plan. HasMoreLines means that Stripe left some out.
	Lines        []Line `json:"lines,omitempty"`
	HasCredit    bool   `json:"has_credit,omitempty"`
	HasMoreLines bool   `json:"has_more_lines,omitempty"`

	// Renews means that Stripe will charge a Subscription again. Ended means that it never can.
	Renews bool `json:"renews,omitempty"`
	Ended  bool `json:"ended,omitempty"`
	// Failed means that Stripe could not charge it.
	Failed bool `json:"failed,omitempty"`

	Partial bool `json:"partial,omitempty"` // a Refund returns only a part of the payment
	// Charged is when the payment of a Refund was made. Before API version 2025-03-31.basil, it also
	// names its Invoice.
	Charged time.Time `json:"charged,omitzero"`
	Invoice string    `json:"invoice,omitempty"`
	// Problem says why the event is Unreadable.
	Problem string `json:"problem,omitempty"`
}

// Line is a period that an invoice pays for.
type Line struct {
	Price string    `json:"price"`
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// maxLines bounds Event.Lines. Stripe puts at most ten lines into an event.
const maxLines = 20

// ErrNoEvent means that a body is not a JSON object with a type.
var ErrNoEvent = errors.New("the body is not an event")

var idPattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,255}$`)

// IsID reports whether a text can be one of Stripe's ids.
func IsID(text string) bool { return idPattern.MatchString(text) }

// readers has a function for each type of event that altmail needs.
var readers = map[string]func(*Event, *object) error{
	"checkout.session.completed":               readCheckout,
	"checkout.session.async_payment_succeeded": readCheckout,
	"invoice.paid":                             readInvoice,
	"customer.subscription.updated":            readSubscription,
	"customer.subscription.deleted":            readDeletion,
	"charge.refunded":                          readRefund,
	"charge.dispute.created":                   readDispute,
}

// ParseEvent reads the body of a webhook of any API version. Its only error is ErrNoEvent. An event
// of a type that altmail needs is never Ignored because of its form, but Unreadable.
func ParseEvent(body []byte) (Event, error) {
	var head struct {
		Type string `json:"type"`
	}
	if json.Unmarshal(body, &head) != nil || head.Type == "" {
		return Event{}, ErrNoEvent
	}
	eventType, isThin := strings.CutPrefix(head.Type, "v1.")
	read, ok := readers[eventType]
	if !ok {
		return Event{}, nil
	}

	e, err := readEvent(body, read)
	if isThin {
		err = errors.New("it is a thin event; set the endpoint to snapshot events")
	}
	if e.ID == "" {
		sum := sha256.Sum256(body)
		e.ID = fmt.Sprintf("sha256_%x", sum[:12])
	}
	if err != nil {
		return Event{Kind: Unreadable, ID: e.ID, Object: e.Object, Problem: eventType + ": " + err.Error()}, nil
	}
	return e, nil
}

// readEvent returns the ids of the event and its object even with an error.
func readEvent(body []byte, read func(*Event, *object) error) (Event, error) {
	var envelope struct {
		ID      id       `json:"id"`
		Created unixTime `json:"created"`
		Data    struct {
			Object object `json:"object"`
		} `json:"data"`
	}
	err := json.Unmarshal(body, &envelope)
	o := &envelope.Data.Object
	e := Event{
		ID:            string(envelope.ID),
		Object:        string(o.ID),
		Created:       envelope.Created.convertToTime(),
		Customer:      string(o.Customer),
		PaymentIntent: string(o.PaymentIntent),
	}
	if err != nil { // its text can quote the body
		return e, errors.New("a field has an unknown form")
	}
	if err := read(&e, o); err != nil {
		return e, err
	}
	if e.Object == "" || envelope.Created.convertToTime().IsZero() {
		return e, errors.New("created or data.object.id is missing")
	}
	return e, nil
}

// object has the fields that altmail reads, of all the objects that its events can hold.
type object struct {
	ID            id       `json:"id"`
	Created       unixTime `json:"created"`
	Customer      id       `json:"customer"`
	PaymentIntent id       `json:"payment_intent"`
	// Subscription is that of a session, or of an invoice before API version 2025-03-31.basil.
	Subscription id `json:"subscription"`

	// These are of a session.
	Reference     string `json:"client_reference_id"`
	Mode          string `json:"mode"`
	PaymentLink   id     `json:"payment_link"`
	PaymentStatus string `json:"payment_status"`

	// These are of an invoice.
	BillingReason string `json:"billing_reason"`
	Parent        struct {
		Details struct {
			Subscription id `json:"subscription"`
		} `json:"subscription_details"`
	} `json:"parent"`
	Lines struct {
		Data    []line `json:"data"`
		HasMore bool   `json:"has_more"`
	} `json:"lines"`

	// These are of a subscription.
	Status            string    `json:"status"`
	CancelAt          unixTime  `json:"cancel_at"`
	CancelAtPeriodEnd bool      `json:"cancel_at_period_end"`
	PauseCollection   *struct{} `json:"pause_collection"`

	// These are of a charge.
	Amount         int64 `json:"amount"`
	AmountRefunded int64 `json:"amount_refunded"`
	Invoice        id    `json:"invoice"`
}

// line is a line of an invoice.
type line struct {
	Amount int64 `json:"amount"`
	Period struct {
		Start unixTime `json:"start"`
		End   unixTime `json:"end"`
	} `json:"period"`
	Price   id `json:"price"` // before API version 2025-03-31.basil
	Pricing struct {
		Details struct {
			Price id `json:"price"`
		} `json:"price_details"`
	} `json:"pricing"`
}

// id is one of Stripe's ids, which a field has as a string or in an expanded object.
type id string

// UnmarshalJSON refuses text that cannot be an id, so that no other text is stored or logged.
func (i *id) UnmarshalJSON(b []byte) error {
	var expanded struct {
		ID string `json:"id"`
	}
	var target any = &expanded.ID
	if b[0] == '{' {
		target = &expanded
	}
	if err := json.Unmarshal(b, target); err != nil {
		return err
	}
	if expanded.ID != "" && !IsID(expanded.ID) {
		return errors.New("not an id")
	}
	*i = id(expanded.ID)
	return nil
}

// unixTime is a number of seconds since 1970.
type unixTime int64

// convertToTime returns the zero time for a time that is missing, or too late for a last paid day.
func (u unixTime) convertToTime() time.Time {
	const year2200 = 7258118400
	if u <= 0 || u >= year2200 {
		return time.Time{}
	}
	return time.Unix(int64(u), 0).UTC()
}

func readCheckout(e *Event, o *object) error {
	if o.Mode == "setup" { // it only stores a card
		return nil
	}
	if !slices.Contains([]string{"paid", "unpaid", "no_payment_required"}, o.PaymentStatus) {
		return errors.New("payment_status is missing or unknown")
	}
	if o.Mode == "subscription" && o.Subscription == "" {
		return errors.New("subscription is missing")
	}
	e.Kind = Checkout
	e.Reference = o.Reference
	e.Subscription = string(o.Subscription)
	e.PaymentLink = string(o.PaymentLink)
	e.Paid = o.PaymentStatus != "unpaid"
	return nil
}

func readInvoice(e *Event, o *object) error {
	e.Subscription = string(cmp.Or(o.Parent.Details.Subscription, o.Subscription))
	if e.Subscription == "" && strings.HasPrefix(o.BillingReason, "subscription") {
		return errors.New("subscription is missing")
	}
	if e.Subscription == "" { // a prepaid link can make an invoice too, but its session is the payment
		return nil
	}
	if created := o.Created.convertToTime(); !created.IsZero() {
		e.Created = created
	}
	e.HasMoreLines = o.Lines.HasMore || len(o.Lines.Data) > maxLines
	credits := 0
	for _, l := range o.Lines.Data[:min(len(o.Lines.Data), maxLines)] {
		price := string(cmp.Or(l.Pricing.Details.Price, l.Price))
		// The invoice's own period_end is that of the period before.
		end := l.Period.End.convertToTime()
		if l.Amount < 0 {
			credits++
		} else if price != "" && !end.IsZero() {
			start := cmp.Or(l.Period.Start.convertToTime(), e.Created)
			e.Lines = append(e.Lines, Line{Price: price, Start: start, End: end})
		}
	}
	e.HasCredit = credits > 0
	if e.HasCredit && credits == len(o.Lines.Data) && !e.HasMoreLines { // nobody has paid
		return nil
	}
	if len(e.Lines) == 0 {
		return errors.New("no line has a price and a period")
	}
	e.Kind = Invoice
	return nil
}

func readSubscription(e *Event, o *object) error {
	if o.Status == "" {
		return errors.New("status is missing")
	}
	e.Kind = Subscription
	e.Subscription = e.Object
	e.Ended = o.Status == "canceled" || o.Status == "incomplete_expired"
	e.Failed = o.Status == "past_due" || o.Status == "unpaid"
	// Stripe goes on trying to charge a subscription that is incomplete or past_due.
	isCharged := slices.Contains([]string{"active", "trialing", "incomplete", "past_due"}, o.Status)
	e.Renews = isCharged && o.CancelAt == 0 && !o.CancelAtPeriodEnd && o.PauseCollection == nil
	return nil
}

func readDeletion(e *Event, _ *object) error {
	e.Kind = Subscription
	e.Subscription = e.Object
	e.Ended = true
	return nil
}

func readRefund(e *Event, o *object) error {
	e.Kind = Refund
	e.Object = cmp.Or(e.Object, e.PaymentIntent) // the dashboard finds the charge by either
	e.Partial = o.AmountRefunded < o.Amount
	e.Charged = o.Created.convertToTime()
	e.Invoice = string(o.Invoice)
	return nil
}

func readDispute(e *Event, _ *object) error {
	e.Kind = Dispute
	return nil
}
