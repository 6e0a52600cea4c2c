package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// AddAddress gives an account a further address (an alias, or the catch-all *@DOMAIN);
// its domain becomes one of ours.
func (s *Service) AddAddress(ctx context.Context, account, address string) (notes []string, err error) {
	keys, err := s.generateKeysForAddress(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.Find(ctx, account)
	if err != nil {
		return nil, err
	}
	return s.withDomain(ctx, address, keys, func() error { return s.Commit.AddAddress(ctx, i.ID, address) })
}

// RemoveAddress takes an address away from its account.
func (s *Service) RemoveAddress(ctx context.Context, address string) error {
	return s.WithAccount(ctx, address, func(ctx context.Context, a mailstore.AccountID) error {
		return s.Commit.RemoveAddress(ctx, a, address)
	})
}

// withDomain runs add, which creates an address, after creating the address's domain
// if that is new. keys is the result of generateKeysForAddress. A new domain is
// reported in the notes, or in the error.
func (s *Service) withDomain(ctx context.Context, address string, keys *sign.Pair, add func() error) (notes []string, err error) {
	local, domain, ok := lookup.SplitAddress(address)
	if !ok {
		return nil, newError(mailstore.ErrBadName, "an account needs a whole address, like anna@example.org")
	}
	if _, _, err := lookup.CleanAddress(local, domain); err != nil {
		return nil, invalidName(address, err)
	}
	if local != lookup.CatchAll && strings.Contains(local, lookup.CatchAll) {
		return nil, invalidName(address, errors.New("the only pattern is *@DOMAIN"))
	}
	known, err := s.Lookup.HasDomain(ctx, domain)
	if err == nil && !known {
		err = s.addDomain(audit.Step(ctx, "domain add", domain), domain, keys)
	}
	if err != nil {
		return nil, err
	}
	if err = add(); errors.Is(err, mailstore.ErrExists) {
		if owner, lerr := s.findReceiver(local, domain); lerr == nil && owner != "" {
			err = newError(err, "%s belongs to the account %s already", address, owner)
		}
	}
	if known {
		return nil, err
	}
	created := domain + " is a new domain: mail for it is now accepted here"
	if err != nil {
		return nil, fmt.Errorf("%w; %s", err, created)
	}
	return []string{created, s.postmasterNote(domain), recordsNote(domain)}, nil
}

// SetForward replaces the targets of an address. The audit record names them, because
// forwarding gives them the account's mail.
func (s *Service) SetForward(ctx context.Context, address string, targets []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for _, target := range targets {
		local, domain, ok := lookup.SplitAddress(target)
		if !ok {
			return newError(mailstore.ErrBadName, "%q is not a whole address, like anna@example.net", target)
		}
		if _, _, err := lookup.CleanAddress(local, domain); err != nil {
			return invalidName(target, err)
		}
	}
	object := address + " off"
	if len(targets) > 0 {
		object = address + " to " + strings.Join(targets, " ")
	}
	i, err := s.Resolve(ctx, address)
	if err == nil {
		err = audit.About(ctx, i.ID, object)
	}
	if err == nil {
		err = s.Commit.SetForward(ctx, address, targets)
	}
	return err
}

// SetSenders replaces the other accounts that may send as an address.
func (s *Service) SetSenders(ctx context.Context, address string, accounts []string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var senders []mailstore.AccountID
	for _, account := range accounts {
		i, err := s.Resolve(ctx, account)
		if err != nil {
			return err
		}
		senders = append(senders, i.ID)
	}
	i, err := s.Resolve(ctx, address)
	if err == nil {
		err = audit.About(ctx, i.ID, address+" by "+cmp.Or(strings.Join(accounts, " "), "nobody else"))
	}
	if err == nil {
		err = s.Commit.SetSenders(ctx, address, senders)
	}
	return err
}
