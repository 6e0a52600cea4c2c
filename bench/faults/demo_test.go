//go:build e2e

package faults

import (
	"context"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// TestDemoCheck plays the demo's own story, and shows that the demo takes its
// nodes with it, also one that was killed and started again by hand.
func TestDemoCheck(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, binary(t), "demo", "--check").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "all checks passed") {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("\n%s", out)

	c, err := lab.StartDemo(ctx, binary(t), t.TempDir(), 3)
	testkit.NoError(t, err)
	if groups, err := c.Groups(ctx, c.Nodes[0]); err != nil || len(groups) != 2 {
		t.Errorf("%d groups, want the directory and one mail group: %v", len(groups), err)
	}
	testkit.NoError(t, c.Nodes[1].Kill())
	testkit.NoError(t, c.Serve(ctx, c.Nodes[1]))
	if err := c.Stop(); err != nil {
		t.Error(err)
	}
	awaitCleanExit(t, c, c.Nodes[1])
	for _, n := range c.Nodes {
		if err := syscall.Kill(n.PID, 0); err == nil {
			t.Errorf("%s still runs after the demo has ended", n.Name)
		}
	}
}

// TestDemoAgain: a demo that was stopped goes on in its directory.
func TestDemoAgain(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir := t.TempDir()
	for range 2 {
		c, err := lab.StartDemo(ctx, binary(t), dir, 3)
		testkit.NoError(t, err)
		testkit.NoError(t, c.Stop())
	}
}
