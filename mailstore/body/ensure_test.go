package body

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestEnsureWokenByPush: the entry comes first, its body a little later.
func TestEnsureWokenByPush(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		data, ref := randBody(seeded(21), 5000)
		begun := time.Now()
		done := make(chan error, 1)
		go func() { done <- ensure(n[1], n[0].id, 1, ref) }()
		synctest.Wait()
		time.Sleep(10 * time.Millisecond)
		n[0].Distribute(t.Context(), 1, ref.ID, data, []cluster.NodeID{n[1].id})
		testkit.NoError(t, <-done)
		if d := time.Since(begun); d != 10*time.Millisecond {
			t.Errorf("woken after %v", d)
		}
		if c := net.called(cluster.MethodBodyFetch); c != 0 {
			t.Errorf("%d fetches", c)
		}
	})
}

func TestEnsurePulls(t *testing.T) {
	for _, size := range []int{0, 10, 300 << 10, maxRange, maxRange + 1, 9 << 20} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
				data, ref := randBody(seeded(22), size)
				testkit.NoError(t, n[2].Put(t.Context(), 1, ref.ID, data))
				// The sender of the entry does not have it; another does.
				testkit.NoError(t, ensure(n[1], n[0].id, 1, ref))
				if err := readBody(n[1].Store, 1, ref.ID); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// TestEnsureManyAtOnce pulls many small bodies in few calls, with several
// entries waiting for the same ones.
func TestEnsureManyAtOnce(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(23)
		var refs []cluster.BodyRef
		for range 300 {
			data, _ := randBody(rng, 1000+rng.IntN(40<<10))
			refs = append(refs, mustPut(t, n[0].Store, 1, data))
		}
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				if err := ensure(n[1], n[0].id, uint64(i), refs[i*20:]...); err != nil {
					t.Errorf("Ensure: %v", err)
				}
			})
		}
		wg.Wait()
		// They go on when the bodies are in the journal; the pulls end a little
		// later.
		time.Sleep(time.Second)
		synctest.Wait()
		if c := net.called(cluster.MethodBodyFetch); c > 12 {
			t.Errorf("%d fetches for %d bodies", c, len(refs))
		}
		if p := n[1].Stats().Pulled; p != uint64(len(refs)) {
			t.Errorf("%d bodies pulled, want %d", p, len(refs))
		}
	})
}

// TestEnsureNotHere: nobody has the body, and nobody can prove it gone.
func TestEnsureNotHere(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		data, ref := randBody(seeded(24), 100)
		begun := time.Now()
		err := ensure(n[1], n[0].id, 1, ref)
		if !errors.Is(err, cluster.ErrNotHere) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Ensure: %v", err)
		}
		if d := time.Since(begun); d != 5*time.Second {
			t.Errorf("after %v", d)
		}
		g := only(t, n[1].Store, 1)
		waitBubble(t, "the pull to end", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return len(g.pulling) == 0 && len(g.waiters) == 0
		})
		// It turns up later, at a node that was down.
		n[2].peers.down.Store(true)
		testkit.NoError(t, n[2].Put(t.Context(), 1, ref.ID, data))
		go func() {
			time.Sleep(time.Second)
			n[2].peers.down.Store(false)
		}()
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
	})
}

// waitBubble waits for cond on the bubble's clock, for at most a minute of it.
func waitBubble(t *testing.T, what string, cond func() bool) {
	t.Helper()
	testkit.WaitUntil(t, time.Minute, what, func() bool {
		synctest.Wait()
		return cond()
	})
}

