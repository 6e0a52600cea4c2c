package admin

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ShowSending shows how an account sends mail to the outside.
func (s *Server) ShowSending(ctx context.Context, r *connect.Request[adminpb.ShowSendingRequest]) (*connect.Response[adminpb.Sending], error) {
	var st lookup.Sending
	if err := s.c.Provision.WithAccount(ctx, r.Msg.Account, func(ctx context.Context, id mailstore.AccountID) (err error) {
		_, st, err = s.c.Provision.OpenSending(ctx, id)
		return err
	}); err != nil {
		return nil, apiError(err)
	}
	return connect.NewResponse(&adminpb.Sending{
		DelaySeconds: uint32(st.Delay / time.Second), Frozen: holdReasons[st.Frozen], QueuedEntries: uint32(st.Entries), QueuedBytes: st.Bytes,
		Recipients: uint32(st.Recipients), NewRecipients: uint32(st.New), UnknownRecipients: uint32(st.Refused), ForwardingStopped: st.ForwardingOff,
		IndirectRecipients: uint32(st.Indirect), LimitReached: st.Exceeded.String(),
	}), nil
}

// SetSending delays, freezes or resumes an account's mail to the outside.
func (s *Server) SetSending(ctx context.Context, r *connect.Request[adminpb.SetSendingRequest]) (*connect.Response[adminpb.Sending], error) {
	var delay *time.Duration
	if r.Msg.DelaySeconds != nil {
		if delay = new(time.Duration(*r.Msg.DelaySeconds) * time.Second); *delay > commit.MaxSendDelay {
			return nil, invalidError("the delay must not exceed %v", commit.MaxSendDelay)
		}
	}
	var frozen *bool
	if r.Msg.Freeze && r.Msg.Resume {
		return nil, invalidError("freeze and resume exclude each other")
	} else if r.Msg.Freeze || r.Msg.Resume {
		frozen = &r.Msg.Freeze
	}
	if err := s.c.Provision.WithAccount(ctx, r.Msg.Account, func(ctx context.Context, id mailstore.AccountID) error {
		return s.c.Commit.SetSending(ctx, id, delay, frozen)
	}); err != nil {
		return nil, apiError(err)
	}
	return s.ShowSending(ctx, connect.NewRequest(&adminpb.ShowSendingRequest{Account: r.Msg.Account}))
}
