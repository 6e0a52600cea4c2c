package sieve

import (
	"net/mail"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"altmail.se/altmail/mailstore/address"
)

const (
	day = 24 * time.Hour
	// MaxMemory bounds the period of duplicate and vacation.
	MaxMemory = 60 * day
	// defaultMemory is the period that RFC 5230 section 4.1 and RFC 7352 section 3.3
	// suggest.
	defaultMemory = 7 * day
	// redirectMemory is how long a message is not redirected to the same address again.
	redirectMemory = 12 * time.Hour

	maxFlags   = 64
	maxFlagLen = 128
	maxAddress = 254
)

// joinKey joins strings without ambiguity.
func joinKey(parts ...string) string {
	var b []byte
	for _, s := range parts {
		b = strconv.AppendInt(b, int64(len(s)), 10)
		b = append(b, ':')
		b = append(b, s...)
	}
	return string(b)
}

func clampPeriod(n uint64, unit time.Duration) time.Duration {
	return time.Duration(min(n, uint64(MaxMemory/unit))) * unit
}

// checkActionRules checks the rules between actions after one was added.
func (r *run) checkActionRules() {
	o := &r.out
	if len(o.Stores)+len(o.Redirects)+len(o.Mails) > MaxActions {
		r.fail("more than %d actions", MaxActions)
	}
	if o.Rejected && len(o.Stores)+len(o.Redirects)+r.vacations > 0 { // RFC 5429 section 2.4
		r.fail("reject cannot be combined with keep, fileinto, redirect or vacation")
	}
}

func (r *run) reject(n *node) {
	if r.out.Rejected {
		r.fail("a message can be rejected only once")
	}
	r.withdrawYieldingReply()
	r.out.Reason = r.expandArgument(&n.args[0])
	r.out.Rejected = true
	r.cancelled = true
	r.checkActionRules()
}

func (r *run) defaultMailbox() string {
	if r.Default == "" {
		return "INBOX"
	}
	return r.Default
}

// addCopy adds a copy. A mailbox gets one copy, with the flags of the last action (RFC 5232
// section 3).
func (r *run) addCopy(s Store) {
	for i := range r.out.Stores {
		if old := &r.out.Stores[i]; old.Mailbox == s.Mailbox {
			old.Flags = s.Flags
			return
		}
	}
	s.Header = r.editedHeader()
	r.out.Stores = append(r.out.Stores, s)
	r.checkActionRules()
}

// flagsFor returns the flags that an action gives its copy.
func (r *run) flagsFor(n *node, otherwise []string) []string {
	if a := n.tag("flags"); a != nil {
		return r.addFlags(nil, r.expandList(a)...)
	}
	return otherwise
}

func (r *run) keep(n *node) {
	r.cancelled = true
	r.addCopy(Store{Mailbox: r.defaultMailbox(), Flags: r.flagsFor(n, r.flags)})
}