// TestEnsureGone checks that only a durable state proves a body gone (R8). A body that nothing
// refers to is proven gone by a node whose durable state is at least as new as the entry, for
// whatever reason, and by no other.
func TestEnsureGone(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(25), 100)
		n[0].state.apply(nil, nil) // 1: names the body; refused at Apply
		n[0].state.apply(nil, nil) // 2
		if err := ensure(n[1], n[0].id, 1, ref); err == nil {
			t.Error("believed a node whose state is not durable")
		}
		n[0].state.syncTo(1)
		if err := ensure(n[1], n[0].id, 2, ref); err == nil {
			t.Error("believed a node whose durable state is older than the entry")
		}
		// Seen at 2 and durable at 2: proof for entries up to 2.
		go func() {
			time.Sleep(time.Second)
			n[0].state.sync()
		}()
		begun := time.Now()
		if err := ensure(n[1], n[0].id, 2, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
		if d := time.Since(begun); d < time.Second || d > 2*time.Second {
			t.Errorf("proven after %v", d)
		}
		testkit.NoError(t, n[1].Reconcile(t.Context(), 1, n[1].state.live))
		if n[1].Complete(1) {
			t.Error("complete before the death was applied here")
		}
		n[1].state.apply(nil, nil)
		n[1].state.apply(nil, nil)
		if !n[1].Complete(1) {
			t.Error("not complete after it")
		}
		if err := ensure(n[1], n[0].id, 3, ref); err == nil {
			t.Error("the proof was taken for a later entry")
		}
		// A node that refers to it never says gone.
		_, other := randBody(seeded(26), 100)
		n[0].state.apply([]cluster.BodyRef{other}, nil)
		n[0].state.sync()
		n[2].state.apply([]cluster.BodyRef{other}, nil)
		n[2].state.sync()
		if err := ensure(n[1], n[0].id, 1, other); err == nil {
			t.Error("a referenced body was proven gone")
		}
	})
}

// TestGoneOnlyFromDurableState: the visible state no longer references the body, but
// the durable state does.
func TestGoneOnlyFromDurableState(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(39), 100)
		n[0].state.apply([]cluster.BodyRef{ref}, nil)
		n[0].state.sync()
		n[0].state.apply(nil, []cluster.BodyRef{ref})
		if err := ensure(n[1], n[0].id, 1, ref); err == nil {
			t.Error("proven gone by a state that a power loss takes back")
		}
		n[0].state.sync()
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
	})
}

// TestGoneOnABusyNode: a body is proven gone even if the applied index is always ahead
// of the durable one.
func TestGoneOnABusyNode(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		_, ref := randBody(seeded(27), 100)
		stop := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			for i := 0; ; i++ {
				n[0].state.apply(nil, nil)
				if i%100 == 99 {
					n[0].state.sync()
					n[0].state.apply(nil, nil)
				}
				select {
				case <-stop:
					return
				case <-time.After(5 * time.Millisecond):
				}
			}
		})
		time.Sleep(time.Second)
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
		close(stop)
		wg.Wait()
	})
}

// TestPullOutlivesEnsure: a body that takes longer than one RPC's patience
// arrives all the same.
func TestPullOutlivesEnsure(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		net.before = func(ctx context.Context, _, _ cluster.NodeID, m cluster.Method) error {
			if m == cluster.MethodBodyFetch {
				time.Sleep(3 * time.Second)
			}
			return nil
		}
		data, ref := randBody(seeded(28), 3*maxRange)
		testkit.NoError(t, n[0].Put(t.Context(), 1, ref.ID, data))
		if err := ensure(n[1], n[0].id, 1, ref); err == nil {
			t.Fatal("three calls of 3 s ended in 5 s")
		}
		if err := ensure(n[1], n[0].id, 1, ref); err != nil {
			t.Errorf("Ensure: %v", err)
		}
		if c := net.called(cluster.MethodBodyFetch); c != 3 {
			t.Errorf("%d fetches, want 3", c)
		}
	})
}

func TestSickMemberIsAskedLast(t *testing.T) {
	var sick cluster.NodeID
	tune := func(o *Options) { o.IsSick = func(id cluster.NodeID) bool { return id == sick } }
	bubble(t, tune, func(t *testing.T, _ *fakeNet, n []*node) {
		g, err := n[0].ensureGroup(1)
		testkit.NoError(t, err)
		for _, sick = range others(n[0]) {
			if got := g.fetchSources(sick, 0); len(got) != 2 || got[1] != sick {
				t.Errorf("the order is %v, and %s is sick", got, sick)
			}
		}
	})
}
