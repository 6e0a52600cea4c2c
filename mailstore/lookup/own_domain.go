package lookup

// This file reads the domains that customers have added themselves. docs/design/self-service.md has
// the design.

import (
	"fmt"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// Proof is what DNS said last about the owner of a customer's domain. The values are frozen.
type Proof string

// With any value but ProofValid, nobody can send as the domain or add an address to it.
const (
	ProofValid   Proof = ""
	ProofMissing Proof = "missing"
	// ProofReplaced means that DNS has only somebody else's proof. The domain's mail is deferred.
	ProofReplaced Proof = "replaced"
	// ProofEnded means that the domain is being taken from its owner. Its mail is deferred.
	ProofEnded Proof = "ended"
)

// IsDisputed reports whether the domain's mail may be meant for another owner.
func (p Proof) IsDisputed() bool { return p == ProofReplaced || p == ProofEnded }

// RecordDomainClaims names the account's record that holds its DomainClaims.
const RecordDomainClaims = "domains"

// DomainClaims holds the domains that an account has asked for, by name. A claim grants nothing: only
// DomainSettings.Owner does.
type DomainClaims map[string]DomainClaim

// DomainClaim holds the results of the checks of one domain. The JSON is frozen.
type DomainClaim struct {
	// Waiting is when the claim was made, or when its user was told that the proof is gone. It is zero
	// while the domain is proved.
	Waiting time.Time `json:"waiting,omitzero"`
	// Obstacle says why the last check did not accept the proof.
	Obstacle string `json:"obstacle,omitempty"`
	// Checked is set once the other records were compared. Faults has their problems, by "TYPE NAME".
	Checked bool              `json:"checked,omitempty"`
	Faults  map[string]string `json:"faults,omitempty"`
	// WasOwned and WasHere are set once the account has had the domain, and its mail.
	WasOwned bool `json:"was_owned,omitempty"`
	WasHere  bool `json:"was_here,omitempty"`
	// Told names the lasting fault that was mailed to the user, and ToldAt is the time of the last such mail.
	Told   string    `json:"told,omitempty"`
	ToldAt time.Time `json:"told_at,omitzero"`
}

// ProofPrefix begins the TXT record by which an account proves a domain.
const ProofPrefix = "altmail-verification="

// DeriveDomainProof returns the TXT record by which an account proves a domain, which is a result of
// address.CleanDomain. It reveals nothing about the account, and is the same after a restore. It is frozen.
func (r *Reader) DeriveDomainProof(id mailstore.AccountID, domain string) (string, error) {
	// No domain has a space, so this is never the hash of one.
	h, err := r.cfg.Ring.DirectoryHash(keyring.KindDomain, fmt.Appendf(nil, "proof %d %s", uint64(id), domain))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s%x", ProofPrefix, h), nil
}

// FindDomainOwner returns the customer who has a domain, as this node knows it, or 0.
func (r *Reader) FindDomainOwner(domain string) (mailstore.AccountID, error) {
	settings, err := r.ReadDomainSettings(domain)
	return settings.Owner, err
}

// IsDomainDisputed is Proof.IsDisputed for any name, as this node knows it.
func (r *Reader) IsDomainDisputed(name string) (bool, error) {
	domain, err := address.CleanDomain(name)
	if err != nil {
		return false, nil // nobody has it
	}
	settings, err := r.ReadDomainSettings(domain)
	return settings.Proof.IsDisputed(), err
}

// ListOwnedDomains returns the domains of all customers in no order, as this node knows them. It
// opens one record for each.
func (r *Reader) ListOwnedDomains() (all []DomainSettings, err error) {
	err = ScanRecords(r, domainRecordPrefix, func(settings DomainSettings) {
		if settings.Owner != 0 {
			all = append(all, settings)
		}
	})
	return all, err
}

// IsOperatorDomain reports whether the operator has added a domain, as this node knows it.
func (r *Reader) IsOperatorDomain(domain string) (bool, error) {
	h, err := r.cfg.Ring.DirectoryHash(keyring.KindDomain, []byte(domain))
	if err != nil {
		return false, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	_, found, err := snap.Domain(h)
	return found, err
}

// hasDomain reports whether the operator or a customer has a domain, as this node knows it.
func (r *Reader) hasDomain(domain string) (bool, error) {
	found, err := r.IsOperatorDomain(domain)
	if err != nil || found {
		return found, err
	}
	owner, err := r.FindDomainOwner(domain)
	return owner != 0, err
}
