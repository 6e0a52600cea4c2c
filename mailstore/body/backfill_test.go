package body

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
)

// Each change of the source leaves a narrow link half idle for a second or two.
func TestBackfillKeepsItsSource(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(61)
		var refs []cluster.BodyRef
		for range 3 * backfillBatch {
			data, _ := randBody(rng, 20)
			mustPut(t, n[0].Store, 1, data)
			refs = append(refs, mustPut(t, n[1].Store, 1, data))
		}
		var mu sync.Mutex
		var sources []cluster.NodeID
		net.before = func(ctx context.Context, _, to cluster.NodeID, _ cluster.Method) error {
			mu.Lock()
			sources = append(sources, to)
			mu.Unlock()
			for range 4 { // a batch has two rounds of calls, so the third batch begins in the next turn
				cluster.Sleep(ctx, backfillTurn/12)
				cluster.ReportProgress(ctx)
			}
			return ctx.Err()
		}
		n[2].state.apply(refs, nil)
		reconcile(t, n[2].Store, n[2].state)
		begun := time.Now()
		only(t, n[2].Store, 1).fetchDue(t.Context())
		if turns := slices.Compact(sources); len(turns) != 2 || !n[2].Complete(1) {
			t.Errorf("in %v, the sources were %v; complete: %v", time.Since(begun), turns, n[2].Complete(1))
		}
	})
}
