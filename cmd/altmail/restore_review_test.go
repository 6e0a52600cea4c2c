package main

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestRestoreAsksForReview checks that a restore names each right that it may have brought back,
// with a command that ends it (H27), and that it pauses erasure (H25).
func TestRestoreAsksForReview(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	o := newOutside(t)
	d := o.demo("a")
	testkit.NoError(t, d.Start(1))
	owner, config := d.Info.Account.Address, d.Info.Nodes[0].Config
	const bo = "bo@altmail.example"
	for _, args := range [][]string{
		{"account", "add", bo, "--invite"},
		{"token", "add", "billing", "--scope", "read"},
		{"account", "app-password", "add", owner, "Anna's $(phone)"},
		{"account", "share", owner, "Archive", bo},
		{"address", "forward", owner, "thief@far.example"},
		{"address", "senders", owner, bo},
		{"account", "app-password", "add", bo, "laptop"},
		{"account", "share", bo, "INBOX", owner},
		{"address", "forward", bo, "thief@far.example"},
		{"address", "senders", bo, owner},
		{"address", "group", "set", "crew@altmail.example", bo, "--senders", "members"},
		{"account", "set", bo, "--step", "closed"},
	} {
		o.ok(append(args, "--config", config)...)
	}
	// The forwarded notices of the close would be held after the restore.
	deadline := time.Now().Add(patience)
	for strings.Contains(o.ok("erasure", "list", "--config", config), "not announced") {
		if time.Now().After(deadline) || !pause(t.Context(), 100*time.Millisecond) {
			t.Fatal("the close is not announced")
		}
	}
	o.ok("queue", "delete", "--all", "--config", config)
	o.pull(o.grant(d, "outside"))
	o.destroy(d)

	d = o.demo("b")
	n, err := d.Configure("new")
	testkit.NoError(t, err)
	d.Info.Nodes = append(d.Info.Nodes, n)
	restored, code := o.typed("", "backup", "restore", "--config", n.Config, "--repo", o.repo, "--identity", o.id)
	if code != exit.Done {
		t.Fatalf("restore: exit code %d: %s", code, restored)
	}
	testkit.NoError(t, d.AddNode(0, n))
	testkit.NoError(t, d.WaitHealthy(1, patience))
	status, statusCode := o.typed("", "cluster", "status", "--config", n.Config)
	if statusCode != exit.Partly || !strings.HasPrefix(status, "Mail is served only IN PART: logins are closed.") ||
		!strings.Contains(status, "altmail cluster open [logins_closed]") {
		t.Errorf("the status hides that logins are closed: exit code %d: %s", statusCode, status)
	}
	opened, _ := o.typed("", "cluster", "open", "--config", n.Config)
	if status, _ := o.typed("", "cluster", "status", "--config", n.Config); !strings.HasPrefix(status, "Mail is served. ") {
		t.Errorf("after logins were opened: %s", status)
	}
	for _, said := range []string{restored, opened} {
		for _, want := range []string{
			"account reset --stolen", "token remove billing", "app-password remove", "account share --rights none",
			"address forward --off", "address senders --off", "altmail erasure resume",
			"crew@altmail.example of " + bo + ", who may send as it", "address group remove crew@altmail.example",
		} {
			if !strings.Contains(said, want) {
				t.Errorf("no %q in:\n%s", want, said)
			}
		}
	}
	listed := o.ok("erasure", "list", "--json", "--config", n.Config)
	if !strings.Contains(listed, `"paused": "restore"`) || !strings.Contains(listed, bo) {
		t.Errorf("erasure list:\n%s", listed)
	}

	rights := o.ok("cluster", "open", "--dry-run", "--config", n.Config)
	for _, m := range regexp.MustCompile(`(?m)^ +altmail (.*)`).FindAllStringSubmatch(rights, -1) {
		exe, err := filepath.Abs(o.exe)
		testkit.NoError(t, err)
		out, err := exec.Command("sh", "-c", `"$0" `+m[1]+` --config "$1"`, exe, n.Config).CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v: %s", m[1], err, out)
		}
	}
	rights = o.ok("cluster", "open", "--dry-run", "--config", n.Config)
	if strings.Contains(rights, "altmail ") {
		t.Errorf("the commands have left:\n%s", rights)
	}
}
