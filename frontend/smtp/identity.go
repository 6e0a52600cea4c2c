package smtp

import (
	"bytes"
	"context"
	"iter"
	"regexp"
	"slices"
	"strings"

	gosmtp "github.com/emersion/go-smtp"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// Bounds on the identity checks of one message.
const (
	maxIdentities = 2 * maxHops // addresses and service names
	maxParsed     = 64 << 10    // bytes of address fields
)

// identity checks the claims a header makes about its origin. LMTP is not checked:
// the MTA in front knows where a message came from.
type identity struct {
	s  *session
	tx *transaction

	lookups, parsed int
	// unproven is a local domain that the From field of a message from outside names, itself
	// or by a subdomain, and that neither SPF nor DKIM has authenticated.
	unproven string
}

// spendCheck counts one check that parses n bytes and reports whether it is allowed.
func (c *identity) spendCheck(n int) bool {
	c.lookups++
	c.parsed += n
	return c.lookups <= maxIdentities && c.parsed <= maxParsed
}

// localDomain returns the canonical form of a local domain, or "" for any other name.
func (c *identity) localDomain(name string) (string, *gosmtp.SMTPError) {
	cfg := c.s.srv.config()
	domain, err := address.CleanDomain(name)
	if err != nil || cfg.Lookup == nil {
		return "", nil // a malformed domain is not local
	}
	isLocal, err := cfg.Lookup.LocalDomain(domain)
	if err != nil {
		return "", routeReply(cfg.Role, err)
	}
	if !isLocal {
		return "", nil
	}
	return domain, nil
}

// checkOriginator checks a From, Sender, Resent-From or Resent-Sender field from another server.
func (c *identity) checkOriginator(name string, value []byte) *gosmtp.SMTPError {
	role := c.s.srv.config().Role
	switch {
	case role == MX && name == "from":
		if answer := c.findLocal(value); answer != nil {
			return answer
		}
		return c.findImpostor(value)
	case role == LMTP && name == "from":
		// The MTA's checks are unknown here. The message is neither marked nor refused, but a forwarded
		// copy would pass DMARC by this cluster's SPF record. Nobody may send as somebody else (P11).
		if c.findImpostor(value) != nil {
			c.tx.impostor = true
		}
	}
	return nil
}

// findLocal looks for a local domain or a subdomain of one after every "@", also in display
// names, encoded words and malformed parts: mail clients differ in which of them they show.
func (c *identity) findLocal(value []byte) (answer *gosmtp.SMTPError) {
	if c.unproven != "" {
		return nil
	}
	if !c.spendCheck(len(value)) {
		return errIdentities
	}
	for name := range message.NamedDomains(value) {
		if !c.spendCheck(len(name)) {
			return errIdentities
		}
		domain, err := address.CleanDomain(name)
		if err == nil && c.isProven(domain) {
			continue
		}
		c.unproven, answer = c.findParentHere(name)
		if answer != nil || c.unproven != "" {
			return answer
		}
	}
	return nil
}

// isProven reports whether SPF or DKIM has authenticated a domain as that of the author.
func (c *identity) isProven(domain string) bool {
	return c.tx.auth.Authenticated && c.tx.auth.From == domain
}

// findImpostor sets tx.impostor if a forwarded copy could pass DMARC by this cluster's SPF record.
// Nobody may send as somebody else (P11). value is that of a From field.
func (c *identity) findImpostor(value []byte) *gosmtp.SMTPError {
	if !c.spendCheck(len(value)) {
		return errIdentities
	}
	if c.tx.impostor {
		return nil
	}
	for name := range listAuthorDomains(value) {
		if domain, err := address.CleanDomain(name); err == nil && c.isProven(domain) {
			return nil // a proven author is the only domain in its field
		}
		if !c.spendCheck(len(name)) {
			return errIdentities
		}
		vouched, answer := c.wouldVouchFor(name)
		if vouched {
			c.tx.impostor = true
		}
		if vouched || answer != nil {
			return answer
		}
	}
	return nil
}

// listAuthorDomains returns the names that a DMARC checker may take from a From field. In a valid
// field it reads only the addresses. In any other it may read any domain.
func listAuthorDomains(value []byte) iter.Seq[string] {
	if !message.IsMailboxList(value) {
		return message.NamedDomains(value)
	}
	var hosts []string
	for _, a := range message.ParseAddresses(value) {
		hosts = append(hosts, string(a.Host))
	}
	return slices.Values(hosts)
}

// wouldVouchFor reports whether this cluster's SPF record could authenticate a name as the author's
// domain in a forwarded copy.
func (c *identity) wouldVouchFor(name string) (bool, *gosmtp.SMTPError) {
	local, answer := c.findParent(name)
	if local != "" || answer != nil {
		return local != "", answer
	}
	domain, err := address.CleanDomain(name)
	if err != nil {
		return false, nil // what is not a domain aligns with nothing
	}
	aligns, err := c.wouldAlign(domain)
	if err != nil {
		return aligns, routeReply(c.s.srv.config().Role, err)
	}
	return aligns, nil
}

// trimLongName returns the end of a name that is longer than any domain.
func trimLongName(name string) string {
	const maxName = 1024
	return name[max(0, len(name)-maxName):]
}

// findParent returns the nearest local domain that a name equals or lies below, or "".
func (c *identity) findParent(name string) (string, *gosmtp.SMTPError) {
	name = trimLongName(name)
	for {
		if local, answer := c.localDomain(name); local != "" || answer != nil {
			return local, answer
		}
		_, name, _ = strings.Cut(name, ".")
		if !strings.Contains(name, ".") {
			return "", nil
		}
	}
}

// findParentHere is findParent, but returns "" for a domain that is elsewhere or partly here. Its
// genuine mail also comes from another server.
func (c *identity) findParentHere(name string) (string, *gosmtp.SMTPError) {
	cfg := c.s.srv.config()
	parent, answer := c.findParent(name)
	if parent == "" || cfg.Outbound == nil {
		return parent, answer
	}
	location, err := cfg.Outbound.Lookup.LocateDomain(parent)
	if err != nil || location != lookup.Here {
		return "", routeReply(cfg.Role, err)
	}
	return parent, nil
}

// wouldAlign reports whether the SPF result of a forwarded copy could authenticate a domain
// that is not local. Relaxed alignment covers the parents and siblings of the return path's
// domain, and for a bounce those of the host name (RFC 9989 section 4.4).
func (c *identity) wouldAlign(domain string) (bool, error) {
	cfg := c.s.srv.config()
	org := address.FindOrganization(domain)
	if cfg.Outbound == nil {
		return false, nil
	}
	if c.tx.from == "" && org == address.FindOrganization(strings.ToLower(cfg.Hostname)) {
		return true, nil
	}
	return cfg.Outbound.Lookup.HasOrganization(org)
}

// checkOwnedField requires that a field has addresses and that the account owns all of them.
func (c *identity) checkOwnedField(value []byte) *gosmtp.SMTPError {
	if !c.spendCheck(len(value)) {
		return errIdentities
	}
	if !isUnambiguous(value) {
		return errHeaderNotOwn
	}
	for _, a := range message.ParseAddresses(value) {
		if a.Host == nil {
			continue // start or end of a group
		}
		if answer := c.checkOwnership(string(a.Mailbox), string(a.Host)); answer != nil {
			return answer
		}
	}
	return nil
}

func (c *identity) checkOwnership(local, domain string) *gosmtp.SMTPError {
	if address.Quote(local, domain) == c.tx.from {
		return nil // checked at MAIL
	}
	if !c.spendCheck(0) {
		return errIdentities
	}
	cfg := c.s.srv.config()
	ctx, cancel := context.WithTimeout(c.s.srv.ctx, cfg.RouteTimeout)
	defer cancel()
	own, err := cfg.Directory.Owns(ctx, c.s.user.Account, local+"@"+domain)
	if err != nil {
		return routeReply(cfg.Role, err)
	}
	if !own {
		return errHeaderNotOwn
	}
	return nil
}

// addressList matches one or more addresses, in which each quoted string and each
// comment is reduced to its first byte.
var addressList = func() *regexp.Regexp {
	const (
		text    = `[^"()<>@,;:\\\[\]]`
		atom    = `[^"()<>@,;:\\\[\]\s]+`
		space   = `[ \t\r\n]*`
		gap     = `[ \t\r\n(]*`
		address = `(?:"|` + atom + `)@` + atom
		name    = `(?:` + text + `|["(]|\\\w|\[` + text + `*\])*`
		mailbox = `(?:` + gap + address + `|` + name + `<` + space + address + space + `>)` + gap
	)
	return regexp.MustCompile(`^(?:` + text + `+:)?` + mailbox + `(?:,` + mailbox + `)*[,;]?` + gap + `$`)
}()

// isUnambiguous reports whether v is an address list that needs no repair. Mail clients
// repair differently: "jo anna@example.org" is from anna for some, from joanna for others.
func isUnambiguous(v []byte) bool {
	outline, ok := message.Outline(v)
	if !ok {
		return false
	}
	// Scripts repeat the address as a display name, without quotes.
	name, rest, _ := bytes.Cut(outline, []byte("<"))
	address, _, closed := bytes.Cut(rest, []byte(">"))
	if closed && bytes.Equal(bytes.TrimSpace(name), address) && !bytes.ContainsRune(name, '"') {
		outline = outline[len(name):]
	}
	return addressList.Match(outline)
}

// serviceName returns the authserv-id of an Authentication-Results field (RFC 8601
// section 2.2).
func serviceName(v []byte) string {
	for {
		v = bytes.TrimLeft(v, " \t\r\n\"")
		if len(v) == 0 || v[0] != '(' {
			break
		}
		end := message.Enclosed(v)
		if end < 0 {
			return ""
		}
		v = v[end:]
	}
	if i := bytes.IndexAny(v, " \t\r\n\";(/"); i >= 0 {
		v = v[:i]
	}
	return strings.TrimSuffix(strings.ReplaceAll(string(v), `\`, ""), ".")
}

// forgedResults reports whether an Authentication-Results field claims to come from
// this cluster and must be removed (RFC 8601 section 5).
func (c *identity) forgedResults(value []byte) (bool, *gosmtp.SMTPError) {
	cfg := c.s.srv.config()
	if cfg.Role == LMTP {
		return false, nil
	}
	name := serviceName(value)
	if !c.spendCheck(len(name)) {
		return false, errIdentities
	}
	if strings.EqualFold(name, cfg.ServiceName) || strings.EqualFold(name, cfg.Hostname) || cfg.isMemberHost(name) {
		return true, nil
	}
	domain, answer := c.localDomain(name)
	return domain != "", answer
}
