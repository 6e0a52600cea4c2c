package admin

import (
	"context"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
)

// Pseudonym returns the name of any address in the mail log.
func (s *Server) Pseudonym(_ context.Context, r *adminpb.PseudonymRequest) (*adminpb.PseudonymResponse, error) {
	return &adminpb.PseudonymResponse{Pseudonym: s.c.MailLog.Pseudonym(r.Address)}, nil
}

// AddAddress gives an account a further address.
func (s *Server) AddAddress(ctx context.Context, r *adminpb.AddAddressRequest) (*adminpb.AddAddressResponse, error) {
	notes, err := s.c.Provision.Addresses.AddAddress(ctx, r.Account, r.Address, isOperator(ctx))
	return &adminpb.AddAddressResponse{Notes: notes}, err
}

// ListAddresses lists an account's addresses, the main one first.
func (s *Server) ListAddresses(
	ctx context.Context, r *adminpb.ListAddressesRequest,
) (*adminpb.ListAddressesResponse, error) {
	i, err := s.c.Provision.Directory.Find(ctx, r.Account)
	if err != nil {
		return nil, err
	}
	all, err := s.c.Provision.Addresses.DescribeAliases(ctx, i)
	out := &adminpb.ListAddressesResponse{}
	for _, a := range all {
		out.Addresses = append(out.Addresses, convertAlias(a))
	}
	return out, err
}

// SetAlias sets the note of an address, or switches it off or on.
func (s *Server) SetAlias(ctx context.Context, r *adminpb.SetAliasRequest) (*adminpb.Alias, error) {
	alias, err := s.c.Provision.Addresses.SetAlias(ctx, r.Address, r.Note, r.Off)
	return convertAlias(alias), err
}

func convertAlias(a provision.Alias) *adminpb.Alias {
	return &adminpb.Alias{Address: a.Address, Note: a.Note, Off: a.Off, MadeByUser: a.Removable}
}

// ReleaseReservation lets any account have a reserved address.
func (s *Server) ReleaseReservation(
	ctx context.Context, r *adminpb.ReleaseReservationRequest,
) (*adminpb.ReleaseReservationResponse, error) {
	reserved, err := s.c.Provision.Addresses.ReleaseReservation(ctx, r.Address)
	return &adminpb.ReleaseReservationResponse{WasReserved: reserved}, err
}

// RemoveAddress takes an address away from its account.
func (s *Server) RemoveAddress(
	ctx context.Context, r *adminpb.RemoveAddressRequest,
) (*adminpb.RemoveAddressResponse, error) {
	return &adminpb.RemoveAddressResponse{}, s.c.Provision.Addresses.RemoveAddress(ctx, r.Address)
}

// ShowForward shows where an address forwards its mail.
func (s *Server) ShowForward(ctx context.Context, r *adminpb.ShowForwardRequest) (*adminpb.Forward, error) {
	f, err := s.c.Provision.Addresses.ReadForward(ctx, r.Address)
	return &adminpb.Forward{
		Targets:        f.Targets,
		StoppedTargets: f.Stopped,
		Stopped:        len(f.Stopped) > 0,
		Forbidden:      f.Forbidden,
	}, err
}

// SetForward replaces the targets of an address.
func (s *Server) SetForward(ctx context.Context, r *adminpb.SetForwardRequest) (*adminpb.Forward, error) {
	if err := s.c.Provision.Addresses.SetForward(ctx, r.Address, r.Targets); err != nil {
		return nil, err
	}
	return s.ShowForward(ctx, &adminpb.ShowForwardRequest{Address: r.Address})
}

// ShowSenders lists the other accounts that may send as an address.
func (s *Server) ShowSenders(ctx context.Context, r *adminpb.Senders) (*adminpb.Senders, error) {
	accounts, err := s.c.Provision.Addresses.ListSenders(ctx, r.Address)
	return &adminpb.Senders{Address: r.Address, Accounts: accounts}, err
}

// SetSenders replaces the other accounts that may send as an address.
func (s *Server) SetSenders(ctx context.Context, r *adminpb.Senders) (*adminpb.Senders, error) {
	if err := s.c.Provision.Addresses.SetSenders(ctx, r.Address, r.Accounts); err != nil {
		return nil, err
	}
	return s.ShowSenders(ctx, r)
}
