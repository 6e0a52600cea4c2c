//go:build e2e

package main

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab/receiver"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
)

func TestPromtool(t *testing.T) {
	for _, args := range [][]string{{"check", "rules", "alerts.yml"}, {"test", "rules", "alerts_test.yml"}} {
		cmd := exec.CommandContext(t.Context(), "promtool", args...)
		cmd.Dir = "../../deploy/prometheus"
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	}
}

// An outside contact is told of a lost majority without the queue, and of its return through it.
func TestAlertsOfLostMajority(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes; see .ci/long mail")
	}
	o, messages := newOutside(t), make(chan string, 100)
	relay := testkit.Must(receiver.Start(receiver.Config{OnMessage: func(m receiver.Message) error {
		messages <- string(m.Raw)
		return nil
	}}))
	defer func() { testkit.NoError(t, relay.Close()) }()
	d := o.demo("a")
	d.Smarthost = relay.Addr
	o.startEdited(d, func(c *config.Config) { c.Provider.Domain, c.Provider.Contact = "altmail.example", "op@example.org" }, "node1", "node2", "node3")
	expect := func(texts ...string) {
		t.Helper()
		select {
		case m := <-messages:
			t.Log(m)
			for _, text := range append(texts, "d=altmail.example", "Auto-Submitted: auto-generated", "node node1 does not answer") {
				if !strings.Contains(m, text) {
					t.Errorf("the mail lacks %q", text)
				}
			}
		case <-time.After(5 * time.Minute):
			t.Fatalf("no mail with %q", texts)
		}
	}
	for _, n := range d.Info.Nodes[:2] {
		testkit.NoError(t, syscall.Kill(n.PID, syscall.SIGKILL))
		<-d.Done(n)
	}
	expect("Problem: the cluster has lost its majority")
	for _, n := range d.Info.Nodes[:2] {
		testkit.NoError(t, d.Serve(n))
	}
	expect("Resolved: the cluster has lost its majority")
}
