package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestMailNewerThanKeys recovers a node whose mail group has seen the lock of an account, and whose
// directory has not. Neither that recovery nor a restore of such states may pass in silence (H27).
func TestMailNewerThanKeys(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	n, account := d.Info.Nodes[0], d.Info.Account
	o.ok("account", "add", "bo@altmail.example", "--invite", "--config", n.Config)
	o.deliver(n, "bo@altmail.example", 300)
	o.deliver(n, account.Address, 300)
	d.Stop()
	earlier := o.copy(n)

	d = o.demo("a")
	testkit.NoError(t, d.Start(1))
	said, code := o.typed(d.Info.Account.Password, "account", "lock", account.Address, "--password-file", "-", "--config", n.Config)
	if code != exit.Done {
		t.Fatalf("lock: exit code %d: %s", code, said)
	}
	d.Stop()
	// Only the log of the mail group keeps the later changes.
	testkit.NoError(t, os.RemoveAll(node.GroupDir(n.DataDir, cluster.Directory)))
	testkit.NoError(t, os.RemoveAll(filepath.Join(n.DataDir, "state")))
	testkit.NoError(t, os.Rename(filepath.Join(earlier, "state"), filepath.Join(n.DataDir, "state")))

	expectReport := func(want int, args ...string) {
		t.Helper()
		said, code := o.typed("", args...)
		if code != want || !strings.Contains(said, "cannot be read: "+account.Address+";") {
			t.Fatalf("%q: exit code %d, want %d and the account:\n%s", args, code, want, said)
		}
	}
	expectReport(exit.Partly, "cluster", "recover", "--accept-risk=lose-mail", "--open", "--config", n.Config)

	d = o.demo("a")
	testkit.NoError(t, d.Start(1))
	o.pull(o.grant(d, "outside"))
	n, err := o.demo("b").Configure("new")
	testkit.NoError(t, err)
	restore := []string{"backup", "restore", "--config", n.Config, "--repo", o.repo, "--identity", o.id}
	expectReport(exit.NotAllowed, restore...)
	expectReport(exit.Partly, append(restore, "--accept-risk=lose-messages")...)
}
