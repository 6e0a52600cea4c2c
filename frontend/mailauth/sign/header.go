package sign

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"mime"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
)

// foldAt is the preferred length of a header line (RFC 2047 section 2).
const foldAt = 76

// syntax is the grammar of a field's value.
type syntax int

const (
	unstructured syntax = iota // also every unknown field (RFC 5322 section 3.6.8)
	addresses
	identifiers
	parameters
	opaque // structured, and without a place for encoded words
)

func syntaxOf(name []byte) syntax {
	lower := strings.TrimPrefix(strings.ToLower(string(name)), "resent-")
	switch lower {
	case "from", "sender", "to", "cc", "bcc", "reply-to", "mail-followup-to", "mail-reply-to",
		"disposition-notification-to", "return-receipt-to", "errors-to", "list-id":
		return addresses
	case "references", "in-reply-to":
		return identifiers
	case "content-type", "content-disposition":
		return parameters
	case "content-description":
		return unstructured
	case "date", "message-id", "received", "return-path", "delivered-to",
		"mime-version", "dkim-signature", "tls-required":
		return opaque
	}
	for _, prefix := range []string{"content-", "list-", "arc-", "autocrypt"} {
		if strings.HasPrefix(lower, prefix) {
			return opaque
		}
	}
	return unstructured
}

// headerText converts header text with raw 8-bit bytes and encoded words to UTF-8.
type headerText func([]byte) []byte

// newHeaderText reads bytes that are not UTF-8 in the first charset that the message
// declares, as mail clients do.
func newHeaderText(raw []byte) headerText {
	declared := sync.OnceValue(func() string {
		for _, p := range message.Parse(raw).Parts {
			if charset, ok := p.Param("charset"); ok {
				return string(charset)
			}
		}
		return ""
	})
	return func(v []byte) []byte {
		if utf8.Valid(v) {
			return message.DecodeWords(v)
		}
		converted := message.DecodeCharset(declared(), v)
		if bytes.ContainsRune(converted, utf8.RuneError) {
			return message.DecodeWords(v) // which assumes Windows-1252
		}
		return message.DecodeWords(converted)
	}
}

// encodeField returns a field whose value is in ASCII as far as its grammar allows.
func encodeField(name, value []byte, text headerText) []byte {
	v := message.Unfold(value)
	switch syntaxOf(name) {
	case unstructured:
		v = appendWords(nil, text(v))
	case addresses:
		// The caller has checked the sender's addresses, so they must stay the same.
		if encoded := encodeNames(v, text); slices.Equal(splitMailboxes(encoded), splitMailboxes(v)) {
			v = encoded
		}
		v = encodeDomains(v, text)
		if equalsASCII(name, "list-id") { // RFC 2919: a name without "@"
			v = listID.ReplaceAllFunc(v, func(id []byte) []byte {
				return []byte(address.EncodeDomain(string(id[:len(id)-1])) + ">")
			})
		}
	case identifiers, opaque:
		if !bytes.HasPrefix(bytes.ToLower(name), []byte("content-")) { // the body refers to a Content-ID
			v = encodeDomains(v, text)
		}
	case parameters:
		v = encodeParameters(v)
	}
	return fmt.Appendf(nil, "%s: %s\r\n", name, v)
}

// encodeParameters encodes the 8-bit parameters of a MIME field (RFC 2231 section 4). It returns
// the value unchanged if that is malformed or has an 8-bit boundary.
func encodeParameters(v []byte) []byte {
	kind, params, err := mime.ParseMediaType(string(v))
	if err != nil || !utf8.Valid(v) || !isASCII([]byte(params["boundary"])) {
		return v
	}
	encoded := mime.FormatMediaType(kind, params)
	if encoded == "" {
		return v
	}
	return []byte(encoded)
}

var (
	listID = regexp.MustCompile(`[^<>\s]+>$`)
	// leadingDomain matches the characters of a domain name in Unicode.
	leadingDomain = regexp.MustCompile(`^(?:[\w.-]|[^\x00-\x7f])*`)
)

// encodeDomains writes the domains of a structured field's addresses, identifiers and URLs
// in A-labels (RFC 6530 section 8.1), and encodes its 8-bit comments.
func encodeDomains(v []byte, text headerText) (out []byte) {
	for len(v) > 0 {
		t := v[:1]
		if v[0] == '"' || v[0] == '(' {
			t = v[:tokenLength(v)]
		}
		v = v[len(t):]
		if t[0] == '(' && !isASCII(t) && message.Enclosed(t) > 0 {
			t = encodeComment(t, text)
		}
		out = append(out, t...)
		if t[0] == '@' || bytes.HasSuffix(out, []byte("://")) {
			domain := leadingDomain.Find(v)
			out = append(out, address.EncodeDomain(string(domain))...)
			v = v[len(domain):]
		}
	}
	return out
}

func splitMailboxes(v []byte) (list []string) {
	for _, a := range message.ParseAddresses(v) {
		if a.Host != nil {
			list = append(list, string(a.Mailbox)+"@"+string(a.Host))
		}
	}
	return list
}

// appendWords appends text as encoded words (RFC 2047). The B encoding is valid in text,
// display names and comments alike. Package mime cannot encode ASCII text.
func appendWords(dst, text []byte) []byte {
	const most = 39 // bytes in a word; it then fits on a line after "Subject: "
	for len(text) > 0 {
		n := min(len(text), most)
		for n < len(text) && n > most-utf8.UTFMax && !utf8.RuneStart(text[n]) {
			n--
		}
		dst = append(dst, "=?utf-8?b?"...)
		dst = base64.StdEncoding.AppendEncode(dst, text[:n])
		dst = append(dst, "?="...)
		text = text[n:]
		if len(text) > 0 {
			dst = append(dst, ' ')
		}
	}
	return dst
}

