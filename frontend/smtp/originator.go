package smtp

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// noDomain completes a submitted path without a domain, which the engine would refuse.
const noDomain = "unqualified.invalid"

var (
	// barePath matches MAIL and RCPT up to the end of a path without a domain.
	barePath = regexp.MustCompile(`^(?i:MAIL FROM|RCPT TO): *<[\w.+$-]+>`)
	// soleAddress matches a field with one address: the text before it, its local part, its
	// domain if it has one, and the text after it.
	soleAddress = regexp.MustCompile(`^([^<]*<\s*|)([\w.+$-]+)(?:@([\w.-]+|\[[\w.:]+\]))?(\s*>?\s*(?:\(.*\))?)$`)
	// privateHost matches the names that machines have without a public domain.
	privateHost = regexp.MustCompile(`(?i)^[\w-]*$|^\[|\.(?:localdomain|localhost|local|lan|home|home\.arpa|internal|invalid)$`)
)

// completePath adds noDomain to the path of a MAIL or RCPT command that has no domain.
func completePath(line []byte) []byte {
	if end := len(barePath.Find(line)) - 1; end > 0 {
		return slices.Concat(line[:end], []byte("@"+noDomain), line[end:])
	}
	return line
}

// completeRecipient gives a submitted recipient without a domain that of the user, as Postfix does.
// A name at localhost means somebody on the user's own machine, so cron's mail for it goes to the user.
func (s *session) completeRecipient(to string) string {
	if s.user == nil {
		return to
	}
	local, domain, _ := address.Split(to)
	switch strings.ToLower(domain) {
	case "localhost", "localhost.localdomain":
		return s.user.Address
	case noDomain:
		return local + "@" + address.FindDomain(s.user.Address)
	}
	return to
}

// completeSender replaces an envelope sender such as root@box with the user's address (RFC 6409
// section 8.8).
func (s *session) completeSender(from string) (string, *gosmtp.SMTPError) {
	local, domain, ok := address.Split(from)
	if !ok || s.user == nil {
		return from, nil
	}
	private, answer := (&identity{s: s}).isSystemAddress(local == "root", domain)
	if private {
		from = s.user.Address
	}
	return from, answer
}

// ownAddress returns the address that a submitted message is sent from.
func (s *session) ownAddress(tx *transaction) string {
	return address.EncodeDomain(cmp.Or(tx.from, quoteAddress(s.user.Address)))
}

// isPrivateHost reports whether a domain, which may be empty, means something only on the
// user's machine or network.
func (c *identity) isPrivateHost(domain string) (bool, *gosmtp.SMTPError) {
	if !privateHost.MatchString(domain) {
		return false, nil
	}
	ours, answer := c.isOurs(domain)
	if answer != nil {
		return false, answer
	}
	return !ours, nil
}

// isSystemAddress extends isPrivateHost to root at any name but a local domain, because cron also
// runs on machines with a public name.
func (c *identity) isSystemAddress(root bool, domain string) (bool, *gosmtp.SMTPError) {
	private, answer := c.isPrivateHost(domain)
	if answer != nil {
		return false, answer
	}
	if private || !root {
		return private, nil
	}
	local, answer := c.localDomain(domain)
	if answer != nil {
		return false, answer
	}
	return local == "", nil
}

// isOurs reports whether this cluster's SPF records or DKIM keys could authenticate a name: a
// local domain or a node's name, or a subdomain, parent or sibling (RFC 9989 section 4.4).
func (c *identity) isOurs(name string) (bool, *gosmtp.SMTPError) {
	cfg := c.s.srv.config()
	if local, answer := c.findParent(name); local != "" || answer != nil {
		return local != "", answer
	}
	// A reader sees the domain even if a label in front of it is invalid.
	domain, ok := findValidSuffix(name)
	if !ok {
		return false, nil
	}
	org := address.FindOrganization(domain)
	if strings.Contains(domain, ".") {
		if org == address.FindOrganization(strings.ToLower(cfg.Hostname)) || cfg.isMemberHost(domain) {
			return true, nil
		}
	}
	if cfg.Outbound == nil {
		return false, nil
	}
	ours, err := cfg.Outbound.Lookup.HasOrganization(org)
	return ours, routeReply(cfg.Role, err)
}

// findValidSuffix returns the longest valid domain at the end of a name, in canonical form.
func findValidSuffix(name string) (string, bool) {
	name = trimLongName(name)
	for name != "" {
		if domain, err := address.CleanDomain(name); err == nil {
			return domain, true
		}
		_, name, _ = strings.Cut(name, ".")
	}
	return "", false
}

