package sieve

import (
	"bytes"
	"crypto/rand"
	"mime/quotedprintable"
	"net/mail"
	"net/url"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
)

const (
	maxSubject = 900
	// maxReply bounds the text of a reply or notification.
	maxReply = 256 << 10
	// maxOwnChecks bounds the addresses of a header that the host is asked about.
	maxOwnChecks = 100
)

// Compose returns an automatic plain-text message. fields are further header fields, each
// with its CRLF.
func Compose(from, to, subject, fields, text string, now time.Time) []byte {
	return append(head(from, to, subject, fields, now), plainText(text)...)
}

func head(from, to, subject, fields string, now time.Time) []byte {
	address, _ := parseAddress(from)
	_, domain := splitAddress(address)
	if domain == "" {
		domain = "invalid"
	}
	return []byte(field("From", from) + field("To", to) + textField("Subject", cut(subject, maxSubject)) +
		field("Date", now.Format(time.RFC1123Z)) + field("Message-ID", "<"+rand.Text()+"@"+domain+">") +
		fields + "MIME-Version: 1.0\r\n")
}

// plainText returns the MIME fields and the body for a text.
func plainText(text string) []byte {
	b := bytes.NewBufferString("Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n")
	if !strings.HasSuffix(text, "\n") {
		text += "\r\n"
	}
	// Writes to a bytes.Buffer cannot fail.
	w := quotedprintable.NewWriter(b)
	_, _ = w.Write([]byte(strings.ToValidUTF8(text, "\uFFFD")))
	_ = w.Close()
	return b.Bytes()
}

// entity returns the reason of vacation :mime, with only its MIME fields (RFC 5230
// section 4.4).
func (r *run) entity(reason string) (b []byte) {
	reason = strings.NewReplacer("\r\n", "\r\n", "\r", "\r\n", "\n", "\r\n", "\x00", "").Replace(reason)
	if !strings.HasSuffix(reason, "\n") {
		reason += "\r\n"
	}
	raw := []byte(reason)
	n := message.Parse(raw).HeaderLen
	for f := range message.Fields(raw[:n]) {
		if len(f.Name) == 0 || bytes.ContainsFunc(f.Raw, func(c rune) bool { return c >= 0x80 }) {
			r.fail("the text of vacation :mime must start with MIME fields in ASCII and an empty line")
		}
		if strings.HasPrefix(lower(string(f.Name)), "content-") {
			b = append(b, f.Raw...)
		}
	}
	return append(append(b, "\r\n"...), raw[n:]...)
}

// author returns the address and the From field of an automatic message. It ignores a
// :from that the account may not send as (RFC 5230 section 4.3). The same holds for the
// default, because an account also receives mail for addresses of others (P11).
func (r *run) author(n *node, otherwise string) (address, value string) {
	choose := func(address string) string {
		local, domain := splitAddress(address)
		sender := ask(r, r.Host.ChooseSender, local+"@"+domain)
		at := strings.LastIndexByte(sender, '@')
		return joinAddress(sender[:at], sender[at+1:])
	}
	address, name := parseAddress(r.option(n, "from"))
	if address == "" || choose(address) != address {
		address = choose(otherwise)
	}
	if name = cut(oneLine(name), 200); name == "" {
		return address, "<" + address + ">"
	}
	local, domain := splitAddress(address)
	return address, (&mail.Address{Name: name, Address: local + "@" + domain}).String()
}

// send adds a message. A missing :fcc mailbox costs only the copy.
func (r *run) send(n *node, m Mail) {
	if r.spend(costKept * len(m.Raw)); len(m.Raw) > maxReply {
		r.fail("the message of %s is larger than %d bytes", n.name, maxReply)
	}
	if n.has("fcc") {
		if s, ok := r.target(n, r.option(n, "fcc")); ok {
			s.Flags = r.flagsFor(n, nil)
			m.Copy = &s
		}
	}
	r.out.Mails = append(r.out.Mails, m)
	r.acted()
}

// automatic reports whether a program sent the message (RFC 3834 section 2).
func (r *run) automatic() bool {
	return !every(r.values(0, "auto-submitted"), func(v []byte) bool { return lower(string(v)) == "no" })
}

var listFields = []string{"list-id", "list-help", "list-subscribe", "list-unsubscribe", "list-post", "list-owner", "list-archive"}

