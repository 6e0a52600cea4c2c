package admin

import (
	"context"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/upkeep"
)

// Check answers with what the consistency check found.
func (s *Server) Check(ctx context.Context, r *adminpb.CheckRequest) (*adminpb.CheckResponse, error) {
	if r.Erased && (r.Bodies || r.Repair) {
		return nil, invalidError("erased cannot be combined with bodies or repair")
	}
	var report *upkeep.Report
	var err error
	if r.Erased {
		report, err = s.c.Upkeep.CheckErased(ctx)
	} else {
		report, err = s.c.Upkeep.Check(ctx, upkeep.CheckOptions{Read: r.Bodies, Repair: r.Repair})
	}
	if err != nil {
		return nil, err
	}
	return DescribeCheck(report), nil
}

// DescribeCheck returns the result of a check in the form of the admin API.
func DescribeCheck(r *upkeep.Report) *adminpb.CheckResponse {
	out := &adminpb.CheckResponse{
		Problems:        r.Problems,
		Repaired:        r.Repaired,
		Accounts:        r.Accounts,
		Mailboxes:       r.Mailboxes,
		Messages:        r.Messages,
		Bodies:          r.Bodies,
		OffloadedBodies: r.OffloadedBodies,
		MissingObjects:  r.MissingObjects,
	}
	for _, p := range r.Dead {
		out.Dead = append(out.Dead, &adminpb.DeadPart{Part: p.Part, OldestSeconds: p.OldestSeconds, LimitSeconds: p.LimitSeconds})
	}
	return out
}
