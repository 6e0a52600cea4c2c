package lookup

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
	"altmail.se/altmail/mailstore/state/machine"
)

// CatchAll is the local part of the address that receives a domain's mail for
// unknown recipients.
const CatchAll = "*"

// RecordPostmaster names the cluster's record that holds the id of the default postmaster's account.
const RecordPostmaster = "postmaster"

// Fallback returns the account that receives mail for an address that Route has just
// reported unknown. In this order: for abuse the domain's postmaster; the domain's
// catch-all; for postmaster and abuse the customer who owns the domain, or in the operator's domains
// the default postmaster. Otherwise it returns mailstore.ErrNoAddress.
//
// A fallback grants no right to log in or send as the address.
// A catch-all gets no mail for an address that is switched off, closed, or reserved for another
// account.
func (r *Reader) Fallback(local, domain string) (Target, error) {
	domain, err := address.CleanDomain(domain)
	if err != nil {
		return Target{}, err
	}
	user := address.CutSubaddress(strings.ToLower(local))
	if user == "abuse" {
		t, err := r.resolveRoute("postmaster@" + domain)
		if !errors.Is(err, mailstore.ErrNoAddress) || IsGroup(err) {
			return t, err
		}
	}

	t, err := r.resolveCatchAll(domain, local, user)
	if !errors.Is(err, mailstore.ErrNoAddress) {
		return t, err
	}
	if user != "postmaster" && user != "abuse" {
		return Target{}, err
	}

	owner, err := r.FindDomainOwner(domain)
	if err != nil {
		return Target{}, err
	}
	if owner != 0 {
		return r.resolveOwner(owner)
	}
	ours, err := r.IsOperatorDomain(domain)
	if err != nil {
		return Target{}, err
	}
	if !ours {
		return Target{}, mailstore.ErrNoAddress
	}
	return r.Postmaster()
}

// resolveOwner is resolveRoute for the main address of an account.
func (r *Reader) resolveOwner(id mailstore.AccountID) (Target, error) {
	a, err := r.openLocal(id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return Target{}, mailstore.ErrNoAddress
	}
	if err != nil {
		return Target{}, err
	}
	return r.resolveRoute(strings.ToLower(a.Address()))
}

// resolveCatchAll returns a domain's catch-all if it may get the mail for a local part. user is
// that local part without its subaddress.
func (r *Reader) resolveCatchAll(domain, local, user string) (Target, error) {
	t, err := r.resolveRoute(CatchAll + "@" + domain)
	if err != nil {
		return Target{}, err
	}
	if err := r.checkCatchable(t.Account, local, domain); err != nil {
		return Target{}, err
	}
	if err := r.checkCatchable(t.Account, user, domain); err != nil {
		return Target{}, err
	}
	return t, nil
}

// Postmaster returns the default postmaster as this node knows it, or
// mailstore.ErrNoAddress if none is set or the account is closed.
func (r *Reader) Postmaster() (Target, error) {
	id, err := ReadRecord[mailstore.AccountID](r, RecordPostmaster)
	if err != nil {
		return Target{}, err
	}
	if id == 0 {
		return Target{}, mailstore.ErrNoAddress
	}
	i, err := r.AccountByID(id)
	if errors.Is(err, mailstore.ErrNoAccount) {
		return Target{}, mailstore.ErrNoAddress
	}
	if err != nil {
		return Target{}, err
	}
	if i.Status >= Closing {
		return Target{}, mailstore.ErrNoAddress
	}
	return Target{Account: i.ID, Group: i.Group, Status: i.Status, Step: i.Step, Address: i.Addresses[0]}, nil
}

// HasOrganization reports whether a result of address.FindOrganization is that of a local domain,
// as this node knows it.
func (r *Reader) HasOrganization(org string) (bool, error) {
	found, err := r.HasOperatorOrganization(org)
	if err != nil || found {
		return found, err
	}
	return r.LocalDomain(org) // a customer's domain is always a registered one
}

// HasOperatorOrganization is HasOrganization for the domains that the operator has added.
func (r *Reader) HasOperatorOrganization(org string) (bool, error) {
	_, organizations, err := r.recallDomains()
	return organizations[org], err
}

// ListDomainNames returns the names of the operator's domains as this node knows them, sorted.
// ListOwnedDomains has those that customers have added.
func (r *Reader) ListDomainNames() ([]string, error) {
	names, _, err := r.recallDomains()
	return slices.Clone(names), err
}

// domainList keeps the names of all domains until a domain is added or removed.
type domainList struct {
	mu            sync.Mutex
	watcher       *machine.Watcher
	names         []string
	organizations map[string]bool // nil if the names must be read
}

// recallDomains returns the sorted names of all domains, and their organisations. The caller must
// not modify them.
func (r *Reader) recallDomains() (names []string, organizations map[string]bool, err error) {
	d := &r.domains
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.watcher == nil {
		d.watcher = r.cfg.Directory.Watch(directory.DomainTables...)
	}
	changed, all := d.watcher.Take()
	if len(changed) == 0 && !all && d.organizations != nil {
		return d.names, d.organizations, nil
	}
	d.organizations = nil
	d.names, err = r.readDomainNames()
	if err != nil {
		return nil, nil, err
	}
	organizations = make(map[string]bool, len(d.names))
	for _, name := range d.names {
		organizations[address.FindOrganization(name)] = true
	}
	d.organizations = organizations
	return d.names, organizations, nil
}

// NameKeysRecord returns the name of the record with the DKIM keys of a domain, which is a result
// of address.CleanDomain. Names of records are not secret, so it has only a keyed hash of the domain.
func (r *Reader) NameKeysRecord(domain string) (string, error) {
	h, err := r.cfg.Ring.DirectoryHash(keyring.KindDomain, []byte(domain))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("dkim/%x", h), nil
}

// DomainKeys returns the JSON of a domain's DKIM keys as this node knows them, or nil. The domain
// is a result of address.CleanDomain. frontend/mailauth/sign defines the JSON.
func (r *Reader) DomainKeys(domain string) ([]byte, error) {
	name, err := r.NameKeysRecord(domain)
	if err != nil {
		return nil, err
	}
	return ReadRecord[json.RawMessage](r, name)
}

// readDomainNames returns the names of all domains, sorted.
func (r *Reader) readDomainNames() ([]string, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	rows, err := snap.Domains()
	if err != nil {
		return nil, err
	}
	names := make([]string, len(rows))
	for i, row := range rows {
		name, err := r.cfg.Ring.OpenRoot(keyring.KindDomain, row.Hash[:], row.Sealed)
		if err != nil {
			return nil, rowseal.Damaged("a domain name", err)
		}
		names[i] = string(name)
	}
	slices.Sort(names)
	return names, nil
}
