package admin

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ShareMailbox sets another account's rights on a mailbox. It also subscribes that
// account, which accepts the share, or unsubscribes it if no rights are left.
func (s *Server) ShareMailbox(ctx context.Context, r *adminpb.ShareMailboxRequest) (*adminpb.Share, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	rights, ok := lookup.ParseRights(r.Rights)
	if !ok {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New(
			"rights must be read, write, none, or letters from lrswipkxtea"))
	}
	owner, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	box, err := owner.Mailbox(r.Mailbox)
	if errors.Is(err, mailstore.ErrNoMailbox) {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf(
			"%s has no mailbox %q: create it in a mail client first", r.Address, r.Mailbox))
	}
	if err != nil {
		return nil, err
	}
	// The change of the directory gets a second audit record, which names the recipient.
	verb := "account share with"
	if rights == 0 {
		verb = "account unshare with"
	}
	step := audit.Step(ctx, verb, r.User)
	user, err := s.c.Provision.Directory.Open(step, r.User)
	if err != nil {
		return nil, err
	}
	info, err := s.c.Lookup.AccountByID(user.ID())
	if err != nil {
		return nil, err
	}
	// The subscriptions of a suspended or closed account cannot change. One without rights shows nothing.
	isFrozen := info.Status != lookup.Active
	if isFrozen && rights != 0 {
		return nil, fmt.Errorf("%w: %s is suspended or closed; see altmail account show", mailstore.ErrNotPermitted, r.User)
	}
	if err := s.c.Commit.SetACL(step, owner, box.ID, user.ID(), commit.Set, rights); err != nil {
		return nil, err
	}
	if isFrozen {
		return shareOf(owner, box.Name, user, rights), nil
	}
	if err := s.c.Commit.Subscribe(ctx, user, owner.SharedName(box.Name), rights != 0); err != nil {
		return nil, fmt.Errorf("the rights are set, but the subscription of %s could not be changed: %w", r.User, err)
	}
	return shareOf(owner, box.Name, user, rights), nil
}

// ListShares lists the mailboxes that an account shares.
func (s *Server) ListShares(ctx context.Context, r *adminpb.ListSharesRequest) (*adminpb.ListSharesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	owner, err := s.c.Provision.Directory.Open(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	ids, err := s.c.Lookup.SharesOf(owner.ID())
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListSharesResponse{}
	for _, id := range ids {
		user, err := s.c.Lookup.Open(ctx, id)
		if errors.Is(err, mailstore.ErrNoAccount) {
			continue // closed meanwhile
		}
		if err != nil {
			return nil, err
		}
		boxes, err := owner.As(id).Granted()
		if err != nil {
			return nil, err
		}
		for i := range boxes {
			out.Shares = append(out.Shares, shareOf(owner, boxes[i].Name, user, boxes[i].Rights))
		}
	}
	return out, nil
}

func shareOf(owner *lookup.Account, mailbox string, user *lookup.Account, rights mailstore.Rights) *adminpb.Share {
	return &adminpb.Share{
		Mailbox:    mailbox,
		User:       user.Address(),
		Rights:     lookup.FormatRights(rights),
		SharedName: owner.SharedName(mailbox),
	}
}
