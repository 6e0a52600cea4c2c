package export

import (
	"context"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/frontend/provider/provision"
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

const (
	// metadataFile describes each message in an export of metadata.
	metadataFile = "messages.json"
	// maxHeaderRead is how many bytes of a header message.Fields looks at.
	maxHeaderRead = 1 << 20
)

// writeMetadata writes a file that describes the messages of mailboxes, and recoverable ones.
func (x *exporter) writeMetadata(ctx context.Context, name string, present, deleted []Folder) error {
	return x.writeJSONFile(name, jsonList(func(add func(any) error) error {
		if err := x.addMetadata(ctx, add, present, false); err != nil {
			return err
		}
		return x.addMetadata(ctx, add, deleted, true)
	}))
}

// addMetadata calls add for each message of some folders.
func (x *exporter) addMetadata(ctx context.Context, add func(any) error, boxes []Folder, isDeleted bool) error {
	for _, box := range boxes {
		addMessage := func(m *mailstore.Message, b *lookup.Body) error {
			header, err := x.readMetadataFields(b)
			if err != nil {
				return fmt.Errorf("read the header of message %d: %w", m.UID, err)
			}
			x.described++
			return add(object{
				"mailbox": box.Name,
				"deleted": isDeleted,
				"uid":     m.UID,
				"flags":   migrate.ListFlagNames(m.Flags, m.Keywords),
				"size":    m.Size,
				"date":    m.InternalDate.UTC(),
				"saved":   m.SaveDate.UTC(),
				"header":  header,
			})
		}
		if err := x.ReadFolder(ctx, box, addMessage); err != nil {
			return err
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
