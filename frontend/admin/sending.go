package admin

import (
	"context"
	"time"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// ShowSending shows how an account sends mail to the outside.
func (s *Server) ShowSending(ctx context.Context, r *adminpb.ShowSendingRequest) (*adminpb.Sending, error) {
	var st lookup.Sending
	err := s.c.Provision.Directory.WithAccount(ctx, r.Account, func(ctx context.Context, id mailstore.AccountID) (err error) {
		_, st, err = s.c.Provision.Directory.OpenSending(ctx, id)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &adminpb.Sending{
		DelaySeconds:       uint32(st.Delay / time.Second),
		Frozen:             holdReasons[st.Frozen],
		QueuedEntries:      uint32(st.Entries),
		QueuedBytes:        st.Bytes,
		Recipients:         uint32(st.Recipients),
		NewRecipients:      uint32(st.New),
		UnknownRecipients:  uint32(st.Refused),
		ForwardingStopped:  st.ForwardingOff,
		IndirectRecipients: uint32(st.Indirect),
		LimitReached:       st.Exceeded.String(),
	}, nil
}

// SetSending delays, freezes or resumes an account's mail to the outside.
func (s *Server) SetSending(ctx context.Context, r *adminpb.SetSendingRequest) (*adminpb.Sending, error) {
	var delay *time.Duration
	if r.DelaySeconds != nil {
		delay = new(time.Duration(*r.DelaySeconds) * time.Second)
		if *delay > commit.MaxSendDelay {
			return nil, invalidError("the delay must not exceed %v", commit.MaxSendDelay)
		}
	}
	var frozen *bool
	if r.Freeze && r.Resume {
		return nil, invalidError("freeze and resume exclude each other")
	}
	if r.Freeze || r.Resume {
		frozen = &r.Freeze
	}
	err := s.c.Provision.Directory.WithAccount(ctx, r.Account, func(ctx context.Context, id mailstore.AccountID) error {
		return s.c.Commit.SetSending(ctx, id, delay, frozen)
	})
	if err != nil {
		return nil, err
	}
	return s.ShowSending(ctx, &adminpb.ShowSendingRequest{Account: r.Account})
}
