package provision

// This file holds the rules for addresses in a domain that a customer has added. Package owndomain
// decides who owns one.

import (
	"context"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// MaxDomainAddresses bounds the addresses in one domain of a customer.
const MaxDomainAddresses = 100

// ListDomainAddresses returns an account's addresses in a domain, sorted.
func ListDomainAddresses(i lookup.AccountInfo, domain string) []string {
	isOutside := func(addr string) bool { return address.FindDomain(addr) != domain }
	addresses := slices.DeleteFunc(slices.Clone(i.Addresses), isOutside)
	slices.Sort(addresses)
	return addresses
}

// refuseOwnedDomain returns an error if an address is in a customer's domain. Such a domain can change
// hands, so it holds no main address, and none of another account.
func (s *Addresses) refuseOwnedDomain(c addressRequest) error {
	domain := address.FindDomain(c.address)
	owner, err := s.Lookup.FindDomainOwner(domain)
	switch {
	case err != nil || owner == 0:
		return err
	case c.by.isOperator():
		return s.Domains.RefuseOwned(domain)
	case c.by == asUser && owner == c.account.ID:
		return mailstore.NewError(mailstore.ErrNotPermitted, "add this address on the page for your domains")
	}
	return mailstore.NewError(mailstore.ErrNotPermitted, unavailable)
}

// AddDomainAddress gives an account an address or the catch-all in a domain that it owns. The address
// logs in, and does not count as an alias of the plan. Adding it twice is no error.
func (s *Addresses) AddDomainAddress(ctx context.Context, id mailstore.AccountID, addr string) error {
	key, err := cleanDomainAddress(addr)
	if err != nil {
		return err
	}
	domain := address.FindDomain(key)
	if err := s.releaseFormerReservation(ctx, id, key); err != nil {
		return err
	}
	return s.Directory.changeOwn(ctx, id, func(c *commit.AccountChange) error {
		settings, err := c.DependOnDomain(domain)
		if err != nil {
			return err
		}
		if settings.Owner != id || settings.Proof != lookup.ProofValid {
			return mailstore.NewError(mailstore.ErrNotPermitted, "the domain %s is not verified as yours", domain)
		}
		if isOwn(c.Info, key) {
			if c.Aliases[key].Off {
				return mailstore.NewError(mailstore.ErrNotPermitted, "this address is switched off; switch it on among the aliases")
			}
			return nil
		}
		allowed, err := c.Account.ReadAllowance()
		if err != nil {
			return err
		}
		if allowed.Domains == 0 {
			return ErrNoOwnDomains
		}
		if len(ListDomainAddresses(c.Info, domain)) >= MaxDomainAddresses {
			return mailstore.NewError(mailstore.ErrLimit, "a domain has at most %d addresses; use a catch-all", MaxDomainAddresses)
		}
		c.Add = key
		return nil
	})
}

// ErrNoOwnDomains means that an account has no plan with own domains.
var ErrNoOwnDomains = mailstore.NewError(mailstore.ErrNotPermitted, "the account's plan does not include own domains")

// cleanDomainAddress checks a new address in a customer's domain, and returns it in lower case.
func cleanDomainAddress(addr string) (string, error) {
	local, domain, _ := address.Split(addr)
	_, key, err := address.ParseParts(local, domain)
	if err != nil {
		return "", mailstore.NewError(mailstore.ErrBadName, "this is not a valid address")
	}
	if local != lookup.CatchAll && !plainName.MatchString(local) {
		return "", errUnusualName
	}
	if strings.EqualFold(local, "mailer-daemon") {
		return "", mailstore.NewError(mailstore.ErrNotPermitted, "the mail system uses this address for its bounces")
	}
	return key, nil
}

// releaseFormerReservation frees an address for the owner of its domain. A reservation cannot protect
// a former owner from somebody who controls the MX records.
func (s *Addresses) releaseFormerReservation(ctx context.Context, id mailstore.AccountID, addr string) error {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return err
	}
	owner, err := s.Lookup.FindDomainOwner(address.FindDomain(addr))
	if err != nil || owner != id {
		return err
	}
	reservation, err := s.Lookup.FindReservation(addr)
	if err != nil || reservation.Account == 0 {
		return err
	}
	return s.Commit.ReleaseReservation(ctx, addr)
}

// RemoveDomainAddress removes an address from a domain that the account owns. Removing it twice is no error.
func (s *Addresses) RemoveDomainAddress(ctx context.Context, id mailstore.AccountID, addr string) error {
	return s.Directory.changeOwn(ctx, id, func(c *commit.AccountChange) error {
		settings, err := c.DependOnDomain(address.FindDomain(addr))
		if err != nil {
			return err
		}
		if settings.Owner != id {
			return errNotOwn
		}
		if isOwn(c.Info, addr) {
			c.Remove = addr
		}
		return nil
	})
}
