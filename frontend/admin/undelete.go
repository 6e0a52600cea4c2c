package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// changeDeleted opens an account, runs change on it, and returns the mail that is recoverable then.
func (s *Server) changeDeleted(
	ctx context.Context, address string, change func(*lookup.Account, *adminpb.Deleted) error,
) (*adminpb.Deleted, error) {
	opening, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	out := &adminpb.Deleted{}
	a, err := s.c.Provision.Directory.Open(opening, address)
	if err != nil {
		return nil, err
	}
	if err := change(a, out); err != nil {
		return nil, err
	}
	deleted, err := s.c.Provision.Mailboxes.ListDeleted(ctx, a)
	out.KeepSeconds = uint32(deleted.Keep / time.Second)
	for _, m := range deleted.Mailboxes {
		out.Mailboxes = append(out.Mailboxes, &adminpb.Deleted_Mailbox{
			Name:     m.Name,
			Gone:     m.Gone,
			Messages: uint32(m.Messages),
			Bytes:    m.Bytes,
			Last:     m.Last.Format(time.RFC3339),
		})
	}
	return out, err
}

// ListDeleted lists an account's recoverable mail by mailbox.
func (s *Server) ListDeleted(ctx context.Context, r *adminpb.ListDeletedRequest) (*adminpb.Deleted, error) {
	return s.changeDeleted(ctx, r.Address, func(*lookup.Account, *adminpb.Deleted) error { return nil })
}

// SetUndeleteTime sets how long an account's deleted mail stays recoverable.
func (s *Server) SetUndeleteTime(ctx context.Context, r *adminpb.SetUndeleteTimeRequest) (*adminpb.Account, error) {
	var keep *time.Duration
	if r.KeepSeconds != nil {
		keep = new(time.Duration(*r.KeepSeconds) * time.Second)
	}
	opening, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(opening, r.Address)
	if err != nil {
		return nil, err
	}
	err = s.c.Provision.Mailboxes.SetUndeleteTime(ctx, a, keep)
	return s.describeChanged(ctx, r.Address, nil, err)
}

// Undelete brings deleted mail back.
func (s *Server) Undelete(ctx context.Context, r *adminpb.UndeleteRequest) (*adminpb.Deleted, error) {
	return s.changeDeleted(ctx, r.Address, func(a *lookup.Account, out *adminpb.Deleted) error {
		done, err := s.c.Provision.Mailboxes.Undelete(ctx, a, provision.UndeleteRequest{
			Since:   time.Duration(r.SinceSeconds) * time.Second,
			Mailbox: r.Mailbox,
			All:     r.All,
		})
		out.RestoredMessages = uint32(done.Messages)
		out.RestoredMailboxes = uint32(done.Mailboxes)
		out.LeftOutMessages = uint32(done.LeftOut)
		if errors.Is(err, mailstore.ErrOverQuota) {
			err = fmt.Errorf("%w: raise the limit with altmail account set --quota, then run the command again", err)
		}
		return err
	})
}

// PurgeDeleted makes an account's deleted mail unrecoverable.
func (s *Server) PurgeDeleted(ctx context.Context, r *adminpb.PurgeDeletedRequest) (*adminpb.Deleted, error) {
	return s.changeDeleted(ctx, r.Address, func(a *lookup.Account, _ *adminpb.Deleted) error {
		return s.c.Provision.Mailboxes.PurgeDeleted(ctx, a)
	})
}
