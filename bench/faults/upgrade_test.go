//go:build e2e

package faults

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-imap/v2/imapclient"

	"altmail.se/altmail/bench/lab"
)

var previous = flag.String("previous", "", "an older altmail program, of this feature level or the one before, for TestUpgrade")

// TestUpgrade replaces the program node by node under deliveries (P8).
func TestUpgrade(t *testing.T) {
	if *previous == "" {
		t.Skip("needs -previous")
	}
	current := binary(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c, err := lab.StartDemo(ctx, *previous, t.TempDir(), 3)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	}()
	must := func(err error) {
		t.Helper()
		if err != nil {
			for _, n := range c.Nodes {
				t.Logf("--- %s\n%s", n.Name, n.Log(30))
			}
			t.Fatal(err)
		}
	}
	sessions := map[*lab.Node]*imapclient.Client{}
	connect := func(n *lab.Node) {
		// Unlike Dial's, this connection may be idle for any time.
		cl, err := imapclient.DialTLS(n.IMAPS, &imapclient.Options{TLSConfig: &tls.Config{InsecureSkipVerify: true}})
		must(err)
		t.Cleanup(func() { cl.Close() })
		must(cl.Login(c.Account.Address, c.Account.Password).Wait())
		sessions[n] = cl
	}
	for _, n := range c.Nodes {
		connect(n)
	}
	h := NewHistory()
	stop := traffic(c, h)
	defer stop()
	// flow waits for further deliveries. All sessions must stay connected.
	flow := func() {
		before, _, _ := h.Count()
		must(c.Wait(ctx, func() (bool, error) {
			for _, cl := range sessions {
				if err := cl.Noop().Wait(); err != nil {
					return false, err
				}
			}
			now, _, _ := h.Count()
			return now > before+50, nil
		}))
	}
	first := c.Nodes[0]
	readLevels := func() (s struct{ Nodes, Groups []struct{ Level int } }) {
		out, _, err := c.CLI(ctx, first, "cluster", "status", "--json")
		must(err)
		must(json.Unmarshal([]byte(out), &s))
		return s
	}
	flow()
	oldLevel := readLevels().Nodes[0].Level
	c.Bin = current
	for i, n := range c.Nodes {
		delete(sessions, n)
		must(n.Kill())
		flow()
		must(c.Serve(ctx, n))
		must(c.WaitHealthy(ctx, first, 3))
		connect(n)
		flow()
		if i < len(c.Nodes)-1 && oldLevel < levelAccounts {
			tryBelowAccounts(t, ctx, c, n)
		}
		must(c.Compare(ctx, first))

		// The leaders raise the level a moment after the last node is back.
		must(c.Wait(ctx, func() (bool, error) {
			s := readLevels()
			want := s.Nodes[0].Level
			if i < len(c.Nodes)-1 {
				want = oldLevel
			}
			reached := true
			for g := range s.Groups {
				got := s.Groups[g].Level
				if got > want {
					t.Fatalf("%d nodes upgraded: group %d is at level %d, want %d", i+1, g, got, want)
				}
				reached = reached && got == want
			}
			return reached, nil
		}))
	}
	stop()
	for _, n := range c.Nodes {
		must(VerifyAt(ctx, c, n, h, []string{"INBOX"}))
	}
	for i, u := range createCustomers(t, ctx, c) {
		must(u.Verify(ctx, reachNode(c, c.Nodes[i+1])))
	}
	must(c.Compare(ctx, first))
	must(c.Check(ctx))
	answered, _, _ := h.Count()
	t.Logf("%d deliveries acknowledged", answered)

	if readLevels().Nodes[0].Level == oldLevel {
		return
	}
	token, _, err := c.CLI(ctx, first, "cluster", "token")
	must(err)
	old := &lab.Cluster{Bin: *previous, Dir: c.Dir}
	late, err := old.Make(ctx, "late", nil)
	must(err)
	if _, err := old.Pipe(ctx, late, token, "cluster", "join", "--token-file", "-"); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("join with the previous program: %v", err)
	}
}
