package stripe

import (
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"
)

// Export is the content of files that an operator has got from Stripe.
type Export struct {
	// Objects are the oldest first.
	Objects []Exported
	// Incomplete means that the last list has further pages.
	Incomplete bool
}

// Exported is an event, subscription, invoice or checkout session.
type Exported struct {
	ID   string
	JSON []byte // it names the payer, so it must not be stored or logged

	created unixTime
}

// exportHead has the fields that say what a JSON object is.
type exportHead struct {
	ID      id              `json:"id"`
	Object  string          `json:"object"`
	Type    string          `json:"type"` // of an event
	Status  string          `json:"status"`
	Created unixTime        `json:"created"`
	Data    json.RawMessage `json:"data"`
	HasMore bool            `json:"has_more"`
}

// ErrNoExport means that JSON is not one of the objects that altmail reads.
var ErrNoExport = errors.New("it is not an event, subscription, invoice or checkout session of Stripe")

// ReadExport reads a series of JSON values. Each is an object, an array of objects, or a page of a list
// as Stripe's API returns it (https://docs.stripe.com/api/pagination).
func ReadExport(in io.Reader) (Export, error) {
	var out Export
	values := json.NewDecoder(in)
	for number := 1; ; number++ {
		var value json.RawMessage
		err := values.Decode(&value)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return Export{}, fmt.Errorf("read JSON value %d: %w", number, err)
		}
		if err := out.addValue(value); err != nil {
			return Export{}, fmt.Errorf("JSON value %d: %w", number, err)
		}
	}
	slices.SortStableFunc(out.Objects, func(a, b Exported) int { return cmp.Compare(a.created, b.created) })
	return out, nil
}

func (x *Export) addValue(value json.RawMessage) error {
	var page exportHead
	if json.Unmarshal(value, &page) == nil && len(page.Data) > 0 && page.Data[0] == '[' {
		x.Incomplete = page.HasMore
		value = page.Data
	}
	var objects []json.RawMessage
	if value[0] != '[' {
		objects = append(objects, value)
	} else if err := json.Unmarshal(value, &objects); err != nil {
		return err
	}
	for _, object := range objects {
		var head exportHead
		if json.Unmarshal(object, &head) != nil || head.ID == "" {
			return ErrNoExport
		}
		if head.Object == "subscription" { // it shows the present, so it comes after all events
			head.Created = 1<<63 - 1
		}
		x.Objects = append(x.Objects, Exported{ID: string(head.ID), JSON: object, created: head.Created})
	}
	return nil
}

// ParseExported reads the JSON of an Exported. An invoice or session gives the event that has reported
// it. A subscription gives a Listing, whose Lines are its current period, and which is Paid if its status
// says so. The only error is ErrNoExport.
func ParseExported(body []byte) (Event, error) {
	var head exportHead
	if json.Unmarshal(body, &head) != nil {
		return Event{}, ErrNoExport
	}
	const envelope = `{"id":"%s_exported","type":%q,"created":%d,"data":{"object":%s}}`
	switch {
	case head.Object == "subscription":
		return parseListing(body)
	case head.Object == "invoice" && head.Status == "paid":
		body = fmt.Appendf(nil, envelope, head.ID, "invoice.paid", head.Created, body)
	case head.Object == "checkout.session" && head.Status == "complete":
		body = fmt.Appendf(nil, envelope, head.ID, "checkout.session.completed", head.Created, body)
	case head.Object == "invoice" || head.Object == "checkout.session":
		return Event{}, nil
	case head.Object != "" && head.Object != "event":
		return Event{}, ErrNoExport
	}
	e, err := ParseEvent(body)
	if err != nil {
		return Event{}, ErrNoExport
	}
	return e, nil
}

// currentPeriod is a part of a subscription before API version 2025-03-31.basil, and then of its items.
type currentPeriod struct {
	Start unixTime `json:"current_period_start"`
	End   unixTime `json:"current_period_end"`
}

// listing has the fields of a subscription that only an export needs.
type listing struct {
	object
	currentPeriod
	CanceledAt   unixTime `json:"canceled_at"`
	EndedAt      unixTime `json:"ended_at"`
	Cancellation struct {
		Reason string `json:"reason"`
	} `json:"cancellation_details"`
	Items struct {
		Data []struct {
			currentPeriod
			Price id `json:"price"`
		} `json:"data"`
	} `json:"items"`
}

