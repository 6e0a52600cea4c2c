// Package sign makes the last changes to submitted mail and signs it with DKIM
// (RFC 6376). It also defines a domain's keys, their rotation and their DNS records.
package sign

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
)

// maxLine is the longest line, without its CRLF (RFC 5322 section 2.1.1).
const maxLine = 998

// The errors of Prepare. All are permanent faults of the message.
var (
	ErrLineEnd   = errors.New("the message has a CR or LF that is not part of a CRLF")
	ErrLongLine  = errors.New("a line of more than 998 bytes cannot be broken without changing the message")
	ErrBigHeader = errors.New("the header is too large")
)

var crlf = []byte("\r\n")

// Options are the values for the fields that a message lacks.
type Options struct {
	Domain string    // for the Message-ID
	From   string    // the envelope sender; if empty, no From field is added
	Now    time.Time // for the Date
	// KeepSigned leaves the 8-bit fields as they are that the message's signatures cover.
	KeepSigned bool
}

// Facts are the properties of a message that its transport depends on.
type Facts struct {
	// Domain is the domain of the first From address, as address.CleanDomain returns it,
	// or "" if there is none.
	Domain      string
	UTF8        bool // the header needs SMTPUTF8 (RFC 6532)
	EightBit    bool // the message needs 8BITMIME (RFC 6152)
	TLSOptional bool // the header has "TLS-Required: No" (RFC 8689 section 5)
}

// Inspect returns the facts of a message. Forwarded mail needs it, because Prepare must
// not change such mail.
func Inspect(raw []byte) Facts {
	facts := Facts{EightBit: !isASCII(raw)}
	from := false
	for f := range message.Fields(raw) {
		if facts.EightBit && !isASCII(f.Raw) && utf8.Valid(f.Raw) {
			facts.UTF8 = true
		}
		switch {
		case equalsASCII(f.Name, "tls-required"):
			facts.TLSOptional = equalsASCII(message.Unfold(f.Value), "no")
		case equalsASCII(f.Name, "from") && !from:
			from = true
			facts.Domain = firstDomain(f.Value)
		}
	}
	return facts
}

func firstDomain(value []byte) string {
	for _, a := range message.ParseAddresses(value) {
		if a.Host == nil {
			continue // start or end of a group
		}
		if domain, err := address.CleanDomain(string(a.Host)); err == nil {
			return domain
		}
		break
	}
	return ""
}

// Prepare changes a submitted message so that no later server has a reason to change it,
// which would break its signature. docs/design/sending.md lists the changes. Prepare
// never writes to raw, and returns raw itself if it needs no change. The result can be up
// to about three times as large.
func Prepare(raw []byte, o Options) ([]byte, Facts, error) {
	// Repairing a line end could create a From field that the caller has not checked.
	lines := bytes.Count(raw, crlf)
	if bytes.Count(raw, []byte("\r")) != lines || bytes.Count(raw, []byte("\n")) != lines {
		return nil, Facts{}, ErrLineEnd
	}
	if len(raw) > 0 && !bytes.HasSuffix(raw, crlf) {
		raw = append(raw[:len(raw):len(raw)], crlf...)
	}
	encoded, err := prepareHeader(raw, o, nil)
	if err != nil {
		return nil, Facts{}, err
	}
	if o.KeepSigned {
		raw, err = prepareHeader(raw, o, findSignedNames(raw))
		if err != nil {
			return nil, Facts{}, err
		}
	} else {
		raw = encoded
	}
	if hasLongLine(raw) {
		raw = shortenLines(raw)
		if hasLongLine(raw) {
			return nil, Facts{}, ErrLongLine
		}
	}
	facts := Inspect(raw)
	if o.KeepSigned { // text that could have been encoded is no reason for a bounce
		facts.UTF8 = Inspect(encoded).UTF8
	}
	return raw, facts, nil
}

// findSignedNames returns the names in the h= tags of a message's signatures, in lower case.
func findSignedNames(raw []byte) map[string]bool {
	names := map[string]bool{"dkim-signature": true}
	for _, field := range message.LookupAll(raw, "DKIM-Signature") {
		_, tags, _ := strings.Cut(string(field), ":")
		for name := range strings.SplitSeq(parseKeyRecord(tags)["h"], ":") {
			names[strings.ToLower(name)] = true
		}
	}
	return names
}

