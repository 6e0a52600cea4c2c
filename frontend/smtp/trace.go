package smtp

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
)

// maxHops is where a mail loop is cut (RFC 5321 section 6.3).
const maxHops = 100

// queueID is the name of a delivery in replies, Received and logs.
func queueID(op cluster.OpID) string { return hex.EncodeToString(op[:6]) }

// maxPrefix bounds a prefix with more than one Delivered-To field.
const maxPrefix = 2 << 10

// accountFields returns the header fields that only one account gets (H13). Its addresses
// are sorted, so the order of the RCPT commands does not matter.
func accountFields(from string, to []string) []byte {
	const field = "Delivered-To: "
	for i := range to {
		to[i] = address.EncodeDomain(to[i])
	}
	slices.Sort(to)
	to = slices.Compact(to)
	b := []byte("Return-Path: <" + address.EncodeDomain(from) + ">\r\n" + field + to[0] + "\r\n")
	for _, addr := range to[1:] {
		line := field + addr + "\r\n"
		if len(b)+len(line) > maxPrefix {
			break
		}
		b = append(b, line...)
	}
	return b
}

// prepareMessage checks the message, edits its header and indexes it.
func (s *session) prepareMessage(tx *transaction, t *intake, id string) (*commit.Message, *gosmtp.SMTPError) {
	raw := t.message()
	if bytes.IndexByte(raw, 0) >= 0 {
		return nil, errNUL // NUL bytes enter only by IMAP's literal8 (H22)
	}
	// SMTP smuggling relies on line ends that servers interpret differently. LMTP
	// clients are trusted.
	if s.srv.config().Role != LMTP && !onlyCRLF(raw) {
		return nil, errNewline
	}
	var head bytes.Buffer
	start, answer := s.editHeader(tx, t, id, &head)
	if answer != nil {
		return nil, answer
	}
	raw = t.prepend(start, head.Bytes())
	if s.srv.config().Role == Submission && tx.hasQueuedCopy() {
		raw, answer = s.signMessage(tx, raw, id)
		if answer != nil {
			return nil, answer
		}
	}

	m, err := ingest.Message(raw)
	if err != nil {
		s.srv.config().Log.Error("smtp: index", "id", id, "err", err)
		return nil, errLocal
	}
	return &m, nil
}

// onlyCRLF reports whether every CR and every LF is part of a CRLF.
func onlyCRLF(b []byte) bool {
	n := bytes.Count(b, []byte("\r\n"))
	return n == bytes.Count(b, []byte{'\n'}) && n == bytes.Count(b, []byte{'\r'})
}

// lacksHeader reports whether a message has no header, as scripts often send. After the
// trace fields, clients would treat its text as header lines and hide it. A header may
// begin with a non-field line, as in an mbox.
func lacksHeader(raw []byte) bool {
	lines := false
	for f := range message.Fields(raw) {
		if len(f.Name) > 0 {
			if !lines {
				return false
			}
			switch strings.ToLower(string(f.Name)) {
			case "from", "subject", "received":
				return false
			}
		}
		lines = true
	}
	return lines
}

