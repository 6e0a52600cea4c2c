package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/demo"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestRecoverMergesSurvivors recovers from two survivors. One has the newest entries and no bodies, and
// the other has missed a new account. No mail is lost, whichever of them is recovered.
func TestRecoverMergesSurvivors(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	account := d.Info.Account
	lost, stale, hollow := d.Info.Nodes[0], d.Info.Nodes[1], d.Info.Nodes[2]
	for _, size := range []int{300, 5000, 16 << 20} { // the last does not fit into a report
		o.deliver(stale, account.Address, size)
	}
	want, _ := o.mail(hollow, account)
	o.kill(d, stale)
	testkit.WaitUntil(t, patience, "the two nodes add no account", func() bool {
		said, code := o.typed("", "account", "add", "late@altmail.example", "--invite", "--config", hollow.Config)
		return code == exit.Done || strings.Contains(said, "already")
	})
	o.kill(d, lost)
	d.Stop()

	runRecover := func(n *demo.Node, wantCode int, wantText string, flags ...string) {
		t.Helper()
		said, code := o.typed("", append([]string{"cluster", "recover", "--config", n.Config}, flags...)...)
		if code != wantCode || !strings.Contains(said, wantText) {
			t.Fatalf("%s %q: exit code %d, want %d and %q:\n%s", n.Name, flags, code, wantCode, wantText, said)
		}
	}
	saveOutput := func(n *demo.Node, flags ...string) string {
		path := filepath.Join(t.TempDir(), "file")
		out := o.ok(append([]string{"cluster", "recover", "--config", n.Config}, flags...)...)
		testkit.NoError(t, os.WriteFile(path, []byte(out), 0o600))
		return path
	}
	cfg, err := loadConfig(hollow.Config)
	testkit.NoError(t, err)
	testkit.NoError(t, os.RemoveAll(cfg.BodyDir()))
	ofStale, ofHollow := saveOutput(stale, "--dry-run", "--json"), saveOutput(hollow, "--dry-run", "--json")
	runRecover(hollow, exit.Done, "Recover from "+stale.Name, "--dry-run", "--compare", ofStale)
	runRecover(hollow, exit.NotAllowed, "1 missing body", "--compare", ofStale, "--accept-risk=lose-mail,older-copy")
	export := saveOutput(stale, "--export-for", ofHollow)

	untouched := o.copy(hollow)
	runRecover(hollow, exit.Partly, "destroys its last copy", "--compare", ofStale, "--accept-risk=lose-mail,lose-copies")
	testkit.NoError(t, os.RemoveAll(hollow.DataDir))
	testkit.NoError(t, os.Rename(untouched, hollow.DataDir))
	testkit.NoError(t, os.RemoveAll(filepath.Join(hollow.DataDir, "origin")))

	for n, file := range map[*demo.Node]string{stale: "--compare=" + ofHollow, hollow: "--merge=" + export} {
		runRecover(n, exit.Done, "2 accounts, 3 messages", file, "--accept-risk=lose-mail", "--open")
		recovered := o.demo("a")
		recovered.Info.Nodes = []*demo.Node{n}
		testkit.NoError(t, recovered.Serve(n))
		testkit.NoError(t, recovered.WaitHealthy(1, patience))
		if got, _ := o.mail(n, account); !maps.Equal(got, want) {
			t.Errorf("%s has %d messages instead of %d, or others", n.Name, len(got), len(want))
		}
		o.deliver(n, "late@altmail.example", 300)
		o.ok("check", "--bodies", "--config", n.Config)
		recovered.Stop()
	}
}

// TestRecoverExcludesLaterMembers recovers from a node that has missed two joins. Only the other survivor
// knows of node4, which must be fenced too.
func TestRecoverExcludesLaterMembers(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(3))
	stale := d.Info.Nodes[2]
	o.kill(d, stale)
	for _, name := range []string{"node4", "node5"} {
		testkit.WaitUntil(t, patience, "the nodes make no token", func() bool {
			_, code := o.typed("", "cluster", "invite", "--config", d.Info.Nodes[0].Config)
			return code == exit.Done
		})
		n, err := d.Configure(name)
		testkit.NoError(t, err)
		testkit.NoError(t, d.AddNode(len(d.Info.Nodes), n))
		d.Info.Nodes = append(d.Info.Nodes, n)
		testkit.WaitUntil(t, patience, name+" does not serve", func() bool {
			said, _ := o.typed("", "cluster", "status", "--config", n.Config)
			return strings.Contains(said, "Mail is served.")
		})
	}
	unknown, newest := d.Info.Nodes[3], d.Info.Nodes[4]
	o.kill(d, d.Info.Nodes[0], d.Info.Nodes[1], newest)
	report := filepath.Join(t.TempDir(), "report")
	testkit.NoError(t, os.WriteFile(report, []byte(o.ok("cluster", "recover", "--dry-run", "--json", "--config", newest.Config)), 0o600))
	expectRefusal := func(want string) {
		t.Helper()
		said, code := o.typed("node1 node2\n", "cluster", "recover", "--compare", report, "--config", stale.Config)
		if code != exit.NotAllowed || !strings.Contains(said, want) {
			t.Fatalf("exit code %d, want a refusal with %q:\n%s", code, want, said)
		}
	}
	expectRefusal("node4 runs")
	o.kill(d, unknown)
	expectRefusal("(node1 node2 node4 node5)")
}
