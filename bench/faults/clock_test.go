//go:build e2e

package faults

import (
	"context"
	"fmt"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// TestClocks: a leader whose clock is wrong by a day, either way, hands over;
// a clock that runs twice as fast is as good as right until it is far; wrong
// clocks of others do no harm. Mail flows at every node all the time, and
// nothing is lost or doubled.
func TestClocks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	bin, err := lab.Build(ctx, t.TempDir(), "faults")
	testkit.NoError(t, err)
	c, err := lab.StartDemo(ctx, bin, t.TempDir(), 3)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range c.Nodes {
				t.Logf("--- %s\n%s", n.Name, n.Log(30))
			}
		}
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	h := NewHistory()
	group, err := c.AccountGroup(ctx, c.Nodes[0], c.Account.Address)
	testkit.NoError(t, err)
	deliver := func(when string) {
		t.Helper()
		within, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		for _, n := range c.Nodes {
			var last error
			err := c.Wait(within, func() (bool, error) {
				id, raw := h.New("INBOX", 1000)
				o, err := Deliver(n.SMTP, c.Account.Address, raw)
				h.Done(id, o)
				last = err
				return o == Answered, nil
			})
			if err != nil {
				t.Fatalf("%s: %s: %v: %v", when, n.Name, err, last)
			}
		}
	}
	leader := func() *lab.Node {
		t.Helper()
		var l *lab.Node
		testkit.NoError(t, c.Wait(ctx, func() (bool, error) {
			var err error
			l, err = c.Leader(ctx, c.Nodes[0], group)
			return err == nil, nil
		}))
		return l
	}
	set := func(n *lab.Node, offset time.Duration, drift float64) {
		t.Helper()
		testkit.NoError(t, n.SetClock(offset, drift))
	}

	deliver("at first")
	for _, offset := range []time.Duration{26 * time.Hour, -26 * time.Hour} {
		n := leader()
		set(n, offset, 0)
		within, cancel := context.WithTimeout(ctx, 30*time.Second)
		err := c.Wait(within, func() (bool, error) { return leader() != n, nil })
		cancel()
		if err != nil {
			t.Fatalf("%s is %s off and goes on leading", n.Name, offset)
		}
		deliver(fmt.Sprintf("%s is %s off", n.Name, offset))
		set(n, 0, 0)
		deliver("all are right again")
	}
	set(leader(), 0, 1)
	deliver("the leader's clock is fast")
	set(leader(), 0, 0)
	for _, n := range c.Nodes {
		if n != leader() {
			set(n, 26*time.Hour, 0)
			deliver(n.Name + " does not lead and is off")
			break
		}
	}
	for _, n := range c.Nodes {
		set(n, 0, 0)
	}
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 3))
	for _, n := range c.Nodes {
		if err := VerifyAt(ctx, c, n, h, []string{"INBOX"}); err != nil {
			t.Error(err)
		}
	}
	if err := c.Compare(ctx, c.Nodes[0]); err != nil {
		t.Error(err)
	}
	if err := c.Check(ctx); err != nil {
		t.Error(err)
	}
}
