package smtp

import (
	"bytes"
	"context"
	"fmt"
	netmail "net/mail"
	"slices"
	"strings"
	"sync"
	"unicode"

	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// maxDisplayName bounds, in characters, each text of the author's choice in a display name. A
	// longer one could push "via" out of sight.
	maxDisplayName = 40
	// maxReplyTo bounds the bytes of an author that is copied with the display name.
	maxReplyTo = 900
	// maxRenamed bounds mailstore.Rewrite.Renamed.
	maxRenamed = 64
)

// authorFields lists the fields that name an author, or whose signature covers one.
var authorFields = []string{"from", "sender", "resent-from", "resent-sender", "x-original-from", "dkim-signature"}

// repairing bounds the repaired copies of messages in memory, which no budget covers.
var repairing = make(chan struct{}, 2)

// forwardedMessage is an incoming message that may be sent on. It is safe for concurrent use.
type forwardedMessage struct {
	Raw []byte // as it is stored
	// Removed holds the signed fields that Raw has lost on arrival. A copy gets them back.
	Removed []byte
	// UTF8 is set if the message arrived with SMTPUTF8.
	UTF8 bool
	// Auth is the result of the checks on arrival; it is zero if none ran.
	Auth *mailauth.Result
	// Vouched is set if the message came from a trusted forwarder or mailing list.
	Vouched bool
	// Keys signs a copy whose author is rewritten.
	Keys *sign.Keys

	mu       sync.Mutex
	signed   bool                          // an author's signature is known to stay valid
	rewrites map[string]*mailstore.Rewrite // by new author
}

// Prepare sets UTF8 and Rewrite in the envelope of a copy that an account sends on for one of
// its addresses. Its errors come from the directory and from signing.
func (m *forwardedMessage) Prepare(ctx context.Context, a *lookup.Account, addr string, e *mailstore.Envelope) error {
	e.UTF8 = m.UTF8 && hasUTF8LocalPart(m.Raw)
	if m.Removed != nil {
		e.Rewrite = &mailstore.Rewrite{Fields: m.Removed}
	}
	// Mail that failed DMARC must not pass it by our signature, because nobody may send as somebody
	// else (P11).
	if d := &m.Auth.DMARC; !d.Enforced || (d.Status != mailauth.Pass && !m.Vouched) {
		return nil
	}
	sender, err := a.ChooseSender(ctx, addr)
	if err != nil {
		return err
	}
	local, _, _ := address.Split(sender)
	r, err := m.rewriteOnce(e.Prefix, local, address.FindDomain(sender))
	if err != nil {
		return err
	}
	if r != nil {
		needed := !isASCII([]byte(local))
		e.Rewrite = r
		e.UTF8 = e.UTF8 || needed
		e.EightBit = e.EightBit || needed
	}
	return nil
}

// rewriteOnce returns the result of rewriteAuthor, or nil if the author's signature stays valid.
func (m *forwardedMessage) rewriteOnce(prefix []byte, local, domain string) (*mailstore.Rewrite, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r, done := m.rewrites[local+"@"+domain]; done || m.signed {
		return r, nil
	}
	repairing <- struct{}{}
	defer func() { <-repairing }()
	if m.rewrites == nil {
		m.rewrites = map[string]*mailstore.Rewrite{}
		m.signed = m.Auth.DMARC.DKIMAligned && m.Auth.HasAuthorSignature(smtpclient.RepairLines(prefix, m.Removed, m.Raw))
		if m.signed {
			return nil, nil
		}
	}
	r, err := m.rewriteAuthor(local, domain)
	if err != nil {
		return nil, err
	}
	m.rewrites[local+"@"+domain] = r
	return r, nil
}

