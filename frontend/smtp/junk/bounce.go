package junk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxReportPart bounds the bytes read from each part of a report, maxReportParts the
	// parts, and maxClues the addresses and the message ids that are looked up.
	maxReportPart  = 64 << 10
	maxReportParts = 16
	maxClues       = 32
)

// report holds what a delivery status notification says about the original message.
type report struct {
	recipients []string
	messageIDs []string
	sentBy     map[mailstore.AccountID]bool // results of matchesSentMail
}

var (
	// Gateways bend the fields of RFC 3464 sections 2.3.1 and 2.3.2: they add white space, and
	// omit or misspell the address type. So any address in the value counts.
	recipientField = regexp.MustCompile(`(?im)^[ \t]*(?:final|original|x-actual)-recipient[ \t]*:(.*(?:\n[ \t].*)*)`)
	messageIDField = regexp.MustCompile(`(?im)^[ \t]*(?:x-)?(?:original-)?message-id[ \t]*:\s*(\S+)`)
	anyAddress     = regexp.MustCompile(`(?:"[^"\r\n]*"|[^\s<>()\[\],;:"@]+)@[^\s<>()\[\],;:"@']+`)
	// The escapes of RFC 3461 section 4 and RFC 6533 section 3.
	escape = regexp.MustCompile(`\+[0-9A-F]{2}|\\x\{[0-9A-Fa-f]{2,6}\}`)
)

// parseReport returns nil unless a message is a delivery status notification (RFC 3464,
// RFC 6533). It reads the parts in any order and at any depth.
func parseReport(raw []byte) *report {
	x := message.Parse(raw)
	top, ok := x.Find(nil)
	if !ok || !x.Parts[top].Is("multipart", "report") {
		return nil
	}
	kind, _ := x.Parts[top].Param("report-type")
	if !strings.HasSuffix(strings.ToLower(string(kind)), "delivery-status") {
		return nil
	}
	parts := reportParts{raw: raw, index: x}
	parts.collect(&x.Parts[top])

	r := &report{sentBy: map[mailstore.AccountID]bool{}}
	r.addRecipients(message.Lookup(raw, "X-Failed-Recipients"))
	r.addMessageIDs(message.Lookup(raw, "In-Reply-To"))
	for _, text := range parts.texts {
		r.addStatusFields(text)
	}
	// The text for people may quote anything, so it counts only if no field names a recipient.
	if len(r.recipients) == 0 && len(parts.texts) > 0 {
		r.addRecipients(parts.texts[0])
	}
	// After an alias at the other provider, only the original names the address we sent to.
	for _, original := range slices.Concat(parts.originals, parts.texts) {
		r.addOriginalHeader(original)
	}
	return r
}

// reportParts sorts the parts of a report into two kinds.
type reportParts struct {
	raw       []byte
	index     *message.Index
	originals [][]byte // copies of the original message or of its header
	texts     [][]byte // all others, such as the text for people and the status fields
}

// collect adds a part, or the parts within it, until there are maxReportParts.
func (parts *reportParts) collect(p *message.Part) {
	if len(parts.texts)+len(parts.originals) == maxReportParts {
		return
	}
	all := parts.index.Parts
	hasRealChildren := p.Kind == message.Multipart && p.Child >= 0 && !all[p.Child].Made
	switch {
	case hasRealChildren:
		for child := p.Child; child >= 0; child = all[child].Next {
			parts.collect(&all[child])
		}
	case holdsOriginal(p):
		parts.originals = append(parts.originals, readPart(parts.raw, p))
	default:
		parts.texts = append(parts.texts, readPart(parts.raw, p))
	}
}

// holdsOriginal reports whether a part has the type of a message or of a message's header.
func holdsOriginal(p *message.Part) bool {
	if p.Kind == message.Message || p.Is("message", "global") {
		return true
	}
	return bytes.HasSuffix(bytes.ToLower(p.Subtype), []byte("-headers"))
}

