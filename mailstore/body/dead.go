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
	older := func(t time.Time) {
		if oldest.IsZero() || t.Before(oldest) {
			oldest = t
		}
	}
	for _, g := range s.sortedGroups() {
		g.mu.Lock()
		var segs []*segment
		for _, seg := range g.segs {
			segs = append(segs, seg)
			if seg.deadSince != 0 {
				older(time.Unix(seg.deadSince, 0))
			}
		}
		g.mu.Unlock()
		if err := g.eachBad(func(_ string, since time.Time) error {
			older(since)
			return nil
		}); err != nil {
			return oldest, err
		}
		if !look || s.opts.Live.Applied(g.id) == 0 {
			continue
		}
		for _, seg := range segs {
			unnoted, err := g.hasUnrecordedDead(ctx, seg)
			if err != nil {
				return oldest, err
			}
			if unnoted {
				older(time.Unix(int64(seg.created), 0))
			}
		}
	}
	return oldest, nil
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
