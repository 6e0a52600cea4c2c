//go:build e2e

package faults

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// TestNearLeaders moves the founder of a cluster 45 and 50 ms away from the other nodes,
// which are 7 ms apart. Then a near node and the far one change places.
func TestNearLeaders(t *testing.T) {
	if testing.Short() {
		t.Skip("takes two minutes; see .ci/long faults")
	}
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	far := 0
	wires := func(i, j int) lan.Rule {
		roundTrip := 7 * time.Millisecond
		if i == far || j == far {
			roundTrip = 45 * time.Millisecond
			if i == 2 || j == 2 {
				roundTrip = 50 * time.Millisecond
			}
		}
		return lan.Rule{Delay: roundTrip / 2}
	}
	c, err := lab.Launch{Bin: binary(t), Dir: t.TempDir(), Nodes: 3, Seed: *seed, Accounts: 1}.Start(ctx)
	testkit.NoError(t, err)
	defer func() { testkit.NoError(t, c.Stop()) }()
	f, err := newField(c, newRecorder(io.Discard))
	testkit.NoError(t, err)
	for far = range 2 {
		f.setWireRules(wires)
		begin := time.Now()
		testkit.NoError(t, c.Wait(ctx, func() (bool, error) {
			leaders, err := c.Groups(ctx, c.Nodes[2])
			near := 0
			for _, n := range leaders {
				if n != nil && n != c.Nodes[far] {
					near++
				}
			}
			return err == nil && near == 4, nil
		}))
		status, _, err := c.CLI(ctx, c.Nodes[2], "cluster", "status", "--verbose")
		testkit.NoError(t, err)
		t.Logf("%s leads nothing after %s\n%s", c.Nodes[far].Name, time.Since(begin).Round(time.Second), status)
		if n := len(regexp.MustCompile(`(?m)^node\d +node\d +\d+\.\d ms$`).FindAllString(status, -1)); n != 3 {
			t.Errorf("the status has %d round trips", n)
		}
	}
	socket := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.Nodes[0].Socket)
	}}}
	resp, err := socket.Get("http://altmail/metrics")
	testkit.NoError(t, err)
	defer resp.Body.Close()
	metrics, err := io.ReadAll(resp.Body)
	testkit.NoError(t, err)
	_, value, _ := strings.Cut(string(metrics), `altmail_cluster_round_trip_seconds{from="node2",to="node3"} `)
	var seconds float64
	if _, err := fmt.Sscan(value, &seconds); err != nil || seconds < 0.007 {
		t.Errorf("the metric is %v: %v", seconds, err)
	}
}
