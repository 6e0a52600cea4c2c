package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// sending opens an account and reads its sending state linearizably.
func (s *Server) sending(ctx context.Context, id mailstore.AccountID) (a *lookup.Account, st lookup.Sending, err error) {
	if a, err = s.c.Lookup.Open(ctx, id); err == nil {
		err = a.Sync(ctx)
	}
	if err == nil {
		st, err = a.Sending(time.Now())
	}
	return a, st, err
}

// refuseIfQueued returns an error if closing an account would lose mail that it has sent.
// An account that cannot be opened, because it is damaged or half closed, may be closed.
func (s *Server) refuseIfQueued(ctx context.Context, id mailstore.AccountID, address string) error {
	_, st, err := s.sending(ctx, id)
	switch {
	case errors.Is(err, cluster.ErrUnavailable), ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case st.Entries > 0:
		return reworded{mailstore.ErrNotPermitted, fmt.Sprintf(
			"%[1]s has queued mail (entries: %[2]d); wait until it is sent, or discard it with: altmail queue delete --account %[1]s", address, st.Entries)}
	}
	return nil
}

// ShowSending shows how an account sends mail to the outside.
func (s *Server) ShowSending(ctx context.Context, r *connect.Request[adminpb.ShowSendingRequest]) (*connect.Response[adminpb.Sending], error) {
	var st lookup.Sending
	if err := s.change(ctx, r.Msg.Account, func(ctx context.Context, id mailstore.AccountID) (err error) {
		_, st, err = s.sending(ctx, id)
		return err
	}); err != nil {
		return nil, err
	}
	return connect.NewResponse(&adminpb.Sending{
		DelaySeconds: uint32(st.Delay / time.Second), Frozen: holdReasons[st.Frozen], QueuedEntries: uint32(st.Entries), QueuedBytes: st.Bytes,
		Recipients: uint32(st.Recipients), NewRecipients: uint32(st.New), UnknownRecipients: uint32(st.Unknown), ForwardingStopped: st.ForwardingOff,
	}), nil
}

// SetSending delays, freezes or resumes an account's mail to the outside.
func (s *Server) SetSending(ctx context.Context, r *connect.Request[adminpb.SetSendingRequest]) (*connect.Response[adminpb.Sending], error) {
	var delay *time.Duration
	if r.Msg.DelaySeconds != nil {
		if delay = new(time.Duration(*r.Msg.DelaySeconds) * time.Second); *delay > commit.MaxSendDelay {
			return nil, invalid("the delay must not exceed %v", commit.MaxSendDelay)
		}
	}
	var frozen *bool
	if r.Msg.Freeze && r.Msg.Resume {
		return nil, invalid("freeze and resume exclude each other")
	} else if r.Msg.Freeze || r.Msg.Resume {
		frozen = &r.Msg.Freeze
	}
	if err := s.change(ctx, r.Msg.Account, func(ctx context.Context, id mailstore.AccountID) error {
		return s.c.Commit.SetSending(ctx, id, delay, frozen)
	}); err != nil {
		return nil, err
	}
	return s.ShowSending(ctx, connect.NewRequest(&adminpb.ShowSendingRequest{Account: r.Msg.Account}))
}
