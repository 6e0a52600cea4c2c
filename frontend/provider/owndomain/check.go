package owndomain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// lookupTimeout bounds each of the two series of lookups in a check.
const lookupTimeout = 12 * time.Second

// claimKey names the claim of one account to one domain.
type claimKey struct {
	account mailstore.AccountID
	name    string
}

// check holds what was stored about a claim when its check began.
type check struct {
	claimKey
	proof    string
	settings lookup.DomainSettings
	claims   lookup.DomainClaims // all of the account
}

func (c *check) isOwner() bool { return c.settings.Owner == c.account }

func (s Service) readCheck(key claimKey) (c *check, err error) {
	c = &check{claimKey: key}
	c.proof, err = s.Lookup.DeriveDomainProof(key.account, key.name)
	if err != nil {
		return nil, err
	}
	// A claim is older than its ownership. In this order, an owner without a claim has removed it.
	c.settings, err = s.Lookup.ReadDomainSettings(key.name)
	if err != nil {
		return nil, err
	}
	c.claims, err = s.readClaims(key.account)
	return c, err
}

// CheckClaim looks up a claim's records now, acts on them as the Monitor does, and returns the result.
// If this node's resolver fails, it changes nothing and returns cluster.ErrUnavailable.
func (s Service) CheckClaim(ctx context.Context, id mailstore.AccountID, name string) (Domain, error) {
	name, err := domain.CleanName(name)
	if err != nil {
		return Domain{}, err
	}
	d, err := s.checkClaim(ctx, claimKey{id, name}, true)
	if errors.Is(err, domain.ErrResolver) {
		return Domain{}, fmt.Errorf("%w: %w", cluster.ErrUnavailable, err)
	}
	return d, err
}

// checkClaim looks up the proof and the MX records, and with full or after a change all others. It
// returns errNoClaim once nothing is left of the claim.
func (s Service) checkClaim(ctx context.Context, key claimKey, full bool) (Domain, error) {
	if err := s.Directory.CheckMajority(ctx); err != nil {
		return Domain{}, err
	}
	if err := s.finishPendingWork(ctx, key); err != nil {
		return Domain{}, err
	}
	c, err := s.readCheck(key)
	if err != nil {
		return Domain{}, err
	}
	if _, ok := c.claims[key.name]; !ok {
		return Domain{}, errNoClaim
	}
	obstacle, err := s.followDNS(ctx, c)
	if err != nil {
		return Domain{}, err
	}
	if err := s.storeResult(ctx, c, obstacle, full); err != nil {
		return Domain{}, err
	}
	d, err := s.DescribeDomain(key.account, key.name)
	if errors.Is(err, errNoClaim) { // it was removed during the check, which may have made the account its owner
		if err := s.finishPendingWork(ctx, key); err != nil {
			return Domain{}, err
		}
	}
	return d, err
}

// finishPendingWork does what needs no lookup: it completes an interrupted removal or adoption, and
// releases the domain of an erased account.
func (s Service) finishPendingWork(ctx context.Context, key claimKey) error {
	isGone, err := s.isGone(key.account)
	if err != nil {
		return err
	}
	c, err := s.readCheck(key)
	if err != nil {
		return err
	}
	isAdopted, err := s.Lookup.IsOperatorDomain(key.name)
	if err != nil {
		return err
	}
	_, isClaimed := c.claims[key.name]
	switch {
	case c.isOwner() && isAdopted:
		return s.finishAdoption(ctx, key.account, key.name)
	case isGone:
		return s.RemoveClaim(ctx, key.account, key.name)
	case c.isOwner() && (!isClaimed || c.settings.Proof == lookup.ProofEnded):
		return s.releaseDomain(ctx, key.account, key.name)
	}
	return nil
}

// followDNS makes the domain's settings agree with its proof and MX records. It returns why the proof
// is not accepted, or "". A failed lookup changes nothing.
func (s Service) followDNS(ctx context.Context, c *check) (obstacle string, err error) {
	err = s.applyEvidence(ctx, c)
	if errors.Is(err, domain.ErrNameServers) {
		s.Log.Debug("could not look up a customer's domain", "account", c.account, "err", err)
		return domain.ErrNameServers.Error(), nil
	}
	if errors.Is(err, mailstore.ErrNotPermitted) {
		return err.Error(), nil
	}
	return "", err
}

// applyEvidence is followDNS with the obstacle as an error.
func (s Service) applyEvidence(ctx context.Context, c *check) error {
	lookups, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	evidence, err := s.Domains.ReadEvidence(lookups, c.name)
	if err != nil {
		return err
	}
	proof := judgeProof(c.proof, evidence)
	if !c.isOwner() && proof == lookup.ProofValid {
		return s.acquireDomain(ctx, c, evidence)
	}
	if c.isOwner() {
		err := s.Commit.ChangeDomainSettings(ctx, c.name, func(settings *lookup.DomainSettings) error {
			if *settings == c.settings && settings.Proof != lookup.ProofEnded { // or a later check has decided
				settings.Proof = proof
				settings.Location = findLocation(evidence)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	switch proof {
	case lookup.ProofMissing:
		return refuseClaim("the record is missing")
	case lookup.ProofReplaced:
		return refuseClaim("the record has another value")
	}
	return nil
}

func judgeProof(wanted string, evidence domain.Evidence) lookup.Proof {
	if slices.Contains(evidence.Proofs, wanted) {
		return lookup.ProofValid
	}
	if len(evidence.Proofs) > 0 {
		return lookup.ProofReplaced
	}
	return lookup.ProofMissing
}

// storeResult notes the outcome of followDNS in the claim. For a proved domain it first sees to the
// DKIM keys, and compares the other records if that is due.
func (s Service) storeResult(ctx context.Context, c *check, obstacle string, full bool) error {
	settings, err := s.Lookup.ReadDomainSettings(c.name)
	if err != nil {
		return err
	}
	state := findState(c.account, settings)
	isProved := state == Here || state == Elsewhere
	var faults map[string]string
	isDue := full || settings != c.settings || !c.claims[c.name].Checked
	if isProved && obstacle == "" && isDue {
		if err := s.Domains.LendKeys(ctx, c.name); err != nil {
			return err
		}
		faults, err = s.findFaults(ctx, c.name)
		if err != nil {
			return err
		}
	}
	return s.changeClaim(ctx, c.account, c.name, func(claim *lookup.DomainClaim) {
		claim.Obstacle = obstacle
		claim.WasOwned = claim.WasOwned || state != Pending
		claim.WasHere = claim.WasHere || state == Here
		if isProved {
			claim.Waiting = time.Time{}
		}
		if faults != nil {
			claim.Checked = true
			claim.Faults = faults
		}
	})
}

// findFaults returns the first problem of each of a domain's records, by "TYPE NAME". The map is not nil.
func (s Service) findFaults(ctx context.Context, name string) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	result, err := s.Domains.CheckOwnedZone(ctx, name)
	if err != nil {
		return nil, err
	}
	faults := map[string]string{}
	for _, f := range result.Findings {
		key := f.Type + " " + f.Name
		isAdvice := f.SPF && f.Optional
		if faults[key] == "" && !isAdvice {
			// The text may quote the zone, which a stranger writes.
			faults[key] = strings.ToValidUTF8(fmt.Sprintf("%.200s", f.Problem), "?")
		}
	}
	return faults, nil
}