// submittedField is an address field of a submitted message.
type submittedField struct {
	message.Range
	name    string // in lower case
	written string // the name as the client wrote it
	value   []byte
	changed bool
	own     bool // the account may send as all of its addresses
}

// checkSubmitted decides whether the user may send a message with these address fields. Nobody may
// send as somebody else (P11). All originator fields must be the user's, with two exceptions: an
// outside author if the user is the Sender, and outside addresses in a message that the user
// resends (RFC 5322 sections 3.6.2 and 3.6.6). It completes the addresses that programs such as
// cron write.
func (c *identity) checkSubmitted(fields []submittedField) *gosmtp.SMTPError {
	resent, answer := c.isResentByUser(fields)
	if answer != nil {
		return answer
	}
	passedOn := resent || slices.ContainsFunc(fields, func(f submittedField) bool { return f.name == "sender" })

	authors := 0
	userIsSender := false
	for i := range fields {
		f := &fields[i]
		if f.name == "to" || f.name == "cc" {
			if !resent {
				c.completeRecipientField(f)
			}
			continue
		}
		if answer := c.checkOriginatorField(f, resent, passedOn); answer != nil {
			return answer
		}
		if f.name == "from" {
			authors++
		}
		if f.name == "sender" && f.own {
			userIsSender = true
		}
	}

	if !c.tx.outsideAuthor {
		return nil
	}
	userIsNamed := resent || userIsSender
	// With the null sender, SPF would authenticate the name of whichever node sends.
	if authors > 1 || !userIsNamed || c.tx.from == "" {
		return errHeaderNotOwn
	}
	return nil
}

// checkOriginatorField completes and checks one originator field. passedOn means that the message
// is resent or has a Sender, so root at a public host may be another person than the user.
func (c *identity) checkOriginatorField(f *submittedField, resent, passedOn bool) *gosmtp.SMTPError {
	complete := !resent || f.name == "from"
	if answer := c.classifyField(f, complete, !passedOn); answer != nil {
		return answer
	}
	if f.own {
		return nil
	}
	return c.checkForeignField(f, resent)
}

// isResentByUser reports whether the newest resent block, which comes first, names the user.
func (c *identity) isResentByUser(fields []submittedField) (bool, *gosmtp.SMTPError) {
	resent := false
	for _, name := range []string{"resent-sender", "resent-from"} {
		i := slices.IndexFunc(fields, func(f submittedField) bool { return f.name == name })
		if i < 0 {
			continue
		}
		if answer := c.classifyField(&fields[i], !resent, false); answer != nil {
			return false, answer
		}
		resent = resent || fields[i].own
	}
	return resent, nil
}

// completeRecipientField gives a sole address without a domain that of the user (RFC 6409
// section 4.2).
func (c *identity) completeRecipientField(f *submittedField) {
	m := soleAddress.FindSubmatch(message.Unfold(f.value))
	if m == nil {
		return
	}
	before, local, domain, after := m[1], m[2], m[3], m[4]
	if domain == nil {
		f.value = slices.Concat(before, local, []byte("@"+address.FindDomain(c.s.user.Address)), after)
		f.changed = true
	}
}

// checkForeignField checks an originator field that is not the user's, and notes an outside author.
func (c *identity) checkForeignField(f *submittedField, resent bool) *gosmtp.SMTPError {
	isAuthor := f.name == "from"
	if isAuthor && !isOneDomain(f.value) {
		return errHeaderNotOwn
	}
	if !isAuthor && !resent {
		return errHeaderNotOwn
	}
	if answer := c.checkOutside(f.value); answer != nil {
		return answer
	}
	if isAuthor {
		c.tx.outsideAuthor = true
	}
	return nil
}

// useAliasAsSender makes a private alias in an originator field the envelope sender
// (RFC 6409 section 8.8). Many clients give the main address there, which Return-Path would show to
// the recipient. A user's alias is private (H30). The field that names who submits the message
// comes first.
func (s *session) useAliasAsSender(tx *transaction, fields []submittedField) *gosmtp.SMTPError {
	cfg := s.srv.config()
	if tx.from == "" || cfg.Outbound == nil {
		return nil
	}
	alias, err := findOriginatorAlias(cfg.Outbound.Lookup, fields)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if alias == "" {
		return nil
	}
	given, err := cfg.Outbound.Lookup.FindPrivateAlias(tx.from)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if alias != given {
		tx.from = alias
	}
	return nil
}