// unanswerable reports whether the sender is a list or a program (RFC 5230 section 4.6).
func (r *run) unanswerable() bool {
	local, _ := splitAddress(lower(r.From))
	if slices.Contains([]string{"mailer-daemon", "listserv", "majordomo"}, local) ||
		strings.HasPrefix(local, "owner-") || strings.HasSuffix(local, "-request") || r.automatic() {
		return true
	}
	says := func(name string, words ...string) bool {
		for _, v := range r.values(0, name) {
			for word := range strings.SplitSeq(string(v), ",") {
				if indexFold(words, strings.TrimSpace(word)) >= 0 {
					return true
				}
			}
		}
		return false
	}
	return says("precedence", "bulk", "list", "junk") || says("x-auto-response-suppress", "all", "oof") ||
		slices.ContainsFunc(listFields, func(name string) bool { return len(r.values(0, name)) > 0 })
}

// addressed reports whether the header names the user (RFC 5230 section 4.5), and returns
// the address to answer from.
func (r *run) addressed(own []string) (string, bool) {
	asked := 0
	for _, name := range []string{"to", "cc", "bcc", "resent-to", "resent-cc", "resent-bcc"} {
		for _, v := range r.values(0, name) {
			for local, domain := range r.addresses(v) {
				address := joinAddress(local, domain)
				r.spend(costItem * len(own))
				listed := indexFold(own, address)
				if asked++; listed == 0 {
					return r.To, true
				}
				if clean, _ := parseAddress(address); clean != "" && asked <= maxOwnChecks && ask(r, r.Host.Owns, clean) {
					return clean, true
				}
				if listed > 0 {
					return r.To, true
				}
			}
		}
	}
	return "", false
}

func checkVacation(c *compiler, n *node) {
	checkStore(c, n)
	for _, from := range constants(n.tag("from")) {
		if from != "" {
			mustAddress(n.line, from)
		}
	}
}

// response identifies a vacation response. Without :handle it consists of the arguments
// before variables are expanded (RFC 5230 section 4.2).
func (r *run) response(n *node) string {
	if n.has("handle") {
		return key(r.option(n, "handle"))
	}
	parts := []string{n.args[0].texts[0].raw}
	for _, tag := range []string{"subject", "from", "mime"} {
		if a := n.tag(tag); a != nil {
			parts = append(parts, tag)
			for _, t := range a.texts {
				parts = append(parts, t.raw)
			}
		}
	}
	return key(parts...)
}

// thread returns the fields that attach a reply to the message (RFC 5230 section 5.8).
func (r *run) thread() string {
	ids := func(name string) (list []string) {
		for _, id := range message.MessageIDs([]byte(r.first(name))) {
			if len(id) < 250 && !bytes.ContainsFunc(id, func(c rune) bool { return c <= ' ' || c >= 0x7f }) {
				list = append(list, "<"+string(id)+">")
			}
		}
		return list
	}
	own := ids("message-id")
	if len(own) == 0 {
		return ""
	}
	return field("In-Reply-To", own[0]) + field("References", strings.Join(append(ids("references"), own[0]), " "))
}

// vacation implements RFC 5230 and RFC 6131.
func (r *run) vacation(n *node) {
	if r.vacations++; r.vacations > 1 {
		r.fail("vacation can run only once")
	}
	r.acted()
	own := []string{r.To}
	if a := n.tag("addresses"); a != nil {
		for _, s := range r.strings(a) {
			r.spend(costKept * len(s))
			if address, _ := parseAddress(s); address != "" {
				own = append(own, address)
			}
		}
	}
	to, _ := parseAddress(r.From)
	if to == "" || r.Junk || r.NoReply || indexFold(own, to) >= 0 || r.unanswerable() {
		return
	}
	written, ok := r.addressed(own)
	if !ok {
		return
	}
	m := Mail{Vacation: true, To: []string{to}, Once: Mark{key("vacation", strings.ToLower(to), r.response(n)), defaultMemory}}
	if a := n.tag("days"); a != nil {
		m.Once.For = period(max(a.number, 1), day)
	} else if a := n.tag("seconds"); a != nil {
		m.Once.For = period(a.number, time.Second)
	}
	if m.Once.For == 0 {
		m.Once.Key = ""
	} else if ask(r, r.Host.Remembered, m.Once.Key) {
		return
	}
	subject := r.option(n, "subject")
	if original := r.first("subject"); subject == "" && original != "" {
		subject = "Auto: " + original
	} else if subject == "" {
		subject = "Automated reply"
	}
	var from string
	m.From, from = r.author(n, written)
	m.Raw = head(from, "<"+to+">", subject, r.thread()+"Auto-Submitted: auto-replied\r\nX-Auto-Response-Suppress: All\r\nPrecedence: bulk\r\n", r.Now)
	if reason := r.string(&n.args[0]); n.has("mime") {
		m.Raw = append(m.Raw, r.entity(reason)...)
	} else {
		m.Raw = append(m.Raw, plainText(reason)...)
	}
	r.send(n, m)
}

