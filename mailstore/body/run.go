package body

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// reclaimEvery is the pause between reclaim passes, unless dead bodies must be erased
// sooner.
const reclaimEvery = time.Minute

// reclaimLimit is how long the pass over one group may take without progress. It may verify the state.
const reclaimLimit = time.Hour

// Run backfills until ctx ends or the store is closed, which waits for it. The caller also calls
// ReclaimAll, AskReports and Scrub regularly.
func (s *Store) Run(ctx context.Context) {
	ctx, end := s.beginWork(ctx)
	defer end()
	s.fillLoop(ctx)
}

// beginWork returns a context that also ends when the store is closed. Close waits for the call of end.
func (s *Store) beginWork(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		cancel()
		return ctx, cancel
	}
	s.workers.Add(1)
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
		s.workers.Done()
	}
}

// reclaimPause returns the pause between two passes of Reclaim.
func (s *Store) reclaimPause() time.Duration {
	return min(reclaimEvery, max(s.erasureDelay()/16, time.Second))
}

// Wakeups returns the channel that signals a new deadline for ReclaimAll.
func (s *Store) Wakeups() <-chan struct{} { return s.deadlineKick }

// SetDeadlines replaces Options.EraseAfter and Options.OrphanAfter.
func (s *Store) SetDeadlines(eraseAfter, orphanAfter time.Duration) {
	s.orphanAfter.Store(int64(orphanAfter))
	if s.eraseAfter.Swap(int64(eraseAfter)) != int64(eraseAfter) {
		s.deadlineKick.Send()
	}
}

func (s *Store) erasureDelay() time.Duration { return time.Duration(s.eraseAfter.Load()) }
func (s *Store) orphanDelay() time.Duration  { return time.Duration(s.orphanAfter.Load()) }

// ReclaimAll is the step that calls Reclaim for each group. Its first call only begins the pause,
// which leaves the disk to a node that is starting.
func (s *Store) ReclaimAll(ctx context.Context) (job.Result, error) {
	if !s.reclaimBegun.Swap(true) {
		return job.Result{Idle: true, Next: s.reclaimPause()}, nil
	}
	ctx, end := s.beginWork(ctx)
	defer end()
	groups := job.NewBatch(ctx, "group", reclaimLimit)
	for _, g := range s.sortedGroups() {
		groups.Do(g.id, g.reclaimOrStop)
	}
	return job.Result{Next: s.reclaimPause()}, groups.Err()
}

// reclaimOrStop makes one pass of Reclaim. A panic ends the node: the table of bodies may be locked
// or half changed, and a later pass could erase mail by it.
func (g *group) reclaimOrStop(ctx context.Context) (err error) {
	var done Reclaimed
	panicked := boundary.Contain(boundary.Job, func() { done, err = g.s.Reclaim(ctx, g.id) })
	if panicked {
		err = errors.New("a panic has interrupted the erasure of bodies")
		g.s.opts.Fatal(err)
		return err
	}
	if done.Segments > 0 || done.Erased > 0 {
		g.s.log.Info("reclaimed",
			"group", g.id, "bodies", done.Freed, "segments", done.Segments, "erased_in_place", done.Erased, "bytes", done.Bytes)
	}
	return err
}

// AskReports is the step that requests disk reports from members that have not sent one recently. A
// member that does not answer is no failure of this node.
func (s *Store) AskReports(ctx context.Context) (job.Result, error) {
	ctx, end := s.beginWork(ctx)
	defer end()
	if s.opts.Peers == nil || ctx.Err() != nil {
		return job.Result{Idle: true}, nil
	}
	asked := make(map[cluster.NodeID]bool)
	var wg boundary.Group
	for _, g := range s.sortedGroups() {
		for _, m := range s.opts.Members(g.id) {
			if asked[m] || m == s.opts.Peers.Self() || s.space.recent(m) {
				continue
			}
			asked[m] = true
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, reportEvery/2)
				defer cancel()
				if _, err := s.Have(ctx, m, g.id, nil); err != nil {
					s.log.Debug("another node did not report its free disk space", "peer", m, "err", err)
				}
			})
		}
	}
	wg.Wait()
	return job.Result{Next: reportEvery}, nil
}

func (sp *space) recent(m cluster.NodeID) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	r, ok := sp.members[m]
	return ok && time.Since(r.at) < reportEvery
}

// Scrubbed is the result of one pass of Scrub.
type Scrubbed struct {
	Bodies, Damaged int
	Bytes           int64
}

// ScrubEvery is how often the caller should scrub all groups. Only a scrub detects damage on
// disk (R6).
const ScrubEvery = 7 * 24 * time.Hour

// newPace returns a limiter that gets through the bodies of all groups in the given
// time, and allows at least floor bytes per second.
func (s *Store) newPace(floor int64, within time.Duration) *rate.Limiter {
	needed := float64(s.Stats().LiveBytes) / max(within, time.Second).Seconds()
	return rate.NewLimiter(rate.Limit(max(float64(floor), needed)), paceBurst)
}

// Scrub reads every body in the group's sealed segments and compares it with its id.
// Damaged bodies are set aside and fetched again from a member. It keeps to
// Options.ScrubRate, unless all groups would then take over half of ScrubEvery.
func (s *Store) Scrub(ctx context.Context, group cluster.GroupID) (Scrubbed, error) {
	return s.ResumeScrub(ctx, group, 0, func(uint32) {})
}

// ResumeScrub is Scrub for the segments with numbers above after. It reads them in
// ascending order, and calls finished with the number of each.
func (s *Store) ResumeScrub(
	ctx context.Context, group cluster.GroupID, after uint32, finished func(segment uint32),
) (Scrubbed, error) {
	var done Scrubbed
	g := s.findGroup(group)
	if g == nil {
		return done, nil
	}
	g.mu.Lock()
	var todo []*segment
	for _, seg := range g.segs {
		if seg.sealed != 0 && seg.seq > after {
			todo = append(todo, seg)
		}
	}
	g.mu.Unlock()
	slices.SortFunc(todo, func(a, b *segment) int { return cmp.Compare(a.seq, b.seq) })
	pace := s.newPace(s.opts.ScrubRate, ScrubEvery/2)
	for _, seg := range todo {
		err := g.scrubSegment(ctx, seg, pace, &done)
		if done.Damaged > 0 {
			// If the disk is full, reclaim saves the notes once there is space.
			if nerr := g.saveNotes(); !errors.Is(nerr, cluster.ErrNoSpace) {
				err = errors.Join(err, nerr)
			}
		}
		if err != nil {
			return done, fmt.Errorf("scrub bodies: %w", err)
		}
		finished(seg.seq)
	}
	return done, nil
}

func (g *group) scrubSegment(ctx context.Context, seg *segment, pace *rate.Limiter, done *Scrubbed) error {
	entries, err := g.listRecords(seg)
	if errors.Is(err, errSegmentGone) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		at := place{seg.seq, e.off, e.size}
		if !g.isStoredAt(e.id, at) {
			continue
		}
		err := g.verifyRecord(ctx, seg, e, pace)
		switch {
		case errors.Is(err, mailstore.ErrDamaged):
			if g.quarantineBody(cluster.BodyRef{ID: e.id, Size: e.size}, at) {
				done.Damaged++
			}
		case errors.Is(err, errSegmentGone):
			return nil // rewritten concurrently, which also verified it
		case err != nil:
			return err
		}
		done.Bodies++
		done.Bytes += int64(e.size)
		g.s.stats.scrubbed.Add(uint64(e.size) + recHeaderLen)
	}
	return nil
}