// editHeader checks the header, removes the fields that may not stay, writes the
// new fields to head, and returns where the message now begins.
func (s *session) editHeader(tx *transaction, t *intake, id string, head *bytes.Buffer) (int, *gosmtp.SMTPError) {
	raw := t.message()
	onlyText := lacksHeader(raw)
	if onlyText {
		raw = nil // it has no fields
	}
	if ingest.CheckHeader(raw) != nil {
		s.srv.stats.bigHeaders.Add(1)
		return 0, errBigHeader
	}
	if answer := s.checkAuthentication(tx, raw); answer != nil {
		return 0, answer
	}

	scan := headerScan{identity: identity{s: s, tx: tx}}
	if answer := scan.readFields(raw); answer != nil {
		return 0, answer
	}
	if answer := scan.checkSubmitted(scan.submitted); answer != nil {
		return 0, answer
	}
	if answer := s.useAliasAsSender(tx, scan.submitted); answer != nil {
		return 0, answer
	}
	if answer := s.judgeOutsideAuthor(tx, raw, id); answer != nil {
		return 0, answer
	}

	indented := len(raw) > 0 && (raw[0] == ' ' || raw[0] == '\t')
	completed := scan.takeChangedFields()
	start := removeFields(raw, scan.cut)

	tx.marked = scan.unproven != ""
	if tx.marked {
		s.srv.stats.marked.Add(1)
	}
	head.WriteString(s.authResultsField(tx, scan.unproven))
	s.receivedField(head, tx, id)
	if s.srv.config().Role == Submission { // RFC 6409 section 8
		head.Write(completed)
		if completed != nil && indented {
			// The first line would otherwise continue a checked field. Nobody may send as somebody
			// else (P11).
			head.WriteString("X-Malformed-Line:\r\n")
		}
		s.writeMissingFields(head, &scan)
	}
	if onlyText {
		head.WriteString("\r\n")
	}
	return start, nil
}

// writeMissingFields writes the Date and Message-ID fields that a submitted message lacks.
func (s *session) writeMissingFields(head *bytes.Buffer, scan *headerScan) {
	if !scan.hasDate {
		fmt.Fprintf(head, "Date: %s\r\n", s.srv.config().now().Format(time.RFC1123Z))
	}
	if !scan.hasMessageID {
		fmt.Fprintf(head, "Message-ID: <%s@%s>\r\n", strings.ToLower(rand.Text()), s.srv.config().Hostname)
	}
}

// headerScan holds what editHeader has found in the fields of a header.
type headerScan struct {
	identity
	cut       []message.Range // the fields to remove
	submitted []submittedField

	hasDate, hasMessageID bool
}

// readFields examines each field of a header.
func (h *headerScan) readFields(raw []byte) *gosmtp.SMTPError {
	at := 0
	for f := range message.Fields(raw) {
		if f.Raw[0] == '\r' { // by LMTP; a forwarded copy would have it in the previous field
			h.tx.impostor = true
		}
		if len(f.Name) == 0 {
			// A client that unfolds first accepts a field folded before its colon.
			if name, value, ok := bytes.Cut(f.Raw, []byte(":")); ok {
				f.Name = bytes.TrimRight(name, " \t\r\n")
				f.Value = bytes.TrimRight(value, "\r\n")
			}
			// Some DMARC checkers trim other white space too, and would find an unchecked author.
			trimmed := bytes.TrimSpace(f.Name)
			if len(trimmed) < len(f.Name) && bytes.EqualFold(trimmed, []byte("from")) {
				h.tx.impostor = true
			}
		}
		if answer := h.readField(f, message.Range{Off: at, Len: len(f.Raw)}); answer != nil {
			return answer
		}
		at += len(f.Raw)
	}
	return nil
}

// readField examines the field at a place in the header.
func (h *headerScan) readField(f message.Field, place message.Range) *gosmtp.SMTPError {
	const maxName = 24 // longer than every name below
	tx := h.tx
	name := strings.ToLower(string(f.Name[:min(len(f.Name), maxName)]))
	switch name {
	case "received":
		tx.hops++
		if tx.hops > maxHops {
			return errLoop
		}
	case "return-path":
		// Only the last hop writes one (RFC 5321 section 4.4).
		h.cut = append(h.cut, place)
		tx.keepIfSigned(name, f.Raw)
	case "bcc", "resent-bcc":
		if h.s.srv.config().Role == Submission { // RFC 5322 section 3.6.3
			h.cut = append(h.cut, place)
		}
	case "from", "sender", "resent-from", "resent-sender", "to", "cc":
		if h.s.srv.config().Role != Submission {
			return h.checkOriginator(name, f.Value)
		}
		field := submittedField{Range: place, name: name, written: string(f.Name), value: f.Value}
		h.submitted = append(h.submitted, field)
	case "authentication-results":
		forged, answer := h.forgedResults(f.Value)
		if answer != nil {
			return answer
		}
		if forged {
			h.cut = append(h.cut, place)
		}
	case "x-spam", "x-spam-reason", "x-spam-score":
		// Scripts take these for this cluster's verdict.
		if tx.auth.Ran() {
			h.cut = append(h.cut, place)
			tx.keepIfSigned(name, f.Raw)
		}
	case "date":
		h.hasDate = true
	case "message-id":
		h.hasMessageID = true
	}
	return nil
}

