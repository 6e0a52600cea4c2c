package admin

import (
	"context"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/mailstore"
)

// formatMoment returns a time in RFC 3339 form, or "" for the zero time.
func formatMoment(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// ResetAccount returns a link with which the user chooses a password.
func (s *Server) ResetAccount(ctx context.Context, r *adminpb.ResetAccountRequest) (*adminpb.Link, error) {
	var link access.Link
	var notes []string
	var err error
	if r.Stolen {
		link, notes, err = s.c.Access.ReclaimAccount(ctx, r.Address, findTokenID(ctx))
	} else {
		link, err = s.c.Access.CreateLink(ctx, r.Address, findTokenID(ctx))
	}
	return &adminpb.Link{Link: link.URL, Expires: formatMoment(link.Expires), Notes: append(notes, link.Notes...)}, err
}

// ResetTwoStep turns off an account's two-step login.
func (s *Server) ResetTwoStep(
	ctx context.Context, r *adminpb.ShowAccountRequest,
) (*adminpb.ResetTwoStepResponse, error) {
	wasOn, err := s.c.Access.ResetTOTP(ctx, r.Address)
	return &adminpb.ResetTwoStepResponse{Removed: wasOn}, err
}

// RequireAppPasswords sets whether an account's mail clients may log in only with app passwords.
func (s *Server) RequireAppPasswords(
	ctx context.Context, r *adminpb.RequireAppPasswordsRequest,
) (*adminpb.Account, error) {
	var notes []string
	err := s.c.Access.WithUser(ctx, r.Address, "", nil, func(ctx context.Context, u *access.User) error {
		if !r.Off && len(u.Login.Apps) == 0 {
			notes = []string{"! the account has no app password yet, so no mail client can log in"}
		}
		return s.c.Access.RequireAppPasswords(ctx, u, !r.Off)
	})
	return s.describeChanged(ctx, r.Address, notes, err)
}

func describeApp(a access.App) *adminpb.AppPassword {
	return &adminpb.AppPassword{
		Name:    a.Name,
		Scopes:  a.Scopes,
		Created: formatMoment(a.Created),
		LastUse: formatMoment(a.LastUse),
	}
}

// AddAppPassword creates an app password.
func (s *Server) AddAppPassword(ctx context.Context, r *adminpb.AppPasswordRequest) (*adminpb.AppPassword, error) {
	var out *adminpb.AppPassword
	err := s.c.Access.WithUser(ctx, r.Address, r.Name, r.Secret, func(ctx context.Context, u *access.User) error {
		password, app, err := s.c.Access.AddApp(ctx, u, r.Name, r.Scopes)
		out = describeApp(app)
		out.Password = password
		return err
	})
	return out, err
}

// ListAppPasswords lists an account's app passwords, without the passwords.
func (s *Server) ListAppPasswords(
	ctx context.Context, r *adminpb.ShowAccountRequest,
) (*adminpb.ListAppPasswordsResponse, error) {
	out := &adminpb.ListAppPasswordsResponse{}
	return out, s.c.Access.WithUser(ctx, r.Address, "", nil, func(_ context.Context, u *access.User) error {
		apps, err := s.c.Access.ListApps(u.Account)
		for _, a := range apps {
			out.AppPasswords = append(out.AppPasswords, describeApp(a))
		}
		return err
	})
}

// RemoveAppPassword removes an app password, and ends the account's connections.
func (s *Server) RemoveAppPassword(
	ctx context.Context, r *adminpb.AppPasswordRequest,
) (*adminpb.RemoveAppPasswordResponse, error) {
	out := &adminpb.RemoveAppPasswordResponse{}
	return out, s.c.Access.WithUser(ctx, r.Address, r.Name, nil, func(ctx context.Context, u *access.User) (err error) {
		out.Removed, err = s.c.Access.RemoveApp(ctx, u, r.Name)
		return err
	})
}

// ListAccess returns a page of the rights that a restore may have brought back.
func (s *Server) ListAccess(ctx context.Context, r *adminpb.ListAccessRequest) (*adminpb.ListAccessResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	rights, next, err := access.ListRights(ctx, s.c.Lookup, mailstore.AccountID(r.After))
	out := &adminpb.ListAccessResponse{Next: uint64(next)}
	for _, right := range rights {
		out.Rights = append(out.Rights, &adminpb.ListAccessResponse_Right{
			Description: right.Description,
			Command:     right.Command,
		})
	}
	return out, err
}

// ChangeRecoveryAddress proposes, removes or shows an account's recovery address.
func (s *Server) ChangeRecoveryAddress(
	ctx context.Context, r *adminpb.ChangeRecoveryAddressRequest,
) (*adminpb.RecoveryAddress, error) {
	err := s.c.Access.WithUser(ctx, r.Address, "", nil, func(ctx context.Context, u *access.User) error {
		switch {
		case r.Remove && r.Propose != "":
			return invalidError("either propose a recovery address, or remove it")
		case r.Remove:
			return s.c.Access.RemoveRecoveryAddress(ctx, u)
		case r.Propose != "":
			return s.c.Access.ProposeRecoveryAddress(ctx, u, r.Propose)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	out := &adminpb.RecoveryAddress{}
	return out, s.c.Access.WithUser(ctx, r.Address, "", nil, func(_ context.Context, u *access.User) error {
		out.Confirmed = u.RecoveryAddress()
		out.Unconfirmed = u.UnconfirmedAddress()
		return nil
	})
}
