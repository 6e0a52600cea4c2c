package body

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// prepareBackfill gives the last node a state whose bodies only the first has.
func prepareBackfill(t *testing.T, n []*node, count, size, queue int) {
	t.Helper()
	rng := seeded(56)
	var refs []cluster.BodyRef
	for range count {
		data, _ := randBody(rng, size)
		refs = append(refs, mustPut(t, n[0].Store, 1, data))
	}
	n[2].state.apply(refs, nil)
	g, err := n[2].ensureGroup(1)
	testkit.NoError(t, err)
	g.back.limit = queue
	reconcile(t, n[2].Store, n[2].state)
}

func TestMissingBytesBeyondTheQueue(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *fakeNet, n []*node) {
		prepareBackfill(t, n, 800, 50, 200)
		if got := n[2].EstimateMissing(); got < 34_000 || got > 46_000 {
			t.Errorf("40,000 bytes are estimated as %d", got)
		}
	})
}

// At 1 Mbit/s, a bundle of maxRange would never arrive within callTimeout.
func TestProgressOnNarrowLink(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *fakeNet, n []*node) {
		serve := n[0].peers.handlers[cluster.MethodBodyFetch]
		n[0].peers.Handle(cluster.MethodBodyFetch, func(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
			resp, err := serve(ctx, from, req)
			<-time.After(time.Duration(len(resp)) * 8 * time.Microsecond)
			return resp, errors.Join(err, ctx.Err())
		})
		prepareBackfill(t, n, 100, 50_000, maxMissing)
		left := n[2].EstimateMissing()
		if left != 5_000_000 {
			t.Fatalf("%d bytes are missing", left)
		}
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		wg.Go(func() { n[2].Run(ctx) })
		for left > 0 {
			<-time.After(10 * time.Second)
			before := left
			left = n[2].EstimateMissing()
			if left >= before {
				t.Fatalf("no progress at %d bytes", left)
			}
		}
	})
}
