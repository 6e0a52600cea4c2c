package upkeep

import (
	"context"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/states"
)

// Check answers the admin API's questions about this node's stores.
func (r *Runner) Check(ctx context.Context, req *adminpb.CheckRequest) (*adminpb.CheckResponse, error) {
	if req.Erased {
		dead, err := r.ListDead(ctx, true)
		if err != nil {
			return nil, err
		}
		problems, err := r.States.CheckRows(ctx)
		return &adminpb.CheckResponse{Dead: dead, Problems: problems}, err
	}
	var repaired []string
	if req.Repair {
		var err error
		repaired, err = r.scrubAll(ctx)
		if err != nil {
			return nil, err
		}
		if err := r.awaitHealing(ctx); err != nil {
			return nil, err
		}
	}
	if err := r.States.CheckArrived(); err != nil {
		return nil, err
	}
	out, err := r.States.Check(ctx, &states.BodyCheck{Bodies: r.Bodies, Live: r.States, Read: req.Bodies, Wait: true})
	if err != nil {
		return nil, err
	}
	if err := r.States.CountOffloaded(r.Ring, out); err != nil {
		return nil, err
	}
	if err := r.States.CheckIndex(ctx, r.Search, r.Ring, r.Mail, req.Bodies, out); err != nil {
		return nil, err
	}
	out.Repaired = repaired
	return out, nil
}

// healPatience is how long a repair waits for bodies to come from other nodes.
const healPatience = time.Minute

// awaitHealing waits until all bodies known to be missing have been fetched. The check
// reports those that do not arrive.
func (r *Runner) awaitHealing(ctx context.Context) error {
	deadline := time.Now().Add(healPatience)
	for r.Bodies.Stats().Missing > 0 && time.Now().Before(deadline) {
		if !cluster.Sleep(ctx, 50*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}
