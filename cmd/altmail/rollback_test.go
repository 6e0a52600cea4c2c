package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestRestoredCopy restores a copy of node 3 after deliveries that node 2 missed.
// Only node 1 has that mail, and it starts last.
func TestRestoredCopy(t *testing.T) {
	testkit.MarkSlow(t)
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	one, two, three := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	origin, err := os.ReadFile(filepath.Join(three.DataDir, node.OriginFile))
	testkit.NoError(t, err)
	if string(origin) == "0" {
		t.Skip("the file system records no birth times")
	}
	// await runs a command until it has the exit code and prints the text.
	await := func(code int, text string, args ...string) {
		t.Helper()
		for end := time.Now().Add(4 * patience); ; {
			out, got := o.typed("", args...)
			if got == code && strings.Contains(out, text) {
				return
			}
			if time.Now().After(end) || !pause(t.Context(), 250*time.Millisecond) {
				t.Fatalf("%v: exit code %d: %s", args, got, out)
			}
		}
	}
	o.same(one)
	o.kill(d, two, three)
	old := o.copy(three)
	testkit.NoError(t, d.Serve(three))
	await(exit.Done, "", "cluster", "transfer", one.Name, "--config", one.Config) // every group has a leader
	for range 5 {
		o.deliver(one, d.Info.Account.Address, 500)
	}
	want, _ := o.mail(one, d.Info.Account)
	o.kill(d, one, three)
	testkit.NoError(t, os.RemoveAll(three.DataDir))
	testkit.NoError(t, os.Rename(old, three.DataDir))

	testkit.NoError(t, d.Serve(two))
	testkit.NoError(t, d.Serve(three))
	await(exit.Partly, "data directory is a copy", "cluster", "status", "--config", two.Config)
	if out, code := o.typed("", "cluster", "invite", "--config", two.Config); code == exit.Done {
		t.Fatalf("a change was accepted without node 1: %s", out)
	}
	testkit.NoError(t, d.Serve(one))
	testkit.NoError(t, d.WaitHealthy(3, 4*patience))
	if got, _ := o.mail(three, d.Info.Account); len(got) < 5 || !maps.Equal(got, want) {
		t.Errorf("%d of %d messages", len(got), len(want))
	}

	// The directory no longer counts as a copy: after a crash of all nodes, the
	// same two nodes are a working majority.
	o.kill(d, one, two, three)
	testkit.NoError(t, d.Serve(two))
	testkit.NoError(t, d.Serve(three))
	await(exit.Done, "", "cluster", "invite", "--config", two.Config)
}