// prepareHeader removes, repairs, encodes and adds fields of the message's own header. It
// does not encode the fields named in keep.
func prepareHeader(raw []byte, o Options, keep map[string]bool) ([]byte, error) {
	e := editor{raw: raw}
	text := newHeaderText(raw)
	var hasDate, hasID, hasFrom bool
	at := 0
	for f := range message.Fields(raw) {
		r := message.Range{Off: at, Len: len(f.Raw)}
		at = r.End()
		field := repairFieldName(f)
		name, value, _ := bytes.Cut(field, []byte(":"))
		lower := strings.ToLower(string(name))
		switch lower {
		case "bcc", "resent-bcc", "return-path", "authentication-results", "received-spf":
			field = nil
		default:
			hasDate = hasDate || lower == "date"
			hasID = hasID || lower == "message-id"
			hasFrom = hasFrom || lower == "from"
			if !isASCII(value) && !keep[lower] {
				field = foldField(encodeField(name, value, text), foldAt)
			}
		}
		if !bytes.Equal(field, f.Raw) {
			e.replace(r, field)
		}
	}

	var add []byte
	if !hasFrom && o.From != "" {
		add = fmt.Appendf(add, "From: <%s>\r\n", o.From)
	}
	// RFC 6409 sections 8.2 and 8.3.
	if !hasDate {
		add = fmt.Appendf(add, "Date: %s\r\n", o.Now.Format(time.RFC1123Z))
	}
	if !hasID {
		add = fmt.Appendf(add, "Message-ID: <%s@%s>\r\n", strings.ToLower(rand.Text()), o.Domain)
	}
	switch {
	case at == len(raw):
		add = append(add, crlf...)
	case !bytes.HasPrefix(raw[at:], crlf) || (at > 0 && raw[at-1] != '\n'):
		return nil, ErrBigHeader // message.Fields stopped before the end
	}
	if add != nil {
		e.replace(message.Range{Off: at}, add)
	}
	return e.result(), nil
}

// repairFieldName returns a field with the colon directly after its name. A line that is no field
// gets a name, because other servers would end the header before it.
func repairFieldName(f message.Field) []byte {
	if len(f.Name) > 0 && f.Raw[len(f.Name)] == ':' {
		return f.Raw
	}
	name, value, ok := bytes.Cut(f.Raw, []byte(":"))
	name = bytes.TrimRight(name, " \t\r\n")
	if !ok || len(name) == 0 || bytes.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return append([]byte("X-Malformed-Line: "), f.Raw...)
	}
	return fmt.Appendf(nil, "%s:%s", name, value)
}

// editor replaces ranges of a message, in ascending order.
type editor struct {
	raw, out []byte
	done     int // raw[:done] is in out
}

func (e *editor) replace(r message.Range, with []byte) {
	if e.out == nil {
		e.out = make([]byte, 0, len(e.raw)+len(with)+256)
	}
	e.out = append(append(e.out, e.raw[e.done:r.Off]...), with...)
	e.done = r.End()
}

func (e *editor) result() []byte {
	if e.out == nil {
		return e.raw
	}
	return append(e.out, e.raw[e.done:]...)
}

func hasLongLine(b []byte) bool {
	for len(b) > maxLine {
		// The last line end within reach skips many short lines at once.
		i := bytes.LastIndexByte(b[:maxLine+1], '\r')
		if i < 0 {
			return true
		}
		b = b[min(i+2, len(b)):]
	}
	return false
}

func isASCII(b []byte) bool {
	for ; len(b) >= 8; b = b[8:] {
		if b[0]|b[1]|b[2]|b[3]|b[4]|b[5]|b[6]|b[7] >= utf8.RuneSelf {
			return false
		}
	}
	for _, c := range b {
		if c >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// equalsASCII compares a name with an ASCII word, without case.
func equalsASCII(name []byte, word string) bool {
	return len(name) == len(word) && strings.EqualFold(string(name), word)
}
