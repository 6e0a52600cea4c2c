package admin

import (
	"context"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
)

// SetGroupAddress creates a group address, or replaces its members.
func (s *Server) SetGroupAddress(ctx context.Context, r *adminpb.SetGroupAddressRequest) (*adminpb.GroupAddress, error) {
	if err := s.c.Provision.Addresses.SetGroup(ctx, r.Address, r.Members, r.MembersSend); err != nil {
		return nil, err
	}
	g, err := s.c.Provision.Addresses.ReadGroup(r.Address)
	return convertGroupAddress(g), err
}

// ListGroupAddresses lists the group addresses with their members.
func (s *Server) ListGroupAddresses(
	ctx context.Context, _ *adminpb.ListGroupAddressesRequest,
) (*adminpb.ListGroupAddressesResponse, error) {
	groups, err := s.c.Provision.Addresses.ListGroups(ctx)
	out := &adminpb.ListGroupAddressesResponse{}
	for _, g := range groups {
		out.Groups = append(out.Groups, convertGroupAddress(g))
	}
	return out, err
}

// RemoveGroupAddress ends a group, and reserves its address.
func (s *Server) RemoveGroupAddress(ctx context.Context, r *adminpb.RemoveAddressRequest) (*adminpb.RemoveAddressResponse, error) {
	return &adminpb.RemoveAddressResponse{}, s.c.Provision.Addresses.RemoveGroup(ctx, r.Address)
}

func convertGroupAddress(g provision.GroupAddress) *adminpb.GroupAddress {
	return &adminpb.GroupAddress{Address: g.Address, Members: g.Members, Inactive: g.Inactive, MembersSend: g.MembersSend}
}