// addStatusFields adds the recipients and message ids that the fields in a text name.
func (r *report) addStatusFields(text []byte) {
	for _, match := range recipientField.FindAllSubmatch(text, maxClues) {
		value := match[1]
		r.addRecipients(value)
		r.addRecipients(escape.ReplaceAllFunc(value, decodeEscape)) // some servers copy ORCPT as it came
	}
	for _, match := range messageIDField.FindAllSubmatch(text, maxClues) {
		r.addMessageIDs(match[1])
	}
}

// addOriginalHeader adds the recipients and the message id in the header of the original message.
func (r *report) addOriginalHeader(original []byte) {
	original = bytes.TrimLeft(original, "\r\n")
	for _, name := range []string{"To", "Cc"} {
		for _, a := range message.FirstAddresses(message.Lookup(original, name)) {
			r.recipients = addClue(r.recipients, string(a.Mailbox)+"@"+string(a.Host))
		}
	}
	r.addMessageIDs(message.Lookup(original, "Message-ID"))
}

// readPart returns the start of a part's decoded body.
func readPart(raw []byte, p *message.Part) []byte {
	body := p.Body.Of(raw)
	r, err := p.NewDecoder(bytes.NewReader(body))
	if err != nil { // an unknown encoding is usually a misspelt "7bit"
		return body[:min(len(body), maxReportPart)]
	}
	text, _ := io.ReadAll(io.LimitReader(r, maxReportPart)) // the text before an encoding error is still useful
	return text
}

// decodeEscape decodes a match of escape.
func decodeEscape(s []byte) []byte {
	n, _ := strconv.ParseInt(strings.Trim(string(s), `+\x{}`), 16, 32) // the pattern admits only valid digits
	if s[0] == '+' {
		return []byte{byte(n)}
	}
	return utf8.AppendRune(nil, rune(n))
}

func addClue(clues []string, clue string) []string {
	if len(clues) == maxClues || slices.Contains(clues, clue) {
		return clues
	}
	return append(clues, clue)
}

// addRecipients adds the addresses in a text.
func (r *report) addRecipients(text []byte) {
	for _, address := range anyAddress.FindAll(text[:min(len(text), maxReportPart)], maxClues) {
		r.recipients = addClue(r.recipients, strings.Trim(string(address), "'."))
	}
}

// addMessageIDs adds the message ids in a field value.
func (r *report) addMessageIDs(value []byte) {
	for _, id := range message.MessageIDs(value) {
		r.messageIDs = addClue(r.messageIDs, string(id))
	}
}

// concernsAddress reports whether the original was sent by the owner of an address, or by an
// account that may send as that address.
func (r *report) concernsAddress(ctx context.Context, store *lookup.Reader, owner *lookup.Account, address string) (bool, error) {
	others, err := owner.Senders(address)
	if err != nil {
		return false, err
	}
	for _, id := range append([]mailstore.AccountID{owner.ID()}, others...) {
		sent, err := r.isSentBy(ctx, store, id)
		if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
			return false, err
		}
		if sent {
			return true, nil
		}
	}
	return false, nil
}

// isSentBy is matchesSentMail, but asks only once for each account.
func (r *report) isSentBy(ctx context.Context, store *lookup.Reader, id mailstore.AccountID) (bool, error) {
	if sent, asked := r.sentBy[id]; asked {
		return sent, nil
	}
	a, err := store.Open(ctx, id)
	if err != nil {
		return false, err
	}
	r.sentBy[id], err = r.matchesSentMail(ctx, a)
	return r.sentBy[id], err
}

// matchesSentMail reports whether the account sent the original: the outbound queue or its history
// names one of the recipients, or the account holds a message with that Message-ID, as
// the Sent mailbox does for mail that left through another server.
func (r *report) matchesSentMail(ctx context.Context, a *lookup.Account) (bool, error) {
	look := func() (bool, error) {
		for _, address := range r.recipients {
			if found, err := a.WroteTo(address); found || err != nil {
				return found, err
			}
		}
		for _, id := range r.messageIDs {
			if found, err := a.HasMessageID(id); found || err != nil {
				return found, err
			}
		}
		return false, nil
	}
	if found, err := look(); found || err != nil {
		return found, err
	}
	// Another node may have sent the message a moment ago, and negative answers need a read
	// index (H8).
	if err := a.Sync(ctx); err != nil {
		return false, err
	}
	return look()
}
