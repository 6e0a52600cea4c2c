package access

import (
	"context"
	"errors"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// SignUp is provision.SignUps.AddPendingAccount, and also gives the account a recovery code. If only that
// fails, it returns the account without a code; its user can make one after the payment. A repetition
// with the password of the pending account gives that a new code, because the first answer may be lost.
func (s *Service) SignUp(ctx context.Context, n provision.SignUp, admit Admit) (id mailstore.AccountID, code string, err error) {
	id, err = s.SignUps.AddPendingAccount(ctx, n)
	if errors.Is(err, provision.ErrNameTaken) {
		id, err = s.findRepeatedSignUp(ctx, n, admit)
	}
	if err != nil {
		return 0, "", err
	}
	code, err = s.storeFirstCode(ctx, id)
	if err != nil {
		s.Log.Warn("could not store a recovery code", "account", id, "err", err)
	}
	return id, code, nil
}

// findRepeatedSignUp returns the pending account that has a sign-up's address and password, or
// provision.ErrNameTaken.
func (s *Service) findRepeatedSignUp(ctx context.Context, n provision.SignUp, admit Admit) (mailstore.AccountID, error) {
	id, err := s.Auth.Plain(ctx, n.Address, string(n.Password))
	if _, closed := errors.AsType[*mailstore.ClosedError](err); !closed {
		return 0, provision.ErrNameTaken
	}
	terms, err := lookup.PeekAccountRecord[lookup.Terms](s.Lookup, id.Account, lookup.RecordTerms)
	if err != nil {
		return 0, err
	}
	if !terms.IsPending() {
		return 0, provision.ErrNameTaken
	}
	return id.Account, admit(id.Account)
}

func (s *Service) storeFirstCode(ctx context.Context, id mailstore.AccountID) (string, error) {
	code, secret, err := passwd.NewCode()
	if err != nil {
		return "", err
	}
	u, err := s.readUser(ctx, id)
	if err != nil {
		return "", err
	}
	err = s.changeRecord(ctx, u, func(r *record) error {
		r.Code = hashSecret(secret)
		return nil
	})
	if err != nil {
		return "", err
	}
	return code, nil
}