// parseListing reads a subscription. It does not say when it was exported, so Created is the last time
// that it mentions. An old export thus undoes no later event.
func parseListing(body []byte) (Event, error) {
	var l listing
	if json.Unmarshal(body, &l) != nil || l.ID == "" {
		return Event{}, ErrNoExport
	}
	e := Event{ID: string(l.ID), Object: string(l.ID), Customer: string(l.Customer)}
	changed := max(l.CanceledAt, l.EndedAt)
	for _, item := range l.Items.Data[:min(len(l.Items.Data), maxLines)] {
		period := cmp.Or(item.currentPeriod, l.currentPeriod)
		line := Line{Price: string(item.Price), Start: period.Start.convertToTime(), End: period.End.convertToTime()}
		if line.Price != "" && !line.Start.IsZero() && !line.End.IsZero() {
			e.Lines = append(e.Lines, line)
			changed = max(changed, period.Start)
		}
	}
	if readSubscription(&e, &l.object) != nil || len(e.Lines) == 0 {
		return Event{}, fmt.Errorf("%w: a subscription needs its status, price and current period", ErrNoExport)
	}
	e.Kind = Listing
	e.Created = changed.convertToTime()
	isRunning := l.Status == "active" || l.Status == "trialing"
	wasRequested := l.Cancellation.Reason == "cancellation_requested" || (l.Cancellation.Reason == "" && l.CancelAtPeriodEnd)
	e.Paid = l.PauseCollection == nil && (isRunning || (l.Status == "canceled" && wasRequested))
	return e, nil
}

// PeriodEndColumn is a column by which the dashboard's CSV export of subscriptions is recognized.
const PeriodEndColumn = "Current Period End (UTC)"

// ReadDashboardExport reads that export (RFC 4180). Stripe does not document its columns.
func ReadDashboardExport(in io.Reader) (Export, error) {
	rows, err := csv.NewReader(in).ReadAll()
	if err != nil {
		return Export{}, err
	}
	var out Export
	for i := 1; i < len(rows); i++ {
		values := map[string]string{}
		for j, column := range rows[0] {
			values[column] = rows[i][j]
		}
		subscription, err := convertRow(values)
		if err != nil {
			return Export{}, fmt.Errorf("row %d: %w", i+1, err)
		}
		out.Objects = append(out.Objects, subscription)
	}
	return out, nil
}

// convertRow returns the subscription in a row. values has its fields by their columns.
func convertRow(values map[string]string) (Exported, error) {
	for _, column := range []string{"id", "Customer ID", "Status", "Plan"} {
		if !IsID(values[column]) {
			return Exported{}, fmt.Errorf("the column %q is missing, or has no id", column)
		}
	}
	// Without this column, each canceled subscription would seem to renew.
	cancels, err := strconv.ParseBool(values["Cancel At Period End"])
	if err != nil {
		return Exported{}, errors.New(`the column "Cancel At Period End" must be true or false; export all columns`)
	}
	fields := map[string]any{
		"object":               "subscription",
		"id":                   values["id"],
		"customer":             values["Customer ID"],
		"status":               values["Status"],
		"cancel_at_period_end": cancels,
		"items":                map[string]any{"data": []map[string]string{{"price": values["Plan"]}}},
	}
	for column, field := range map[string]string{
		"Current Period Start (UTC)": "current_period_start",
		PeriodEndColumn:              "current_period_end",
		"Canceled At (UTC)":          "canceled_at",
		"Ended At (UTC)":             "ended_at",
	} {
		if values[column] == "" {
			continue
		}
		fields[field], err = parseRowTime(values[column])
		if err != nil {
			return Exported{}, fmt.Errorf("the column %q has no time such as 2027-01-31 12:00", column)
		}
	}
	body, err := json.Marshal(fields)
	return Exported{ID: values["id"], JSON: body}, err
}

// parseRowTime returns the Unix time of a field, with or without seconds.
func parseRowTime(text string) (int64, error) {
	t, err := time.Parse("2006-01-02 15:04", text)
	if err != nil {
		t, err = time.Parse(time.DateTime, text)
	}
	return t.Unix(), err
}
