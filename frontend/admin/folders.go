package admin

import (
	"context"
	"errors"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// addFolders adds the settings for Trash and Junk to an account's description. Damaged settings
// must not hide the account.
func (s *Server) addFolders(out *adminpb.Account, a *lookup.Account) error {
	folders, err := s.c.Provision.Mailboxes.DescribeFolders(a)
	if errors.Is(err, mailstore.ErrDamaged) {
		out.Notes = append(out.Notes, "! could not read the settings for Trash and Junk: "+err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	out.Folders = &adminpb.Folders{
		Trash:       encodeExpiry(folders.Trash),
		Junk:        encodeExpiry(folders.Junk),
		JunkInInbox: folders.JunkInInbox,
		TrainingOff: folders.TrainingOff,
	}
	return nil
}

// SetFolders changes the settings for Trash and Junk that are given.
func (s *Server) SetFolders(ctx context.Context, r *adminpb.SetFoldersRequest) (*adminpb.Account, error) {
	change := provision.FoldersChange{
		Trash:       decodeExpiry(r.Trash),
		Junk:        decodeExpiry(r.Junk),
		JunkInInbox: r.JunkInInbox,
		TrainingOff: r.TrainingOff,
	}
	err := s.c.Provision.Directory.WithAccount(ctx, r.Address, func(ctx context.Context, id mailstore.AccountID) error {
		return s.c.Provision.Mailboxes.SetFolders(ctx, id, change)
	})
	return s.describeChanged(ctx, r.Address, nil, err)
}

func encodeExpiry(e provision.FolderExpiry) *adminpb.Expiry {
	return &adminpb.Expiry{Seconds: uint32(e.After / time.Second), FromPlan: !e.IsOwn}
}

func decodeExpiry(e *adminpb.Expiry) *provision.ExpiryChoice {
	if e == nil {
		return nil
	}
	return &provision.ExpiryChoice{FollowPlan: e.FromPlan, After: time.Duration(e.Seconds) * time.Second}
}
