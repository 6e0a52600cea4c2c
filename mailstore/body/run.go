package body

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
)

// reclaimEvery is the pause between reclaim passes, unless dead bodies must be erased
// sooner.
const reclaimEvery = time.Minute

// Run backfills, reclaims and asks members for their free space until ctx ends
// or the store is closed, which waits for it. Scrub is for the caller to call.
func (s *Store) Run(ctx context.Context) {
	done := make(chan struct{})
	started := s.spawn(func() {
		defer close(done)
		s.run(ctx)
	})
	if started {
		<-done
	}
}

func (s *Store) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(s.ctx, cancel)
	defer stop()
	var wg sync.WaitGroup
	wg.Go(func() { s.fillLoop(ctx) })
	wg.Go(func() { s.runPeriodically(ctx, s.reclaimPause, s.deadlineKick, s.reclaimAll) })
	wg.Go(func() { s.runPeriodically(ctx, func() time.Duration { return reportEvery }, nil, s.askReports) })
	wg.Wait()
}

// reclaimPause returns the pause between two passes of Reclaim.
func (s *Store) reclaimPause() time.Duration {
	return min(reclaimEvery, max(s.erasureDelay()/16, time.Second))
}

// runPeriodically calls f until ctx ends. It asks for the period again after a signal on changed.
func (s *Store) runPeriodically(
	ctx context.Context, every func() time.Duration, changed <-chan struct{}, f func(context.Context),
) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-cluster.Tick(every()):
			f(ctx)
		}
	}
}

// SetDeadlines replaces Options.EraseAfter and Options.OrphanAfter.
func (s *Store) SetDeadlines(eraseAfter, orphanAfter time.Duration) {
	s.orphanAfter.Store(int64(orphanAfter))
	if s.eraseAfter.Swap(int64(eraseAfter)) != int64(eraseAfter) {
		select {
		case s.deadlineKick <- struct{}{}:
		default:
		}
	}
}

func (s *Store) erasureDelay() time.Duration { return time.Duration(s.eraseAfter.Load()) }
func (s *Store) orphanDelay() time.Duration  { return time.Duration(s.orphanAfter.Load()) }

func (s *Store) reclaimAll(ctx context.Context) {
	for _, g := range s.sortedGroups() {
		done, err := s.Reclaim(ctx, g.id)
		if err != nil && ctx.Err() == nil {
			s.log.Warn("reclaim stopped", "group", g.id, "err", err)
		}
		if done.Segments > 0 || done.Erased > 0 {
			s.log.Info("reclaimed",
				"group", g.id, "bodies", done.Freed, "segments", done.Segments, "erased_in_place", done.Erased, "bytes", done.Bytes)
		}
	}
}

// askReports requests disk reports from members that have not sent one recently.
func (s *Store) askReports(ctx context.Context) {
	if s.opts.Peers == nil {
		return
	}
	asked := make(map[cluster.NodeID]bool)
	var wg sync.WaitGroup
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