func checkUse(line int, use string) {
	if name, ok := strings.CutPrefix(use, `\`); !ok || !isAtom(name) {
		fail(line, `%.80q is not a special-use attribute such as "\\Junk"`, use)
	}
}

func checkUses(_ *compiler, n *node) {
	for _, use := range constantStrings(&n.args[len(n.args)-1]) {
		checkUse(n.line, use)
	}
}

func noteMailboxTest(c *compiler, n *node) {
	for _, name := range constantStrings(&n.args[0]) {
		c.guarded[name] = true
	}
}

// noteMailbox records the mailbox that a fileinto needs or creates.
func (c *compiler) noteMailbox(n *node) {
	if n.hasTag("create") {
		noteMailboxTest(c, n)
	} else if !n.hasTag("specialuse") && !n.hasTag("mailboxid") {
		c.mailboxes = append(c.mailboxes, constantStrings(&n.args[0])...)
	}
}

func checkStore(c *compiler, n *node) {
	if n.name == "fileinto" {
		c.noteMailbox(n)
	} else {
		checkDependentTags(n, "fcc", "flags", "create", "specialuse", "mailboxid")
	}
	for _, use := range constantStrings(n.tag("specialuse")) {
		checkUse(n.line, use)
	}
}

// findMailbox finds the mailbox of fileinto or :fcc: by id (RFC 9042), else by use (RFC 8579),
// else by name. It reports false if the mailbox neither exists nor may be created.
func (r *run) findMailbox(n *node, name string) (Store, bool) {
	if id := r.tagValue(n, "mailboxid"); id != "" {
		if found := callHost(r, r.Host.MailboxByID, id); found != "" {
			return Store{Mailbox: found}, true
		}
	}
	use := r.tagValue(n, "specialuse")
	if n.hasTag("specialuse") {
		checkUse(r.line, use)
	}
	box := callHost(r, r.Host.Mailbox, name)
	if use != "" {
		if found := callHost(r, r.Host.MailboxesByUse, use); len(found) > 0 {
			if slices.Contains(found, box.Name) {
				return Store{Mailbox: box.Name}, true
			}
			return Store{Mailbox: found[0]}, true
		}
	}
	if box.Exists {
		return Store{Mailbox: box.Name}, true
	}
	created := slices.ContainsFunc(r.out.Stores, func(s Store) bool { return s.Mailbox == box.Name })
	mayCreate := box.Name != "" && (n.hasTag("create") || created)
	return Store{Mailbox: box.Name, Create: true, Use: use}, mayCreate
}

func (r *run) fileinto(n *node) {
	name := r.expandArgument(&n.args[0])
	s, ok := r.findMailbox(n, name)
	if s.Mailbox == "" {
		r.fail("%.200q is not a valid mailbox name", name)
	} else if !ok {
		r.fail("the mailbox %.200q does not exist", name)
	}
	s.Flags = r.flagsFor(n, r.flags)
	r.cancelled = r.cancelled || !n.hasTag("copy")
	r.addCopy(s)
}

func (r *run) mailboxExists(n *node) bool {
	return every(r.expandList(&n.args[0]), func(name string) bool { return callHost(r, r.Host.Mailbox, name).Exists })
}

func (r *run) mailboxIDExists(n *node) bool {
	return every(r.expandList(&n.args[0]), func(id string) bool { return callHost(r, r.Host.MailboxByID, id) != "" })
}

func (r *run) specialUseExists(n *node) bool {
	return every(r.expandList(&n.args[len(n.args)-1]), func(use string) bool {
		checkUse(r.line, use)
		found := callHost(r, r.Host.MailboxesByUse, use)
		if len(n.args) == 2 {
			return slices.Contains(found, callHost(r, r.Host.Mailbox, r.expandArgument(&n.args[0])).Name)
		}
		return len(found) > 0
	})
}

// parseAddress reads the address of RFC 5228 section 2.4.2.3. It returns the form for
// the envelope, with the domain in lower case, or "".
func parseAddress(s string) (addr, name string) {
	if len(s) > 4*maxAddress || !utf8.ValidString(s) {
		return "", ""
	}
	a, err := mail.ParseAddress(strings.TrimSpace(s))
	if err != nil || strings.HasSuffix(strings.TrimSpace(s), ";") {
		return "", ""
	}
	local, domain, _ := address.Cut(a.Address)
	addr = address.Quote(local, lower(domain))
	if len(addr) > maxAddress || strings.ContainsFunc(addr, isControl) {
		return "", ""
	}
	return addr, a.Name
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

func mustAddress(line int, s string) string {
	address, _ := parseAddress(s)
	if address == "" {
		fail(line, "%.200q is not a valid address", s)
	}
	return address
}

func checkRedirect(c *compiler, n *node) {
	target := n.args[0].texts[0]
	if !target.isConstant() {
		c.targets = append(c.targets, target.raw)
		return
	}
	address := mustAddress(n.line, target.raw)
	c.targets = append(c.targets, address)
	if len(c.redirects) > MaxRedirects || slices.Contains(c.redirects, address) {
		return
	}
	c.redirects = append(c.redirects, address)
	if len(c.redirects) > MaxRedirects {
		c.warn(n, "the script fails here, because a message has at most %d redirects", MaxRedirects)
	}
}

// isComputed reports whether the message may have chosen an address that is a target of the command.
func (r *run) isComputed(n *node, address string) bool {
	if n.args[0].texts[0].isConstant() {
		return false
	}
	for _, s := range r.active {
		if _, found := slices.BinarySearch(s.written, address); found {
			return false
		}
	}
	return true
}

func (r *run) redirect(n *node) {
	d := Redirect{To: mustAddress(r.line, r.expandArgument(&n.args[0]))}
	d.Computed = r.isComputed(n, d.To)
	if r.Junk || r.NoRedirect {
		r.out.Declined = true
		return
	}
	id := r.firstFieldValue("message-id")
	if id == "" && r.Fingerprint != nil {
		id = r.Fingerprint()
	}
	if id != "" {
		// A message that returns through a list, or is resent, is a new one.
		key := joinKey("redirect", id, d.To, r.firstFieldValue("resent-message-id"), r.firstFieldValue("list-id"))
		d.Once = Mark{Key: key, For: redirectMemory}
		if callHost(r, r.Host.Remembered, d.Once.Key) {
			r.out.Declined = true
			return
		}
	}
	r.cancelled = r.cancelled || !n.hasTag("copy")
	if slices.ContainsFunc(r.out.Redirects, func(old Redirect) bool { return old.To == d.To }) {
		return
	}
	r.out.Redirects = append(r.out.Redirects, d)
	if len(r.out.Redirects) > MaxRedirects {
		r.fail("more than %d redirects", MaxRedirects)
	}
	r.checkActionRules()
}

// testDuplicate implements RFC 7352.
func (r *run) testDuplicate(n *node) bool {
	var id string
	switch {
	case n.hasTag("uniqueid"):
		id = r.tagValue(n, "uniqueid")
	case n.hasTag("header"):
		id = r.firstFieldValue(r.tagValue(n, "header"))
	default:
		id = r.firstFieldValue("message-id")
	}
	keep := defaultMemory
	if a := n.tag("seconds"); a != nil {
		keep = clampPeriod(a.number, time.Second)
	}
	if (id == "" && !n.hasTag("uniqueid")) || keep == 0 {
		return false
	}
	k := joinKey("duplicate", r.tagValue(n, "handle"), id)
	i := slices.IndexFunc(r.out.Checks, func(c Check) bool { return c.Key == k })
	if i < 0 {
		i = len(r.out.Checks)
		if i == MaxDuplicates {
			r.fail("more than %d duplicate tests", MaxDuplicates)
		}
		r.out.Checks = append(r.out.Checks, Check{Mark{Key: k}, callHost(r, r.Host.Remembered, k)})
	}
	c := &r.out.Checks[i]
	if !c.Seen || n.hasTag("last") {
		c.For = max(c.For, keep)
	}
	return c.Seen
}

var systemFlags = []string{`\Answered`, `\Deleted`, `\Draft`, `\Flagged`, `\Seen`}

func isAtom(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(c rune) bool {
		return c <= ' ' || c >= 0x7f || strings.ContainsRune(`(){%*"\]`, c)
	})
}

