package admin

import (
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/provision"
)

// ListErasures returns the accounts that are closed, unpaid or preserved.
func (s *Server) ListErasures(ctx context.Context, _ *adminpb.ErasuresRequest) (*adminpb.Erasures, error) {
	pending, pause, err := s.c.Provision.Closures.ListPending(ctx)
	out := &adminpb.Erasures{Paused: pause}
	for _, p := range pending {
		out.Accounts = append(out.Accounts, &adminpb.Erasures_Pending{
			Address:        p.Address,
			PaidUntil:      formatOptionalTime(p.PaidUntil, time.DateOnly),
			Step:           p.Step,
			ClosedBy:       p.ClosedBy,
			NextStep:       p.NextStep,
			NextStepAt:     formatMoment(p.NextStepAt),
			Obstacle:       p.Obstacle,
			PreservedUntil: formatOptionalTime(p.PreservedUntil, time.DateOnly),
		})
	}
	return out, err
}

// PauseErasure stops all automatic steps of non-payment and all automatic erasure.
func (s *Server) PauseErasure(ctx context.Context, r *adminpb.ErasuresRequest) (*adminpb.Erasures, error) {
	err := s.c.Provision.Closures.PauseErasure(ctx)
	if err != nil {
		return nil, err
	}
	return s.ListErasures(ctx, r)
}

// ResumeErasure ends a pause of erasure.
func (s *Server) ResumeErasure(ctx context.Context, r *adminpb.ErasuresRequest) (*adminpb.Erasures, error) {
	err := s.c.Provision.Closures.ResumeErasure(ctx)
	if err != nil {
		return nil, err
	}
	return s.ListErasures(ctx, r)
}

// refuseDuringPause refuses a token's request to restrict, close or erase an account while erasure
// is paused, because the operator may have paused it to stop that billing system. No automatic step
// may destroy mail during a pause (H25). The error is temporary.
func (s *Server) refuseDuringPause(ctx context.Context, msg proto.Message) error {
	_, closes := msg.(*adminpb.CloseAccountRequest)
	_, suspends := msg.(*adminpb.SuspendAccountRequest)
	terms, _ := msg.(*adminpb.SetTermsRequest)
	setsStep := terms.GetStep() != "" && terms.GetStep() != provision.None
	if !closes && !suspends && !setsStep {
		return nil
	}
	err := s.c.Lookup.SyncDirectory(ctx)
	if err != nil {
		return apiError(err)
	}
	pause, err := s.c.Lookup.ReadErasurePause()
	if err != nil {
		return apiError(err)
	}
	if pause == "" {
		return nil
	}
	return connect.NewError(connect.CodeUnavailable, fmt.Errorf(
		"%s, so no token can restrict, close or erase an account; repeat the call later",
		provision.DescribePause(pause)))
}

// isRevocation reports whether a request only takes access away, in a call that can also give it.
func isRevocation(msg proto.Message) bool {
	switch r := msg.(type) {
	case *adminpb.ResetAccountRequest:
		return r.Stolen
	case *adminpb.Senders:
		return len(r.Accounts) == 0
	}
	return false
}

// refuseClosedAccounts refuses changes of a closed account, which would succeed while its erasure
// goes on (H26). Streams that store mail need no check here, because the write API refuses them.
func (s *Server) refuseClosedAccounts() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			rule := rules[req.Spec().Procedure]
			msg := req.Any().(proto.Message)
			if rule.verb == "" || rule.allowedWhenClosed || isRevocation(msg) {
				return next(ctx, req)
			}
			err := s.c.Provision.Closures.RefuseIfClosed(ctx, findNamedAccount(msg))
			if err != nil {
				return nil, apiError(err)
			}
			return next(ctx, req)
		}
	}
}
