package userpage

import (
	"context"
	"errors"

	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/session/sasl"
)

var errSecondStep = errors.New("the code of your authenticator app is wrong")

func loadRecovery(q *request) (any, error) {
	return q.Access.HasUselessRecoveryAddress(q.ctx, q.User)
}

func proposeRecoveryAddress(q *request) error {
	return q.Access.ProposeRecoveryAddress(q.ctx, q.User, q.readField("recovery"))
}

func removeRecoveryAddress(q *request) error { return q.Access.RemoveRecoveryAddress(q.ctx, q.User) }

func loadConfirmation(q *request) (any, error) {
	return q.Access.OpenMailedLink(q.ctx, access.ToConfirm, q.r.PathValue("token"))
}

func confirmRecoveryAddress(q *request) error {
	u, err := q.Access.OpenMailedLink(q.ctx, access.ToConfirm, q.r.PathValue("token"))
	if err != nil {
		return err
	}
	err = q.checkPassword(u, q.Access.ConfirmRecoveryAddress)
	if err != nil {
		return err
	}
	q.Notice = u.UnconfirmedAddress() + " is now your recovery address."
	return nil
}

// mailResetLink answers alike whether or not the two addresses belong together. Either case counts
// as a failed login, so the throttle does not reveal it.
func mailResetLink(q *request) error {
	name, address := q.readName(), q.readField("recovery")
	err := q.throttleGuess(name, "\x00"+address, func(ctx context.Context) error {
		if err := q.Access.MailResetLink(ctx, name, address); err != nil {
			return err
		}
		return sasl.ErrCredentials
	})
	return rewordRefusal(err, nil)
}

func loadResetLink(q *request) (any, error) {
	return q.Access.OpenMailedLink(q.ctx, access.ToReset, q.r.PathValue("token"))
}

func useResetLink(q *request) error {
	u, err := q.Access.OpenMailedLink(q.ctx, access.ToReset, q.r.PathValue("token"))
	if err != nil {
		return err
	}
	if err := q.admitRequest(u.Account.ID()); err != nil {
		return err
	}
	code := q.readField("code")
	err = q.recoverAccount(u.Login.Address, code, func(ctx context.Context, password string) (access.Renewal, error) {
		return q.Access.UseResetLink(ctx, u, code, password, q.remote.IP.String())
	})
	return rewordRefusal(err, errSecondStep)
}
