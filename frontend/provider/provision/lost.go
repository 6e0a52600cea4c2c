package provision

import (
	"context"
	"errors"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ReplaceLostAccount returns the account that stands for one which was gone when its payment arrived, as
// after a restore. The first call creates it: pending, and without a password. It keeps the address from
// strangers and defers its mail, until the operator applies the payment. If the address is taken or
// reserved, the result is 0.
//
// The new account has another id, because after a recovery a mail group may still know the former one.
func (s *SignUps) ReplaceLostAccount(ctx context.Context, lost mailstore.AccountID, address string) (mailstore.AccountID, error) {
	id, err := s.Lookup.FindReplacement(ctx, lost)
	if err != nil || id != 0 {
		return id, err
	}
	add, err := s.Accounts.prepareAccount(NewAccount{Address: address, Invite: true, Operator: true})
	if err != nil {
		return 0, err
	}
	now, err := s.Settings.ReadSituation()
	if err != nil {
		return 0, err
	}
	add.ID = commit.NewAccountID()
	add.Distinct = true
	add.Terms.Replaces = lost
	add.Terms.Closure = lookup.Closure{By: lookup.ClosedBySignUp, Lost: true}
	now.renewPending(&add.Terms, false, checkoutTime)
	id, err = s.Commit.AddAccount(s.Directory.BeginAudit(ctx, add.ID, "account add", "for the payment of a lost account"), add)
	if !errors.Is(err, mailstore.ErrExists) && !errors.Is(err, commit.ErrNoDomain) {
		return id, err
	}
	// Another node may have got a copy of the event.
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return 0, err
	}
	return s.Lookup.FindReplacement(ctx, lost)
}

// ExpireReplacement lets a result of ReplaceLostAccount be erased in time, because its payment is
// dismissed. It changes no account that has been opened or erased meanwhile.
func (s *SignUps) ExpireReplacement(ctx context.Context, id mailstore.AccountID) error {
	err := s.Commit.ChangeTerms(ctx, id, func(t *lookup.Terms) error {
		if t.Closure.Lost {
			t.Closure.PaidSince = false
		}
		return nil
	})
	if errors.Is(err, mailstore.ErrNoAccount) {
		return nil
	}
	return err
}
