package export

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Limit restricts an export. Its zero value allows everything.
//
// Any limit leaves out the texts that the user wrote outside of messages: Sieve scripts, which hold
// the vacation reply, annotations, and the notes of addresses. They are content, and belong to no day.
type Limit struct {
	// since and until are the beginnings of the first and the last day in UTC, or nil for no bound.
	since, until *time.Time
	metadataOnly bool
	// withholding is set in the user's download. It does not count as a limit, because the user must
	// not learn of it.
	withholding lookup.Withholding
}

// ParseLimit returns the limit to the days from since to until, both included. A day is
// written as 2027-01-31 and is one in UTC. An empty day sets no bound.
func ParseLimit(since, until string, metadataOnly bool) (Limit, error) {
	first, err := provision.ParseOptionalDay(since)
	if err != nil {
		return Limit{}, err
	}
	last, err := provision.ParseOptionalDay(until)
	if err != nil {
		return Limit{}, err
	}
	if first != nil && last != nil && last.Before(*first) {
		return Limit{}, mailstore.NewError(mailstore.ErrBadName, "the last day is before the first day")
	}
	return Limit{since: first, until: last, metadataOnly: metadataOnly}, nil
}

// IsSet reports whether the limit leaves anything out.
func (l Limit) IsSet() bool { return l.metadataOnly || l.hasDays() }

// IsMetadataOnly reports whether the limit leaves out the content of messages.
func (l Limit) IsMetadataOnly() bool { return l.metadataOnly }

func (l Limit) hasDays() bool { return l.since != nil || l.until != nil }

// IncludesTime reports whether t is within the limit's days.
func (l Limit) IncludesTime(t time.Time) bool {
	if l.since != nil && t.Before(*l.since) {
		return false
	}
	return l.until == nil || t.Before(l.until.AddDate(0, 0, 1))
}

// ListWords returns the limit as words for an audit record, such as since=2027-01-01.
func (l Limit) ListWords() []string {
	var words []string
	if l.since != nil {
		words = append(words, "since="+l.since.Format(time.DateOnly))
	}
	if l.until != nil {
		words = append(words, "until="+l.until.Format(time.DateOnly))
	}
	if l.metadataOnly {
		words = append(words, "metadata-only")
	}
	return words
}

// describeLimit returns the content of limit.json.
func (l Limit) describeLimit() object {
	out := object{"metadata_only": l.metadataOnly}
	leftOut := []string{"Sieve scripts and vacation replies", "annotations", "notes of addresses", "payments"}
	if l.since != nil {
		out["since"] = l.since.Format(time.DateOnly)
	}
	if l.until != nil {
		out["until"] = l.until.Format(time.DateOnly)
	}
	if l.hasDays() {
		leftOut = append(leftOut,
			"messages, logins, outgoing mail, trace events and audit records of other days (UTC)",
			"the totals of the account, of mailboxes and of recoverable mail")
	}
	if l.metadataOnly {
		leftOut = append(leftOut,
			"bodies, and header fields other than "+strings.Join(listMetadataNames(), ", "),
			"the names and comments beside addresses, and the text beside message ids",
			"the details of trace events, and the replies of other servers")
	}
	out["left_out"] = leftOut
	return out
}

// FilterMessages returns the Listing of those messages whose internal date is within the limit's days.
func (l Limit) FilterMessages(list Listing) Listing {
	return func(v *lookup.View, first mailstore.UID, fn func(*mailstore.Message) error) error {
		return list(v, first, func(m *mailstore.Message) error {
			if !l.IncludesTime(m.InternalDate) {
				return nil
			}
			return fn(m)
		})
	}
}

