//go:build e2e

package faults

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

var (
	fairness     = flag.String("fairness", "", "run TestFairness with this attack, or all")
	fairnessTime = flag.Duration("fairness.time", 40*time.Second, "length of the attack in TestFairness")
	fairnessBin  = flag.String("fairness.bin", "", "altmail program for TestFairness; default: build it")
)

// TestFairness measures one account's latency without and with a hostile user in
// the same mail group. It needs a quiet machine and takes about 90 seconds.
func TestFairness(t *testing.T) {
	if *fairness == "" {
		t.Skip("a measurement: run it with -fairness all; see .ci/long fairness")
	}
	chosen := slices.DeleteFunc(slices.Clone(attacks), func(a attack) bool { return *fairness != "all" && a.name != *fairness })
	if len(chosen) == 0 {
		t.Fatalf("no attack is called %q", *fairness)
	}
	ctx, bin := t.Context(), *fairnessBin
	if bin == "" {
		var err error
		bin, err = lab.Build(ctx, t.TempDir())
		testkit.NoError(t, err)
	}
	c, err := lab.Launch{Bin: bin, Dir: t.TempDir(), Nodes: 3, Plain: true}.Start(ctx)
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, c.Stop()) }()
	group, err := c.AccountGroup(ctx, c.Nodes[0], c.Account.Address)
	testkit.NoError(t, err)
	var a lab.Account
	for i, g := 0, group+1; g != group; i++ {
		a = lab.Account{Address: fmt.Sprintf("hostile%d@altmail.example", i), Password: c.Account.Password}
		testkit.NoError(t, c.AddAccount(ctx, c.Nodes[0], a))
		g, err = c.AccountGroup(ctx, c.Nodes[0], a.Address)
		testkit.NoError(t, err)
	}
	h, err := newHostileUser(ctx, c, a, 10_000)
	testkit.NoError(t, err)

	quiet := latencies(t, c, *fairnessTime/2)
	var wg sync.WaitGroup
	defer wg.Wait()
	attacking, stop := context.WithCancel(ctx)
	defer stop()
	wg.Go(func() { h.run(attacking, c.Nodes, 10, chosen, 1) })
	attacked := latencies(t, c, *fairnessTime)
	if h.sent.Load() == 0 {
		t.Error("no attack was sent")
	}
	for i, name := range []string{"delivery", "STORE", "FETCH"} {
		q, a := quiet[i], attacked[i]
		q99, a99 := q[len(q)*99/100], a[len(a)*99/100]
		t.Logf("%-8s p99 quiet %v, under attack %v: %.1f times (p50 %v, %v; max %v, %v; samples %d, %d)",
			name, q99, a99, float64(a99)/float64(q99), q[len(q)/2], a[len(a)/2], q[len(q)-1], a[len(a)-1], len(q), len(a))
		if a99 > 3*q99 {
			t.Errorf("%s: more than 3 times slower", name)
		}
	}
}

// latencies returns the sorted times of deliveries, STOREs and FETCHes, sent to
// each node in turn.
func latencies(t *testing.T, c *lab.Cluster, d time.Duration) (out [3][]time.Duration) {
	raw := []byte("Subject: probe\r\n\r\n" + numbered(100, "line %d\r\n"))
	var sessions []*client.IMAP
	for _, n := range c.Nodes {
		s, err := client.DialIMAP(n.IMAP, c.Account.Address, c.Account.Password, time.Minute)
		testkit.NoError(t, err)
		defer s.Close()
		if _, _, err := s.Append("Sent", nil, raw); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Select("Sent", ""); err != nil {
			t.Fatal(err)
		}
		sessions = append(sessions, s)
	}
	for i, end := 0, time.Now().Add(d); time.Now().Before(end); i++ {
		at := i % len(sessions)
		for kind, command := range []string{"", fmt.Sprintf(`STORE 1 %cFLAGS (\Flagged)`, "+-"[i%2]), "FETCH 1 BODY.PEEK[]"} {
			waitInRound(t.Context(), 5*time.Millisecond)
			var err error
			begin := time.Now()
			if command == "" {
				err = client.Deliver(c.Nodes[at].LMTP, true, sender, []string{c.Account.Address}, raw, time.Minute)[0].Err
			} else {
				_, err = sessions[at].Do(command)
			}
			out[kind] = append(out[kind], time.Since(begin).Round(10*time.Microsecond))
			if err != nil {
				t.Error(err)
			}
		}
	}
	for _, times := range out {
		slices.Sort(times)
	}
	return out
}
