package provision

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// reservedNames are the local parts that speak for a domain, in the form of foldName.
var reservedNames = strings.Fields(
	// RFC 2142 sections 3 to 5.
	"info marketing sales support abuse noc security postmaster hostmaster usenet news webmaster www uucp ftp " +
		// CA/Browser Forum Baseline Requirements section 3.2.2.4.4, and names that authorities used to accept.
		"admin administrator ssladmin ssladministrator sslwebmaster sysadmin " +
		// Senders and receivers of automatic mail.
		"mailerdaemon root daemon nobody noreply donotreply altmail dmarc dmarcreports tlsrpt tlsreports billing")

// foldName removes what a reader may overlook in a local part: case, a tag, compatibility
// forms and separators.
func foldName(local string) string {
	local, _, _ = strings.Cut(strings.ToLower(norm.NFKC.String(local)), "+")
	return strings.NewReplacer(".", "", "-", "", "_", "").Replace(local)
}

func (p Policy) isReserved(address string) bool {
	local, _, _ := lookup.SplitAddress(address)
	name := foldName(local)
	return slices.Contains(reservedNames, name) || strings.HasPrefix(name, "fwd=") ||
		slices.ContainsFunc(p.Reserved, func(r string) bool { return foldName(r) == name })
}

// plainName matches the local parts that are no subaddress, pattern or return path, and have
// no characters that look like others.
var plainName = regexp.MustCompile(`^[A-Za-z0-9]+([._-][A-Za-z0-9]+)*$`)

// checkName decides whether the caller may give out an address. Only the operator may give out
// reserved and unusual names, and gets a note for a reserved one.
func (p Policy) checkName(address string, operator bool) (notes []string, err error) {
	local, _, _ := lookup.SplitAddress(address)
	switch reserved := p.isReserved(address); {
	case operator && reserved:
		return []string{"! " + address + " is a reserved name: others, such as certificate authorities, may take its owner for the owner of the domain"}, nil
	case operator:
	case !plainName.MatchString(local):
		return nil, newError(mailstore.ErrBadName, "the part before the @ may have only the letters a to z and digits, with single dots, hyphens or underscores between them")
	case reserved:
		return nil, newError(mailstore.ErrNotPermitted, "the name %s is reserved", local)
	}
	return nil, nil
}

// CheckCustomer returns mailstore.ErrNotPermitted if an address belongs to one of the provider's
// own accounts, which only the operator may change. Those are the default postmaster, and the
// owners of reserved names and of the catch-all in provider.domain.
func (s *Service) CheckCustomer(ctx context.Context, address string) error {
	i, err := s.Resolve(ctx, address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil
	} else if err != nil {
		return err
	}
	speaksForProvider := func(a string) bool {
		return s.Provider != nil && lookup.RecipientDomain(a) == s.Provider().Domain && (s.readPolicy().isReserved(a) || strings.HasPrefix(a, lookup.CatchAll+"@"))
	}
	if s.isPostmaster(i.ID) || slices.ContainsFunc(i.Addresses, speaksForProvider) {
		return newError(mailstore.ErrNotPermitted, "only the operator can change the account of %s", address)
	}
	return nil
}