// takeChangedFields returns the new text of the submitted fields that were completed, and marks
// their old text for removal.
func (h *headerScan) takeChangedFields() (completed []byte) {
	for _, f := range h.submitted {
		if f.changed {
			h.cut = append(h.cut, f.Range)
			completed = fmt.Appendf(completed, "%s: %s\r\n", f.written, f.value)
		}
	}
	return completed
}

// removeFields moves the earlier fields over the removed ones, so that the body need not move.
// It returns where the message now begins.
func removeFields(raw []byte, cut []message.Range) int {
	if len(cut) == 0 {
		return 0
	}
	slices.SortFunc(cut, func(a, b message.Range) int { return a.Off - b.Off })
	start := cut[len(cut)-1].End()
	for i, removed := range slices.Backward(cut) {
		from := 0
		if i > 0 {
			from = cut[i-1].End()
		}
		kept := raw[from:removed.Off]
		start -= len(kept)
		copy(raw[start:], kept)
	}
	return start
}

// receivedField writes the trace field of RFC 5321 section 4.4. It names the recipient only
// if there is just one, so recipients do not learn of each other.
func (s *session) receivedField(b *bytes.Buffer, tx *transaction, id string) {
	// The words of RFC 3848 and RFC 6531 section 4.3.
	with := "ESMTP"
	if s.srv.config().Role == LMTP {
		with = "LMTP"
	}
	if tx.utf8 {
		with = "UTF8" + strings.TrimPrefix(with, "E")
	}
	if s.link.isSecure() {
		with += "S"
	}
	if s.user != nil {
		with += "A"
	}
	if s.link.plain {
		with = "SMTP"
	}
	b.WriteString("Received: ")
	if s.srv.config().Role != Submission { // a user's address and host name are private
		helo := traceName(address.EncodeDomain(s.conn.Hostname()))
		fmt.Fprintf(b, "from %s (%s)\r\n\t", helo, traceAddr(s.link.remote))
	}
	fmt.Fprintf(b, "by %s with %s id %s", s.srv.config().Hostname, with, id)
	// The field is in ASCII, so that it never makes a message need SMTPUTF8.
	if to := address.EncodeDomain(tx.to[0].address); len(tx.to) == 1 && len(to) < 300 && address.IsASCII(to) {
		fmt.Fprintf(b, "\r\n\tfor <%s>", to)
	}
	if s.link.isSecure() {
		fmt.Fprintf(b, "\r\n\t(%s %s)", tls.VersionName(s.link.tls.Version), tls.CipherSuiteName(s.link.tls.CipherSuite))
	}
	fmt.Fprintf(b, ";\r\n\t%s\r\n", s.srv.config().now().Format(time.RFC1123Z))
}

// traceName sanitizes the client's claimed name for use in a header.
func traceName(s string) string {
	ok := func(r rune) rune {
		if r > ' ' && r < 0x7f && !strings.ContainsRune("()<>;,\"\\", r) {
			return r
		}
		return -1
	}
	s = strings.Map(ok, s[:min(len(s), 255)])
	if s == "" {
		return "unknown"
	}
	return s
}

// traceAddr is an address literal (RFC 5321 section 4.1.3).
func traceAddr(a net.Addr) string {
	t, ok := a.(*net.TCPAddr)
	if !ok {
		return "local"
	}
	if ip4 := t.IP.To4(); ip4 != nil {
		return "[" + ip4.String() + "]"
	}
	return "[IPv6:" + t.IP.String() + "]"
}
