package sieve

import (
	"bytes"
	"cmp"
	"net/mail"
	"net/url"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/notice"
	"altmail.se/altmail/mailstore/address"
)

const (
	// maxReply bounds the text of a reply or notification.
	maxReply = 256 << 10
	// maxOwnChecks bounds the addresses of a header that the host is asked about.
	maxOwnChecks = 100
)

// formatHeader completes and formats the header of a reply or notification.
func (r *run) formatHeader(h notice.Header) []byte {
	address, _ := parseAddress(h.From)
	_, domain := splitAddress(address)
	h.MessageID = notice.NewMessageID(cmp.Or(domain, "invalid"))
	h.Date = r.Now
	return h.Format()
}

// vacationEntity returns the reason of vacation :mime, with only its MIME fields (RFC 5230
// section 4.4).
func (r *run) vacationEntity(reason string) (b []byte) {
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

// replyAuthor returns the address and the From field of an automatic message. It ignores a :from
// that the account may not send as (RFC 5230 section 4.3). The same holds for the default, because
// an account also receives mail for addresses of others. Nobody may send as somebody else (P11).
func (r *run) replyAuthor(n *node, otherwise string) (addr, value string) {
	choose := func(addr string) string {
		local, domain := splitAddress(addr)
		local, domain, _ = address.Cut(callHost(r, r.Host.ChooseSender, local+"@"+domain))
		return address.Quote(local, domain)
	}
	addr, name := parseAddress(r.tagValue(n, "from"))
	if addr == "" || choose(addr) != addr {
		addr = choose(otherwise)
	}
	addr = address.EncodeDomain(addr)
	name = message.TruncateText(message.FlattenText(name), 200)
	if name == "" {
		return addr, "<" + addr + ">"
	}
	local, domain := splitAddress(addr)
	return addr, (&mail.Address{Name: name, Address: local + "@" + domain}).String()
}

// addOutgoing adds a message. A missing :fcc mailbox costs only the copy.
func (r *run) addOutgoing(n *node, m Mail) {
	r.spendBudget(costKept * len(m.Raw))
	if len(m.Raw) > maxReply {
		r.fail("the message of %s is larger than %d bytes", n.name, maxReply)
	}
	if n.hasTag("fcc") {
		if s, ok := r.findMailbox(n, r.tagValue(n, "fcc")); ok {
			s.Flags = r.flagsFor(n, nil)
			m.Copy = &s
		}
	}
	r.out.Mails = append(r.out.Mails, m)
	r.checkActionRules()
}

// isAutomatic reports whether a program sent the message (RFC 3834 section 2).
func (r *run) isAutomatic() bool {
	return !every(r.fieldValues(0, "auto-submitted"), func(v []byte) bool { return lower(string(v)) == "no" })
}

var listFields = []string{"list-id", "list-help", "list-subscribe", "list-unsubscribe", "list-post", "list-owner",
	"list-archive"}

// isUnanswerable reports whether the sender is a list or a program (RFC 5230 section 4.6).
func (r *run) isUnanswerable() bool {
	local, _ := splitAddress(lower(r.From))
	if isProgramName(local) || r.isAutomatic() {
		return true
	}
	if r.hasFieldWord("precedence", "bulk", "list", "junk") {
		return true
	}
	if r.hasFieldWord("x-auto-response-suppress", "all", "oof") {
		return true
	}
	return slices.ContainsFunc(listFields, func(name string) bool { return len(r.fieldValues(0, name)) > 0 })
}

// isProgramName reports whether a local part, in lower case, is customary for lists and programs.
func isProgramName(local string) bool {
	switch local {
	case "mailer-daemon", "listserv", "majordomo":
		return true
	}
	return strings.HasPrefix(local, "owner-") || strings.HasSuffix(local, "-request")
}

// hasFieldWord reports whether a field of the message has one of the words between its commas.
func (r *run) hasFieldWord(name string, words ...string) bool {
	for _, v := range r.fieldValues(0, name) {
		for word := range strings.SplitSeq(string(v), ",") {
			if indexFold(words, strings.TrimSpace(word)) >= 0 {
				return true
			}
		}
	}
	return false
}

// findOwnAddress reports whether the header names the user (RFC 5230 section 4.5), and returns the
// address to answer from. alias is the private alias that got the message, or "". An address counts
// only if it has the same one, or a sender could test which addresses are one user's. A user's
// alias is private (H30).
func (r *run) findOwnAddress(own []string, alias string) (string, bool) {
	isSameIdentity := func(address string) bool { return r.findPrivateAlias(address) == alias }
	count := 0
	for address := range r.headerRecipients {
		r.spendBudget(costItem * len(own))
		count++
		listed := indexFold(own, address)
		if listed == 0 { // the envelope recipient
			return r.To, true
		}
		clean, _ := parseAddress(address)
		mayAskHost := clean != "" && count <= maxOwnChecks
		if mayAskHost && callHost(r, r.Host.Owns, clean) && isSameIdentity(clean) {
			return clean, true
		}
		if listed > 0 && isSameIdentity(address) { // one of :addresses
			return r.To, true
		}
	}
	return "", false
}

// headerRecipients yields the addresses in the recipient fields of the message.
func (r *run) headerRecipients(yield func(addr string) bool) {
	for _, name := range []string{"to", "cc", "bcc", "resent-to", "resent-cc", "resent-bcc"} {
		for _, value := range r.fieldValues(0, name) {
			for local, domain := range r.addresses(value) {
				if !yield(address.Quote(local, domain)) {
					return
				}
			}
		}
	}
}

// findPrivateAlias is Host.FindPrivateAlias for an address whose local part may be quoted.
func (r *run) findPrivateAlias(address string) string {
	local, domain := splitAddress(address)
	return callHost(r, r.Host.FindPrivateAlias, local+"@"+domain)
}

func checkVacation(c *compiler, n *node) {
	c.replies = !c.yields
	checkStore(c, n)
	for _, from := range constantStrings(n.tag("from")) {
		if from != "" {
			mustAddress(n.line, from)
		}
	}
}

// vacationHandle identifies a vacation response. Without :handle it consists of the arguments
// before variables are expanded (RFC 5230 section 4.2).
func (r *run) vacationHandle(n *node) string {
	if n.hasTag("handle") {
		return joinKey(r.tagValue(n, "handle"))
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
	return joinKey(parts...)
}

// threadFields returns the fields that attach a reply to the message (RFC 5230 section 5.8).
func (r *run) threadFields() string {
	ids := func(name string) (list []string) {
		for _, id := range message.MessageIDs([]byte(r.firstFieldValue(name))) {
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
	references := append(ids("references"), own[0])
	return message.FormatField("In-Reply-To", own[0]) + message.FormatField("References", strings.Join(references, " "))
}

// VacationMark begins the script that turns on an account's vacation reply and then includes the
// user's own script. Its reply yields to a later reject or vacation, which would otherwise fail.
// Frozen.
const VacationMark = "# altmail-vacation "

// withdrawYieldingReply takes back the vacation of a script that begins with VacationMark.
func (r *run) withdrawYieldingReply() {
	if !r.replyYields {
		return
	}
	r.out.Mails = slices.DeleteFunc(r.out.Mails, func(m Mail) bool { return m.Vacation })
	r.vacations = 0
	r.replyYields = false
}

// vacation implements RFC 5230 and RFC 6131.
func (r *run) vacation(n *node) {
	r.withdrawYieldingReply()
	r.vacations++
	if r.vacations > 1 {
		r.fail("vacation can run only once")
	}
	r.replyYields = r.frame.script.yields
	r.checkActionRules()

	own := r.listOwnAddresses(n)
	to, _ := parseAddress(r.From)
	if to == "" || r.Junk || r.NoReply || indexFold(own, to) >= 0 || r.isUnanswerable() {
		return
	}
	// The same text from two addresses would link them. So a private alias gets only a reply that is
	// written for it, and that reply answers no other mail. A user's alias is private (H30).
	alias := r.findPrivateAlias(r.To)
	author, _ := parseAddress(r.tagValue(n, "from"))
	if r.findPrivateAlias(author) != alias {
		return
	}
	written, ok := r.findOwnAddress(own, alias)
	if !ok {
		return
	}

	once := r.makeVacationMark(n, to, alias)
	if once.Key != "" && callHost(r, r.Host.Remembered, once.Key) {
		return
	}
	m := Mail{Vacation: true, To: []string{to}, Once: once}
	m.From, m.Raw = r.composeReply(n, written, to)
	r.addOutgoing(n, m)
}

// listOwnAddresses returns the envelope recipient, and then the valid ones of :addresses.
func (r *run) listOwnAddresses(n *node) []string {
	own := []string{r.To}
	if a := n.tag("addresses"); a != nil {
		for _, s := range r.expandList(a) {
			r.spendBudget(costKept * len(s))
			if address, _ := parseAddress(s); address != "" {
				own = append(own, address)
			}
		}
	}
	return own
}

// makeVacationMark returns the mark that prevents a second reply. It is zero for a period of 0.
func (r *run) makeVacationMark(n *node, to, alias string) Mark {
	key := joinKey("vacation", strings.ToLower(to), r.vacationHandle(n))
	if alias != "" {
		key = joinKey(key, alias)
	}
	period := defaultMemory
	if a := n.tag("days"); a != nil {
		period = clampPeriod(max(a.number, 1), day)
	} else if a := n.tag("seconds"); a != nil {
		period = clampPeriod(a.number, time.Second)
	}
	if period == 0 {
		return Mark{}
	}
	return Mark{Key: key, For: period}
}

// composeReply returns a vacation reply and the address in its From field, by default own.
func (r *run) composeReply(n *node, own, to string) (author string, raw []byte) {
	subject := r.tagValue(n, "subject")
	original := r.firstFieldValue("subject")
	if subject == "" && original != "" {
		subject = "Auto: " + original
	} else if subject == "" {
		subject = "Automated reply"
	}
	author, from := r.replyAuthor(n, own)
	header := r.formatHeader(notice.Header{
		From:          from,
		To:            "<" + address.EncodeDomain(to) + ">",
		Subject:       subject,
		Fields:        r.threadFields() + "X-Auto-Response-Suppress: All\r\nPrecedence: bulk\r\n",
		AutoSubmitted: notice.AutoReplied,
	})
	reason := r.expandArgument(&n.args[0])
	if n.hasTag("mime") {
		return author, append(header, r.vacationEntity(reason)...)
	}
	return author, append(header, notice.FormatText(reason)...)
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
		if err != nil || (!ok && pair != "") {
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
	method := n.args[0].texts[0]
	if method.isConstant() {
		c.targets = append(c.targets, mustMailto(n.line, method.raw).to...)
	} else {
		c.targets = append(c.targets, method.raw)
	}
	for _, s := range constantStrings(n.tag("importance")) {
		if importances[s] == "" {
			fail(n.line, `:importance must be "1", "2" or "3"`)
		}
	}
}

func (r *run) parseMethod(uri string) *mailto {
	r.spendBudget(costItem * len(uri))
	return parseMailto(uri)
}

func (r *run) validMethod(n *node) bool {
	return every(r.expandList(&n.args[0]), func(uri string) bool { return r.parseMethod(uri) != nil })
}

func (r *run) methodCapability(n *node) bool {
	if r.parseMethod(r.expandArgument(&n.args[0])) == nil {
		return false
	}
	if lower(r.expandArgument(&n.args[1])) != "online" {
		return false
	}
	return r.matchValues(n, singleValue("maybe"))
}

// listWrittenRecipients returns the addresses in the path of a mailto URI whose variables are all in
// the query. A variable there can add recipients, but it cannot change these.
func listWrittenRecipients(uri *text) []string {
	if uri.isConstant() {
		return nil
	}
	path, _, found := strings.Cut(uri.pieces[0], "?")
	if method := parseMailto(path); found && method != nil {
		return method.to
	}
	return nil
}

// notify implements RFC 5435. Each address gets one notification for a message.
func (r *run) notify(n *node) {
	uri := r.expandArgument(&n.args[0])
	r.spendBudget(costItem * len(uri))
	method := mustMailto(r.line, uri)
	if r.Junk || r.isAutomatic() { // RFC 5436 section 2.7
		return
	}
	var m Mail
	sender, _ := parseAddress(r.From)
	written := listWrittenRecipients(&n.args[0].texts[0])
	for _, to := range method.to {
		isBarred := r.NoReply && strings.EqualFold(to, sender)
		if indexFold(r.notified, to) < 0 && !isBarred {
			m.To = append(m.To, address.EncodeDomain(to))
			r.notified = append(r.notified, to)
			m.Computed = m.Computed || (r.isComputed(n, to) && !slices.Contains(written, to))
		}
		if len(r.notified) > MaxNotified {
			r.fail("more than %d recipients of notifications", MaxNotified)
		}
	}
	if len(m.To) == 0 {
		return
	}
	subject := r.tagValue(n, "message")
	text := method.body
	if subject == "" {
		subject = method.subject
	}
	if subject == "" {
		subject = r.firstFieldValue("subject")
	}
	if text == "" {
		text = "A new message has arrived.\r\n\r\nFrom: " + message.TruncateText(message.FlattenText(r.firstFieldValue("from")), notice.MaxSubject) +
			"\r\nSubject: " + message.TruncateText(message.FlattenText(r.firstFieldValue("subject")), notice.MaxSubject)
	}
	var from string
	m.From, from = r.replyAuthor(n, r.To)
	header := notice.Header{
		From:          from,
		To:            "<" + strings.Join(m.To, ">, <") + ">",
		Subject:       subject,
		AutoSubmitted: `auto-notified; owner-email="` + escapeSpecials(m.From, `"\`) + `"`,
	}
	if importance := importances[r.tagValue(n, "importance")]; importance != "" {
		header.Fields = message.FormatField("Importance", importance)
	}
	m.Raw = append(r.formatHeader(header), notice.FormatText(text)...)
	r.addOutgoing(n, m)
}
