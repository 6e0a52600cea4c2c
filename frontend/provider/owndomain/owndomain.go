// Package owndomain lets customers add domains of their own. A claim is only a note in the account.
// A TXT record makes the account the domain's owner, and the MX records decide whether its mail is
// delivered here. docs/design/self-service.md has the design.
//
// The methods read linearizably and are safe to repeat at any node. Their errors match those of
// mailstore and cluster, and are sentences for the user.
package owndomain

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/idna"
	"golang.org/x/net/publicsuffix"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ProofWait is how long a claim or a domain is kept without its proof.
const ProofWait = 30 * 24 * time.Hour

// Service applies the rules to a cluster. It has no state of its own.
type Service struct{ *provision.Rules }

var errNoClaim = mailstore.NewError(mailstore.ErrNoAddress, "the account has not added this domain")

// AddClaim notes that an account wants a domain, and returns its canonical name. That has no effect
// on anybody until CheckClaim or the Monitor finds the proof. Adding it twice is no error.
func (s Service) AddClaim(ctx context.Context, id mailstore.AccountID, name string) (string, error) {
	name, err := domain.CleanName(name)
	if err != nil {
		return "", err
	}
	now := s.Settings.FindWaitStart()
	return name, s.changeClaims(ctx, id, func(claims lookup.DomainClaims) error {
		if _, ok := claims[name]; !ok {
			claims[name] = lookup.DomainClaim{Waiting: now}
		}
		if err := s.checkClaimant(ctx, id, len(claims)); err != nil {
			return err
		}
		return s.checkName(name)
	})
}

// checkClaimant returns mailstore.ErrNotPermitted unless an account may have so many domains.
func (s Service) checkClaimant(ctx context.Context, id mailstore.AccountID, count int) error {
	info, err := s.Lookup.AccountByID(id)
	if err != nil {
		return err
	}
	if info.Status != lookup.Active || info.Step >= lookup.StepReadOnly {
		return refuseClaim("the account is unpaid, suspended or closed")
	}
	limit, err := s.ReadLimit(ctx, id)
	if err != nil {
		return err
	}
	if limit == 0 {
		return provision.ErrNoOwnDomains
	}
	if count > limit {
		return refuseClaim("the account's plan allows no more domains (the limit is %d)", limit)
	}
	return nil
}

// ReadLimit returns how many domains an account may add, as this node knows it.
func (s Service) ReadLimit(ctx context.Context, id mailstore.AccountID) (int, error) {
	a, err := s.Lookup.Open(ctx, id)
	if err != nil {
		return 0, err
	}
	allowed, err := a.ReadAllowance()
	return allowed.Domains, err
}

func refuseClaim(format string, a ...any) error {
	return mailstore.NewError(mailstore.ErrNotPermitted, format, a...)
}

// checkName returns mailstore.ErrNotPermitted unless a customer may own a domain. It must be a registered
// one, because DMARC lets all names of an organisation vouch for each other (RFC 9989 section 4.4).
func (s Service) checkName(name string) error {
	if s.Domains.DescribeProvider().Domain == "" {
		return refuseClaim("own domains are not available until the provider has set provider.domain")
	}
	registered, err := publicsuffix.EffectiveTLDPlusOne(name)
	isNumeric := strings.Trim(name, "0123456789.") == ""
	if err != nil || isNumeric {
		return refuseClaim("give a domain that you have registered, such as example.org")
	}
	isTaken, err := s.Lookup.HasOperatorOrganization(registered)
	if err != nil {
		return err
	}
	hosts, err := s.Domains.ListProviderHosts()
	if err != nil {
		return err
	}
	for _, host := range append(hosts, s.Settings.ReadPolicy().AliasDomains...) {
		organization := address.FindOrganization(host)
		isRelated := strings.HasSuffix(name, "."+organization) || strings.HasSuffix(host, "."+name)
		isTaken = isTaken || isRelated || foldDomain(organization) == foldDomain(registered)
	}
	if isTaken {
		return refuseClaim("only your provider can set up this domain")
	}
	if registered != name {
		return refuseClaim("add the registered domain %s; only your provider can set up a subdomain", registered)
	}
	return nil
}

// foldDomain returns a text that is the same for domains that look alike.
func foldDomain(name string) string { return lookup.FoldName(decodeDomain(name)) }

// decodeDomain returns a domain with its own letters, or as it is if it is no valid IDN.
func decodeDomain(name string) string {
	shown, err := idna.Display.ToUnicode(name)
	if err != nil {
		return name
	}
	return shown
}

// RemoveClaim removes an account's claim. If the account owns the domain, its addresses there go too,
// and the cluster takes no more mail for it. Removing it twice is no error.
func (s Service) RemoveClaim(ctx context.Context, id mailstore.AccountID, name string) error {
	name, err := domain.CleanName(name)
	if err != nil {
		return err
	}
	// The Monitor releases a domain that has no claim, so it completes an interrupted call.
	if err := s.dropClaim(ctx, id, name); err != nil {
		return err
	}
	return s.releaseDomain(ctx, id, name)
}

func (s Service) readClaims(id mailstore.AccountID) (lookup.DomainClaims, error) {
	return lookup.PeekAccountRecord[lookup.DomainClaims](s.Lookup, id, lookup.RecordDomainClaims)
}

