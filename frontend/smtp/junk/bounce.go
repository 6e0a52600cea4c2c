package junk

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxReportPart bounds the bytes read from each part of a report, and maxClues the
	// addresses that are looked up.
	maxReportPart = 64 << 10
	maxClues      = 32
)

// report holds what a delivery status notification says about the original message.
type report struct {
	recipients []string
	messageID  string
	sentBy     map[mailstore.AccountID]bool // results of matches
}

var (
	// The fields of RFC 3464 sections 2.3.1 and 2.3.2 may come in any order.
	recipientField = regexp.MustCompile(`(?im)^(?:final|original)-recipient:\s*[a-z0-9-]+\s*;\s*<?([^\s<>]+)`)
	xtext          = regexp.MustCompile(`\+[0-9A-F]{2}`)
)

// parseReport returns nil unless a message is a delivery status notification (RFC 3464,
// RFC 6533).
func parseReport(raw []byte) *report {
	x := message.Parse(raw)
	top, ok := x.Find(nil)
	if !ok || !x.Parts[top].Is("multipart", "report") {
		return nil
	}
	if kind, _ := x.Parts[top].Param("report-type"); !strings.HasSuffix(strings.ToLower(string(kind)), "delivery-status") {
		return nil
	}
	// The second part is the status, and the third the original (RFC 6522 section 3).
	part := func(n int) []byte {
		i, ok := x.Find([]int{n})
		if !ok {
			return nil
		}
		r, err := x.Parts[i].NewDecoder(bytes.NewReader(x.Parts[i].Body.Of(raw)))
		if err != nil {
			return nil
		}
		text, _ := io.ReadAll(io.LimitReader(r, maxReportPart)) // the text before an encoding error is still useful
		return text
	}
	r, original := &report{sentBy: map[mailstore.AccountID]bool{}}, part(3)
	add := func(address string) {
		if len(r.recipients) < maxClues && !slices.Contains(r.recipients, address) {
			r.recipients = append(r.recipients, address)
		}
	}
	for _, m := range recipientField.FindAllSubmatch(part(2), maxClues) {
		// Some servers copy ORCPT without decoding it (RFC 3461 section 4).
		add(string(m[1]))
		add(xtext.ReplaceAllStringFunc(string(m[1]), func(s string) string {
			b, _ := hex.DecodeString(s[1:]) // the pattern admits only valid digits
			return string(b)
		}))
	}
	// After an alias at the other provider, only the original names the address we sent to.
	for _, name := range []string{"To", "Cc"} {
		for _, a := range message.FirstAddresses(message.Lookup(original, name)) {
			add(string(a.Mailbox) + "@" + string(a.Host))
		}
	}
	if ids := message.MessageIDs(message.Lookup(original, "Message-ID")); len(ids) > 0 {
		r.messageID = string(ids[0])
	}
	return r
}

// concernsAddress reports whether the original was sent by the owner of an address, or by an
// account that may send as that address.
func (r *report) concernsAddress(ctx context.Context, store *lookup.Reader, owner *lookup.Account, address string) (bool, error) {
	others, err := owner.Senders(address)
	if err != nil {
		return false, err
	}
	for _, id := range append([]mailstore.AccountID{owner.ID()}, others...) {
		if _, asked := r.sentBy[id]; !asked {
			a, err := store.Open(ctx, id)
			if err == nil {
				r.sentBy[id], err = r.matchesSentMail(ctx, a)
			}
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return false, err
			}
		}
		if r.sentBy[id] {
			return true, nil
		}
	}
	return false, nil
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
		if r.messageID == "" {
			return false, nil
		}
		return a.HasMessageID(r.messageID)
	}
	if found, err := look(); found || err != nil {
		return found, err
	}
	// Another node may have sent the message a moment ago (H8).
	if err := a.Sync(ctx); err != nil {
		return false, err
	}
	return look()
}
