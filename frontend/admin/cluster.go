package admin

import (
	"context"
	"encoding/hex"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// changeTimeout bounds a membership change, the waiting included.
const changeTimeout = 60 * time.Second

// CreateToken makes a one-time join token.
func (s *Server) CreateToken(ctx context.Context, r *adminpb.CreateTokenRequest) (*adminpb.CreateTokenResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	tok, expires, err := s.c.Members.NewToken(ctx, time.Duration(r.TtlSeconds)*time.Second)
	if err != nil {
		return nil, err
	}
	return &adminpb.CreateTokenResponse{
		Token:   tok.Text(),
		Expires: expires.Unix(),
		Id:      hex.EncodeToString(tok.ID[:]),
	}, nil
}

// Leave takes this node out of the cluster and stops it. It waits for a successor as long as the caller
// does.
func (s *Server) Leave(ctx context.Context, r *adminpb.LeaveRequest) (*adminpb.LeaveResponse, error) {
	outlook, err := s.c.Members.Leave(ctx, r.AcceptRisk)
	if err != nil {
		return nil, err
	}
	// The call that began the leave has recorded it. This node can commit nothing more, and would stop
	// without an answer while it tried.
	audit.MarkRecorded(ctx)
	s.c.Left()
	return &adminpb.LeaveResponse{Outlook: describeNextFailure(outlook)}, nil
}

// Evict takes another node out of the cluster.
func (s *Server) Evict(ctx context.Context, r *adminpb.EvictRequest) (*adminpb.EvictResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	n, outlook, err := s.c.Members.Evict(ctx, r.Node, r.Stolen, r.AcceptRisk)
	if err != nil {
		return nil, err
	}
	return &adminpb.EvictResponse{Node: n.Name, Outlook: describeNextFailure(outlook)}, nil
}

// Transfer hands leadership over.
func (s *Server) Transfer(ctx context.Context, r *adminpb.TransferRequest) (*adminpb.TransferResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	var g *cluster.GroupID
	if r.Group != nil {
		id := cluster.GroupID(*r.Group)
		g = &id
	}
	moved, err := s.c.Members.Transfer(ctx, g, r.Node)
	if err != nil {
		return nil, err
	}
	out := &adminpb.TransferResponse{}
	for _, id := range moved {
		out.Groups = append(out.Groups, uint32(id))
	}
	return out, nil
}

// AddGroup adds a mail group. It waits for the other nodes as long as the caller does.
func (s *Server) AddGroup(
	ctx context.Context, r *adminpb.AddGroupRequest, out *connect.ServerStream[adminpb.AddGroupResponse],
) error {
	g, err := s.c.Members.AddGroup(ctx, cluster.GroupID(r.Group), func(g cluster.GroupID, waitsFor string) error {
		return out.Send(&adminpb.AddGroupResponse{Group: uint32(g), WaitsFor: waitsFor})
	})
	if err != nil {
		return err
	}
	return out.Send(&adminpb.AddGroupResponse{Group: uint32(g), Ready: true})
}

// ConfirmTime moves the time of all groups forward to the clocks. Without the operator's
// confirmation, entry time ignores clock jumps (H21).
func (s *Server) ConfirmTime(ctx context.Context, _ *adminpb.ConfirmTimeRequest) (*adminpb.ConfirmTimeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	m := s.c.Members
	if err := m.ConfirmTime(ctx); err != nil {
		return nil, err
	}
	if err := m.Store.Sync(ctx); err != nil {
		return nil, err
	}
	return &adminpb.ConfirmTimeResponse{Time: m.Store.Time().UnixMilli()}, nil
}

// CompareReplicas compares the digests of all replicas at one index per group.
func (s *Server) CompareReplicas(
	ctx context.Context, _ *adminpb.CompareReplicasRequest,
) (*adminpb.CompareReplicasResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	all, err := s.c.Members.Digests(ctx)
	if err != nil {
		return nil, err
	}
	out := &adminpb.CompareReplicasResponse{Equal: true}
	for _, d := range all {
		out.Equal = out.Equal && d.Equal()
		out.Groups = append(out.Groups, &adminpb.CompareReplicasResponse_Group{
			Group:   uint32(d.Group),
			Index:   d.Index,
			Equal:   d.Equal(),
			Agree:   uint32(d.Agree),
			Differ:  uint32(d.Differ),
			Unknown: uint32(d.Unknown),
		})
	}
	return out, nil
}

// OpenLogins lets users in again after a restore or a recover.
func (s *Server) OpenLogins(ctx context.Context, _ *adminpb.OpenLoginsRequest) (*adminpb.OpenLoginsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	out := &adminpb.OpenLoginsResponse{}
	err := commit.ChangeRecord(ctx, s.c.Commit, lookup.RecordLoginsClosed, func(reason *string) error {
		out.Held = *reason
		*reason = ""
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.c.Log.Info("logins are open", "were_closed_by", out.Held)
	return out, nil
}
