package body

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// narrowLinks lets the pieces for each node pass one at a time.
func narrowLinks(net *fakeNet, perPiece time.Duration) {
	links := map[cluster.NodeID]chan struct{}{}
	for id := range net.nodes {
		links[id] = make(chan struct{}, 1)
	}
	net.before = func(ctx context.Context, _, to cluster.NodeID, m cluster.Method) error {
		if m == cluster.MethodBodyPiece {
			links[to] <- struct{}{}
			cluster.Sleep(ctx, perPiece)
			<-links[to]
		}
		return ctx.Err()
	}
}

func pushRandom(ctx context.Context, from *node, size int) (*Spread, cluster.BodyRef) {
	data, ref := randBody(seeded(uint64(size)), size)
	return from.Distribute(ctx, 1, ref.ID, data, others(from)), ref
}

func TestLargeBodyOnANarrowLink(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		narrowLinks(net, 250*time.Millisecond)
		ctx, cancel := cluster.WithStallTimeout(t.Context(), 5*time.Second)
		defer cancel()
		large, ref := pushRandom(ctx, n[0], 128*pieceSize)
		<-time.After(5 * time.Second)
		begun := time.Now()
		smaller, _ := pushRandom(t.Context(), n[0], 6*pieceSize-1)
		if err := smaller.Wait(ctx, 2); err != nil || time.Since(begun) > 3*time.Second {
			t.Errorf("the smaller body: %v after %v", err, time.Since(begun))
		}

		n[1].Backfill(1, 1, []cluster.BodyRef{ref})
		only(t, n[1].Store, 1).fetchDue(ctx)
		gate := make(chan error)
		go func() { gate <- n[1].Ensure(ctx, 1, n[0].id, 1, []cluster.BodyRef{ref}) }()
		h, err := n[2].Fetch(t.Context(), 1, ref)
		testkit.NoError(t, errors.Join(err, <-gate, large.Wait(ctx, 2)))
		if err := readHandle(h, ref.ID); err != nil {
			t.Error(err)
		}
		pieces, pulls := net.called(cluster.MethodBodyPiece), net.called(cluster.MethodBodyFetch)
		if pieces != 2*(128+6) || pulls != 0 {
			t.Errorf("%d pieces and %d pulls", pieces, pulls)
		}
		if got := n[1].Stats().PulledBytes; got < 64*pieceSize || got > 128*pieceSize {
			t.Errorf("the node that lacked the body has counted %d bytes as progress", got)
		}
	})
}

func TestBrokenPushIsPulledAndDiscarded(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		narrowLinks(net, 100*time.Millisecond)
		data, ref := randBody(seeded(1), 2<<20)
		mustPut(t, n[2].Store, 1, data)
		n[0].Distribute(t.Context(), 1, ref.ID, data, others(n[0]))
		<-time.After(time.Second)
		n[0].peers.down.Store(true)
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Error(err)
		}
		<-time.After(callTimeout)
		synctest.Wait()
		if len(n[1].net.arriving.senders) != 0 {
			t.Error("the pieces are still in memory")
		}
	})
}

func TestPushWaitsForThePeersMemory(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *fakeNet, n []*node) {
		for i := range byte(2) {
			n[1].net.arriving.addPiece(n[0].id, piece{id: cluster.BodyID{i}, size: maxArrivingBytes / 2})
		}
		begun := time.Now()
		sp, _ := pushRandom(t.Context(), n[0], 2<<20)
		if err := sp.Wait(t.Context(), 1); err != nil || time.Since(begun) > time.Second {
			t.Errorf("the other peer: %v after %v", err, time.Since(begun))
		}
		if err := sp.Wait(t.Context(), 2); err != nil || time.Since(begun) < callTimeout {
			t.Errorf("the full peer: %v after %v", err, time.Since(begun))
		}
	})
}

func TestOnlyPushesWithoutACallerAreLimited(t *testing.T) {
	for hasLeft, want := range map[bool]int{false: 6, true: 2} {
		bubble(t, func(o *Options) { o.MaxPushBytes = 1 }, func(t *testing.T, net *fakeNet, n []*node) {
			narrowLinks(net, time.Millisecond)
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			for i := range 3 {
				pushRandom(ctx, n[0], 1<<20+i)
			}
			if hasLeft {
				leave()
			}
			<-time.After(time.Second)
			if pushed := int(n[0].stats.pushed.Load()); pushed != want {
				t.Errorf("%d pushes instead of %d", pushed, want)
			}
		})
	}
}

func TestPreviousVersionGetsWholeBodies(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *fakeNet, n []*node) {
		n[1].peers.Handle(cluster.MethodBodyPiece, func(context.Context, cluster.NodeID, []byte) ([]byte, error) {
			return nil, cluster.ErrNoMethod
		})
		sp, ref := pushRandom(t.Context(), n[0], 2<<20)
		if err := errors.Join(sp.Wait(t.Context(), 2), readBody(n[1].Store, 1, ref.ID)); err != nil {
			t.Error(err)
		}
	})
}

func TestVotersAreAskedFirst(t *testing.T) {
	tune := func(o *Options) {
		o.Voters = func(cluster.GroupID) cluster.Voters { return cluster.Voters{Others: []cluster.NodeID{{3}}} }
	}
	bubble(t, tune, func(t *testing.T, _ *fakeNet, n []*node) {
		mustPut(t, n[0].Store, 1, []byte("body"))
		if got := only(t, n[0].Store, 1).fetchSources(cluster.NodeID{}, 0); !slices.Equal(got, []cluster.NodeID{{3}, {2}}) {
			t.Error(got)
		}
	})
}
