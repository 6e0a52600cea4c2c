package lookup

import (
	"crypto/sha256"
	"fmt"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
)

// Location says where the mail of one of the cluster's domains is delivered.
type Location string

const (
	// Here means that the domain's accounts receive its mail.
	Here Location = ""
	// Elsewhere means that mail for the domain follows its MX records, although it has accounts here.
	Elsewhere Location = "elsewhere"
	// Partly means that the addresses that exist here receive their mail here. Mail for all others takes
	// the domain's route, or else follows its MX records.
	Partly Location = "partly"
)

// DomainSettings is the record of a domain. The zero value is a domain of the operator that is here.
type DomainSettings struct {
	Location Location `json:"location,omitempty"`
	// Owner is the account that has proved that the domain is its own, or 0 for a domain of the operator.
	Owner mailstore.AccountID `json:"owner,omitempty"`
	// Name and Proof are set only with Owner. Such a domain has no row, so this record alone makes it
	// a domain of the cluster, and one commit gives it or takes it away.
	Name  string `json:"name,omitempty"`
	Proof Proof  `json:"proof,omitempty"`
}

// domainRecordPrefix begins the names of the records with DomainSettings.
const domainRecordPrefix = "domain/"

// NameDomainRecord returns the name of the record with the settings of a domain, which is a result of
// address.CleanDomain. Names of records are not secret, so it has only a keyed hash of the domain.
func (r *Reader) NameDomainRecord(domain string) (string, error) {
	h, err := r.cfg.Ring.DirectoryHash(keyring.KindDomain, []byte(domain))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s%x", domainRecordPrefix, h), nil
}

// ReadDomainSettings returns the settings of a domain as this node knows them. The domain is a result of
// address.CleanDomain. An unknown domain has the zero value.
func (r *Reader) ReadDomainSettings(domain string) (DomainSettings, error) {
	sum := sha256.Sum256([]byte(domain))
	key := mailstore.Hash(sum[:])
	at := r.currentState()
	if settings, ok := r.settings.get(key, at); ok { // every recipient asks
		return settings, nil
	}
	name, err := r.NameDomainRecord(domain)
	if err != nil {
		return DomainSettings{}, err
	}
	settings, err := ReadRecord[DomainSettings](r, name)
	if err != nil {
		return DomainSettings{}, err
	}
	r.settings.put(key, at, settings)
	return settings, nil
}
