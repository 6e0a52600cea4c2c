package upkeep

import (
	"context"
	"time"

	"altmail.se/altmail/cluster"
)

// CheckErased reports how long deleted data has been on this node's disk, and checks the rows.
func (r *Runner) CheckErased(ctx context.Context) (*Report, error) {
	dead, err := r.ListDead(ctx, true)
	if err != nil {
		return nil, err
	}
	problems, err := checkRows(ctx, r.States)
	return &Report{Dead: dead, Problems: problems}, err
}

// CheckOptions choose the slow parts of Runner.Check.
type CheckOptions struct {
	Read   bool // read every body and the whole search index
	Repair bool // first scrub all groups, and wait for the repairs
}

// Check checks this node's stores against each other.
func (r *Runner) Check(ctx context.Context, o CheckOptions) (*Report, error) {
	var repaired []string
	if o.Repair {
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
	out, err := CheckStates(ctx, r.States, &BodyCheck{Bodies: r.Bodies, Live: r.States, Read: o.Read, Wait: true})
	if err != nil {
		return nil, err
	}
	if err := CountOffloaded(r.States, r.Ring, out); err != nil {
		return nil, err
	}
	if err := CheckIndex(ctx, r.States, r.Search, r.Ring, r.Mail, o.Read, out); err != nil {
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