// mailto is a notification method (RFC 5436, RFC 6068). Its other fields are ignored.
type mailto struct {
	to            []string
	subject, body string
}

// parseMailto returns nil unless uri is a valid mailto URI with a recipient.
func parseMailto(uri string) *mailto {
	scheme, rest, _ := strings.Cut(uri, ":")
	if lower(scheme) != "mailto" || strings.ContainsFunc(rest, func(c rune) bool { return c <= ' ' }) {
		return nil
	}
	m := &mailto{}
	path, query, _ := strings.Cut(rest, "?")
	for pair := range strings.SplitSeq("to="+path+"&"+query, "&") {
		name, raw, ok := strings.Cut(pair, "=")
		value, err := url.PathUnescape(raw)
		if err != nil || !ok && pair != "" {
			return nil
		}
		switch lower(name) {
		case "subject":
			m.subject = value
		case "body":
			m.body = value
		case "to", "cc":
			for s := range strings.FieldsFuncSeq(value, func(c rune) bool { return c == ',' }) {
				address, _ := parseAddress(s)
				if address == "" {
					return nil
				}
				m.to = append(m.to, address)
			}
		}
	}
	if len(m.to) == 0 {
		return nil
	}
	return m
}

func mustMailto(line int, uri string) *mailto {
	m := parseMailto(uri)
	if m == nil {
		fail(line, "%.200q is not a mailto URI with a recipient; no other method is supported", uri)
	}
	return m
}

var importances = map[string]string{"1": "high", "2": "normal", "3": "low"}

func checkNotify(c *compiler, n *node) {
	checkVacation(c, n)
	for _, uri := range constants(&n.args[0]) {
		mustMailto(n.line, uri)
	}
	for _, s := range constants(n.tag("importance")) {
		if importances[s] == "" {
			fail(n.line, `:importance must be "1", "2" or "3"`)
		}
	}
}

func (r *run) method(uri string) *mailto {
	r.spend(costItem * len(uri))
	return parseMailto(uri)
}

func (r *run) validMethod(n *node) bool {
	return every(r.strings(&n.args[0]), func(uri string) bool { return r.method(uri) != nil })
}

func (r *run) methodCapability(n *node) bool {
	return r.method(r.string(&n.args[0])) != nil && lower(r.string(&n.args[1])) == "online" && r.match(n, one("maybe"))
}

// notify implements RFC 5435. Each address gets one notification for a message.
func (r *run) notify(n *node) {
	uri := r.string(&n.args[0])
	r.spend(costItem * len(uri))
	method := mustMailto(r.line, uri)
	if r.Junk || r.automatic() { // RFC 5436 section 2.7
		return
	}
	var m Mail
	sender, _ := parseAddress(r.From)
	for _, to := range method.to {
		if indexFold(r.notified, to) < 0 && !(r.NoReply && strings.EqualFold(to, sender)) {
			m.To, r.notified = append(m.To, to), append(r.notified, to)
		}
		if len(r.notified) > MaxNotified {
			r.fail("more than %d recipients of notifications", MaxNotified)
		}
	}
	if len(m.To) == 0 {
		return
	}
	subject, text := r.option(n, "message"), method.body
	if subject == "" {
		subject = method.subject
	}
	if subject == "" {
		subject = r.first("subject")
	}
	if text == "" {
		text = "A new message has arrived.\r\n\r\nFrom: " + cut(oneLine(r.first("from")), maxSubject) +
			"\r\nSubject: " + cut(oneLine(r.first("subject")), maxSubject)
	}
	var from string
	m.From, from = r.author(n, r.To)
	fields := field("Auto-Submitted", `auto-notified; owner-email="`+backslashed(m.From, `"\`)+`"`)
	if importance := importances[r.option(n, "importance")]; importance != "" {
		fields += field("Importance", importance)
	}
	m.Raw = Compose(from, "<"+strings.Join(m.To, ">, <")+">", subject, fields, text, r.Now)
	r.send(n, m)
}
