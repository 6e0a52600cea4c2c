package domain

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// CleanName returns the canonical form of a domain's name, or an error that matches
// mailstore.ErrBadName.
func CleanName(name string) (string, error) {
	domain, err := address.CleanDomain(name)
	if err != nil {
		return "", mailstore.NewNameError(name, err)
	}
	return domain, nil
}

func unknownDomain(domain string) error {
	return mailstore.NewError(mailstore.ErrNoAddress, "%s is not a domain of this cluster; see altmail domain list", domain)
}

// AddDomain makes the cluster accept mail for a domain. Adding it twice is no error.
func (s *Service) AddDomain(ctx context.Context, name string) (notes []string, err error) {
	domain, err := CleanName(name)
	if err != nil {
		return nil, err
	}
	keys, err := s.GenerateFirstKeys(domain)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.AddWithKeys(ctx, domain, keys); err != nil {
		return nil, err
	}
	return []string{s.DescribeLocation(domain), s.DescribePostmaster(domain), DescribeRecords(domain)}, nil
}

// AddWithKeys adds a domain and gives it keys, if it has none. A repeated call completes an
// interrupted one.
func (s *Service) AddWithKeys(ctx context.Context, domain string, keys *sign.Pair) error {
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	// Whoever proves a registered domain also controls the names below it.
	if err := s.RefuseOwned(address.FindOrganization(domain)); err != nil {
		return err
	}
	if err := s.clearStaleLocation(ctx, domain); err != nil {
		return err
	}
	if err := s.Commit.AddDomain(ctx, domain); err != nil {
		return err
	}
	if keys == nil {
		return nil
	}
	if err := s.storeFirstKeys(ctx, domain, keys); err != nil {
		return fmt.Errorf("%w; the domain may lack DKIM keys, so run: altmail domain add %s", err, domain)
	}
	return nil
}

// storeFirstKeys lets a domain without keys sign with the provider's, or else with the given ones.
func (s *Service) storeFirstKeys(ctx context.Context, domain string, keys *sign.Pair) error {
	owner, err := s.findOwner(ctx, domain)
	if err != nil {
		return err
	}
	set := sign.KeySet{Active: keys}
	if owner != "" {
		set = sign.KeySet{Owner: owner}
	} else if domain == s.DescribeProvider().Domain {
		set.Active = keys.InSlot(domain)
	}
	return s.storeKeySet(ctx, domain, set)
}

// storeKeySet gives a domain keys, unless it has some.
func (s *Service) storeKeySet(ctx context.Context, domain string, set sign.KeySet) error {
	return s.Commit.ChangeDomainKeys(ctx, domain, func(old []byte) ([]byte, error) {
		if len(old) > 0 {
			return old, nil
		}
		return set.Encode()
	})
}

// DescribeRecords returns a note on how to see the DNS records of a domain.
func DescribeRecords(domain string) string {
	return "to see the DNS records to publish, run: altmail domain dns " + domain
}

// Domain describes a domain of the cluster.
type Domain struct {
	Name      string
	Addresses int
	Location  lookup.Location
	// Postmaster, Abuse and CatchAll are the main addresses of the accounts that receive such mail.
	// They are empty if it is refused.
	Postmaster, Abuse, CatchAll string
}

// ListDomains lists the domains by name.
func (s *Service) ListDomains(ctx context.Context) (out []Domain, err error) {
	counts, err := s.countAddresses(ctx)
	if err != nil {
		return nil, err
	}
	fallbacks := map[mailstore.AccountID]string{}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		d := Domain{Name: name, Addresses: counts[name]}
		d.Location, err = s.Lookup.LocateDomain(name)
		if err != nil {
			return nil, err
		}
		receivers := map[string]*string{"postmaster": &d.Postmaster, "abuse": &d.Abuse, lookup.CatchAll: &d.CatchAll}
		for local, field := range receivers {
			*field, err = s.findReceiver(local, name, fallbacks)
			if err != nil {
				return nil, err
			}
		}
		out = append(out, d)
	}
	return out, nil
}

