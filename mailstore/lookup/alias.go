package lookup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/rowseal"
	"altmail.se/altmail/mailstore/state/directory"
)

// An account's aliases are spread over aliasPages records, whose names begin with aliasPrefix.
// One record could not hold the notes and targets of directory.MaxAddresses addresses.
const (
	aliasPrefix = "aliases/"
	aliasPages  = 16
)

// Aliases describes an account's addresses, by the key of address.Parse. An address with an
// empty Alias is left out.
type Aliases map[string]Alias

// Alias describes one address, which may be the main one. It is stored as JSON.
type Alias struct {
	Note    string `json:"note,omitempty"`
	Off     bool   `json:"off,omitempty"`
	Private bool   `json:"claimed,omitempty"` // the user made it, so it is private and counts against the plan
	// Approved is set if the operator has given out the address while it was one of the provider's names.
	Approved bool `json:"approved,omitempty"`
	// Published is set with Approved if the settings named the address at that time.
	Published bool `json:"published,omitempty"`

	Forward []string `json:"forward,omitempty"` // the addresses that get a copy
	// ByOperator is set if the operator chose Forward, which the sending limits then ignore.
	ByOperator bool                  `json:"by_operator,omitempty"`
	Senders    []mailstore.AccountID `json:"senders,omitempty"` // other accounts that may send as it
}

// IsEmpty reports whether there is nothing to store about an address.
func (x Alias) IsEmpty() bool {
	return x.Note == "" && !x.Off && !x.Private && !x.Approved && len(x.Forward) == 0 && len(x.Senders) == 0
}

// AliasPage is one of the records that hold an account's aliases.
type AliasPage struct {
	Version uint64
	Aliases Aliases
}

// NameAliasPage returns the name of the record that holds the Alias with a key.
func (a *Account) NameAliasPage(key string) string {
	h := a.keys.Hash(keyring.KindRecord, []byte(key))
	return fmt.Sprintf("%s%x", aliasPrefix, h[0]%aliasPages)
}

// ReadAliasPages returns the records of the account's aliases by name, from this node's state.
func (a *Account) ReadAliasPages() (map[string]AliasPage, error) {
	snap := a.reader.cfg.Directory.Read()
	defer a.reader.close(snap)
	rows, err := snap.Records(a.id, aliasPrefix)
	if err != nil {
		return nil, err
	}
	pages := map[string]AliasPage{}
	for _, row := range rows {
		aliases, err := rowseal.OpenAccountRecord[Aliases](a.keys, row.Name, row.Value)
		if err != nil {
			return nil, err
		}
		pages[row.Name] = AliasPage{Version: row.Version, Aliases: aliases}
	}
	return pages, nil
}

// JoinAliasPages returns the aliases of all pages in a new map.
func JoinAliasPages(pages map[string]AliasPage) Aliases {
	all := Aliases{}
	for _, page := range pages {
		maps.Copy(all, page.Aliases)
	}
	return all
}

// ReadAliases returns the account's aliases from this node's state. It decodes them once for each
// state of the directory, so the caller must not change them.
func (a *Account) ReadAliases() (Aliases, error) {
	return readCached(a.reader, &a.aliases, func() (Aliases, error) {
		pages, err := a.ReadAliasPages()
		if err != nil {
			return nil, err
		}
		return JoinAliasPages(pages), nil
	})
}

// ReadAlias is ReadAliases for one address, in the form of AccountInfo.
func (a *Account) ReadAlias(address string) (Alias, error) {
	all, err := a.ReadAliases()
	if err != nil {
		return Alias{}, err
	}
	if len(all) == 0 {
		return Alias{}, nil
	}
	return all[strings.ToLower(address)], nil
}

// ReadLocalAlias is Account.ReadAlias for a caller that must not wait for a majority.
func (r *Reader) ReadLocalAlias(id mailstore.AccountID, address string) (Alias, error) {
	a, err := r.openLocal(id)
	if err != nil {
		return Alias{}, err
	}
	return a.ReadAlias(address)
}

// ErrSwitchedOff is the mailstore.ErrNoAddress of an alias that is off, or of an account that is
// concealed (see Closure). Its mail must not go to another address instead.
var ErrSwitchedOff = fmt.Errorf("%w", mailstore.ErrNoAddress)