// excludesAll reports whether the limit has days, and no listed message is within them.
func (l Limit) excludesAll(a *lookup.Account, listings []Listing) (bool, error) {
	if !l.hasDays() {
		return false, nil
	}
	for _, list := range listings {
		err := listFrom(a, l.FilterMessages(list), 1, func(*mailstore.Message) error { return errPageFull })
		if errors.Is(err, errPageFull) {
			return false, nil
		}
		if err != nil && !errors.Is(err, mailstore.ErrNoMailbox) {
			return false, err
		}
	}
	return true, nil
}

// filterEvents returns a function that calls add with what the limit allows of an event of the trace.
func (l Limit) filterEvents(add func(any) error) func(provision.TraceEvent) error {
	return func(e provision.TraceEvent) error {
		if !l.IncludesTime(e.Time) {
			return nil
		}
		if l.metadataOnly {
			e.Detail = "" // it can quote a script or the message
		}
		return add(e)
	}
}

// CountMessages returns how many messages of a mailbox are within the limit's days.
func (l Limit) CountMessages(a *lookup.Account, box *mailstore.Mailbox) (uint32, error) {
	if !l.hasDays() {
		return box.Exists, nil
	}
	var count uint32
	err := listFrom(a, l.FilterMessages(ListMailbox(box.ID)), 1, func(*mailstore.Message) error {
		count++
		return nil
	})
	if errors.Is(err, mailstore.ErrNoMailbox) { // it was deleted during the export
		return 0, nil
	}
	return count, err
}

const (
	// metadataFile describes each message in an export of metadata.
	metadataFile = "messages.json"
	// maxHeaderRead is how many bytes of a header message.Fields looks at.
	maxHeaderRead = 1 << 20
)

// writeMetadata writes metadataFile, for the messages of the mailboxes and for the recoverable ones.
func (x *exporter) writeMetadata(ctx context.Context, deleted []namedListings) error {
	boxes, _, err := x.a.Mailboxes()
	if err != nil {
		return err
	}
	var present []namedListings
	for _, box := range boxes {
		present = append(present, namedListings{box.Name, []Listing{ListMailbox(box.ID)}})
	}
	return x.writeJSONFile(metadataFile, jsonList(func(add func(any) error) error {
		if err := x.addMetadata(ctx, add, present, false); err != nil {
			return err
		}
		return x.addMetadata(ctx, add, deleted, true)
	}))
}

// addMetadata calls add for each message of the mailboxes that is within the limit.
func (x *exporter) addMetadata(ctx context.Context, add func(any) error, boxes []namedListings, isDeleted bool) error {
	for _, box := range boxes {
		addMessage := func(m *mailstore.Message, b *lookup.Body) error {
			header, err := x.readMetadataFields(b)
			if err != nil {
				return fmt.Errorf("read the header of message %d: %w", m.UID, err)
			}
			x.described++
			return add(object{
				"mailbox": box.name,
				"deleted": isDeleted,
				"uid":     m.UID,
				"flags":   migrate.ListFlagNames(m.Flags, m.Keywords),
				"size":    m.Size,
				"date":    m.InternalDate.UTC(),
				"saved":   m.SaveDate.UTC(),
				"header":  header,
			})
		}
		for _, list := range box.listings {
			if err := openMessages(ctx, x.a, x.limit.FilterMessages(list), x.openHeader, addMessage); err != nil {
				return err
			}
		}
	}
	return nil
}

// readMetadataFields returns what extractMetadata finds in a message. A nil body counts as missing.
func (x *exporter) readMetadataFields(b *lookup.Body) (map[string][]string, error) {
	if b == nil {
		x.countMissing(metadataFile)
		return map[string][]string{}, nil
	}
	header, err := b.AppendRange(nil, 0, min(b.HeaderSize(), maxHeaderRead))
	if err != nil {
		return nil, err
	}
	return extractMetadata(header), nil
}

// openHeader is the bodyOpener for headers, which need no bucket and so no read-ahead.
func (x *exporter) openHeader(ctx context.Context, c *lookup.Content, _ []mailstore.Message) (*lookup.Body, error) {
	return x.a.OpenHeader(ctx, c)
}
