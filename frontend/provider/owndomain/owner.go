package owndomain

// This file changes the owner of a domain. Each step depends on the domain's record, so a slow node
// undoes nothing that another has done since.

import (
	"context"
	"errors"
	"slices"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

var errOtherProof = refuseClaim("DNS also has the record of another account, which has the domain; "+
	"remove the other record that begins with %s", lookup.ProofPrefix)

// acquireDomain gives a domain to an account whose proof is in DNS. It returns mailstore.ErrNotPermitted
// with the reason if the account cannot have it.
func (s Service) acquireDomain(ctx context.Context, c *check, evidence domain.Evidence) error {
	if err := s.checkClaimant(ctx, c.account, len(c.claims)); err != nil {
		return err
	}
	if err := s.checkName(c.name); err != nil {
		return err
	}
	confirmed, err := s.Domains.ConfirmProof(ctx, c.name, c.proof)
	if err != nil {
		return err
	}
	if !confirmed {
		return refuseClaim("the record is published, but DNS caches still have the old answer; wait for its TTL")
	}
	if c.settings.Owner != 0 {
		if err := s.displaceOwner(ctx, c.settings, evidence); err != nil {
			return err
		}
	}
	return s.Commit.ChangeDomainSettings(ctx, c.name, func(settings *lookup.DomainSettings) error {
		if settings.Owner == c.account {
			return nil
		}
		if settings.Owner != 0 {
			return errOtherProof
		}
		*settings = lookup.DomainSettings{Owner: c.account, Name: c.name, Location: findLocation(evidence)}
		return s.checkName(c.name) // the operator may have added it meanwhile
	})
}

func findLocation(evidence domain.Evidence) lookup.Location {
	if evidence.IsHere {
		return lookup.Here
	}
	return lookup.Elsewhere
}

// displaceOwner takes a domain from its owner, unless DNS still has that account's proof.
func (s Service) displaceOwner(ctx context.Context, settings lookup.DomainSettings, evidence domain.Evidence) error {
	proof, err := s.Lookup.DeriveDomainProof(settings.Owner, settings.Name)
	if err != nil {
		return err
	}
	isGone, err := s.isGone(settings.Owner)
	if err != nil {
		return err
	}
	if slices.Contains(evidence.Proofs, proof) && !isGone && settings.Proof != lookup.ProofEnded {
		return errOtherProof
	}
	return s.revokeDomain(ctx, claimKey{settings.Owner, settings.Name}, "new-owner")
}

// revokeDomain is releaseDomain against the owner's will. Its audit record outlives the account, so it
// has the reason but not the domain.
func (s Service) revokeDomain(ctx context.Context, key claimKey, reason string) error {
	return s.releaseDomain(s.Directory.BeginAudit(ctx, key.account, "domain claim revoke", reason), key.account, key.name)
}

// isGone reports whether an account is erased, or must look so while it is preserved.
func (s Service) isGone(id mailstore.AccountID) (bool, error) {
	info, err := s.Lookup.AccountByID(id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if info.Status == lookup.Closing || info.Status == lookup.Closed {
		return true, nil
	}
	terms, err := lookup.PeekAccountRecord[lookup.Terms](s.Lookup, id, lookup.RecordTerms)
	return terms.Closure.Concealed, err
}

// releaseDomain takes a domain and its addresses from an account, if that owns it. The domain is free
// only when no address is left.
func (s Service) releaseDomain(ctx context.Context, id mailstore.AccountID, name string) error {
	isOwner := false
	err := s.Commit.ChangeDomainSettings(ctx, name, func(settings *lookup.DomainSettings) error {
		isAdopted, err := s.Lookup.IsOperatorDomain(name)
		isOwner = settings.Owner == id && !isAdopted
		if isOwner {
			settings.Proof = lookup.ProofEnded
		}
		return err
	})
	if err != nil || !isOwner {
		return err
	}
	isLeaving := func(settings lookup.DomainSettings) bool {
		return settings.Owner == id && settings.Proof == lookup.ProofEnded
	}
	if err := s.removeAddresses(ctx, id, name, isLeaving); err != nil {
		return err
	}
	err = s.Commit.ChangeDomainKeys(ctx, name, func(keys []byte) ([]byte, error) {
		settings, err := s.Lookup.ReadDomainSettings(name)
		if err != nil || !isLeaving(settings) {
			return keys, err
		}
		return nil, nil
	})
	if err != nil {
		return err
	}
	return s.Commit.ChangeDomainSettings(ctx, name, func(settings *lookup.DomainSettings) error {
		if isLeaving(*settings) {
			*settings = lookup.DomainSettings{}
		}
		return nil
	})
}

// removeAddresses removes an account's addresses in a domain, as long as isLeaving holds.
func (s Service) removeAddresses(
	ctx context.Context, id mailstore.AccountID, name string, isLeaving func(lookup.DomainSettings) bool,
) error {
	for isDone := false; !isDone; {
		err := s.Commit.ChangeAccount(ctx, id, func(c *commit.AccountChange) error {
			settings, err := c.DependOnDomain(name)
			if err != nil {
				return err
			}
			left := provision.ListDomainAddresses(c.Info, name)
			isDone = len(left) == 0 || !isLeaving(settings)
			if !isDone {
				c.Remove = left[0]
			}
			return nil
		})
		if errors.Is(err, mailstore.ErrNoAccount) { // its erasure removes them
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// AdoptDomain makes a customer's domain one of the operator's, with its addresses, keys and location.
// It then needs no proof. Adopting it twice is no error.
func (s Service) AdoptDomain(ctx context.Context, name string) error {
	name, err := domain.CleanName(name)
	if err != nil {
		return err
	}
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return err
	}
	known, err := s.Lookup.LocalDomain(name)
	if err != nil {
		return err
	}
	settings, err := s.Lookup.ReadDomainSettings(name)
	if err != nil {
		return err
	}
	if !known || settings.Proof == lookup.ProofEnded {
		return mailstore.NewError(mailstore.ErrNoAddress, "no customer has proved %s; see altmail domain claim list", name)
	}
	if settings.Owner == 0 {
		return nil
	}
	if err := s.Commit.AddDomain(ctx, name); err != nil {
		return err
	}
	return s.finishAdoption(ctx, settings.Owner, name)
}

// finishAdoption forgets the owner of a domain that the operator has added.
func (s Service) finishAdoption(ctx context.Context, id mailstore.AccountID, name string) error {
	if err := s.dropClaim(ctx, id, name); err != nil {
		return err
	}
	return s.Commit.ChangeDomainSettings(ctx, name, func(settings *lookup.DomainSettings) error {
		if settings.Owner == id {
			*settings = lookup.DomainSettings{Location: settings.Location}
		}
		return nil
	})
}
