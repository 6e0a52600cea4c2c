//go:build linux

package faults

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// TestCutOffFromGuests: a node that is cut off is cut off from a guest too,
// even from one that comes later. A guest that is a voter may lead, and the
// node would be served by it.
func TestCutOffFromGuests(t *testing.T) {
	n, err := lan.Open(3, slog.New(slog.DiscardHandler))
	if errors.Is(err, os.ErrPermission) || errors.Is(err, os.ErrNotExist) {
		t.Skipf("no root or no TUN: %v", err)
	}
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	c := &lab.Cluster{Net: n, Launch: lab.Launch{Wires: lan.Nordic}}
	for _, name := range []string{"a", "b", "c"} {
		h, err := n.AddHost(name)
		testkit.NoError(t, err)
		c.Nodes = append(c.Nodes, &lab.Node{Name: name, Host: h})
	}
	f, err := newField(c, newRecorder(io.Discard))
	testkit.NoError(t, err)
	f.resetWires()
	a, b, guest := c.Nodes[0].Host, c.Nodes[1].Host, f.guestHost
	mend := f.cutWires(f.wiresOf(c.Nodes[0], false, true))
	for _, from := range []*lan.Host{b, c.Nodes[2].Host, guest} {
		if !n.Rule(from, a).Cut {
			t.Errorf("%s to a is not cut", from.Name)
		}
		if n.Rule(a, from).Cut {
			t.Errorf("a to %s is cut", from.Name)
		}
	}
	// Other faults change the wires meanwhile.
	f.setWireRules(func(int, int) lan.Rule { return lan.Rule{Delay: time.Millisecond} })
	if r := n.Rule(guest, a); !r.Cut || r.Delay != time.Millisecond {
		t.Errorf("guest to a: %v", r)
	}
	mend()
	if r := n.Rule(guest, a); r.Cut {
		t.Errorf("mended, guest to a: %v", r)
	}
	f.resetWires()
	if r, want := n.Rule(b, a), lan.Nordic(1, 0); r != want {
		t.Errorf("calm, b to a: %v, not %v", r, want)
	}
}

// TestMend checks that an unexpected node exit is a finding, except after a recent
// disk fault, when the node is restarted.
func TestMend(t *testing.T) {
	dir := t.TempDir()
	n := &lab.Node{Name: "a", Config: filepath.Join(dir, "altmail.toml")}
	f, err := newField(&lab.Cluster{Bin: "false", Nodes: []*lab.Node{n}}, newRecorder(io.Discard))
	testkit.NoError(t, err)
	if err := f.restartExited(n); err != nil {
		t.Errorf("never started: %v", err)
	}
	if err := f.c.Serve(t.Context(), n); !errors.Is(err, lab.ErrEnded) {
		t.Fatalf("false serves: %v", err)
	}
	if err := f.restartExited(n); !errors.Is(err, lab.ErrEnded) || !strings.Contains(err.Error(), "by itself") {
		t.Errorf("ended for no reason: %v", err)
	}
	f.frail[n] = time.Now()
	// The program does not serve; that it was started is what counts.
	if err := f.restartExited(n); err == nil || !strings.Contains(err.Error(), "does not start again") {
		t.Errorf("ended after its disk was hurt: %v", err)
	}
	f.frail[n] = time.Now().Add(-2 * excuse)
	if err := f.restartExited(n); !errors.Is(err, lab.ErrEnded) || !strings.Contains(err.Error(), "by itself") {
		t.Errorf("ended long after: %v", err)
	}
}

// TestJudged checks that cancellation during the final queries is not a finding, but a
// recovery timeout is.
func TestJudged(t *testing.T) {
	seen, asked := []check.Violation{{Rule: "presence"}}, []check.Violation{{Rule: "compare"}}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	late, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer cancel()
	for _, c := range []struct {
		ctx  context.Context
		want int
	}{{t.Context(), 2}, {late, 2}, {stopped, 1}} {
		if got := mergeViolations(c.ctx, slices.Clone(seen), asked); len(got) != c.want || got[0].Rule != "presence" {
			t.Errorf("%v: %v", c.ctx.Err(), got)
		}
	}
}