func indexFold(list []string, s string) int {
	return slices.IndexFunc(list, func(other string) bool { return strings.EqualFold(other, s) })
}

func (r *run) splitWords(lists []string) (words []string) {
	for _, list := range lists {
		r.spendBudget(costKept * len(list))
		words = append(words, strings.Fields(list)...)
	}
	return words
}

// addFlags returns a new set. It ignores flags that IMAP cannot store (RFC 5232 section 2).
func (r *run) addFlags(set []string, lists ...string) []string {
	set = slices.Clone(set)
	for _, flag := range r.splitWords(lists) {
		r.spendBudget((1 + len(set)) * (8 + len(flag)))
		if i := indexFold(systemFlags, flag); i >= 0 {
			flag = systemFlags[i]
		} else if !isAtom(flag) || len(flag) > maxFlagLen {
			continue
		}
		if indexFold(set, flag) < 0 && len(set) < maxFlags {
			set = append(set, flag)
		}
	}
	return set
}

func (r *run) changeFlags(n *node) {
	set := r.flags
	lists := r.expandList(&n.args[len(n.args)-1])
	if len(n.args) == 2 {
		set = r.addFlags(nil, r.getVariable(n.args[0].texts[0].raw))
	}
	switch n.name {
	case "setflag":
		set = r.addFlags(nil, lists...)
	case "addflag":
		set = r.addFlags(set, lists...)
	default:
		gone := r.splitWords(lists)
		r.spendBudget(costItem * len(set) * (1 + len(gone)))
		set = slices.DeleteFunc(slices.Clone(set), func(flag string) bool { return indexFold(gone, flag) >= 0 })
	}
	if len(n.args) == 2 {
		r.setVariable(n.args[0].texts[0].raw, strings.Join(set, " "))
	} else {
		r.flags = set
	}
}

func (r *run) hasFlag(n *node) bool {
	flags := r.flags
	keys := r.expandList(&n.args[len(n.args)-1])
	if len(n.args) == 2 {
		flags = nil
		for _, t := range n.args[0].texts {
			r.spendBudget(costItem)
			flags = append(flags, r.addFlags(nil, r.getVariable(t.raw))...)
		}
	}
	if n.match.kind != "regex" {
		keys = r.splitWords(keys)
	}
	return r.matchKeys(n, slices.Values(flags), keys)
}
