package upkeep

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state/machine"
)

const (
	scrubFact = "scrubbed-at"
	// maxRest bounds one pause of the scrub.
	maxRest = 100 * time.Millisecond
)

// scrubWeekly rereads all data on this node's disk once a week and repairs damage.
func (r *Runner) scrubWeekly(ctx context.Context) {
	r.runEvery(ctx, scrubFact, func() time.Duration { return body.ScrubEvery }, "could not finish verifying the disk", func(ctx context.Context) error {
		begun := time.Now()
		_, err := r.scrubOnce(ctx, newThrottle(ctx))
		if err == nil {
			r.Log.Info("finished verifying the disk", "took", time.Since(begun).Round(time.Second))
		}
		return err
	})
}

// newThrottle returns a function that pauses its caller, so that it works a fifth of the
// time.
func newThrottle(ctx context.Context) func() {
	worked := time.Now()
	return func() {
		Sleep(ctx, min(4*time.Since(worked), maxRest))
		worked = time.Now()
	}
}

// scrubOnce verifies the state, log and bodies of every group and returns the damage
// found. It calls rest periodically.
func (r *Runner) scrubOnce(ctx context.Context, rest func()) (found []string, err error) {
	r.scrubbing.Lock()
	defer r.scrubbing.Unlock()
	for _, replica := range r.Node.Replicas() {
		g := replica.ID()
		done, err := r.Node.Scrub(ctx, g, rest)
		if err != nil {
			return found, fmt.Errorf("group %s: %w", g, err)
		}
		if done.Repaired {
			found = append(found, fmt.Sprintf("group %s: the state was damaged and was replaced by a copy from another node", g))
		}
		bodies, err := r.Bodies.Scrub(ctx, g)
		if err != nil {
			return found, err
		}
		if bodies.Damaged > 0 {
			found = append(found, fmt.Sprintf("group %s: %d bodies were damaged and come from other nodes", g, bodies.Damaged))
		}
	}
	return found, nil
}

// verifyLater reads a state that OpenState did not read completely. Damage ends the
// process, and the next start replaces the state. A failed read does not: the state
// would stay, and the node would end again after every start.
func (r *Runner) verifyLater(ctx context.Context) {
	if r.DB.Verified() {
		return
	}
	begun := time.Now()
	switch err := r.DB.Verify(ctx, newThrottle(ctx)); {
	case err == nil:
		r.Log.Info("verified the state", "took", time.Since(begun).Round(time.Millisecond))
	case ctx.Err() != nil:
	case machine.IsDamage(err):
		r.DB.Fail(err)
	default:
		r.Log.Error("could not finish verifying the state; check this disk", "err", err)
	}
}
