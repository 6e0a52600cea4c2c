//go:build e2e

package inbound

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// Real clients edit scripts on node 1, and the next message at node 3 obeys.
func TestManageSieveClients(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "sieve") // short enough for sockets
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, os.RemoveAll(dir)) })
	bin, err := lab.Build(ctx, dir)
	testkit.NoError(t, err)
	c, err := lab.StartDemo(ctx, bin, filepath.Join(dir, "demo"), 3)
	testkit.NoError(t, err)
	t.Cleanup(func() { testkit.NoError(t, c.Stop()) })
	one, three, user := c.Nodes[0], c.Nodes[2], c.Account.Address

	// run gives a client the password and further input, and expects texts in its output.
	run := func(args []string, input string, want ...string) {
		t.Helper()
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Stdin = strings.NewReader(c.Account.Password + "\n" + input)
		out, err := cmd.CombinedOutput()
		for _, w := range append(want, "") {
			if err != nil || !strings.Contains(string(out), w) {
				t.Fatalf("%v: %v; want %q in\n%s", args, err, w, out)
			}
		}
	}
	connect := func(n *lab.Node, more ...string) []string {
		host, port, err := net.SplitHostPort(n.ManageSieve)
		testkit.NoError(t, err)
		return append([]string{"sieve-connect", "--nosrv", "--server", host, "--port", port, "--user", user, "--passwordfd", "0", "--notlsverify"}, more...)
	}
	rule := func(mailbox string) string {
		return "require [\"fileinto\", \"mailbox\"];\n# rule:[Sort]\nif header :contains \"subject\" \"sort\" { fileinto :create \"" + mailbox + "\"; }"
	}
	arrivesIn := func(mailbox string) {
		t.Helper()
		_, err := faults.Deliver(three.SMTP, user, []byte("From: a@example.net\r\nSubject: sort me\r\n\r\nHello\r\n"))
		testkit.NoError(t, err)
		client, err := faults.Dial(three, c.Account)
		testkit.NoError(t, err)
		defer client.Close()
		if _, seen, err := faults.List(client, mailbox); err != nil || len(seen) != 1 {
			t.Fatalf("%s has %d messages, %v", mailbox, len(seen), err)
		}
	}

	file := filepath.Join(dir, "first")
	testkit.NoError(t, os.WriteFile(file, []byte(rule("One")), 0o600))
	run(connect(one, "--checkscript", "--localsieve", file), "")
	run(connect(one, "--upload", "--localsieve", file, "--remotesieve", "first"), "")
	run(connect(one, "--activate", "--remotesieve", "first"), "")
	arrivesIn("One")
	run(connect(three, "--list"), "", `"first" ACTIVE`)
	run(connect(three, "--download", "--remotesieve", "first", "--localsieve", "-"), "", rule("One"))

	host, port, err := net.SplitHostPort(one.ManageSieve)
	testkit.NoError(t, err)
	run([]string{"php", "testdata/net_sieve.php", host, port, user}, rule("Two"),
		"fileinto: yes\n", "line 2", "scripts: Réglages \"2\"\n", "active: Réglages \"2\"\n", "text: "+rule("Two"))
	arrivesIn("Two")

	run(connect(one, "--deactivate"), "")
	arrivesIn("INBOX")
}
