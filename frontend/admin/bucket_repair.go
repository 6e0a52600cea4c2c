package admin

import (
	"context"
	"errors"
	"slices"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// Bodies are repaired in batches that end at this number or these bytes.
const (
	repairBodies = 256
	repairBytes  = 16 << 20
)

var errBodyID = errors.New("the id of a body has 32 bytes")

// ListMissingBodies returns a page of the bodies whose objects are missing, or of the lost ones.
func (s *Server) ListMissingBodies(
	ctx context.Context, r *adminpb.ListMissingBodiesRequest,
) (*adminpb.ListMissingBodiesResponse, error) {
	var after cluster.BodyID
	copy(after[:], r.After)
	if len(r.After) != 0 && len(r.After) != len(after) {
		return nil, connect.NewError(connect.CodeInvalidArgument, errBodyID)
	}
	list := s.c.Offload.ListMissing
	if r.Lost {
		list = s.c.Offload.ListLost
	}
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	page, err := list(ctx, cluster.GroupID(r.Group), after)
	if err != nil {
		return nil, mapBucketError(err)
	}
	out := &adminpb.ListMissingBodiesResponse{Cluster: s.c.Members.Local.Identity().Cluster}
	for _, b := range page.Bodies {
		out.Ids = append(out.Ids, b.ID[:])
	}
	if !page.IsLast {
		out.Next = page.Next[:]
	}
	return out, nil
}

// RepairBodies stores sealed bodies in place of missing objects and lost bodies. A body is
// identified by its hash, so other bytes change nothing.
func (s *Server) RepairBodies(
	ctx context.Context, stream *connect.ClientStream[adminpb.RepairBodiesRequest],
) (*adminpb.RepairBodiesResponse, error) {
	out := &adminpb.RepairBodiesResponse{}
	var batch [][]byte
	var next []byte
	var group cluster.GroupID
	bytes := 0
	storeBatch := func() error {
		if len(batch) == 0 {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, 5*bucketTimeout)
		defer cancel()
		n, err := s.c.Offload.Repair(ctx, group, batch)
		out.Repaired += uint64(n)
		batch = nil
		bytes = 0
		return mapBucketError(err)
	}
	for stream.Receive() {
		m := stream.Msg()
		isOtherGroup := group != 0 && group != cluster.GroupID(m.Group)
		if isOtherGroup || len(next)+len(m.Data) > maxMessage {
			return nil, connect.NewError(connect.CodeInvalidArgument, errors.New(
				"a body is too large, or of another group"))
		}
		group = cluster.GroupID(m.Group)
		next = append(next, m.Data...)
		if m.Last {
			batch = append(batch, next)
			bytes += len(next)
			next = nil
		}
		if len(batch) >= repairBodies || bytes >= repairBytes {
			if err := storeBatch(); err != nil {
				return nil, err
			}
		}
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	if err := storeBatch(); err != nil {
		return nil, err
	}
	return out, nil
}

// DeclareBodiesLost gives up offloaded bodies that the store still does not supply. Only the
// operator declares a body lost (O8).
func (s *Server) DeclareBodiesLost(
	ctx context.Context, r *adminpb.DeclareBodiesLostRequest,
) (*adminpb.DeclareBodiesLostResponse, error) {
	if !slices.Contains(r.AcceptRisk, "lose-messages") {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New(
			"this loses messages, and needs --accept-risk=lose-messages"))
	}
	out := &adminpb.DeclareBodiesLostResponse{}
	for _, id := range r.Ids {
		if len(id) != len(cluster.BodyID{}) {
			return nil, connect.NewError(connect.CodeInvalidArgument, errBodyID)
		}
		ctx, cancel := context.WithTimeout(ctx, 15*bucketTimeout) // two downloads of the largest body
		lost, err := s.c.Offload.DeclareLost(ctx, cluster.GroupID(r.Group), cluster.BodyID(id))
		cancel()
		if err != nil {
			return nil, mapBucketError(err)
		}
		if lost {
			out.Lost++
			s.c.Log.Warn("the operator declared a body lost", "group", r.Group, "body", cluster.BodyID(id))
		}
	}
	return out, nil
}
