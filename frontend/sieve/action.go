package sieve

import (
	"net/mail"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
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

// key joins strings without ambiguity.
func key(parts ...string) string {
	var b []byte
	for _, s := range parts {
		b = append(append(strconv.AppendInt(b, int64(len(s)), 10), ':'), s...)
	}
	return string(b)
}

func period(n uint64, unit time.Duration) time.Duration {
	return time.Duration(min(n, uint64(MaxMemory/unit))) * unit
}

// acted checks the rules between actions after one was added.
func (r *run) acted() {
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
	r.out.Rejected, r.out.Reason, r.cancelled = true, r.string(&n.args[0]), true
	r.acted()
}

func (r *run) defaultMailbox() string {
	if r.Default == "" {
		return "INBOX"
	}
	return r.Default
}

// store adds a copy. A mailbox gets one copy, with the flags of the last action (RFC 5232
// section 3).
func (r *run) store(s Store) {
	for i := range r.out.Stores {
		if old := &r.out.Stores[i]; old.Mailbox == s.Mailbox {
			old.Flags = s.Flags
			return
		}
	}
	s.Header = r.editedHeader()
	r.out.Stores = append(r.out.Stores, s)
	r.acted()
}

// flagsFor returns the flags that an action gives its copy.
func (r *run) flagsFor(n *node, otherwise []string) []string {
	if a := n.tag("flags"); a != nil {
		return r.addFlags(nil, r.strings(a)...)
	}
	return otherwise
}

func (r *run) keep(n *node) {
	r.cancelled = true
	r.store(Store{Mailbox: r.defaultMailbox(), Flags: r.flagsFor(n, r.flags)})
}

func checkUse(line int, use string) {
	if name, ok := strings.CutPrefix(use, `\`); !ok || !isAtom(name) {
		fail(line, `%.80q is not a special-use attribute such as "\\Junk"`, use)
	}
}

func checkUses(_ *compiler, n *node) {
	for _, use := range constants(&n.args[len(n.args)-1]) {
		checkUse(n.line, use)
	}
}

func checkStore(_ *compiler, n *node) {
	if n.name != "fileinto" {
		dependent(n, "fcc", "flags", "create", "specialuse", "mailboxid")
	}
	for _, use := range constants(n.tag("specialuse")) {
		checkUse(n.line, use)
	}
}

// target finds the mailbox of fileinto or :fcc: by id (RFC 9042), else by use (RFC 8579),
// else by name. It reports false if the mailbox neither exists nor may be created.
func (r *run) target(n *node, name string) (Store, bool) {
	if id := r.option(n, "mailboxid"); id != "" {
		if found := ask(r, r.Host.MailboxByID, id); found != "" {
			return Store{Mailbox: found}, true
		}
	}
	use := r.option(n, "specialuse")
	if n.has("specialuse") {
		checkUse(r.line, use)
	}
	box := ask(r, r.Host.Mailbox, name)
	if use != "" {
		if found := ask(r, r.Host.MailboxesByUse, use); len(found) > 0 {
			return Store{Mailbox: found[max(0, slices.Index(found, box.Name))]}, true
		}
	}
	if box.Exists {
		return Store{Mailbox: box.Name}, true
	}
	created := slices.ContainsFunc(r.out.Stores, func(s Store) bool { return s.Mailbox == box.Name })
	return Store{Mailbox: box.Name, Create: true, Use: use}, box.Name != "" && (n.has("create") || created)
}

func (r *run) fileinto(n *node) {
	name := r.string(&n.args[0])
	s, ok := r.target(n, name)
	if s.Mailbox == "" {
		r.fail("%.200q is not a valid mailbox name", name)
	} else if !ok {
		r.fail("the mailbox %.200q does not exist", name)
	}
	s.Flags = r.flagsFor(n, r.flags)
	r.cancelled = r.cancelled || !n.has("copy")
	r.store(s)
}

func (r *run) mailboxExists(n *node) bool {
	return every(r.strings(&n.args[0]), func(name string) bool { return ask(r, r.Host.Mailbox, name).Exists })
}

func (r *run) mailboxIDExists(n *node) bool {
	return every(r.strings(&n.args[0]), func(id string) bool { return ask(r, r.Host.MailboxByID, id) != "" })
}

func (r *run) specialUseExists(n *node) bool {
	return every(r.strings(&n.args[len(n.args)-1]), func(use string) bool {
		checkUse(r.line, use)
		found := ask(r, r.Host.MailboxesByUse, use)
		if len(n.args) == 2 {
			return slices.Contains(found, ask(r, r.Host.Mailbox, r.string(&n.args[0])).Name)
		}
		return len(found) > 0
	})
}

// parseAddress reads the address of RFC 5228 section 2.4.2.3. It returns the form for
// the envelope, with the domain in lower case, or "".
func parseAddress(s string) (address, name string) {
	if len(s) > 4*maxAddress || !utf8.ValidString(s) {
		return "", ""
	}
	a, err := mail.ParseAddress(strings.TrimSpace(s))
	if err != nil || strings.HasSuffix(strings.TrimSpace(s), ";") {
		return "", ""
	}
	at := strings.LastIndexByte(a.Address, '@')
	address = joinAddress(a.Address[:at], lower(a.Address[at+1:]))
	if len(address) > maxAddress || strings.ContainsFunc(address, isControl) {
		return "", ""
	}
	return address, a.Name
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

func mustAddress(line int, s string) string {
	address, _ := parseAddress(s)
	if address == "" {
		fail(line, "%.200q is not a valid address", s)
	}
	return address
}

func checkRedirect(_ *compiler, n *node) {
	for _, s := range constants(&n.args[0]) {
		mustAddress(n.line, s)
	}
}

func (r *run) redirect(n *node) {
	d := Redirect{To: mustAddress(r.line, r.string(&n.args[0]))}
	if r.Junk || r.NoRedirect {
		r.declined = true
		return
	}
	id := r.first("message-id")
	if id == "" && r.Fingerprint != nil {
		id = r.Fingerprint()
	}
	if id != "" {
		// A message that returns through a list, or is resent, is a new one.
		d.Once = Mark{key("redirect", id, d.To, r.first("resent-message-id"), r.first("list-id")), redirectMemory}
		if ask(r, r.Host.Remembered, d.Once.Key) {
			r.declined = true
			return
		}
	}
	r.cancelled = r.cancelled || !n.has("copy")
	if slices.ContainsFunc(r.out.Redirects, func(old Redirect) bool { return old.To == d.To }) {
		return
	}
	if r.out.Redirects = append(r.out.Redirects, d); len(r.out.Redirects) > MaxRedirects {
		r.fail("more than %d redirects", MaxRedirects)
	}
	r.acted()
}

// duplicate implements RFC 7352.
func (r *run) duplicate(n *node) bool {
	var id string
	switch {
	case n.has("uniqueid"):
		id = r.option(n, "uniqueid")
	case n.has("header"):
		id = r.first(r.option(n, "header"))
	default:
		id = r.first("message-id")
	}
	keep := defaultMemory
	if a := n.tag("seconds"); a != nil {
		keep = period(a.number, time.Second)
	}
	if id == "" && !n.has("uniqueid") || keep == 0 {
		return false
	}
	k := key("duplicate", r.option(n, "handle"), id)
	i := slices.IndexFunc(r.out.Checks, func(c Check) bool { return c.Key == k })
	if i < 0 {
		if i = len(r.out.Checks); i == MaxDuplicates {
			r.fail("more than %d duplicate tests", MaxDuplicates)
		}
		r.out.Checks = append(r.out.Checks, Check{Mark{Key: k}, ask(r, r.Host.Remembered, k)})
	}
	c := &r.out.Checks[i]
	if !c.Seen || n.has("last") {
		c.For = max(c.For, keep)
	}
	return c.Seen
}

var systemFlags = []string{`\Answered`, `\Deleted`, `\Draft`, `\Flagged`, `\Seen`}

func isAtom(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(c rune) bool { return c <= ' ' || c >= 0x7f || strings.ContainsRune(`(){%*"\]`, c) })
}

func indexFold(list []string, s string) int {
	return slices.IndexFunc(list, func(other string) bool { return strings.EqualFold(other, s) })
}

func (r *run) words(lists []string) (words []string) {
	for _, list := range lists {
		r.spend(costKept * len(list))
		words = append(words, strings.Fields(list)...)
	}
	return words
}

// addFlags returns a new set. It ignores flags that IMAP cannot store (RFC 5232 section 2).
func (r *run) addFlags(set []string, lists ...string) []string {
	set = slices.Clone(set)
	for _, flag := range r.words(lists) {
		r.spend((1 + len(set)) * (8 + len(flag)))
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
	set, lists := r.flags, r.strings(&n.args[len(n.args)-1])
	if len(n.args) == 2 {
		set = r.addFlags(nil, r.get(n.args[0].texts[0].raw))
	}
	switch n.name {
	case "setflag":
		set = r.addFlags(nil, lists...)
	case "addflag":
		set = r.addFlags(set, lists...)
	default:
		gone := r.words(lists)
		r.spend(costItem * len(set) * (1 + len(gone)))
		set = slices.DeleteFunc(slices.Clone(set), func(flag string) bool { return indexFold(gone, flag) >= 0 })
	}
	if len(n.args) == 2 {
		r.set(n.args[0].texts[0].raw, strings.Join(set, " "))
	} else {
		r.flags = set
	}
}

func (r *run) hasFlag(n *node) bool {
	flags, keys := r.flags, r.strings(&n.args[len(n.args)-1])
	if len(n.args) == 2 {
		flags = nil
		for _, t := range n.args[0].texts {
			r.spend(costItem)
			flags = append(flags, r.addFlags(nil, r.get(t.raw))...)
		}
	}
	if n.match.kind != "regex" {
		keys = r.words(keys)
	}
	return r.matchKeys(n, slices.Values(flags), keys)
}
