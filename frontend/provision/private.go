package provision

import (
	"context"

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

// isHidden reports whether the caller must not learn who has or had an address.
func (s *Service) isHidden(ctx context.Context, address string) (bool, error) {
	if ctx.Value(tokenKey{}) == nil {
		return false, nil
	}
	return s.Lookup.IsPrivate(address)
}

// HidePrivate returns an account without the addresses that the caller must not see.
func (s *Service) HidePrivate(ctx context.Context, i lookup.AccountInfo) (lookup.AccountInfo, error) {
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
func (s *Service) findAccount(ctx context.Context, address string) (lookup.AccountInfo, error) {
	i, err := s.Lookup.AccountByAddress(address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	hidden, err := s.isHidden(ctx, address)
	if err != nil {
		return lookup.AccountInfo{}, err
	}
	if hidden {
		return lookup.AccountInfo{}, mailstore.ErrNoAddress
	}
	return s.HidePrivate(ctx, i)
}

// findFormerOwner returns the account for which an address is held, or mailstore.ErrNoAccount.
func (s *Service) findFormerOwner(ctx context.Context, address string) (lookup.AccountInfo, error) {
	hold, err := s.Lookup.FindHold(address)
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
	return s.Lookup.AccountByID(hold.Account)
}
