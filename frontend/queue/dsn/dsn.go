// Package dsn composes delivery status notifications: bounces, notices of
// delay and notices of relay (RFC 3461 to 3464, RFC 6522, RFC 6533).
//
// A notification has three parts: an explanation for the user, the status
// fields for programs, and the original message or its header. A part takes
// the global form of RFC 6533 only if its own content requires it, because
// common bounce parsers cannot read that form.
//
// Remote servers choose their replies and senders choose their messages, so
// no input is trusted. Every value is reduced to one bounded line of printable
// characters, and the MIME boundary is a hash of the parts, which no part can
// contain.
package dsn

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"mime/quotedprintable"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/frontend/queue/refusal"
)

// Action is the outcome for one recipient (RFC 3464 section 2.3.3).
type Action string

// The actions that a sending server reports.
const (
	Failed  Action = "failed"
	Delayed Action = "delayed"
	Relayed Action = "relayed"
	// Delivered is for a recipient on this cluster.
	Delivered Action = "delivered"
)

// MaxOriginal is the largest number of bytes of the original message that a
// notification returns. Of a larger message it returns only the header.
const MaxOriginal = 50_000

const (
	maxValue = 512 // bytes of one address, name or reply
	maxLine  = 998 // RFC 5322 section 2.1.1
	width    = 76
)

// Recipient is the status of one recipient.
type Recipient struct {
	Address    string
	Original   string // the decoded ORCPT parameter, with or without "type;"
	Action     Action
	Code       string // enhanced status code, such as "5.1.1"
	Remote     string // the host that answered, if any
	Reply      string // the reply of Remote, or our own reason
	FromRemote bool   // Reply is an SMTP reply
	Cause      refusal.Cause
}

// Report describes one notification.
type Report struct {
	Host    string // the reporting node
	Domain  string // the notification comes from MAILER-DAEMON@Domain
	To      string
	QueueID string
	EnvID   string // the decoded ENVID parameter

	Provider brand.Provider // for the From field and the footer

	Arrived time.Time
	Now     time.Time
	Until   time.Time // the end of retries for delayed recipients

	Recipients []Recipient
	Forwarded  bool   // the message was forwarded for To, not written by To
	Original   []byte // empty if the message cannot be read
	Full       bool   // Original is the whole message; otherwise only its header is used
}

// Compose returns the notification as a message with CRLF line ends. Equal
// reports give equal bytes. The caller delivers it with an empty envelope
// sender.
func Compose(r Report) []byte {
	header := headerOf(r.Original)
	fields := parseHeader(header)
	status, global := r.statusFields()
	reportType := "delivery-status"
	if global {
		reportType = "global-delivery-status"
	}
	parts := [][]byte{
		mimePart("text/plain; charset=utf-8", r.explain(fields.Get("Subject"))),
		mimePart("message/"+reportType, status),
	}
	if len(header) > 0 {
		parts = append(parts, r.returnOriginal(header))
	}
	content := bytes.Join(parts, nil)
	recipientAndTime := r.Now.UTC().AppendFormat([]byte(r.To), time.RFC3339Nano)
	sum := sha256.Sum256(append(recipientAndTime, content...))
	boundary := fmt.Sprintf("=_%x", sum[:20])

	own := notice.Header{
		From:          r.Provider.FormatFrom("Mail Delivery System", "MAILER-DAEMON@"+sanitizeLine(r.Domain)),
		To:            "<" + sanitizeLine(r.To) + ">",
		Subject:       r.subject(),
		Date:          r.Now,
		MessageID:     fmt.Sprintf("dsn.%x@%s", sum[20:], asciiLine(r.Host)),
		AutoSubmitted: notice.AutoReplied,
	}
	if id := fields.Get("Message-Id"); len(id) <= maxValue && messageID.MatchString(id) {
		own.Fields = message.FormatField("In-Reply-To", id) + message.FormatField("References", id)
	}
	var b bytes.Buffer
	b.Write(own.Format())
	writeField(&b, "Content-Type", fmt.Sprintf("multipart/report; report-type=%s; boundary=%q", reportType, boundary))
	if !isASCII(content) {
		writeField(&b, "Content-Transfer-Encoding", "8bit")
	}
	for _, p := range parts {
		fmt.Fprintf(&b, "\r\n--%s\r\n%s", boundary, p)
	}
	fmt.Fprintf(&b, "\r\n--%s--\r\n", boundary)
	return b.Bytes()
}

// returnOriginal returns the part with the original message, or with only its header.
func (r *Report) returnOriginal(header []byte) []byte {
	utf8Header := !isASCII(header) && utf8.Valid(header)
	whole := r.Full && len(r.Original) <= MaxOriginal && wellFormed(r.Original)
	switch {
	case whole && isASCII(header):
		return mimePart("message/rfc822", r.Original)
	case whole && utf8Header:
		return mimePart("message/global", r.Original)
	case utf8Header:
		return mimePart("message/global-headers", header)
	}
	return mimePart("text/rfc822-headers", header)
}

var (
	messageID   = regexp.MustCompile(`^<[!-;=?-~]+>$`)
	statusCode  = regexp.MustCompile(`^[245]\.\d{1,3}\.\d{1,3}$`)
	addressType = regexp.MustCompile(`^[A-Za-z0-9-]{1,32};`)
)

