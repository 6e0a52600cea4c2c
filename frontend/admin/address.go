package admin

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
)

// Pseudonym returns the name of any address in the mail log.
func (s *Server) Pseudonym(_ context.Context, r *connect.Request[adminpb.PseudonymRequest]) (*connect.Response[adminpb.PseudonymResponse], error) {
	return connect.NewResponse(&adminpb.PseudonymResponse{Pseudonym: s.c.Pseudonym(r.Msg.Address)}), nil
}

// AddAddress gives an account a further address.
func (s *Server) AddAddress(ctx context.Context, r *connect.Request[adminpb.AddAddressRequest]) (*connect.Response[adminpb.AddAddressResponse], error) {
	notes, err := s.c.Provision.AddAddress(ctx, r.Msg.Account, r.Msg.Address, isOperator(ctx))
	return reply(&adminpb.AddAddressResponse{Notes: notes}, err)
}

// ListAddresses lists an account's addresses, the main one first.
func (s *Server) ListAddresses(ctx context.Context, r *connect.Request[adminpb.ListAddressesRequest]) (*connect.Response[adminpb.ListAddressesResponse], error) {
	i, err := s.c.Provision.Find(ctx, r.Msg.Account)
	if err != nil {
		return nil, apiError(err)
	}
	all, err := s.c.Provision.DescribeAliases(ctx, i)
	out := &adminpb.ListAddressesResponse{}
	for _, a := range all {
		out.Addresses = append(out.Addresses, a.Address)
		out.Details = append(out.Details, &adminpb.Alias{Address: a.Address, Note: a.Note, Off: a.Off, MadeByUser: a.Removable})
	}
	return reply(out, err)
}

// SetAlias sets the note of an address, or switches it off or on.
func (s *Server) SetAlias(ctx context.Context, r *connect.Request[adminpb.SetAliasRequest]) (*connect.Response[adminpb.Alias], error) {
	if err := s.c.Provision.SetAlias(ctx, r.Msg.Address, r.Msg.Note, r.Msg.Off); err != nil {
		return nil, apiError(err)
	}
	all, err := s.ListAddresses(ctx, connect.NewRequest(&adminpb.ListAddressesRequest{Account: r.Msg.Address}))
	if err != nil {
		return nil, err
	}
	key, _, err := s.c.Lookup.HashAddress(r.Msg.Address)
	for _, a := range all.Msg.Details {
		if strings.ToLower(a.Address) == key {
			return connect.NewResponse(a), nil
		}
	}
	return nil, apiError(cmp.Or(err, mailstore.ErrNoAddress))
}

// ReleaseHold lets any account have a held address.
func (s *Server) ReleaseHold(ctx context.Context, r *connect.Request[adminpb.ReleaseHoldRequest]) (*connect.Response[adminpb.ReleaseHoldResponse], error) {
	held, err := s.c.Provision.ReleaseHold(ctx, r.Msg.Address)
	return reply(&adminpb.ReleaseHoldResponse{WasHeld: held}, err)
}

// RemoveAddress takes an address away from its account.
func (s *Server) RemoveAddress(ctx context.Context, r *connect.Request[adminpb.RemoveAddressRequest]) (*connect.Response[adminpb.RemoveAddressResponse], error) {
	return reply(&adminpb.RemoveAddressResponse{}, s.c.Provision.RemoveAddress(ctx, r.Msg.Address))
}

// ShowForward shows where an address forwards its mail.
func (s *Server) ShowForward(ctx context.Context, r *connect.Request[adminpb.ShowForwardRequest]) (*connect.Response[adminpb.Forward], error) {
	out := &adminpb.Forward{}
	if err := s.c.Provision.WithAccount(ctx, r.Msg.Address, func(ctx context.Context, id mailstore.AccountID) error {
		a, _, err := s.c.Provision.OpenSending(ctx, id)
		if err != nil {
			return err
		}
		allowed, err := a.ReadAllowance()
		if err != nil {
			return err
		}
		out.Forbidden = !allowed.Forwarding
		key, _, err := s.c.Lookup.HashAddress(r.Msg.Address)
		if err == nil {
			out.Targets, err = a.Forwards(key)
		}
		if err == nil {
			out.StoppedTargets, err = a.StoppedTargets(out.Targets)
		}
		out.Stopped = len(out.StoppedTargets) > 0
		return err
	}); err != nil {
		return nil, apiError(err)
	}
	return connect.NewResponse(out), nil
}

// SetForward replaces the targets of an address.
func (s *Server) SetForward(ctx context.Context, r *connect.Request[adminpb.SetForwardRequest]) (*connect.Response[adminpb.Forward], error) {
	if err := s.c.Provision.SetForward(ctx, r.Msg.Address, r.Msg.Targets); err != nil {
		return nil, apiError(err)
	}
	return s.ShowForward(ctx, connect.NewRequest(&adminpb.ShowForwardRequest{Address: r.Msg.Address}))
}

// ShowSenders lists the other accounts that may send as an address.
func (s *Server) ShowSenders(ctx context.Context, r *connect.Request[adminpb.Senders]) (*connect.Response[adminpb.Senders], error) {
	out := &adminpb.Senders{Address: r.Msg.Address}
	if err := s.c.Provision.WithAccount(ctx, r.Msg.Address, func(ctx context.Context, id mailstore.AccountID) error {
		a, err := s.c.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		key, _, err := s.c.Lookup.HashAddress(r.Msg.Address)
		if err != nil {
			return err
		}
		senders, err := a.Senders(key)
		for _, id := range senders {
			i, err := s.c.Lookup.AccountByID(id)
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return err
			}
			if len(i.Addresses) > 0 { // a closed account has none
				out.Accounts = append(out.Accounts, i.Addresses[0])
			}
		}
		return err
	}); err != nil {
		return nil, apiError(err)
	}
	return connect.NewResponse(out), nil
}

// SetSenders replaces the other accounts that may send as an address.
func (s *Server) SetSenders(ctx context.Context, r *connect.Request[adminpb.Senders]) (*connect.Response[adminpb.Senders], error) {
	if err := s.c.Provision.SetSenders(ctx, r.Msg.Address, r.Msg.Accounts); err != nil {
		return nil, apiError(err)
	}
	return s.ShowSenders(ctx, r)
}
