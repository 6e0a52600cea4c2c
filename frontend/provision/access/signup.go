package access

import (
	"context"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/provision"
	"altmail.se/altmail/mailstore"
)

// SignUp is provision.SignUps.AddPendingAccount, and also gives the account a recovery code. If only that
// fails, it returns the account without a code; its user can make one after the payment.
func (s *Service) SignUp(ctx context.Context, n provision.SignUp) (id mailstore.AccountID, code string, err error) {
	id, err = s.SignUps.AddPendingAccount(ctx, n)
	if err != nil {
		return 0, "", err
	}
	code, err = s.storeFirstCode(ctx, id)
	if err != nil {
		s.Log.Warn("could not store a recovery code", "account", id, "err", err)
	}
	return id, code, nil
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