// findOriginatorAlias returns the first private alias in the user's own originator fields, or "".
// Of several resent blocks it reads the newest (RFC 5322 section 3.6.6).
func findOriginatorAlias(directory *lookup.Reader, fields []submittedField) (string, error) {
	for _, name := range []string{"resent-sender", "resent-from", "sender", "from"} {
		i := slices.IndexFunc(fields, func(f submittedField) bool { return f.name == name && f.own })
		if i < 0 {
			continue
		}
		for _, a := range message.FirstAddresses(fields[i].value) {
			alias, err := directory.FindPrivateAlias(string(a.Mailbox) + "@" + string(a.Host))
			if err != nil || alias != "" {
				return alias, err
			}
		}
	}
	return "", nil
}

// classifyField sets f.own. With complete, it first replaces an address at a private host with
// the user's; with anyRoot, also root at a public host.
func (c *identity) classifyField(f *submittedField, complete, anyRoot bool) *gosmtp.SMTPError {
	if f.own {
		return nil
	}
	if complete && len(f.value) <= maxParsed {
		if m := soleAddress.FindSubmatch(message.Unfold(f.value)); m != nil {
			before, local, domain, after := m[1], m[2], m[3], m[4]
			private, answer := c.isSystemAddress(anyRoot && string(local) == "root", string(domain))
			if answer != nil {
				return answer
			}
			if private {
				f.value = slices.Concat(before, []byte(c.s.ownAddress(c.tx)), after)
				f.changed = true
			}
		}
	}
	answer := c.checkOwnedField(f.value)
	f.own = answer == nil
	if answer == errHeaderNotOwn {
		return nil
	}
	return answer
}

// isOneDomain reports whether every reader finds the same single domain in a From field.
func isOneDomain(value []byte) bool {
	if !isUnambiguous(value) {
		return false
	}
	first := ""
	for _, a := range message.ParseAddresses(value) {
		if a.Host == nil {
			continue // start or end of a group
		}
		domain, err := address.CleanDomain(string(a.Host))
		first = cmp.Or(first, domain)
		if err != nil || domain != first {
			return false
		}
	}
	return strings.Contains(first, ".")
}

// checkOutside requires that no reader can find a domain of this cluster in a field. For From, the
// failed ownership check has brought the directory up to date, because negative answers need a read
// index (H8).
func (c *identity) checkOutside(value []byte) *gosmtp.SMTPError {
	if c.s.srv.config().Outbound == nil {
		return errHeaderNotOwn // related domains are unknown
	}
	var names []string
	for name := range message.NamedDomains(value) {
		if !c.spendCheck(len(name)) {
			break
		}
		names = append(names, name)
	}
	// IDNA maps some characters away that end a name for NamedDomains.
	for _, a := range message.ParseAddresses(value) {
		if !c.spendCheck(len(a.Host)) {
			break
		}
		names = append(names, string(a.Host))
	}
	if !c.spendCheck(0) {
		return errIdentities
	}
	for _, name := range names {
		ours, answer := c.isOurs(name)
		if answer != nil {
			return answer
		}
		if ours {
			return errHeaderNotOwn
		}
	}
	return nil
}

// judgeOutsideAuthor makes a submitted message junk for its local recipients if its author's
// domain disowns it, as it would be from any other server. raw is the message as it arrived.
func (s *session) judgeOutsideAuthor(tx *transaction, raw []byte, id string) *gosmtp.SMTPError {
	cfg := tx.cfg
	local := tx.diverted || slices.ContainsFunc(tx.to, func(r rcpt) bool { return !r.outside })
	if !tx.outsideAuthor || cfg.Authors == nil || !local {
		return nil
	}
	if !cfg.Authors.Checker.DisownsAuthor(s.srv.ctx, admission.FindIP(s.link.remote), raw) {
		return nil
	}
	if tx.diverted { // the queue cannot deliver to Junk
		return errHeaderNotOwn
	}
	ctx, cancel := context.WithTimeout(s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	for i := range tx.to {
		r := &tx.to[i]
		if r.outside {
			continue
		}
		var err error
		r.Mailbox, err = cfg.Authors.Judge.Mailbox(ctx, r.Account)
		if err != nil {
			cfg.Log.Warn("smtp: could not find a Junk mailbox", "id", id, "err", err)
			return errQuorum
		}
		r.junk = junk.ByDMARC
		if len(r.forwards) > 0 {
			s.logNotForwarded(id, r.Account, "junk")
		}
	}
	return nil
}
