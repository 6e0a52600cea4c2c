package provision

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// reservedNames are the local parts that speak for a domain. Their look-alikes are reserved too.
var reservedNames = strings.Fields(
	// RFC 2142 sections 3 to 5.
	"info marketing sales support abuse noc security postmaster hostmaster usenet news webmaster www uucp ftp " +
		// CA/Browser Forum Baseline Requirements section 3.2.2.4.4, and names that authorities used to accept.
		"admin administrator ssladmin ssladministrator sslwebmaster sysadmin " +
		// Senders and receivers of automatic mail.
		"mailerdaemon root daemon nobody noreply donotreply altmail dmarc dmarcreports tlsrpt tlsreports billing")

func (p Policy) isReserved(addr string) bool {
	local, _, _ := address.Split(addr)
	if strings.HasPrefix(strings.ToLower(local), "fwd=") { // the return path of forwarded mail
		return true
	}
	name := lookup.FoldName(local)
	isAlike := func(reserved string) bool { return lookup.FoldName(reserved) == name }
	return slices.ContainsFunc(reservedNames, isAlike) || slices.ContainsFunc(p.Reserved, isAlike)
}

// plainName matches the local parts that are no subaddress, pattern or return path, and have
// no characters that look like others.
var plainName = regexp.MustCompile(`^[A-Za-z0-9]+([._-][A-Za-z0-9]+)*$`)

// CheckCustomer returns mailstore.ErrNotPermitted if an address belongs to one of the provider's
// own accounts, which only the operator may change. Those are the default postmaster, the
// owners of reserved names and of the catch-all in provider.domain, and those of isStaff.
func (s *Addresses) CheckCustomer(ctx context.Context, addr string) error {
	i, err := s.Directory.Resolve(ctx, addr)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return nil
	}
	if err != nil {
		return err
	}
	speaksForProvider := func(a string) bool {
		if address.FindDomain(a) != s.Domains.DescribeProvider().Domain {
			return false
		}
		return s.Settings.ReadPolicy().isReserved(a) || strings.HasPrefix(a, lookup.CatchAll+"@")
	}
	isStaff, err := s.isStaff(i)
	if err != nil {
		return err
	}
	if isStaff || s.Directory.isPostmaster(i.ID) || slices.ContainsFunc(i.Addresses, speaksForProvider) {
		return mailstore.NewError(mailstore.ErrNotPermitted, "only the operator can change the account of %s", addr)
	}
	return nil
}

// isStaff reports whether an account has one of the provider's names and is no customer's, or has an
// address of the settings with the operator's approval. A customer whose name was reserved later stays
// a customer, whom a token can bill and suspend.
func (s *Addresses) isStaff(i lookup.AccountInfo) (bool, error) {
	names, err := s.readProviderNames()
	if err != nil {
		return false, err
	}
	for _, address := range i.Addresses {
		if !names.needsApproval(address) {
			continue
		}
		h, err := s.readHolding(names, i.ID, address)
		if err != nil {
			return false, err
		}
		if !h.byCustomer || (h.isApproved && names.isPublished(address)) {
			return true, nil
		}
	}
	return false, nil
}
