package admin

import (
	"context"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
)

// KeyStatus reports the use of each key and the progress of a rotation. It needs no
// leader.
func (s *Server) KeyStatus(ctx context.Context, _ *adminpb.KeyStatusRequest) (*adminpb.KeyStatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	st, err := s.c.Keys.Status(ctx)
	if err != nil {
		return nil, err
	}
	out := &adminpb.KeyStatusResponse{}
	for _, r := range st.Roots {
		out.Roots = append(out.Roots, &adminpb.KeyStatusResponse_Root{
			Epoch:    r.Epoch,
			State:    r.State,
			Created:  unixSeconds(r.Created),
			Since:    unixSeconds(r.Since),
			Accounts: uint32(r.Accounts),
			Others:   uint32(r.Others),
			Waits:    r.Waits,
		})
	}
	for _, n := range st.Nodes {
		out.Nodes = append(out.Nodes, &adminpb.KeyStatusResponse_Node{
			Name:       n.Name,
			Id:         n.ID.String(),
			Reachable:  !n.Silent,
			Source:     n.Source,
			Place:      n.Place,
			OnDataDisk: n.Beside,
			Root:       n.Current,
			LogKeys:    n.Logs,
			FileKeys:   n.Files,
			Changed:    n.Changed,
		})
	}
	return out, nil
}

// unixSeconds returns a time in Unix seconds, or 0 for the zero time.
func unixSeconds(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.Unix()
}

// RotateKeys begins a change of the root key, or joins the one under way.
func (s *Server) RotateKeys(ctx context.Context, _ *adminpb.RotateKeysRequest) (*adminpb.RotateKeysResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	e, err := s.c.Keys.Rotate(ctx)
	if err != nil {
		return nil, err
	}
	return &adminpb.RotateKeysResponse{Epoch: e}, nil
}

// SetKeySource changes where this node's unlock key comes from.
func (s *Server) SetKeySource(ctx context.Context, r *adminpb.SetKeySourceRequest) (*adminpb.SetKeySourceResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := s.c.KeySource(ctx, r)
	if err != nil {
		return nil, grantError(err) // backup grants use the same kind of recipients
	}
	return resp, nil
}
