package body

import (
	"context"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestPushesOverlap: hundreds of small bodies reach a peer in about one round trip, also while
// earlier pushes are under way, and a farther peer delays nothing.
func TestPushesOverlap(t *testing.T) {
	const trip = 40 * time.Millisecond
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		net.before = func(_ context.Context, _, to cluster.NodeID, _ cluster.Method) error {
			<-time.After(trip * time.Duration(to[0]-1))
			return nil
		}
		rng := seeded(61)
		push := func() *Spread {
			data, ref := randBody(rng, 8<<10)
			return n[0].Distribute(t.Context(), 1, ref.ID, data, others(n[0]))
		}
		for range 2 { // without and with a measured round trip
			for range 2 * laneCalls {
				push()
				<-time.After(time.Millisecond)
			}
			start := time.Now()
			var spreads []*Spread
			for range 2 * maxItems {
				spreads = append(spreads, push())
			}
			for _, sp := range spreads {
				testkit.NoError(t, sp.Wait(t.Context(), 1))
			}
			if took := time.Since(start); took > trip*9/8 {
				t.Errorf("the pushes took %v", took)
			}
		}
	})
}
