package lookup

import (
	"context"
	"errors"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
)

// MaySendAs reports whether an account may send as an address, whose local part is
// unquoted. It alone decides that, for submission, automatic mail and return paths (P11).
// The address must belong to the account, or to one that lists it as a sender. Receiving
// an address's mail through Fallback or a return path grants nothing.
//
// It returns false only after catching up (H8), and mailstore.ErrSuspended if the account
// or the address's owner is suspended.
func (r *Reader) MaySendAs(ctx context.Context, id mailstore.AccountID, address string) (bool, error) {
	t, err := r.findOwner(ctx, id, address)
	if err != nil || t.Account == 0 {
		return false, err
	}
	if t.Account != id {
		owner, err := r.Open(ctx, t.Account)
		if err != nil {
			return false, err
		}
		senders, err := owner.Senders(t.Address)
		if err != nil || !slices.Contains(senders, id) {
			return false, err
		}
		sender, err := r.AccountByID(id)
		if err != nil {
			return false, err
		}
		if sender.Status != Active {
			return false, mailstore.ErrSuspended
		}
	}
	if t.Status == Suspended { // a session can outlive a suspension
		return false, mailstore.ErrSuspended
	}
	return true, nil
}

// Owns reports whether an address or subaddress belongs to the account. It syncs before
// it returns false.
func (r *Reader) Owns(ctx context.Context, id mailstore.AccountID, address string) (bool, error) {
	t, err := r.findOwner(ctx, id, address)
	return err == nil && t.Account == id, err
}

// findOwner returns the owner of an address or subaddress (RFC 5233), or the zero Target.
// It catches up unless the owner is the expected account.
func (r *Reader) findOwner(ctx context.Context, expected mailstore.AccountID, address string) (Target, error) {
	local, domain, _ := SplitAddress(address)
	find := func() (Target, error) {
		t, err := r.Route(ctx, local, domain)
		if user, _, tagged := strings.Cut(local, "+"); tagged && errors.Is(err, mailstore.ErrNoAddress) {
			t, err = r.Route(ctx, user, domain)
		}
		if errors.Is(err, mailstore.ErrNoAddress) || strings.HasPrefix(t.Address, CatchAll+"@") {
			return Target{}, nil
		}
		return t, err
	}
	t, err := find()
	if err != nil || t.Account == 0 || t.Account == expected {
		return t, err
	}
	// Another account has the address here, but it may have been reassigned.
	if err := r.SyncDirectory(ctx); err != nil {
		return Target{}, err
	}
	return find()
}

// ChooseSender returns address if MaySendAs allows it, and otherwise the account's main
// address.
func (a *Account) ChooseSender(ctx context.Context, address string) (string, error) {
	switch allowed, err := a.reader.MaySendAs(ctx, a.id, address); {
	case allowed:
		return address, nil
	case err != nil && !errors.Is(err, mailstore.ErrSuspended):
		return "", err
	}
	return a.Address(), nil
}
