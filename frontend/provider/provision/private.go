package provision

import (
	"context"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

type tokenKey struct{}

// tokenLimits is what the rules know about the API token of a call.
type tokenLimits struct{ domains []string }

// ForToken returns the context for a call by an API token. In such a call, private aliases do not
// exist, except that nobody can get them (H30). If domains is not empty, the call gives out
// addresses only there.
func ForToken(ctx context.Context, domains []string) context.Context {
	return context.WithValue(ctx, tokenKey{}, tokenLimits{domains})
}

// isTokenCall reports whether ctx comes from ForToken.
func isTokenCall(ctx context.Context) bool { return ctx.Value(tokenKey{}) != nil }

// isConcealed reports whether an account must look erased to the caller; see lookup.Closure.
func (s *Directory) isConcealed(ctx context.Context, i lookup.AccountInfo) (bool, error) {
	if !isTokenCall(ctx) || i.Status != lookup.Reopenable {
		return false, nil
	}
	a, err := s.Lookup.Open(ctx, i.ID)
	if err != nil {
		return false, err
	}
	t, err := a.ReadTerms()
	if errors.Is(err, mailstore.ErrDamaged) { // that must not hide other accounts from a list
		return false, nil
	}
	return t.Closure.Concealed, err
}

// isHidden reports whether the caller must not learn who has or had an address.
func (s *Directory) isHidden(ctx context.Context, address string) (bool, error) {
	if !isTokenCall(ctx) {
		return false, nil
	}
	return s.Lookup.IsPrivate(address)
}

// HidePrivate returns an account without the addresses that the caller must not see. It returns a
// concealed account as an erased one.
func (s *Directory) HidePrivate(ctx context.Context, i lookup.AccountInfo) (lookup.AccountInfo, error) {
	concealed, err := s.isConcealed(ctx, i)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if concealed {
		i.Status = lookup.Closed
		i.Addresses = nil
		i.Locked = false
	}
	var visible []string
	for _, address := range i.Addresses {
		hidden, err := s.isHidden(ctx, address)
		if err != nil {
			return lookup.AccountInfo{}, err
		}
		if !hidden {
			visible = append(visible, address)
		}
	}
	i.Addresses = visible
	return i, nil
}

// findAccount returns the account of an address as the caller may see it, or mailstore.ErrNoAddress.
func (s *Directory) findAccount(ctx context.Context, address string) (lookup.AccountInfo, error) {
	i, err := s.Lookup.AccountByAddress(address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	hidden, err := s.isHidden(ctx, address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	concealed, err := s.isConcealed(ctx, i)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if hidden || concealed {
		return lookup.AccountInfo{}, mailstore.ErrNoAddress
	}
	return s.HidePrivate(ctx, i)
}

// findFormerOwner returns the account for which an address is reserved, or mailstore.ErrNoAccount. The
// addresses of a concealed account count as reserved.
func (s *Directory) findFormerOwner(ctx context.Context, address string) (lookup.AccountInfo, error) {
	reservation, err := s.Lookup.FindReservation(address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	hidden, err := s.isHidden(ctx, address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if hidden {
		return lookup.AccountInfo{}, mailstore.ErrNoAccount
	}
	owner, err := s.Lookup.AccountByAddress(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		return s.Lookup.AccountByID(reservation.Account)
	}
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	concealed, err := s.isConcealed(ctx, owner)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if concealed {
		return s.HidePrivate(ctx, owner)
	}
	return s.Lookup.AccountByID(reservation.Account)
}
