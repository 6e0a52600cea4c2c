package sieve

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
)

const (
	// maxGrowth bounds the bytes that addheader adds.
	maxGrowth = 64 << 10
	// maxLine is the limit of RFC 5322 section 2.1.1.
	maxLine = 998
)

func (r *run) index() *message.Index {
	if r.parsed == nil {
		r.spendBudget(len(r.Raw) / 4)
		r.parsed = message.Parse(r.Raw)
	}
	return r.parsed
}

// partFields returns the fields of a part; those of part 0 include the script's edits.
func (r *run) partFields(part int) []message.Field {
	if part == 0 && r.top != nil {
		return r.top
	}
	raw := r.Raw // most scripts need no index
	if part > 0 {
		raw = r.index().Parts[part].Header.Of(r.Raw)
	}
	fields := make([]message.Field, 0, 16)
	for f := range message.Fields(raw) {
		r.spendBudget(4*costItem + len(f.Raw))
		fields = append(fields, f)
	}
	if part == 0 {
		r.top = fields
	}
	return fields
}

func hasName(f *message.Field, name string) bool {
	return len(f.Name) == len(name) && name != "" && strings.EqualFold(string(f.Name), name)
}

// fieldValues returns the unfolded values of a part's fields with one name.
func (r *run) fieldValues(part int, name string) (values [][]byte) {
	if part == 0 && strings.EqualFold(name, "return-path") {
		// Delivery adds this field in front of the message.
		return [][]byte{[]byte("<" + address.EncodeDomain(r.From) + ">")}
	}
	if part == 0 && strings.EqualFold(name, "delivered-to") {
		// The prefix names all recipients of this copy, and the script runs for each.
		values = append(values, []byte(address.EncodeDomain(r.To)))
	} else if part == 0 {
		r.spendBudget(len(r.Prefix))
		for f := range message.Fields(r.Prefix) {
			if hasName(&f, name) {
				values = append(values, message.Unfold(f.Value))
			}
		}
	}
	fields := r.partFields(part)
	r.spendBudget(4 * len(fields))
	for i := range fields {
		if f := &fields[i]; hasName(f, name) {
			r.spendBudget(4*costItem + 4*len(f.Value))
			values = append(values, message.Unfold(f.Value))
		}
	}
	return values
}

// firstFieldValue returns the decoded value of the message's first field with a name, or "".
func (r *run) firstFieldValue(name string) string {
	if values := r.fieldValues(0, name); len(values) > 0 {
		return decodeValue(values[0])
	}
	return ""
}

func decodeValue(value []byte) string { return string(message.DecodeWords(value)) }

// indexPosition returns the index that :index and :last select among count fields, or -1.
func indexPosition(n *node, count int) int {
	i := n.tag("index").number
	switch {
	case i > uint64(count):
		return -1
	case n.hasTag("last"):
		return count - int(i)
	}
	return int(i) - 1
}

