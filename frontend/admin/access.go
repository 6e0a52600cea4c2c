package admin

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provision/access"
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
func (s *Server) ResetAccount(ctx context.Context, r *connect.Request[adminpb.ResetAccountRequest]) (*connect.Response[adminpb.Link], error) {
	var link access.Link
	var notes []string
	var err error
	if r.Msg.Stolen {
		link, notes, err = s.c.Access.ReclaimAccount(ctx, r.Msg.Address, findTokenID(ctx))
	} else {
		link, err = s.c.Access.CreateLink(ctx, r.Msg.Address, findTokenID(ctx))
	}
	return reply(&adminpb.Link{Link: link.URL, Expires: formatMoment(link.Expires), Notes: append(notes, link.Notes...)}, err)
}

func describeApp(a access.App) *adminpb.AppPassword {
	return &adminpb.AppPassword{Name: a.Name, Scopes: a.Scopes, Created: formatMoment(a.Created), LastUse: formatMoment(a.LastUse)}
}

// AddAppPassword creates an app password.
func (s *Server) AddAppPassword(ctx context.Context, r *connect.Request[adminpb.AppPasswordRequest]) (*connect.Response[adminpb.AppPassword], error) {
	var out *adminpb.AppPassword
	err := s.c.Access.WithUser(ctx, r.Msg.Address, r.Msg.Name, r.Msg.Secret, func(ctx context.Context, u *access.User) error {
		password, app, err := s.c.Access.AddApp(ctx, u, r.Msg.Name, r.Msg.Scopes)
		out = describeApp(app)
		out.Password = password
		return err
	})
	return reply(out, err)
}

// ListAppPasswords lists an account's app passwords, without the passwords.
func (s *Server) ListAppPasswords(ctx context.Context, r *connect.Request[adminpb.ShowAccountRequest]) (*connect.Response[adminpb.ListAppPasswordsResponse], error) {
	out := &adminpb.ListAppPasswordsResponse{}
	return reply(out, s.c.Access.WithUser(ctx, r.Msg.Address, "", nil, func(_ context.Context, u *access.User) error {
		apps, err := s.c.Access.ListApps(u.Account)
		for _, a := range apps {
			out.AppPasswords = append(out.AppPasswords, describeApp(a))
		}
		return err
	}))
}

// RemoveAppPassword removes an app password, and ends the account's connections.
func (s *Server) RemoveAppPassword(ctx context.Context, r *connect.Request[adminpb.AppPasswordRequest]) (*connect.Response[adminpb.RemoveAppPasswordResponse], error) {
	out := &adminpb.RemoveAppPasswordResponse{}
	return reply(out, s.c.Access.WithUser(ctx, r.Msg.Address, r.Msg.Name, nil, func(ctx context.Context, u *access.User) (err error) {
		out.Removed, err = s.c.Access.RemoveApp(ctx, u, r.Msg.Name)
		return err
	}))
}

// ListAccess returns a page of the rights that a restore may have brought back.
func (s *Server) ListAccess(ctx context.Context, r *connect.Request[adminpb.ListAccessRequest]) (*connect.Response[adminpb.ListAccessResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	rights, next, err := access.ListRights(ctx, s.c.Lookup, mailstore.AccountID(r.Msg.After))
	out := &adminpb.ListAccessResponse{Next: uint64(next)}
	for _, right := range rights {
		out.Rights = append(out.Rights, &adminpb.ListAccessResponse_Right{Description: right.Description, Command: right.Command})
	}
	return reply(out, err)
}
