package admin

import (
	"context"
	"errors"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore"
)

// ListSessions lists the connections of IMAP clients to all nodes.
func (s *Server) ListSessions(ctx context.Context, r *adminpb.ListSessionsRequest) (*adminpb.ListSessionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var f session.Filter
	if r.Account != "" {
		i, err := s.c.Provision.Directory.Find(ctx, r.Account)
		if err != nil {
			return nil, err
		}
		f.Account = i.ID
	}
	list, count, silent, err := s.c.Clients.List(ctx, f)
	if err != nil {
		return nil, err
	}
	name, err := s.nodeNames()
	if err != nil {
		return nil, err
	}
	out := &adminpb.ListSessionsResponse{Count: uint64(count), Silent: nodeNames(silent, name)}
	address := map[mailstore.AccountID]string{0: ""}
	for _, c := range list {
		a, ok := address[c.Account]
		if !ok {
			i, err := s.c.Lookup.AccountByID(c.Account)
			if err != nil && !errors.Is(err, mailstore.ErrNoAccount) {
				return nil, err
			}
			a = c.Account.String()
			if len(i.Addresses) > 0 {
				a = i.Addresses[0]
			}
			address[c.Account] = a
		}
		out.Sessions = append(out.Sessions, &adminpb.ListSessionsResponse_Session{
			Node:    name(c.Node),
			Id:      c.ID,
			Account: a,
			Remote:  c.Remote,
			Since:   c.Since.Unix(),
			Tls:     c.TLS,
			Idle:    c.Idle,
		})
	}
	return out, nil
}

func nodeNames(ids []cluster.NodeID, name func(cluster.NodeID) string) (out []string) {
	for _, id := range ids {
		out = append(out, name(id))
	}
	return out
}

// KickSessions ends an account's connections, or one.
func (s *Server) KickSessions(ctx context.Context, r *adminpb.KickSessionsRequest) (*adminpb.KickSessionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	f := session.Filter{ID: r.Id}
	var node cluster.NodeID
	switch {
	case r.Account != "":
		i, err := s.c.Provision.Directory.Find(ctx, r.Account)
		if err != nil {
			return nil, err
		}
		f.Account = i.ID
	case r.Id == 0 || r.Node == "":
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New(
			"specify an account, or a node and a connection ID"))
	}
	if r.Node != "" {
		var err error
		node, err = s.nodeByName(r.Node)
		if err != nil {
			return nil, err
		}
	}
	n, silent, err := s.c.Clients.Kick(ctx, node, f)
	if err != nil {
		return nil, err
	}
	name, err := s.nodeNames()
	if err != nil {
		return nil, err
	}
	return &adminpb.KickSessionsResponse{Count: uint64(n), Silent: nodeNames(silent, name)}, nil
}

// nodeByName finds a member by its name, or by the beginning of its id.
func (s *Server) nodeByName(text string) (cluster.NodeID, error) {
	nodes, err := s.c.Members.Store.Nodes()
	if err != nil {
		return cluster.NodeID{}, err
	}
	const minIDPrefix = 8
	for _, n := range nodes {
		if n.Name == text || (len(text) >= minIDPrefix && strings.HasPrefix(n.ID.String(), text)) {
			return n.ID, nil
		}
	}
	return cluster.NodeID{}, member.ErrNoNode
}