// statusFields returns the fields of RFC 3464 section 2, and whether they need the
// global form.
func (r *Report) statusFields() (fields []byte, global bool) {
	var b bytes.Buffer
	if id := asciiLine(r.EnvID); id != "" {
		writeField(&b, "Original-Envelope-Id", id)
	}
	writeField(&b, "Reporting-MTA", "dns; "+asciiLine(r.Host))
	writeField(&b, "X-Altmail-Queue-ID", asciiLine(r.QueueID))
	writeField(&b, "Arrival-Date", r.Arrived.Format(time.RFC1123Z))
	for _, to := range r.Recipients {
		b.WriteString("\r\n")
		if kind, address := to.splitORCPT(); address != "" {
			writeField(&b, "Original-Recipient", typedAddress(kind, address))
		}
		writeField(&b, "Final-Recipient", typedAddress("", sanitizeLine(to.Address)))
		writeField(&b, "Action", asciiLine(string(to.Action)))
		writeField(&b, "Status", to.statusCode())
		if remote := asciiLine(to.Remote); remote != "" {
			writeField(&b, "Remote-MTA", "dns; "+remote)
		}
		if reply := asciiLine(to.Reply); reply != "" && to.FromRemote {
			writeField(&b, "Diagnostic-Code", "smtp; "+reply)
		} else if reply != "" {
			writeField(&b, "Diagnostic-Code", "X-Altmail; "+reply)
		}
		if to.Action == Delayed && !r.Until.IsZero() {
			writeField(&b, "Will-Retry-Until", r.Until.Format(time.RFC1123Z))
		}
	}
	return b.Bytes(), !isASCII(b.Bytes())
}

// splitORCPT splits the ORCPT parameter into its type, which may be empty, and
// its address.
func (to *Recipient) splitORCPT() (kind, address string) {
	prefix := addressType.FindString(to.Original)
	return strings.TrimSuffix(prefix, ";"), sanitizeLine(to.Original[len(prefix):])
}

// statusCode returns the recipient's status code, or the general code of its action
// if it has no valid one.
func (to *Recipient) statusCode() string {
	switch {
	case statusCode.MatchString(to.Code):
		return to.Code
	case to.Action == Relayed, to.Action == Delivered:
		return "2.0.0"
	case to.Action == Delayed:
		return "4.0.0"
	}
	return "5.0.0"
}

// typedAddress returns an address with its type (RFC 6533 section 3).
func typedAddress(kind, address string) string {
	if !isASCII([]byte(address)) {
		kind = "utf-8"
	}
	return cmp.Or(kind, "rfc822") + "; " + address
}

// mimePart returns a MIME part. Only a returned header can be malformed, and both
// of its media types permit quoted-printable.
func mimePart(mediaType string, content []byte) []byte {
	var b bytes.Buffer
	writeField(&b, "Content-Type", mediaType)
	if !wellFormed(content) || (mediaType == "text/rfc822-headers" && !isASCII(content)) {
		b.WriteString("Content-Transfer-Encoding: quoted-printable\r\n\r\n")
		w := quotedprintable.NewWriter(&b)
		w.Write(content) // A bytes.Buffer returns no errors.
		w.Close()
		return b.Bytes()
	}
	if !isASCII(content) {
		writeField(&b, "Content-Transfer-Encoding", "8bit")
	}
	b.WriteString("\r\n")
	b.Write(content)
	return b.Bytes()
}

// headerOf returns the complete lines of the message's header that fit into
// MaxOriginal bytes.
func headerOf(message []byte) []byte {
	n := 0
	for l := range bytes.Lines(message) {
		if string(l) == "\r\n" || string(l) == "\n" || n+len(l) > MaxOriginal {
			break
		}
		n += len(l)
	}
	return message[:n]
}

// wellFormed reports whether b is 8bit data (RFC 2045 section 2.8).
func wellFormed(b []byte) bool {
	for l := range bytes.SplitSeq(b, []byte("\r\n")) {
		if len(l) > maxLine || bytes.ContainsAny(l, "\x00\r\n") {
			return false
		}
	}
	return true
}

func isASCII(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
}

// sanitizeLine reduces s to one line of at most maxValue bytes of printable UTF-8.
// Direction marks and other invisible characters become question marks.
func sanitizeLine(s string) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case r == utf8.RuneError || !unicode.IsPrint(r):
			return '?'
		}
		return r
	}, s[:min(len(s), maxValue)])
	return strings.Join(strings.Fields(s), " ")
}

// asciiLine is like sanitizeLine, but also replaces the characters outside ASCII.
func asciiLine(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= utf8.RuneSelf {
			return '?'
		}
		return r
	}, sanitizeLine(s))
}

// writeField writes a folded header field.
func writeField(b *bytes.Buffer, name, value string) { wrapText(b, name+": ", " ", value) }

// wrapText writes text in lines that break between words. The first line begins
// with first and the others with rest.
func wrapText(b *bytes.Buffer, first, rest, text string) {
	b.WriteString(first)
	column := len(first)
	for i, word := range strings.Fields(text) {
		switch {
		case i == 0:
		case column+1+len(word) > width:
			b.WriteString("\r\n" + rest)
			column = len(rest)
		default:
			b.WriteByte(' ')
			column++
		}
		b.WriteString(word)
		column += len(word)
	}
	b.WriteString("\r\n")
}
