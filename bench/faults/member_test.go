//go:build e2e

package faults

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// addNode makes the configuration of a further node from an existing one's,
// with ports of its own, and joins it.
func addNode(t *testing.T, c *lab.Cluster, name string) *lab.Node {
	t.Helper()
	dir := filepath.Join(c.Dir, name)
	testkit.NoError(t, os.MkdirAll(dir, 0o700))
	b, err := os.ReadFile(c.Nodes[0].Config)
	testkit.NoError(t, err)
	text := strings.ReplaceAll(string(b), c.Nodes[0].Name, name)
	n := &lab.Node{Name: name, DataDir: filepath.Join(dir, "data"), Config: filepath.Join(dir, "altmail.toml")}
	// Every loopback address of the file becomes a free one.
	var out []string
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, "#") {
			continue
		}
		if i := strings.Index(line, "127.0.0.1:"); i >= 0 {
			end := i + strings.IndexAny(line[i:], `'"]`)
			line = line[:i] + freeAddr(t) + line[end:]
		}
		out = append(out, line)
	}
	testkit.NoError(t, os.WriteFile(n.Config, []byte(strings.Join(out, "\n")), 0o600))
	section := ""
	for _, line := range out {
		if strings.HasPrefix(line, "[") {
			section = strings.Trim(line, "[]")
		}
		if i := strings.Index(line, "127.0.0.1:"); i >= 0 {
			addr := line[i : i+strings.IndexAny(line[i:], `'"]`)]
			switch section {
			case "smtp":
				n.SMTP = addr
			case "imaps":
				n.IMAPS = addr
			case "lmtp":
				n.LMTP = addr
			}
		}
	}
	join(t, c, n)
	return n
}

// join gives a node a token from another one and starts it.
func join(t *testing.T, c *lab.Cluster, n *lab.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var from *lab.Node
	for _, x := range c.Nodes {
		if x.Up() && x != n {
			from = x
		}
	}
	tok, _, err := c.CLI(ctx, from, "cluster", "invite")
	testkit.NoError(t, err)
	cmd := exec.CommandContext(ctx, c.Bin, "cluster", "join", "--token-file", "-", "--config", n.Config)
	cmd.Stdin = strings.NewReader(tok)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("join: %v\n%s", err, out)
	}
	testkit.NoError(t, c.Serve(ctx, n))
}

// traffic delivers until stop is called, and counts into a history.
func traffic(c *lab.Cluster, h *History) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for i := range 2 {
		wg.Go(func() {
			for ctx.Err() == nil {
				n := c.Nodes[i]
				id, raw := h.New("INBOX", 3000)
				o, _ := Deliver(n.SMTP, c.Account.Address, raw)
				h.Done(id, o)
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// TestWipedNodeComesBack deletes a node's data directory; it is evicted, joins
// again as a new member while mail flows, and gets everything back.
func TestWipedNodeComesBack(t *testing.T) {
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	h := NewHistory()
	for range 30 {
		id, raw := h.New("INBOX", 20_000)
		o, err := Deliver(c.Nodes[0].SMTP, c.Account.Address, raw)
		if h.Done(id, o); o != Answered {
			t.Fatal(err)
		}
	}
	stop := traffic(c, h)
	victim := c.Nodes[2]
	testkit.NoError(t, victim.Kill())
	testkit.NoError(t, os.RemoveAll(victim.DataDir))
	if _, _, err := c.CLI(ctx, c.Nodes[0], "cluster", "evict", victim.Name); err != nil {
		t.Fatal(err)
	}
	join(t, c, victim)
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 3))
	stop()
	for _, n := range c.Nodes {
		if err := VerifyAt(ctx, c, n, h, []string{"INBOX"}); err != nil {
			t.Error(err)
		}
	}
	if err := c.Compare(ctx, c.Nodes[0]); err != nil {
		t.Error(err)
	}
	if err := c.Check(ctx); err != nil {
		t.Error(err)
	}
	// It really holds the bodies: alone with one other it serves them.
	testkit.NoError(t, c.Nodes[0].Kill())
	if err := VerifyAt(ctx, c, victim, h, []string{"INBOX"}); err != nil {
		t.Error(err)
	}
}

// TestFourthNode lets a node join, vote, and leave.
func TestFourthNode(t *testing.T) {
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	h := NewHistory()
	stop := traffic(c, h)
	n := addNode(t, c, "node4")
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 4))
	s, err := c.Status(ctx, c.Nodes[0])
	testkit.NoError(t, err)
	for _, g := range s.Groups {
		voters := 0
		for _, r := range g.Replicas {
			if r.Voter {
				voters++
			}
		}
		if voters != 4 {
			t.Errorf("group %d has %d voters, not 4", g.Group, voters)
		}
	}
	if err := verifyNow(ctx, c, n); err != nil {
		t.Error(err)
	}
	if _, _, err := c.CLI(ctx, n, "cluster", "leave"); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 3))
	awaitCleanExit(t, c, n)
	// A node that left refuses to start on its old data.
	out, err := exec.CommandContext(ctx, c.Bin, "serve", "--config", n.Config).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "removed from its cluster") {
		t.Errorf("a node that left starts again: %v\n%s", err, out)
	}
	stop()
	if err := VerifyAt(ctx, c, c.Nodes[1], h, []string{"INBOX"}); err != nil {
		t.Error(err)
	}
	if err := c.Compare(ctx, c.Nodes[0]); err != nil {
		t.Error(err)
	}
}