// RemoveDomain removes a domain that has no addresses.
func (s *Service) RemoveDomain(ctx context.Context, name string) (notes []string, err error) {
	domain, err := CleanName(name)
	if err != nil {
		return nil, err
	}
	counts, err := s.countAddresses(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.RefuseOwned(domain); err != nil {
		return nil, err
	}
	n, ok := counts[domain]
	switch {
	case !ok:
		return nil, unknownDomain(domain)
	case n > 0:
		return nil, mailstore.NewError(mailstore.ErrNotPermitted,
			"%s still has addresses (%d): remove them, or erase their accounts with altmail account close --now; "+
				"see altmail account list and altmail address group list", domain, n)
	case domain == s.DescribeProvider().Domain && len(counts) > 1:
		return nil, mailstore.NewError(mailstore.ErrNotPermitted,
			"the DNS records of all other domains refer to %s; change provider.domain first", domain)
	}
	k, err := s.readLocalKeys(domain)
	if err != nil {
		return nil, err
	}
	borrower, err := s.findBorrower(k)
	if err != nil {
		return nil, err
	}
	if borrower != "" {
		return nil, mailstore.NewError(mailstore.ErrNotPermitted,
			"%s signs with the keys of %s; first run: altmail domain dkim rotate %[1]s", borrower, domain)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.Commit.RemoveDomain(ctx, domain); err != nil {
		return nil, err
	}
	return []string{"mail for " + domain + " is no longer accepted here"}, nil
}

// countAddresses returns the current number of addresses in each domain.
func (s *Service) countAddresses(ctx context.Context) (map[string]int, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	counts, err := s.Lookup.CountAddresses(ctx)
	if err != nil {
		return nil, err
	}
	groups, err := s.Lookup.ListGroups()
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		counts[address.FindDomain(g.Address)]++
	}
	return counts, nil
}

// findReceiver returns the main address of the account that receives mail for an
// address, or "" if such mail is refused. It keeps the main addresses of fallbacks in known, because
// most domains have the same.
func (s *Service) findReceiver(local, domain string, known map[mailstore.AccountID]string) (string, error) {
	i, err := s.Lookup.AccountByAddress(local + "@" + domain)
	if err != nil && !errors.Is(err, mailstore.ErrNoAddress) {
		return "", err
	}
	if len(i.Addresses) > 0 && i.Step != lookup.StepClosed {
		return i.Addresses[0], nil
	}
	group, err := s.Lookup.FindGroup(local + "@" + domain)
	if err != nil || group.Exists() {
		return group.Address, err
	}
	t, err := s.Lookup.Fallback(local, domain)
	if lookup.IsGroup(err) { // abuse follows postmaster
		return "postmaster@" + domain, nil
	}
	if errors.Is(err, mailstore.ErrNoAddress) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	if address, ok := known[t.Account]; ok {
		return address, nil
	}
	i, err = s.Lookup.AccountByID(t.Account)
	if err != nil {
		return "", err
	}
	if len(i.Addresses) == 0 {
		return "", nil
	}
	known[t.Account] = i.Addresses[0]
	return i.Addresses[0], nil
}

// DescribePostmaster says where a domain's postmaster mail goes.
func (s *Service) DescribePostmaster(domain string) string {
	to, err := s.findReceiver("postmaster", domain, map[mailstore.AccountID]string{})
	switch {
	case err != nil:
		return fmt.Sprintf("could not look up postmaster@%s: %v", domain, err)
	case to == "":
		return fmt.Sprintf(
			"no account receives postmaster@%s yet; choose one with: altmail domain postmaster ADDRESS", domain)
	default:
		return fmt.Sprintf("mail for postmaster@%s goes to %s; see altmail domain list", domain, to)
	}
}
