package admin

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/backup/bucket"
	"altmail.se/altmail/mailstore/offload"
)

const (
	// bucketTimeout limits a call that also checks the store.
	bucketTimeout = time.Minute
	// maxMissingMessages bounds the messages that ShowBucket names.
	maxMissingMessages = 200
)

// AttachBucket begins to offload old bodies. The cluster must have a backup grant (O11).
func (s *Server) AttachBucket(ctx context.Context, r *adminpb.BucketRequest) (*adminpb.Bucket, error) {
	grants, err := s.ListBackupGrants(ctx, &adminpb.ListBackupGrantsRequest{})
	if err != nil {
		return nil, err
	}
	if len(grants.Grants) == 0 {
		return nil, connect.NewError(connect.CodeFailedPrecondition,
			errors.New(
				"the nodes keep no copy of offloaded mail, so the cluster needs a backup first: "+
					"altmail backup grant add (see docs/backup.md)"))
	}
	return s.changeBucket(ctx, r, s.c.Offload.Attach)
}

// SetBucket changes the settings of the attached bucket.
func (s *Server) SetBucket(ctx context.Context, r *adminpb.BucketRequest) (*adminpb.Bucket, error) {
	return s.changeBucket(ctx, r, s.c.Offload.Set)
}

func (s *Server) changeBucket(
	ctx context.Context, r *adminpb.BucketRequest, change func(context.Context, offload.Change) error,
) (*adminpb.Bucket, error) {
	c := offload.Change{
		Address: r.Address,
		Keys:    bucket.Keys{Access: r.AccessKey, Secret: r.SecretKey},
		MinSize: r.MinSize,
	}
	if r.AfterSeconds != nil {
		// The conversion must not overflow, and a negative time must stay negative.
		const maxSeconds = math.MaxInt64 / int64(time.Second)
		seconds := min(max(*r.AfterSeconds, -1), maxSeconds)
		c.After = new(time.Duration(seconds) * time.Second)
	}
	for _, risk := range r.AcceptRisk {
		c.AcceptMissing = true
		if risk != "missing-objects" {
			return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf(
				"unknown risk %q; the only one is missing-objects", risk))
		}
	}
	return s.answerBucket(ctx, func(ctx context.Context) error { return change(ctx, c) })
}

// ClaimBucket declares that no other copy of the cluster uses the bucket. Only one history may own
// a prefix (O6).
func (s *Server) ClaimBucket(ctx context.Context, _ *adminpb.ClaimBucketRequest) (*adminpb.Bucket, error) {
	return s.answerBucket(ctx, s.c.Offload.TakeOwnership)
}

// DetachBucket begins to bring all bodies back to the nodes.
func (s *Server) DetachBucket(ctx context.Context, r *adminpb.DetachBucketRequest) (*adminpb.Bucket, error) {
	return s.answerBucket(ctx, func(ctx context.Context) error { return s.c.Offload.Detach(ctx, r.KeepObjects) })
}

// answerBucket makes a change and answers with the state after it.
func (s *Server) answerBucket(ctx context.Context, change func(context.Context) error) (*adminpb.Bucket, error) {
	changeCtx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	if err := change(changeCtx); err != nil {
		return nil, mapBucketError(err)
	}
	return s.ShowBucket(ctx, &adminpb.ShowBucketRequest{})
}

func mapBucketError(err error) error {
	switch {
	case errors.Is(err, offload.ErrInvalid):
		return connect.NewError(connect.CodeInvalidArgument, err)
	case errors.Is(err, offload.ErrNoBucket):
		return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("%w; see altmail bucket attach", err))
	case errors.As(err, new(*net.OpError)):
		return connect.NewError(connect.CodeUnavailable, err)
	case errors.Is(err, offload.ErrUnsuitable), errors.Is(err, cluster.ErrNoSpace):
		return connect.NewError(connect.CodeFailedPrecondition, err)
	}
	return err
}

// ShowBucket returns the state of offloading.
func (s *Server) ShowBucket(ctx context.Context, r *adminpb.ShowBucketRequest) (*adminpb.Bucket, error) {
	st, err := s.c.Offload.Status(ctx)
	if err != nil {
		return nil, mapBucketError(err)
	}
	out := &adminpb.Bucket{
		Attached:            st.Attached,
		Detaching:           st.Detaching,
		NeedsClaim:          st.Foreign,
		Address:             st.Address,
		Prefix:              st.Prefix,
		AfterSeconds:        int64(st.After / time.Second),
		CurrentAfterSeconds: int64(st.Age / time.Second),
		MinSize:             uint64(st.MinSize),
		SettleSeconds:       int64(s.c.Offload.SettleTime() / time.Second),
		Warnings:            st.Warnings,
	}
	for _, g := range st.Groups {
		one := &adminpb.Bucket_Group{
			Group:           uint32(g.Group),
			LocalBodies:     g.Local.Bodies,
			LocalBytes:      g.Local.Bytes,
			OffloadedBodies: g.Offloaded.Bodies,
			OffloadedBytes:  g.Offloaded.Bytes,
			Missing:         g.Missing,
		}
		if g.Backlog != nil {
			one.BacklogCounted = true
			one.BacklogBodies = g.Backlog.Bodies
			one.BacklogBytes = g.Backlog.Bytes
		}
		if !g.Swept.IsZero() {
			one.LastSweep = g.Swept.Unix()
		}
		out.Groups = append(out.Groups, one)
	}
	if !r.Messages {
		return out, nil
	}
	missing, err := s.c.Offload.FindMissingMessages(ctx, &st, maxMissingMessages)
	if err != nil {
		return nil, err
	}
	for _, m := range missing {
		one := &adminpb.Bucket_Message{
			Account: m.Account.String(),
			EmailId: m.ID.EmailID(),
			Stored:  m.ID.Time().Unix(),
			Object:  m.Object,
		}
		a, err := s.c.Lookup.Open(ctx, m.Account)
		if err == nil {
			one.Account = a.Address()
		} else if !errors.Is(err, mailstore.ErrNoAccount) {
			return nil, err
		}
		out.MissingMessages = append(out.MissingMessages, one)
	}
	return out, nil
}
