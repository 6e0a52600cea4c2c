package upkeep

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state/machine"
)

const (
	scrubFact = "scrubbed-at"
	// positionFact holds the group of an unfinished scrub and its last verified segment, in four
	// bytes each, big-endian. A crash loses savePositionEvery of the work.
	positionFact      = "scrubbed-to"
	savePositionEvery = 10 * time.Minute
	// maxRest bounds one pause of the scrub.
	maxRest = 100 * time.Millisecond
	// groupLimit is how long the scrub of one group may take without progress. It may wait for
	// a new copy of the state.
	groupLimit = 6 * time.Hour
)

// ScheduleScrub returns the step that rereads all data on this node's disk once a week and repairs damage.
func (r *Runner) ScheduleScrub() job.Step {
	weekly := func() time.Duration { return body.ScrubEvery }
	return r.scheduleTask(scrubFact, weekly, r.scrubSlowly)
}

// scrubSlowly completes one scrub, with pauses for the other work.
func (r *Runner) scrubSlowly(ctx context.Context) error {
	begun := time.Now()
	err := r.resumeScrub(ctx, r.listGroups(), func(ctx context.Context, g cluster.GroupID, after uint32, finished func(uint32)) error {
		_, err := r.scrubGroup(ctx, g, newThrottle(ctx), after, finished)
		return err
	})
	if err != nil {
		return err
	}
	r.Log.Info("finished verifying the disk", "took", time.Since(begun).Round(time.Second))
	return nil
}

// newThrottle returns a function that pauses its caller, so that it works a fifth of the
// time.
func newThrottle(ctx context.Context) func() {
	worked := time.Now()
	return func() {
		job.ReportProgress(ctx)
		cluster.Sleep(ctx, min(4*time.Since(worked), maxRest))
		worked = time.Now()
	}
}

// resumeScrub calls scrub for the ascending groups, from the position at which the last run
// was interrupted. A group that fails does not keep the others from being verified.
func (r *Runner) resumeScrub(ctx context.Context, groups []cluster.GroupID, scrub func(ctx context.Context, g cluster.GroupID, after uint32, finished func(segment uint32)) error) error {
	at := r.loadScrubPosition()
	batch := job.NewBatch(ctx, "group", groupLimit)
	for _, g := range groups {
		if g < at.group {
			continue
		}
		if g > at.group {
			at.advance(g, 0)
		}
		var err error
		isVerified := batch.Do(g, func(ctx context.Context) error {
			err = scrub(ctx, g, at.segment, func(finished uint32) { at.advance(g, finished) })
			return err
		})
		stopping := ctx.Err() != nil || errors.Is(err, cluster.ErrStopped)
		if !isVerified && stopping {
			at.save()
			return batch.Err()
		}
	}
	return errors.Join(batch.Err(), r.Ring.Put(positionFact, nil))
}

// scrubPosition is how far a scrub has come: its group, and the last verified segment of that.
type scrubPosition struct {
	runner  *Runner
	group   cluster.GroupID
	segment uint32
	saved   time.Time
}

func (r *Runner) loadScrubPosition() *scrubPosition {
	p := &scrubPosition{runner: r, saved: time.Now()}
	if b, ok := r.Ring.Get(positionFact); ok && len(b) == 8 {
		p.group = cluster.GroupID(binary.BigEndian.Uint32(b))
		p.segment = binary.BigEndian.Uint32(b[4:])
	}
	return p
}

// advance moves the position, and saves it if that is due.
func (p *scrubPosition) advance(g cluster.GroupID, segment uint32) {
	p.group, p.segment = g, segment
	if time.Since(p.saved) >= savePositionEvery {
		p.save()
	}
}

func (p *scrubPosition) save() {
	p.saved = time.Now()
	b := binary.BigEndian.AppendUint32(nil, uint32(p.group))
	b = binary.BigEndian.AppendUint32(b, p.segment)
	if err := p.runner.Ring.Put(positionFact, b); err != nil {
		p.runner.Log.Warn("could not save how much of the disk is verified", "err", err)
	}
}

func (r *Runner) listGroups() (groups []cluster.GroupID) {
	for _, replica := range r.Node.Replicas() {
		groups = append(groups, replica.ID())
	}
	return groups
}

// scrubAll verifies every group from its beginning and returns the damage found.
func (r *Runner) scrubAll(ctx context.Context) (found []string, err error) {
	for _, g := range r.listGroups() {
		more, err := r.scrubGroup(ctx, g, func() {}, 0, func(uint32) {})
		found = append(found, more...)
		if err != nil {
			return found, err
		}
	}
	return found, nil
}

// scrubGroup verifies the state, log and bodies of a group and returns the damage found. It
// calls rest periodically. If after is not 0, only the segments above it are left to verify.
func (r *Runner) scrubGroup(ctx context.Context, g cluster.GroupID, rest func(), after uint32, finished func(segment uint32)) (found []string, err error) {
	if after == 0 {
		isRepaired, err := r.scrubState(ctx, g, rest)
		if err != nil {
			return nil, fmt.Errorf("group %s: %w", g, err)
		}
		if isRepaired {
			found = append(found, fmt.Sprintf("group %s: the state was damaged and was replaced by a copy from another node", g))
		}
	}
	bodies, err := r.Bodies.ResumeScrub(ctx, g, after, finished)
	if bodies.Damaged > 0 {
		found = append(found, fmt.Sprintf("group %s: %d bodies were damaged and come from other nodes", g, bodies.Damaged))
	}
	return found, err
}

// scrubState verifies the state and the log of a group.
func (r *Runner) scrubState(ctx context.Context, g cluster.GroupID, rest func()) (isRepaired bool, err error) {
	r.scrubbing.Lock()
	defer r.scrubbing.Unlock()
	done, err := r.Node.Scrub(ctx, g, rest)
	return done.Repaired, err
}

// VerifyState reads a state that OpenState did not read completely. Damage ends the
// process, and the next start replaces the state. A failed read does not: the state
// would stay, and the node would end again after every start.
func (r *Runner) VerifyState(ctx context.Context) error {
	if r.DB.Verified() {
		return nil
	}
	begun := time.Now()
	err := r.DB.Verify(ctx, newThrottle(ctx))
	switch {
	case err == nil:
		r.Log.Info("verified the state", "took", time.Since(begun).Round(time.Millisecond))
	case ctx.Err() != nil: // the node stops
	case machine.IsDamage(err):
		r.DB.Fail(err)
	}
	return err
}