// rewriteAuthor returns the signed change that makes an address the author of the message. It
// returns nil if the message exceeds a bound.
func (m *forwardedMessage) rewriteAuthor(local, domain string) (*mailstore.Rewrite, error) {
	r := &mailstore.Rewrite{}
	parts := [][]byte{nil}
	at := 0
	done := 0
	var author []byte
	replyTo := false
	for f := range message.Fields(m.Raw) {
		name, value := splitField(f)
		if name == "from" {
			author = message.Unfold(value)
		}
		replyTo = replyTo || name == "reply-to"
		if slices.Contains(authorFields, name) {
			r.Renamed = append(r.Renamed, int64(at))
			parts = append(parts, m.Raw[done:at], []byte(mailstore.RenamedPrefix))
			done = at
		}
		at += len(f.Raw)
	}
	authors := message.FirstAddresses(author)
	if len(authors) == 0 || len(r.Renamed) > maxRenamed {
		return nil, nil
	}
	first := authors[0]
	from := netmail.Address{Name: describeAuthor(first, m.Auth.From) + " via " + domain, Address: local + "@" + domain}
	r.Fields = fmt.Appendf(nil, "From: %s\r\n", &from)
	if len(author) > maxReplyTo {
		author = []byte((&netmail.Address{Address: string(first.Mailbox) + "@" + m.Auth.From}).String())
	}
	if !replyTo && len(author) <= maxReplyTo {
		r.Fields = fmt.Appendf(r.Fields, "Reply-To: %s\r\n", author)
	}
	parts[0] = r.Fields
	raw := smtpclient.RepairLines(append(parts, m.Raw[done:])...)
	if at == len(m.Raw) {
		raw = append(raw, "\r\n"...) // the signer needs the end of the header
	}
	signatures, err := m.Keys.Sign(domain, raw)
	if err != nil {
		return nil, err
	}
	r.Fields = append(signatures, r.Fields...)
	return r, nil
}

// splitField returns a field's name in lower case, even if it is folded before its colon.
func splitField(f message.Field) (name string, value []byte) {
	before, value, ok := bytes.Cut(f.Raw, []byte(":"))
	if !ok {
		return "", nil
	}
	return strings.ToLower(string(bytes.TrimRight(before, " \t\r\n"))), bytes.TrimRight(value, "\r\n")
}

// describeAuthor returns a display name that shows an author's real domain and no address.
func describeAuthor(a message.Address, domain string) string {
	address := cleanDisplayName(a.Mailbox) + " at " + domain
	if name := cleanDisplayName(message.DecodeWords(a.Name)); name != "" {
		return name + " (" + address + ")"
	}
	return address
}

// cleanDisplayName keeps the start of a stranger's text, without characters that are invisible, change
// the direction of writing, or delimit an address.
func cleanDisplayName(text []byte) string {
	s := strings.Map(func(r rune) rune {
		if isSafeInDisplayName(r) {
			return r
		}
		return ' '
	}, strings.ReplaceAll(string(text), "@", " at "))
	name := []rune(strings.Join(strings.Fields(s), " "))
	return strings.TrimSpace(string(name[:min(len(name), maxDisplayName)]))
}

func isSafeInDisplayName(r rune) bool {
	if unicode.In(r, unicode.Letter, unicode.Digit, unicode.Mark) {
		return !unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
	}
	return strings.ContainsRune(".,'&+-_!", r)
}

// hasUTF8LocalPart reports whether an address in a header has a local part that is not ASCII.
// Servers without SMTPUTF8 carry all other 8-bit header text, whatever RFC 6532 says.
func hasUTF8LocalPart(raw []byte) bool {
	for f := range message.Fields(raw) {
		if isASCII(f.Raw) {
			continue
		}
		name, value := splitField(f)
		switch strings.TrimPrefix(name, "resent-") {
		case "from", "sender", "reply-to", "to", "cc":
			for _, a := range message.FirstAddresses(value) {
				if a.Host != nil && !isASCII(a.Mailbox) {
					return true
				}
			}
		}
	}
	return false
}

func isASCII(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c > unicode.MaxASCII })
}
