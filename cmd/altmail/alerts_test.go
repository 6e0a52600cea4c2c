//go:build e2e

package main

import (
	"io"
	"net"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/emersion/go-smtp"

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

// collecting is a relay that passes on each message.
type collecting struct {
	deferring
	messages chan<- string
}

func (c collecting) Data(r io.Reader) error {
	b, err := io.ReadAll(r)
	c.messages <- string(b)
	return err
}

// An outside contact is told of a lost majority without the queue, and of its return through it.
func TestAlertsOfLostMajority(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes; see .ci/long mail")
	}
	o, messages := newOutside(t), make(chan string, 100)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	relay := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return collecting{messages: messages}, nil }))
	go relay.Serve(l)
	defer relay.Close()
	d := o.demo("a")
	d.Smarthost = l.Addr().String()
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
