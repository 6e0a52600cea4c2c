package body

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// OldestDead returns the earliest time since which the store has held a dead body, or
// zero if it holds none. If look is set, it also checks every body against the state:
// an unreferenced body that is not recorded as dead counts as dead since its segment
// was created.
func (s *Store) OldestDead(ctx context.Context, look bool) (oldest time.Time, err error) {
	keepOldest := func(t time.Time) {
		if oldest.IsZero() || t.Before(oldest) {
			oldest = t
		}
	}
	for _, g := range s.sortedGroups() {
		if err := g.forEachDeadTime(ctx, look, keepOldest); err != nil {
			return oldest, err
		}
	}
	return oldest, nil
}

// forEachDeadTime calls fn with the times since which the group's files have held dead bodies. look
// is that of OldestDead. fn may be called with the lock.
func (g *group) forEachDeadTime(ctx context.Context, look bool, fn func(since time.Time)) error {
	g.mu.Lock()
	var segs []*segment
	for _, seg := range g.segs {
		segs = append(segs, seg)
		if seg.deadSince != 0 {
			fn(time.Unix(seg.deadSince, 0))
		}
	}
	g.mu.Unlock()

	err := g.eachBad(func(_ string, since time.Time) error {
		fn(since)
		return nil
	})
	if err != nil {
		return err
	}

	if !look || g.s.opts.Live.Applied(g.id) == 0 {
		return nil
	}
	for _, seg := range segs {
		unrecorded, err := g.hasUnrecordedDead(ctx, seg)
		if err != nil {
			return err
		}
		if unrecorded {
			fn(time.Unix(int64(seg.created), 0))
		}
	}
	return nil
}

// hasUnrecordedDead reports whether a segment holds an unreferenced body that is not recorded as
// dead.
func (g *group) hasUnrecordedDead(ctx context.Context, seg *segment) (bool, error) {
	entries, err := g.listRecords(seg)
	if errors.Is(err, errSegmentGone) {
		return false, nil // reclaim already rewrote the segment and kept only live bodies
	}
	if err != nil {
		return false, fmt.Errorf("find unreferenced bodies: %w", err)
	}
	for _, e := range entries {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		g.mu.Lock()
		p, here := g.tab.get(keyOf(e.id))
		_, hinted := g.dead[e.id]
		known := !here || p != (place{seg.seq, e.off, e.size}) || hinted || g.pins[e.id] > 0
		g.mu.Unlock()
		if known {
			continue
		}
		ref, err := g.s.opts.Live.Referenced(g.id, e.id)
		if err != nil {
			return false, fmt.Errorf("asking the state: %w", err)
		}
		if !ref {
			return true, nil
		}
	}
	return false, nil
}
