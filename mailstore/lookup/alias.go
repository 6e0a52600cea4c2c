package lookup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/directory"
)

// RecordAliases names the account's record that holds its Aliases. Frozen.
const RecordAliases = "aliases"

// Aliases describes an account's addresses, by the key of CleanAddress. An address with the
// zero Alias is left out.
type Aliases map[string]Alias

// Alias describes one address. The JSON is frozen.
type Alias struct {
	Note    string `json:"note,omitempty"`
	Off     bool   `json:"off,omitempty"`
	Claimed bool   `json:"claimed,omitempty"` // the user made it, so it is private and counts against the plan
}

// ErrSwitchedOff is the mailstore.ErrNoAddress of an alias that is off. Its mail must not go to
// another address instead.
var ErrSwitchedOff = fmt.Errorf("%w", mailstore.ErrNoAddress)

// ErrClosed is the mailstore.ErrNoAddress of an account that is closed and not erased yet.
var ErrClosed = fmt.Errorf("%w", mailstore.ErrNoAddress)

// IsPrivate reports whether an address is a private alias, or is held and was one, as this node
// knows it. A private alias is one that its user made. It is meant to hide its owner (H30).
func (r *Reader) IsPrivate(address string) (bool, error) {
	traits, _, err := r.readTraits(address)
	return traits.Private, err
}

// FindPrivateAlias returns the key of the private alias that an address or subaddress names, or "".
func (r *Reader) FindPrivateAlias(address string) (string, error) {
	traits, found, err := r.readTraits(address)
	if err != nil {
		return "", err
	}
	local, domain, _ := SplitAddress(address)
	if user, _, tagged := strings.Cut(local, "+"); tagged && !found {
		return r.FindPrivateAlias(user + "@" + domain)
	}
	if !traits.Private {
		return "", nil
	}
	_, key, err := CleanAddress(local, domain)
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

// HashAddress returns the key of a whole address (see CleanAddress) and its hash.
func (r *Reader) HashAddress(address string) (key string, h mailstore.Hash, err error) {
	local, domain, _ := SplitAddress(address)
	if _, key, err = CleanAddress(local, domain); err == nil {
		h, err = r.AddressHash(key)
	}
	return key, h, err
}

// Hold keeps a former address from other accounts.
type Hold struct {
	Account mailstore.AccountID // the former owner; 0 if there is no hold
	End     time.Time
}

// FindHold returns the hold of an address as this node knows it, or the zero Hold.
func (r *Reader) FindHold(address string) (Hold, error) {
	_, h, err := r.HashAddress(address)
	if err != nil {
		return Hold{}, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	row, found, err := snap.Hold(h)
	if err != nil || !found || row.End <= r.cfg.Directory.Time() {
		return Hold{}, err
	}
	return Hold{row.Account, time.UnixMilli(int64(row.End)).UTC()}, nil
}

// CountHolds returns the number of an account's former addresses that are held.
func (r *Reader) CountHolds(id mailstore.AccountID) (int, error) {
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	return snap.CountHolds(id)
}

// checkCatchable returns mailstore.ErrNoAddress if an address that has no route belongs to
// some account, or is held from the catch-all's owner.
func (r *Reader) checkCatchable(owner mailstore.AccountID, local, domain string) error {
	_, key, err := CleanAddress(local, domain)
	if err != nil || local == CatchAll {
		return nil // nobody else can have had it
	}
	h, err := r.AddressHash(key)
	if err != nil {
		return err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	if _, taken, err := snap.AddressByHash(h); err != nil || taken {
		return cmp.Or(err, mailstore.ErrNoAddress)
	}
	hold, held, err := snap.Hold(h)
	if err == nil && held && hold.Account != owner && hold.End > r.cfg.Directory.Time() {
		err = mailstore.ErrNoAddress
	}
	return err
}