// selectedValues yields the values of the fields that a test names in its first argument.
func (r *run) selectedValues(n *node) iter.Seq[[]byte] {
	names := r.expandList(&n.args[0])
	return func(yield func([]byte) bool) {
		for part := range r.testedParts(n) {
			for _, v := range r.selectInPart(n, part, names) {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// selectInPart returns the values of the named fields of a part, or only the one that :index
// selects (RFC 5260 section 6).
func (r *run) selectInPart(n *node, part int, names []string) [][]byte {
	var values [][]byte
	for _, name := range names {
		values = append(values, r.fieldValues(part, name)...)
	}
	if !n.hasTag("index") {
		return values
	}
	i := indexPosition(n, len(values))
	if i < 0 {
		return nil
	}
	return values[i : i+1]
}

func (r *run) headerTest(n *node) bool {
	return r.matchValues(n, func(yield func(string) bool) {
		for v := range r.selectedValues(n) {
			for _, s := range r.mimeOption(n, v) {
				if !yield(s) {
					return
				}
			}
		}
	})
}

func (r *run) testExists(n *node) bool {
	names := r.expandList(&n.args[0])
	for part := range r.testedParts(n) {
		if every(names, func(name string) bool { return len(r.fieldValues(part, name)) > 0 }) {
			return true
		}
	}
	return false
}

func (r *run) testSize(n *node) bool {
	size := uint64(len(r.Raw) + r.growth)
	if n.hasTag("over") {
		return size > n.args[0].number
	}
	return size < n.args[0].number
}

// addressFields are the fields that the address test accepts (RFC 5228 section 5.1).
var addressFields = strings.Fields(`from to cc bcc sender reply-to resent-from resent-to resent-cc resent-bcc
	resent-sender resent-reply-to abuse-reports-to apparently-to delivered-to disposition-notification-to
	envelope-to errors-to for-approval for-comment for-handling mail-followup-to mail-reply-to read-receipt-to
	registered-mail-reply-requested-by return-path return-receipt-requested return-receipt-to x-admin x-beenthere
	x-complaints-to x-confirm-reading-to x-original-from x-original-to x-report-abuse-to`)

func checkAddress(_ *compiler, n *node) {
	for _, name := range constantStrings(&n.args[0]) {
		if !n.hasTag("mime") && indexFold(addressFields, name) < 0 {
			fail(n.line, "the address test does not apply to the field %.80q; use header or envelope", name)
		}
	}
}

// addressPart returns the part of an address that a test asks for. An address without a
// separator has no detail (RFC 5233 section 4).
func addressPart(n *node, local, domain string) (string, bool) {
	user, detail, separated := strings.Cut(local, "+")
	switch {
	case n.hasTag("localpart"):
		return local, true
	case n.hasTag("domain"):
		return domain, true
	case n.hasTag("user"):
		return user, true
	case n.hasTag("detail"):
		return detail, separated
	}
	return address.Quote(local, domain), true
}

func wholeAddress(n *node) bool {
	return !n.hasTag("localpart") && !n.hasTag("domain") && !n.hasTag("user") && !n.hasTag("detail")
}

// addresses yields the local part and domain of each valid address in a field.
func (r *run) addresses(value []byte) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		r.spendBudget(costKept * len(value))
		for _, a := range message.ParseAddresses(value) {
			if len(a.Mailbox) > 0 && len(a.Host) > 0 && !yield(string(a.Mailbox), string(a.Host)) {
				return
			}
		}
	}
}

func (r *run) addressTest(n *node) bool {
	return r.matchValues(n, func(yield func(string) bool) {
		for v := range r.selectedValues(n) {
			valid := false
			for local, domain := range r.addresses(v) {
				valid = true
				if s, ok := addressPart(n, local, domain); ok && !yield(s) {
					return
				}
			}
			// :all compares a field without any address as text.
			if !valid && wholeAddress(n) && n.match.kind != "count" && !yield(decodeValue(v)) {
				return
			}
		}
	})
}

func checkEnvelope(_ *compiler, n *node) {
	for _, name := range constantStrings(&n.args[0]) {
		if indexFold([]string{"from", "to", "auth"}, name) < 0 {
			fail(n.line, "the envelope has no part %.80q", name)
		}
	}
}

// splitAddress splits an address of the envelope and unquotes its local part.
func splitAddress(addr string) (local, domain string) {
	local, domain, found := address.Cut(addr)
	if !found {
		return addr, ""
	}
	if strings.HasPrefix(addr, `"`) {
		if list := message.ParseAddresses([]byte(addr)); len(list) == 1 {
			return string(list[0].Mailbox), domain
		}
	}
	return local, domain
}

func (r *run) testEnvelope(n *node) bool {
	var values []string
	for _, name := range r.expandList(&n.args[0]) {
		address := r.To
		name = lower(name)
		if name == "from" {
			address = r.From
		} else if name != "to" {
			continue
		}
		r.spendBudget(costKept * len(address))
		local, domain := splitAddress(address)
		// Every part of the null sender is empty (RFC 5228 section 5.4).
		if domain == "" && (address == "" || wholeAddress(n)) {
			values = append(values, address)
		} else if s, ok := addressPart(n, local, domain); ok {
			values = append(values, s)
		}
	}
	return r.matchValues(n, slices.Values(values))
}

func (r *run) stringTest(n *node) bool {
	values := r.expandList(&n.args[0])
	if n.match.kind == "count" { // RFC 5229 section 5
		values = slices.DeleteFunc(values, func(s string) bool { return s == "" })
	}
	return r.matchValues(n, slices.Values(values))
}

var environment = map[string]string{"name": "altmail", "location": "MDA", "phase": "during"}

func (r *run) testEnvironment(n *node) bool {
	name := lower(r.expandArgument(&n.args[0]))
	value, ok := r.Environment[name]
	if !ok {
		value, ok = environment[name]
	}
	if value == "" && n.match.kind == "count" { // RFC 5183 section 4
		return ok && r.matchValues(n, slices.Values([]string{}))
	}
	return ok && r.matchValues(n, singleValue(value))
}

func checkFieldName(line int, name string) {
	isInvalid := func(c rune) bool { return c <= ' ' || c >= 0x7f || c == ':' }
	if name == "" || len(name) > 200 || strings.ContainsFunc(name, isInvalid) {
		fail(line, "%.80q is not a valid field name", name)
	}
}

// isProtectedField reports whether a command must leave a field alone. Loop detection depends on
// these fields (RFC 5293 section 6).
func isProtectedField(n *node, name string) bool {
	switch lower(name) {
	case "auto-submitted", "received":
		return true
	case "delivered-to":
		return n.name == "deleteheader"
	}
	return false
}

func checkEdit(c *compiler, n *node) {
	for _, name := range constantStrings(&n.args[0]) {
		checkFieldName(n.line, name)
		if isProtectedField(n, name) {
			c.warn(n, "%s has no effect on the field %s", n.name, name)
		}
	}
}

func (r *run) replaceFields(fields []message.Field, growth int) {
	r.spendBudget(costItem * len(fields))
	r.top = fields
	r.edited = true
	r.rendered = nil
	r.growth += growth
	if r.growth > maxGrowth {
		r.fail("addheader adds more than %d bytes", maxGrowth)
	}
}

func (r *run) addHeader(n *node) {
	name := r.expandArgument(&n.args[0])
	value := r.expandArgument(&n.args[1])
	checkFieldName(r.line, name)
	if isProtectedField(n, name) {
		return
	}
	r.spendBudget(1000 + costKept*len(value))
	raw := []byte(message.FormatTextField(name, value))
	for line := range bytes.Lines(raw) {
		if len(line) > maxLine+2 {
			r.fail("the value for the field %s has a word that is too long for a line", name)
		}
	}
	fields := r.partFields(0)
	at := 0
	if n.hasTag("last") {
		at = len(fields)
	}
	r.replaceFields(slices.Insert(fields, at, message.Field{
		Name:  raw[:len(name)],
		Value: raw[len(name)+1 : len(raw)-2],
		Raw:   raw,
	}), len(raw))
}

func (r *run) deleteHeader(n *node) {
	name := r.expandArgument(&n.args[0])
	checkFieldName(r.line, name)
	if isProtectedField(n, name) {
		return
	}
	fields := r.partFields(0)
	count := 0
	r.spendBudget(costItem * len(fields))
	for i := range fields {
		if hasName(&fields[i], name) {
			count++
		}
	}
	kept := make([]message.Field, 0, len(fields))
	seen := -1
	growth := 0
	for _, f := range fields {
		if hasName(&f, name) {
			r.spendBudget(4 * len(f.Value))
			seen++
			selected := !n.hasTag("index") || indexPosition(n, count) == seen
			if selected && r.matchDeletedValue(n, f.Value) {
				growth -= len(f.Raw)
				continue
			}
		}
		kept = append(kept, f)
	}
	if growth != 0 {
		r.replaceFields(kept, growth)
	}
}

// matchDeletedValue reports whether a field matches the patterns of deleteheader, if there are any.
func (r *run) matchDeletedValue(n *node, value []byte) bool {
	if len(n.args) == 1 {
		return true
	}
	return r.matchValues(n, singleValue(decodeValue(message.Unfold(value))))
}

// editedHeader returns the header as the script has edited it so far, or nil.
func (r *run) editedHeader() []byte {
	if !r.edited || r.rendered != nil {
		return r.rendered
	}
	r.versions++
	if r.versions > MaxVersions {
		r.fail("the actions need more than %d differently edited headers", MaxVersions)
	}
	original := r.Raw[:r.index().HeaderLen]
	b := make([]byte, 0, len(original)+r.growth+4)
	for _, f := range r.top {
		b = append(b, f.Raw...)
		if !bytes.HasSuffix(b, []byte("\n")) {
			b = append(b, "\r\n"...)
		}
	}
	// The rest is the empty line, and whatever lies beyond the limit of message.Fields.
	for f := range message.Fields(original) {
		original = original[len(f.Raw):]
	}
	r.rendered = append(b, original...)
	return r.rendered
}
