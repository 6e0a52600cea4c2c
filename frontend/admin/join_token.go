package admin

import (
	"bytes"
	"context"
	"encoding/hex"

	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// ListJoinTokens lists the join tokens that have not expired, without their secrets.
func (s *Server) ListJoinTokens(
	ctx context.Context, _ *adminpb.ListJoinTokensRequest,
) (*adminpb.ListJoinTokensResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	tokens, err := s.c.Members.ListTokens(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := s.c.Members.Store.Nodes()
	out := &adminpb.ListJoinTokensResponse{}
	for _, t := range tokens {
		listed := &adminpb.ListJoinTokensResponse_Token{
			Id:      hex.EncodeToString(t.ID),
			Expires: formatMoment(t.Expires),
			Used:    len(t.UsedBy) > 0,
		}
		for _, n := range nodes {
			if listed.Used && bytes.Equal(n.PublicKey, t.UsedBy) {
				listed.Node = n.Name
			}
		}
		out.Tokens = append(out.Tokens, listed)
	}
	return out, err
}

// RevokeJoinToken ends a join token at all nodes.
func (s *Server) RevokeJoinToken(
	ctx context.Context, r *adminpb.RevokeJoinTokenRequest,
) (*adminpb.RevokeJoinTokenResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	id, err := hex.DecodeString(r.Id)
	if err != nil || len(id) != len(pki.Token{}.ID) {
		return nil, invalidError("the id of a join token has 16 hexadecimal digits; see altmail cluster invite list")
	}
	found, err := s.c.Members.RevokeToken(ctx, id)
	return &adminpb.RevokeJoinTokenResponse{Revoked: found}, err
}
