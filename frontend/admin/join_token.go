package admin

import (
	"bytes"
	"context"
	"encoding/hex"

	"connectrpc.com/connect"

	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// ListJoinTokens lists the join tokens that have not expired, without their secrets.
func (s *Server) ListJoinTokens(ctx context.Context, _ *connect.Request[adminpb.ListJoinTokensRequest]) (*connect.Response[adminpb.ListJoinTokensResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	tokens, err := s.c.Members.ListTokens(ctx)
	if err != nil {
		return nil, apiError(err)
	}
	nodes, err := s.c.Members.Store.Nodes()
	out := &adminpb.ListJoinTokensResponse{}
	for _, t := range tokens {
		listed := &adminpb.ListJoinTokensResponse_Token{Id: hex.EncodeToString(t.ID), Expires: formatMoment(t.Expires), Used: len(t.UsedBy) > 0}
		for _, n := range nodes {
			if listed.Used && bytes.Equal(n.PublicKey, t.UsedBy) {
				listed.Node = n.Name
			}
		}
		out.Tokens = append(out.Tokens, listed)
	}
	return reply(out, err)
}

// RevokeJoinToken ends a join token at all nodes.
func (s *Server) RevokeJoinToken(ctx context.Context, r *connect.Request[adminpb.RevokeJoinTokenRequest]) (*connect.Response[adminpb.RevokeJoinTokenResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	id, err := hex.DecodeString(r.Msg.Id)
	if err != nil || len(id) != len(pki.Token{}.ID) {
		return nil, invalidError("the id of a join token has 16 hexadecimal digits; see altmail cluster list-tokens")
	}
	found, err := s.c.Members.RevokeToken(ctx, id)
	return reply(&adminpb.RevokeJoinTokenResponse{Revoked: found}, err)
}