func (s Service) changeClaims(ctx context.Context, id mailstore.AccountID, edit func(lookup.DomainClaims) error) error {
	return commit.ChangeAccountRecord(ctx, s.Commit, id, lookup.RecordDomainClaims, func(claims *lookup.DomainClaims) error {
		if *claims == nil {
			*claims = lookup.DomainClaims{}
		}
		if err := edit(*claims); err != nil {
			return err
		}
		if len(*claims) == 0 {
			*claims = nil
		}
		return nil
	})
}

// changeClaim edits one claim, unless it was removed meanwhile.
func (s Service) changeClaim(ctx context.Context, id mailstore.AccountID, name string, edit func(*lookup.DomainClaim)) error {
	return s.changeClaims(ctx, id, func(claims lookup.DomainClaims) error {
		if claim, ok := claims[name]; ok {
			edit(&claim)
			claims[name] = claim
		}
		return nil
	})
}

func (s Service) dropClaim(ctx context.Context, id mailstore.AccountID, name string) error {
	err := s.changeClaims(ctx, id, func(claims lookup.DomainClaims) error {
		delete(claims, name)
		return nil
	})
	if errors.Is(err, mailstore.ErrNoAccount) { // its claims were erased with it
		return nil
	}
	return err
}

// State says how far a domain has come. The admin API publishes the values.
type State string

// These are the values of State.
const (
	Pending   State = "pending"   // the account does not own it
	Lapsed    State = "lapsed"    // the account owns it, but its proof is gone
	Elsewhere State = "elsewhere" // it is proved, and its MX records name another provider
	Here      State = "here"
)

// Domain describes a claim as of its last check.
type Domain struct {
	// Name is in ASCII, and Shown has the letters of an international name.
	Name, Shown string
	State       State
	// Disputed is set if the domain's mail is deferred, because DNS has only somebody else's proof.
	Disputed bool
	// Removal is when a pending or lapsed domain is removed, or zero.
	Removal time.Time
	Proof   Record
	// The following are empty for a pending domain.
	Needed, Optional []Record
	Addresses        []string
	Faults           int // how many of Needed have a problem
}

// Record is a DNS record with the result of its last check.
type Record struct {
	zone.Record
	Checked bool
	Problem string // empty if it is right, or not checked
}

// ListDomains returns an account's claims by name. It does not ask DNS.
func (s Service) ListDomains(ctx context.Context, id mailstore.AccountID) ([]Domain, error) {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return nil, err
	}
	return s.DescribeDomains(id)
}

// DescribeDomains is ListDomains from this node's state.
func (s Service) DescribeDomains(id mailstore.AccountID) ([]Domain, error) {
	claims, err := s.readClaims(id)
	if err != nil {
		return nil, err
	}
	var all []Domain
	for _, name := range slices.Sorted(maps.Keys(claims)) {
		d, err := s.describeClaim(id, name, claims[name])
		if err != nil {
			return nil, err
		}
		all = append(all, d)
	}
	return all, nil
}

// DescribeDomain is DescribeDomains for one canonical name. Without such a claim it returns
// mailstore.ErrNoAddress.
func (s Service) DescribeDomain(id mailstore.AccountID, name string) (Domain, error) {
	claims, err := s.readClaims(id)
	if err != nil {
		return Domain{}, err
	}
	claim, ok := claims[name]
	if !ok {
		return Domain{}, errNoClaim
	}
	return s.describeClaim(id, name, claim)
}

// proofTTL is the TTL that is suggested for a proof, in seconds.
const proofTTL = 3600

func (s Service) describeClaim(id mailstore.AccountID, name string, claim lookup.DomainClaim) (Domain, error) {
	settings, err := s.Lookup.ReadDomainSettings(name)
	if err != nil {
		return Domain{}, err
	}
	proof, err := s.Lookup.DeriveDomainProof(id, name)
	if err != nil {
		return Domain{}, err
	}
	d := Domain{Name: name, Shown: decodeDomain(name), State: findState(id, settings)}
	d.Proof = Record{
		Record:  zone.Record{Name: name, Type: "TXT", Value: proof, TTL: proofTTL},
		Checked: d.State != Pending || claim.Obstacle != "",
		Problem: claim.Obstacle,
	}
	if !claim.Waiting.IsZero() {
		d.Removal = claim.Waiting.Add(ProofWait)
	}
	if d.State == Pending {
		return d, nil
	}

	info, err := s.Lookup.AccountByID(id)
	if err != nil {
		return Domain{}, err
	}
	d.Disputed = settings.Proof.IsDisputed()
	d.Addresses = provision.ListDomainAddresses(info, name)
	z, err := s.Domains.BuildOwnedZone(name)
	if err != nil {
		return Domain{}, err
	}
	for _, r := range z.Records {
		record := Record{Record: r, Checked: claim.Checked, Problem: claim.Faults[r.Type+" "+r.Name]}
		if r.Need != zone.Required {
			d.Optional = append(d.Optional, record)
			continue
		}
		d.Needed = append(d.Needed, record)
		if record.Problem != "" {
			d.Faults++
		}
	}
	return d, nil
}

func findState(id mailstore.AccountID, settings lookup.DomainSettings) State {
	switch {
	case settings.Owner != id || settings.Proof == lookup.ProofEnded:
		return Pending
	case settings.Proof != lookup.ProofValid:
		return Lapsed
	case settings.Location == lookup.Elsewhere:
		return Elsewhere
	}
	return Here
}
