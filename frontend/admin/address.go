package admin

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/lookup"
)

// Pseudonym returns the name of any address in the mail log.
func (s *Server) Pseudonym(_ context.Context, r *connect.Request[adminpb.PseudonymRequest]) (*connect.Response[adminpb.PseudonymResponse], error) {
	return connect.NewResponse(&adminpb.PseudonymResponse{Pseudonym: s.c.Pseudonym(r.Msg.Address)}), nil
}

// AddAddress gives an account a further address; its domain becomes one of ours.
func (s *Server) AddAddress(ctx context.Context, r *connect.Request[adminpb.AddAddressRequest]) (*connect.Response[adminpb.AddAddressResponse], error) {
	keys, err := s.keysForAddress(r.Msg.Address)
	if err != nil {
		return nil, fail(err)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.find(ctx, r.Msg.Account)
	if err != nil {
		return nil, fail(err)
	}
	notes, err := s.withDomain(ctx, r.Msg.Address, keys, func() error { return s.c.Commit.AddAddress(ctx, i.ID, r.Msg.Address) })
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&adminpb.AddAddressResponse{Notes: notes}), nil
}

// ListAddresses lists an account's addresses, the main one first.
func (s *Server) ListAddresses(ctx context.Context, r *connect.Request[adminpb.ListAddressesRequest]) (*connect.Response[adminpb.ListAddressesResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.find(ctx, r.Msg.Account)
	if err != nil {
		return nil, fail(err)
	}
	return connect.NewResponse(&adminpb.ListAddressesResponse{Addresses: i.Addresses}), nil
}

// RemoveAddress takes an address away from its account.
func (s *Server) RemoveAddress(ctx context.Context, r *connect.Request[adminpb.RemoveAddressRequest]) (*connect.Response[adminpb.RemoveAddressResponse], error) {
	err := s.change(ctx, r.Msg.Address, func(ctx context.Context, a mailstore.AccountID) error {
		return s.c.Commit.RemoveAddress(ctx, a, r.Msg.Address)
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&adminpb.RemoveAddressResponse{}), nil
}

// ShowForward shows where an address forwards its mail.
func (s *Server) ShowForward(ctx context.Context, r *connect.Request[adminpb.ShowForwardRequest]) (*connect.Response[adminpb.Forward], error) {
	out := &adminpb.Forward{}
	if err := s.change(ctx, r.Msg.Address, func(ctx context.Context, id mailstore.AccountID) error {
		a, st, err := s.sending(ctx, id)
		if err != nil {
			return err
		}
		local, domain, _ := lookup.SplitAddress(r.Msg.Address)
		t, err := s.c.Lookup.Route(ctx, local, domain)
		if err == nil {
			out.Targets, err = a.Forwards(t.Address)
		}
		out.Stopped = st.ForwardingOff && len(out.Targets) > 0
		return err
	}); err != nil {
		return nil, err
	}
	return connect.NewResponse(out), nil
}

// SetForward replaces the targets of an address. The audit record names them, because
// forwarding gives them the account's mail.
func (s *Server) SetForward(ctx context.Context, r *connect.Request[adminpb.SetForwardRequest]) (*connect.Response[adminpb.Forward], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for _, target := range r.Msg.Targets {
		local, domain, ok := lookup.SplitAddress(target)
		if !ok {
			return nil, invalid("%q is not a whole address, like anna@example.net", target)
		}
		if _, _, err := lookup.CleanAddress(local, domain); err != nil {
			return nil, invalidName(target, err)
		}
	}
	object := r.Msg.Address + " off"
	if len(r.Msg.Targets) > 0 {
		object = r.Msg.Address + " to " + strings.Join(r.Msg.Targets, " ")
	}
	i, err := s.resolve(ctx, r.Msg.Address)
	if err == nil {
		err = audit.About(ctx, i.ID, object)
	}
	if err == nil {
		err = s.c.Commit.SetForward(ctx, r.Msg.Address, r.Msg.Targets)
	}
	if err != nil {
		return nil, fail(err)
	}
	return s.ShowForward(ctx, connect.NewRequest(&adminpb.ShowForwardRequest{Address: r.Msg.Address}))
}

// ShowSenders lists the other accounts that may send as an address.
func (s *Server) ShowSenders(ctx context.Context, r *connect.Request[adminpb.Senders]) (*connect.Response[adminpb.Senders], error) {
	out := &adminpb.Senders{Address: r.Msg.Address}
	if err := s.change(ctx, r.Msg.Address, func(ctx context.Context, id mailstore.AccountID) error {
		a, err := s.c.Lookup.Open(ctx, id)
		if err != nil {
			return err
		}
		local, domain, _ := lookup.SplitAddress(r.Msg.Address)
		t, err := s.c.Lookup.Route(ctx, local, domain)
		if err != nil {
			return err
		}
		senders, err := a.Senders(t.Address)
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
		return nil, err
	}
	return connect.NewResponse(out), nil
}

// SetSenders replaces the other accounts that may send as an address.
func (s *Server) SetSenders(ctx context.Context, r *connect.Request[adminpb.Senders]) (*connect.Response[adminpb.Senders], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var senders []mailstore.AccountID
	for _, address := range r.Msg.Accounts {
		i, err := s.resolve(ctx, address)
		if err != nil {
			return nil, fail(err)
		}
		senders = append(senders, i.ID)
	}
	i, err := s.resolve(ctx, r.Msg.Address)
	if err == nil {
		err = audit.About(ctx, i.ID, r.Msg.Address+" by "+cmp.Or(strings.Join(r.Msg.Accounts, " "), "nobody else"))
	}
	if err == nil {
		err = s.c.Commit.SetSenders(ctx, r.Msg.Address, senders)
	}
	if err != nil {
		return nil, fail(err)
	}
	return s.ShowSenders(ctx, r)
}
