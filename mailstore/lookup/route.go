package lookup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

// Route finds the account that an address belongs to. A match may be Config.MaxAge old, so an
// address removed a moment ago may still receive mail. mailstore.ErrNoAddress is returned only
// after this node has caught up, because negative answers need a read index (H8). If it cannot, the
// error is cluster.ErrUnavailable. With ErrSwitchedOff and ErrClosed it also returns the Target.
// For a group address it returns a GroupError.
func (r *Reader) Route(ctx context.Context, local, domain string) (Target, error) {
	_, key, err := address.ParseParts(local, domain)
	if err != nil {
		return Target{}, err
	}
	if r.isFresh(cluster.Directory) {
		t, err := r.resolveRoute(key)
		mayRefuse := errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, errOpening) || t.Step >= StepReadOnly
		if !mayRefuse {
			return t, err
		}
	}
	// This node's directory may be stale, and mail must not be refused because of that.
	if err := r.SyncDirectory(ctx); err != nil {
		return Target{}, err
	}
	return r.resolveRoute(key)
}

// FindForwards returns the account that gets an address's mail, and the addresses that it
// forwards that mail to. It trusts this node's state, so it also answers without a majority.
func (r *Reader) FindForwards(ctx context.Context, addr string) (Target, []string, error) {
	local, domain, _ := address.Split(addr)
	t, err := r.ResolveWithFallbacks(local, domain)
	if err != nil {
		return Target{}, nil, err
	}
	a, err := r.openKeys(ctx, t.Account)
	if err != nil {
		return Target{}, nil, err
	}
	targets, err := a.Forwards(t.Address)
	return t, targets, err
}

// ResolveWithFallbacks tries an address, then the address without its +tag, and then Fallback.
// It asks no other node.
func (r *Reader) ResolveWithFallbacks(local, domain string) (Target, error) {
	untagged, _, _ := strings.Cut(local, "+")
	for _, name := range []string{local, untagged} {
		_, key, err := address.ParseParts(name, domain)
		if err != nil {
			return Target{}, err
		}
		t, err := r.resolveRoute(key)
		if !errors.Is(err, mailstore.ErrNoAddress) || errors.Is(err, ErrSwitchedOff) {
			return t, err
		}
	}
	return r.Fallback(local, domain)
}

// resolveRoute is Route for the key of an address, from this node's state as it is.
func (r *Reader) resolveRoute(key string) (Target, error) {
	h, err := r.AddressHash(key)
	if err != nil {
		return Target{}, err
	}
	at := r.currentState()
	if t, ok := r.routes.get(h, at); ok {
		return t, nil
	}
	// Apply does not know the groups, so an account may have got the same address at the same moment. The
	// group goes first, and that account gets none of its mail.
	group, err := r.FindGroup(key)
	if err != nil {
		return Target{}, err
	}
	if group.Exists() {
		return Target{}, &GroupError{group}
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	addr, ok, err := snap.AddressByHash(h)
	if err != nil {
		return Target{}, err
	}
	if !ok {
		return Target{}, mailstore.ErrNoAddress
	}
	row, ok, err := snap.Account(addr.Account)
	if err != nil {
		return Target{}, err
	}
	if !ok || Status(row.Status) >= Closing {
		return Target{}, mailstore.ErrNoAddress
	}
	if Status(row.Status) == Opening {
		return Target{}, errOpening
	}
	a, err := r.openAccount(snap, &row)
	if err != nil {
		return Target{}, err
	}
	shown, err := a.keys.OpenAddress(h, addr.Sealed)
	if err != nil {
		return Target{}, err
	}
	t := Target{Account: row.ID, Group: row.Group, Status: Status(row.Status), Step: Step(row.Step), Address: shown}
	if h != row.Main {
		alias, err := a.ReadAlias(key)
		if err != nil {
			return Target{}, err
		}
		if alias.Off {
			return t, ErrSwitchedOff
		}
	}
	if t.Step == StepClosed {
		return t, a.refuseMail()
	}
	r.routes.put(h, at, t)
	return t, nil
}

// errOpening means that an account's mail group does not know it yet, but will soon.
var errOpening = fmt.Errorf("%w: the account is being made", cluster.ErrUnavailable)

// AddressHash returns the hash by which the directory matches the key of an
// address, as address.Parse gives it.
func (r *Reader) AddressHash(key string) (mailstore.Hash, error) {
	return r.cfg.Ring.DirectoryHash(keyring.KindAddress, []byte(key))
}
