//go:build e2e

package faults

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/disk"
	"altmail.se/altmail/cluster/testkit"
)

// awaitProblem waits until one node's status reports a problem of another node or, if want is
// false, stops reporting it.
func awaitProblem(t *testing.T, c *lab.Cluster, at, of *lab.Node, problem string, want bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var last []string
	err := c.Wait(ctx, func() (bool, error) {
		s, err := c.Status(ctx, at)
		if err != nil {
			return false, nil
		}
		last = s.Problems
		return want == s.HasCondition(problem, of), nil
	})
	if err != nil {
		t.Fatalf("%q of %s is shown at %s: %v wanted; it says %q", problem, of.Name, at.Name, want, last)
	}
}

// TestDegradedDisks checks that a node with read errors uses its peers' copies, that a
// full disk refuses new mail before anything else fails, that a node survives a
// completely full disk, and that the status reports each problem while it lasts.
func TestDegradedDisks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	if os.Geteuid() != 0 {
		t.Skip("disks that can be hurt need root")
	}
	bin, err := lab.Build(ctx, t.TempDir())
	testkit.NoError(t, err)
	c, err := lab.Launch{Bin: bin, Dir: t.TempDir(), Nodes: 3, Plain: true, Disks: true}.Start(ctx)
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
	boxes := []string{"INBOX"}
	deliver := func(n *lab.Node, size int) Outcome {
		t.Helper()
		id, raw := h.New("INBOX", size)
		o, err := Deliver(n.SMTP, c.Account.Address, raw)
		h.Done(id, o)
		t.Logf("delivery at %s: %v %v", n.Name, o, err)
		return o
	}
	for i := range 24 { // more than a node keeps in memory
		if o := deliver(c.Nodes[i%3], 1<<20); o != Answered {
			t.Fatal(o)
		}
	}
	whole := func() {
		t.Helper()
		for _, n := range c.Nodes {
			if err := VerifyAt(ctx, c, n, h, boxes); err != nil {
				t.Error(err)
			}
		}
	}

	bad := c.Nodes[1]
	testkit.NoError(t, bad.Disk.Set(disk.Fault{Path: "bodies/", Ops: disk.Read, Err: syscall.EIO, P: 1}))
	whole()
	awaitProblem(t, c, c.Nodes[0], bad, "disk_failing", true)
	bad.Disk.Clear()

	full := func(n *lab.Node) {
		t.Helper()
		used, err := diskUsage(n.Disk.Backing())
		testkit.NoError(t, err)
		n.Disk.SetCapacity(used + used/15)
		awaitProblem(t, c, c.Nodes[0], n, "disk_nearly_full", true)
	}
	// Nodes hear of each other's disks after a while.
	takes := func(want bool) {
		t.Helper()
		for _, n := range c.Nodes {
			if err := c.Wait(ctx, func() (bool, error) { return want == (deliver(n, 1000) == Answered), nil }); err != nil {
				t.Fatalf("%s takes mail: %v wanted", n.Name, want)
			}
		}
	}
	full(c.Nodes[2])
	takes(true) // a majority has room
	full(c.Nodes[1])
	takes(false)
	whole()
	cl, err := Dial(c.Nodes[1], c.Account)
	testkit.NoError(t, err)
	defer cl.Close()
	if _, _, err := List(cl, "INBOX"); err != nil {
		t.Fatal(err)
	}
	if err := cl.Create("made while disks are full", nil).Wait(); err != nil {
		t.Error(err)
	}
	for _, n := range c.Nodes[1:] {
		n.Disk.SetCapacity(0)
		awaitProblem(t, c, c.Nodes[0], n, "disk_nearly_full", false)
	}
	takes(true)

	// Another program takes all space: first while the node runs, then while it starts.
	bad.Disk.SetCapacity(1)
	reports := func() int { return strings.Count(bad.Log(10_000), "the disk is full") }
	if err := c.Wait(ctx, func() (bool, error) { return deliver(c.Nodes[0], 1000) == Answered, nil }); err != nil {
		t.Fatal("one full disk stops the other nodes")
	}
	testkit.NoError(t, c.Wait(ctx, func() (bool, error) {
		if ended, how := bad.Ended(); ended {
			t.Fatalf("%s has ended on a full disk: %v", bad.Name, how)
		}
		deliver(c.Nodes[0], 1000)
		return reports() > 0, nil
	}))
	awaitProblem(t, c, c.Nodes[0], bad, "disk_full", true)
	bad.Disk.SetCapacity(0)
	takes(true)
	testkit.NoError(t, bad.Kill())
	// The next process id may have more digits. A real disk has room for them in the lock
	// file's block, but the simulated one counts bytes.
	testkit.NoError(t, os.Truncate(filepath.Join(bad.DataDir, "lock"), 32))
	bad.Disk.SetCapacity(1)
	before, started := reports(), make(chan error, 1)
	go func() { started <- c.Serve(ctx, bad) }()
	testkit.NoError(t, c.Wait(ctx, func() (bool, error) { return len(started) > 0 || reports() > before, nil }))
	bad.Disk.SetCapacity(0)
	testkit.NoError(t, <-started)
	takes(true)
	whole()
	if err := c.Compare(ctx, c.Nodes[0]); err != nil {
		t.Error(err)
	}
}
