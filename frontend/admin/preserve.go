package admin

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

var errEndWithDate = connect.NewError(connect.CodeInvalidArgument, errors.New("give either a date or end"))

// PreserveAccount begins, extends or ends the preservation of an account.
func (s *Server) PreserveAccount(ctx context.Context, r *adminpb.PreserveAccountRequest) (*adminpb.Account, error) {
	if !r.End {
		notes, err := s.c.Provision.Preservations.PreserveAccount(ctx, r.Address, r.Until, r.Reason)
		return s.describeChanged(ctx, r.Address, notes, err)
	}
	if r.Until != "" {
		return nil, errEndWithDate
	}
	// The description comes first, because a closed account may be erased right after the end.
	out, err := s.ShowAccount(ctx, &adminpb.ShowAccountRequest{Address: r.Address})
	if err != nil {
		return nil, err
	}
	if err := s.c.Provision.Preservations.EndPreservation(ctx, r.Address, r.Reason); err != nil {
		return nil, err
	}
	out.Preservation = nil
	return out, nil
}

// WithholdRecords begins, changes or ends the withholding of audit records from an account's user.
func (s *Server) WithholdRecords(ctx context.Context, r *adminpb.WithholdRecordsRequest) (*adminpb.Account, error) {
	if !r.End {
		return s.describeChanged(ctx, r.Address, nil, s.c.Provision.Preservations.WithholdRecords(ctx, r.Address, r.Since, r.Until))
	}
	if r.Since != "" || r.Until != "" {
		return nil, errEndWithDate
	}
	return s.describeChanged(ctx, r.Address, nil, s.c.Provision.Preservations.EndWithholding(ctx, r.Address))
}

// addOrders adds an account's preservation and withholding to its description, unless a token asks.
func (s *Server) addOrders(ctx context.Context, out *adminpb.Account, a *lookup.Account) error {
	orders, err := s.c.Provision.Preservations.DescribeOrders(ctx, a)
	if errors.Is(err, mailstore.ErrDamaged) { // addStanding reports that
		return nil
	}
	if err != nil {
		return err
	}
	if p := orders.Preservation; !p.Until.IsZero() {
		out.Preservation = &adminpb.Account_Preservation{
			Since:    formatMoment(p.Since),
			Until:    p.Until.Format(time.DateOnly),
			Reason:   p.Reason,
			Messages: orders.Preserved.Messages,
			Bytes:    orders.Preserved.Bytes,
		}
	}
	if w := orders.Withholding; !w.Until.IsZero() {
		out.Withholding = &adminpb.Account_Withholding{Since: formatMoment(w.Since), Until: w.Until.Format(time.DateOnly)}
	}
	if orders.Obstacle != "" {
		out.Obstacle = orders.Obstacle
		out.NextStep = ""
		out.NextStepAt = ""
	}
	return nil
}
