package admin

import (
	"context"
	"errors"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// addPreferences adds the user's choices to an account's description. A damaged record must not hide
// the account.
func addPreferences(out *adminpb.Account, a *lookup.Account) error {
	zone, err := a.FindTimeZone()
	if err != nil {
		return err
	}
	out.TimeZone = zone.String()
	preferences, preferencesErr := a.ReadPreferences()
	out.AppPasswordsOnly = preferences.AppPasswordsOnly
	var totpErr error
	out.TwoStep, totpErr = access.HasTOTP(a)
	for _, err := range []error{preferencesErr, totpErr} {
		if errors.Is(err, mailstore.ErrDamaged) {
			out.Notes = append(out.Notes, "! "+err.Error())
		} else if err != nil {
			return err
		}
	}
	return nil
}

// SetTimeZone sets an account's time zone.
func (s *Server) SetTimeZone(ctx context.Context, r *adminpb.SetTimeZoneRequest) (*adminpb.Account, error) {
	err := s.c.Provision.Directory.WithAccount(ctx, r.Address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.c.Provision.Mailboxes.SetTimeZone(ctx, id, r.TimeZone)
	})
	return s.describeChanged(ctx, r.Address, nil, err)
}

// BlockSender changes or lists an account's blocked senders.
func (s *Server) BlockSender(ctx context.Context, r *adminpb.BlockSenderRequest) (*adminpb.BlockedSenders, error) {
	out := &adminpb.BlockedSenders{}
	return out, s.c.Provision.Directory.WithAccount(ctx, r.Address, func(ctx context.Context, id mailstore.AccountID) error {
		if r.Sender != "" {
			change := s.c.Provision.Mailboxes.BlockSender
			if r.Remove {
				change = s.c.Provision.Mailboxes.UnblockSender
			}
			if err := change(ctx, id, r.Sender); err != nil {
				return err
			}
		}
		a, err := s.c.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		preferences, err := a.ReadPreferences()
		out.Senders = preferences.Blocked
		return err
	})
}