// ErrClosed is the mailstore.ErrNoAddress of an account that is closed and not erased yet.
var ErrClosed = fmt.Errorf("%w", mailstore.ErrNoAddress)

// ErrPaymentWaits is the ErrClosed of a pending account whose payment is not applied yet. Its mail must not bounce.
var ErrPaymentWaits = fmt.Errorf("%w", ErrClosed)

// IsPrivate reports whether an address is a private alias, or is reserved and was one, as this node
// knows it. A private alias is one that its user made. It is meant to hide its owner (H30).
func (r *Reader) IsPrivate(address string) (bool, error) {
	traits, _, err := r.readTraits(address)
	return traits.Private, err
}

// FindPrivateAlias returns the key of the private alias that an address or subaddress names, or "".
func (r *Reader) FindPrivateAlias(addr string) (string, error) {
	traits, found, err := r.readTraits(addr)
	if err != nil {
		return "", err
	}
	local, domain, _ := address.Split(addr)
	if user, _, tagged := strings.Cut(local, "+"); tagged && !found {
		return r.FindPrivateAlias(user + "@" + domain)
	}
	if !traits.Private {
		return "", nil
	}
	_, key, err := address.ParseParts(local, domain)
	return key, err
}

// readTraits returns the traits of an address. An invalid address has none.
func (r *Reader) readTraits(address string) (traits directory.TraitsRow, found bool, err error) {
	_, h, err := r.HashAddress(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return traits, false, nil
	}
	if err != nil {
		return traits, false, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return snap.Traits(h)
}

// FindGrantee returns the account that another user names by an address, as Route does. A private
// alias is mailstore.ErrNoAddress.
func (r *Reader) FindGrantee(ctx context.Context, local, domain string) (mailstore.AccountID, error) {
	t, err := r.Route(ctx, local, domain)
	if err != nil {
		return 0, err
	}
	private, err := r.IsPrivate(t.Address)
	if err != nil {
		return 0, err
	}
	if private {
		return 0, mailstore.ErrNoAddress
	}
	return t.Account, nil
}

// HashAddress returns the key of a whole address (see address.Parse) and its hash.
func (r *Reader) HashAddress(addr string) (key string, h mailstore.Hash, err error) {
	_, key, err = address.Parse(addr)
	if err != nil {
		return "", mailstore.Hash{}, err
	}
	h, err = r.AddressHash(key)
	return key, h, err
}

// Reservation keeps a former address from other accounts.
type Reservation struct {
	Account mailstore.AccountID // the former owner; 0 if there is no reservation
	End     time.Time
}

// FindReservation returns the reservation of an address as this node knows it, or the zero Reservation.
func (r *Reader) FindReservation(address string) (Reservation, error) {
	_, h, err := r.HashAddress(address)
	if err != nil {
		return Reservation{}, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, found, err := snap.Reservation(h)
	if err != nil {
		return Reservation{}, err
	}
	if !found || row.End <= r.cfg.Directory.Time() {
		return Reservation{}, nil
	}
	return Reservation{row.Account, time.UnixMilli(int64(row.End)).UTC()}, nil
}

// CountReservations returns the number of an account's former addresses that are reserved.
func (r *Reader) CountReservations(id mailstore.AccountID) (int, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return snap.CountReservations(id)
}

// checkCatchable returns mailstore.ErrNoAddress if an address that has no route belongs to
// some account or group, or is reserved for another account than the catch-all's owner.
func (r *Reader) checkCatchable(owner mailstore.AccountID, local, domain string) error {
	_, key, err := address.ParseParts(local, domain)
	if err != nil || local == CatchAll {
		return nil // nobody else can have had it
	}
	group, err := r.FindGroup(key)
	if err != nil {
		return err
	}
	if group.Address != "" {
		return mailstore.ErrNoAddress
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	_, taken, err := snap.AddressByHash(h)
	if err != nil {
		return err
	}
	if taken {
		return mailstore.ErrNoAddress
	}
	reservation, reserved, err := snap.Reservation(h)
	if err != nil {
		return err
	}
	if !reserved || reservation.Account == owner || reservation.End <= r.cfg.Directory.Time() {
		return nil
	}
	// All names in a customer's domain are its present owner's.
	domainOwner, err := r.FindDomainOwner(domain)
	if err != nil {
		return err
	}
	if domainOwner != owner {
		return mailstore.ErrNoAddress
	}
	return nil
}