// verifyNow checks that a node serves the account.
func verifyNow(ctx context.Context, c *lab.Cluster, n *lab.Node) error {
	return c.Wait(ctx, func() (bool, error) {
		cl, err := Dial(n, c.Account)
		if err != nil {
			return false, nil
		}
		defer cl.Close()
		_, err = cl.Select("INBOX", nil).Wait()
		return err == nil, nil
	})
}

// awaitCleanExit waits for a process of ours that ends by itself.
func awaitCleanExit(t *testing.T, c *lab.Cluster, n *lab.Node) {
	t.Helper()
	if err := c.Wait(t.Context(), func() (bool, error) { return n.Ended() }); err != nil {
		t.Errorf("%s ended: %v\n%s", n.Name, err, n.Log(40))
	}
	if err := n.Kill(); err != nil { // marks it as down
		t.Error(err)
	}
}

// TestEvicted evicts a dead node and shows that its certificate opens nothing
// any more, and that it stops when it finds out.
func TestEvicted(t *testing.T) {
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	victim := c.Nodes[2]
	testkit.NoError(t, victim.Kill())
	if _, _, err := c.CLI(ctx, c.Nodes[0], "cluster", "evict", victim.Name); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 2))
	cmd := exec.CommandContext(ctx, c.Bin, "serve", "--config", victim.Config)
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Errorf("an evicted node ends as if all were well\n%s", out)
	}
	if !strings.Contains(string(out), "removed from its cluster") {
		t.Errorf("an evicted node does not say why it stops:\n%s", out)
	}
	if !strings.Contains(c.Nodes[0].Log(400)+c.Nodes[1].Log(400), "not a member") {
		t.Error("no node refused the evicted one's connections")
	}
	if err := c.WaitHealthy(ctx, c.Nodes[0], 2); err != nil {
		t.Error(err)
	}
}

// TestQuorumGuard tries membership commands that would lose the quorum.
func TestQuorumGuard(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	testkit.NoError(t, c.Nodes[2].Kill())
	refused := func(n *lab.Node, args ...string) {
		t.Helper()
		_, code, err := c.CLI(ctx, n, args...)
		if err == nil || code != 69 && code != 77 {
			t.Errorf("%v: exit %d, %v; want 69 or 77 and a reason", args, code, err)
		}
		t.Logf("%v: %v", args, err)
	}
	refused(c.Nodes[0], "cluster", "leave")
	refused(c.Nodes[0], "cluster", "evict", c.Nodes[1].Name)
	refused(c.Nodes[0], "cluster", "evict", c.Nodes[0].Name)
	// The dead one may go: the other two go on.
	if _, _, err := c.CLI(ctx, c.Nodes[0], "cluster", "evict", c.Nodes[2].Name); err != nil {
		t.Error(err)
	}
	testkit.NoError(t, c.Nodes[1].Kill())
	refused(c.Nodes[0], "cluster", "evict", c.Nodes[1].Name)
	refused(c.Nodes[0], "cluster", "leave")
	refused(c.Nodes[0], "cluster", "invite")
	if s, err := c.Status(ctx, c.Nodes[0]); err != nil || s.Healthy {
		t.Errorf("status without a quorum: %+v, %v", s, err)
	}
}