// tokenLength returns the length of the quoted string, comment, angle address or single byte
// that v begins with. One that does not end takes all of v.
func tokenLength(v []byte) int {
	kind := strings.IndexByte(`"(<`, v[0])
	if kind < 0 {
		return 1
	}
	closer := `")>`[kind]
	depth := 1
	for i := 1; i < len(v); i++ {
		switch c := v[i]; {
		case c == '\\':
			i++
		case c == closer:
			depth--
			if depth == 0 {
				return i + 1
			}
		case c == '(' && v[0] == '(':
			depth++
		}
	}
	return len(v)
}

// encodeComment returns a comment with its content as encoded words.
func encodeComment(comment []byte, text headerText) []byte {
	out := appendWords([]byte("("), text(unquote(comment)))
	return append(out, ')')
}

// unquote returns the content of a quoted string or comment.
func unquote(t []byte) (text []byte) {
	for i := 1; i < len(t)-1; i++ {
		if t[i] == '\\' {
			i++
		}
		text = append(text, t[i])
	}
	return text
}

// encodeNames encodes the 8-bit display names, group names and comments of an address
// list (RFC 2047 section 5).
func encodeNames(v []byte, text headerText) (out []byte) {
	// run holds the tokens since the last delimiter, and phrase their text. The next
	// delimiter shows whether they are a name or an address.
	var run, phrase []byte
	for len(v) > 0 {
		t := v[:tokenLength(v)]
		v = v[len(t):]
		switch t[0] {
		case '<', ':', ',', ';':
			endsName := t[0] == '<' || t[0] == ':'
			if endsName && !isASCII(run) {
				if len(out) > 0 {
					out = append(out, ' ')
				}
				run = append(appendWords(nil, text(bytes.Trim(phrase, " \t"))), ' ')
			}
			out = append(append(out, run...), t...)
			run, phrase = nil, nil
		case '"':
			run = append(run, t...)
			phrase = append(phrase, unquote(t)...)
		case '(':
			phrase = append(phrase, t...)
			if !isASCII(t) {
				t = encodeComment(t, text)
			}
			run = append(run, t...)
		default:
			run = append(run, t...)
			phrase = append(phrase, t...)
		}
	}
	return append(out, run...)
}

// foldField breaks the lines of a field that are longer than limit before white space (RFC 5322
// section 2.2.3). No new line consists of white space only.
func foldField(field []byte, limit int) (out []byte) {
	// A fold directly after the colon adds a space to the value for some readers.
	keep := bytes.IndexByte(field, ':') + 2
	for line := range bytes.Lines(field) {
		if len(bytes.TrimSuffix(line, crlf)) > limit {
			out = appendFolded(out, line, keep)
		} else {
			out = append(out, line...)
		}
		keep = 0
	}
	return out
}

// appendFolded appends a line in pieces of about foldAt bytes. It does not fold within the first
// keep bytes.
func appendFolded(dst, line []byte, keep int) []byte {
	textEnd := len(bytes.TrimRight(line, " \t\r\n"))
	for textEnd > foldAt {
		at := findFold(line[:textEnd], keep)
		if at < 0 {
			break
		}
		dst = append(dst, line[:at]...)
		dst = append(dst, crlf...)
		line = line[at:]
		textEnd -= at
		keep = 0
	}
	return append(dst, line...)
}

// findFold returns where to fold a text of more than foldAt bytes: at the last white space up to
// foldAt, or else at the first one after it. It skips the indentation and the first keep bytes,
// and returns -1 if there is no such place.
func findFold(text []byte, keep int) int {
	const space = " \t"
	indent := len(text) - len(bytes.TrimLeft(text, space))
	first := max(keep, indent)
	if first >= len(text) {
		return -1
	}
	if first <= foldAt {
		if i := bytes.LastIndexAny(text[first:foldAt+1], space); i >= 0 {
			return first + i
		}
	}
	if i := bytes.IndexAny(text[first:], space); i >= 0 {
		return first + i
	}
	return -1
}

// allowsSpaceAfter reports whether the grammar ignores white space after a token that begins with c.
func (s syntax) allowsSpaceAfter(c byte) bool {
	switch s {
	case addresses:
		return c == ','
	case parameters:
		return c == ';'
	case identifiers:
		return c == '<'
	}
	return false
}

// shortenField folds a field with a long line. If that is not enough, it adds white space
// where the grammar ignores it, or encodes the text.
func shortenField(f message.Field, text headerText) []byte {
	if out := foldField(f.Raw, maxLine); !hasLongLine(out) || len(f.Name) == 0 {
		return out
	}
	var spaced []byte
	v := message.Unfold(f.Value)
	switch s := syntaxOf(f.Name); s {
	case opaque:
		return f.Raw
	case unstructured:
		spaced = appendWords(nil, text(v))
	default:
		for len(v) > 0 {
			t := v[:tokenLength(v)]
			spaced = append(spaced, t...)
			v = v[len(t):]
			if s.allowsSpaceAfter(t[0]) {
				spaced = append(spaced, ' ')
			}
		}
	}
	end := f.Raw[len(bytes.TrimSuffix(f.Raw, crlf)):] // the last field of a part may lack it
	return foldField(fmt.Appendf(nil, "%s: %s%s", f.Name, bytes.TrimRight(spaced, " "), end), foldAt)
}
