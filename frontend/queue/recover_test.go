package queue

import (
	"context"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
)

// The attempts of a former process block their entries for an hour, unless the node ends them.
func TestRestartResumesOwnAttempts(t *testing.T) {
	w := newWorld(t)
	for _, to := range []string{"begun", "claimed", "foreign"} {
		w.sendTo(1, to+"@example.net")
	}
	for _, e := range w.entries() {
		node := cluster.NodeID{1}
		if e.To[0].Address == "foreign@example.net" {
			node[0] = 2
		}
		n, _, err := w.s.Commit.Begin(t.Context(), w.anna.Group(), e.ID, node, time.Hour)
		if testkit.NoError(t, err); e.To[0].Address != "begun@example.net" {
			testkit.NoError(t, w.s.Commit.RequestPermit(t.Context(), w.anna.Group(), e.ID, n, time.Hour))
		}
	}
	w.start(1, accepting, nil)
	testkit.WaitUntil(w, 2*time.Minute, "the two entries of node 1", func() bool { return len(w.entries()) <= 1 })
	if left := w.entries(); len(left) != 1 || left[0].To[0].Address != "foreign@example.net" || left[0].Attempts != 1 {
		t.Errorf("the attempt of the other node was disturbed: %v", left)
	}
}

// Resuming at once must not let a message crash its node forever.
func TestAbandonedAttemptsCountAsLost(t *testing.T) {
	w := newWorld(t)
	w.sendTo(1, "bo@example.net")
	e := w.entries()[0]
	for i := range 3 {
		n, _, err := w.s.Commit.Begin(t.Context(), w.anna.Group(), e.ID, cluster.NodeID{1}, time.Hour)
		if testkit.NoError(t, err); i < 2 {
			testkit.NoError(t, w.s.Commit.Abandon(t.Context(), w.anna.Group(), e.ID, n))
		}
	}
	w.start(1, accepting, func(c *Config) { c.ReplyTimeout = time.Second })
	testkit.WaitUntil(w, 2*time.Minute, "the hold", func() bool { return w.entries()[0].Hold == mailstore.HoldCrashed })
}

func TestRepeatedRestartsLeaveEntryToOthers(t *testing.T) {
	r := New(Config{Self: cluster.NodeID{1}, ReplyTimeout: 10 * time.Minute})
	it := &item{Schedule: mailstore.Schedule{Node: r.config().Self, Sending: true}}
	first := r.turnDelay(it)
	it.Lost = 1
	// The others wait one turn, and another before they take over a permit.
	if second := r.turnDelay(it); first != 0 || second <= 22*r.turnLength()/10 {
		t.Errorf("the node waits %v, then %v", first, second)
	}
}

func TestRestartWithoutMajoritySendsNothingTwice(t *testing.T) {
	w := newWorld(t)
	w.send(w.anna, 1, "anna@example.org", mailstore.Addressee{Address: "bo@example.net"}, mailstore.Addressee{Address: "full@example.net"})
	path, group := filepath.Join(t.TempDir(), "receipts"), w.s.Solo(w.anna.Group())
	var refusals atomic.Int32
	cfg := w.configure(1, func(_ byte, _ *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		o := deliver()
		o.Results[1] = smtpclient.Result{Code: "4.2.2"}
		group.Before(func(cluster.Proposal) error { refusals.Add(1); return cluster.ErrUnavailable })
		return o
	})
	cfg.Receipts = w.openReceipts(path)
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	go func() {
		testkit.WaitUntil(w, 2*time.Minute, "the lost Finish", func() bool { return refusals.Load() > 0 })
		kill()
	}()
	first := New(cfg)
	first.Run(ctx, 0)
	first.work.Wait()

	group.Before(nil)
	w.delivered = nil
	w.start(1, accepting, func(c *Config) { c.Receipts = w.openReceipts(path) })
	w.equal(w.drained(), "1 full@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "the erasure of the receipts", func() bool { return len(w.openReceipts(path).Found) == 0 })
}

// After a long outage the permit has expired, and all nodes start at once.
func TestReceiptOutlivesItsPermit(t *testing.T) {
	w := newWorld(t)
	w.sendTo(2, "bo@example.net")
	e, g := w.entries()[0], w.anna.Group()
	n, _, err := w.s.Commit.Begin(t.Context(), g, e.ID, cluster.NodeID{2}, time.Minute)
	testkit.NoError(t, err)
	testkit.NoError(t, w.s.Commit.RequestPermit(t.Context(), g, e.ID, n, time.Minute))
	w.s.Advance(2 * time.Hour)
	w.sendTo(1, "later@example.net")
	w.start(1, accepting, func(c *Config) { c.ReplyTimeout = time.Hour })
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "node 1 to look at the entry", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		it := r.items[key{g, e.ID}]
		return r.stats.results[mailstore.Delivered].Load() > 0 && (it == nil || it.checked == n)
	})
	testkit.NoError(t, New(w.configure(2, accepting)).commitReceipt(t.Context(), Receipt{Group: g, Entry: e.ID, Attempt: n, Delivered: 1}))
	w.equal(w.drained(), "1 later@example.net")
}
