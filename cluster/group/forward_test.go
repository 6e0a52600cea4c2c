package group

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	port "altmail.se/altmail/cluster/transport"
)

// TestForwardNotSent: after an unsent forward, a refusal of the next attempt is final.
// After a forward that may have arrived, the call keeps retrying.
func TestForwardNotSent(t *testing.T) {
	for _, c := range []struct {
		first, want error
	}{
		{port.ErrNotSent, cluster.ErrNoSpace},
		{port.ErrNoMethod, cluster.ErrNoSpace},
		{port.ErrUnknown, cluster.ErrUnavailable},
	} {
		t.Run(c.first.Error(), func(t *testing.T) {
			w := newWorld(t, 3, fastTuning())
			var fail atomic.Bool
			for _, n := range w.nodes {
				n.test.onForward = func() error {
					if fail.CompareAndSwap(true, false) {
						return fmt.Errorf("first: %w", c.first)
					}
					return nil
				}
			}
			w.start()
			w.same()
			l := w.leader()
			for _, n := range w.nodes {
				n.gate.Put(body(1).ID)
				n.gate.SetFull(true)
			}
			w.eventually("the reports", func() bool { return !l.g.health.hasSpace(l.g) })
			fail.Store(true)
			_, err := w.followers()[0].proposeOp(time.Second, withBodies(body(1)))
			if !errors.Is(err, c.want) || c.want == cluster.ErrUnavailable && errors.Is(err, cluster.ErrNoSpace) {
				t.Fatalf("%v, not %v", err, c.want)
			}
			if fail.Load() {
				t.Fatal("nothing was forwarded: the test shows nothing")
			}
		})
	}
}

// TestForwardPending: a pending proposal may take effect although the leader becomes
// unreachable, so a refusal of the next attempt is not final.
func TestForwardPending(t *testing.T) {
	testkit.MarkSlow(t)
	w := newWorld(t, 3, fastTuning())
	var mine atomic.Bool
	var asked, happened atomic.Int32
	for _, n := range w.nodes {
		n.test.onForward = func() error {
			if !mine.Load() || asked.Add(1) != 2 {
				return nil
			}
			l := w.leader()
			before := l.g.appliedIndex()
			for _, n := range w.nodes {
				n.gate.Put(body(1).ID) // what the leader waits for
			}
			w.eventually("the change", func() bool { return l.g.appliedIndex() > before })
			happened.Add(1)
			l.g.inflight.mu.Lock()
			clear(l.g.inflight.kept) // as if the follower were away for longer
			l.g.inflight.mu.Unlock()
			for _, n := range w.nodes {
				n.gate.SetFull(true)
			}
			w.eventually("the reports", func() bool { return !l.g.health.hasSpace(l.g) })
			return port.ErrNotSent
		}
	}
	w.start()
	w.same()
	f := w.followers()[0]
	mine.Store(true)
	_, err := f.proposeOp(2*time.Second, withBodies(body(1)))
	if happened.Load() != 1 {
		t.Fatalf("it did not happen: the test shows nothing: %v", err)
	}
	if !errors.Is(err, cluster.ErrUnavailable) || errors.Is(err, cluster.ErrNoSpace) {
		t.Fatalf("it happened, and the answer is: %v", err)
	}
}
