//go:build e2e

package dns

import (
	"math/rand/v2"
	"regexp"
	"syscall"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// TestSilentHost drops all packets of the directory's leader or of a follower, and logs the times.
func TestSilentHost(t *testing.T) {
	cases := []struct{ primary, role string }{{knot, "leader"}, {bind, "follower"}, {bind, "leader"}, {knot, "follower"}}
	if testing.Short() {
		cases = cases[:2]
	}
	t.Parallel()
	for _, c := range cases {
		t.Run(c.primary+"-"+c.role, func(t *testing.T) {
			w := newUpdatedWorld(t, c.primary)
			w.awaitNodes(w.secondary, w.Nodes...)
			w.stopServer(w.resolver) // it has the hand-written records, with their TTL of an hour
			w.startServer(w.resolver)
			w.awaitNodes(w.resolver, w.Nodes...)
			victim := w.findLeader()
			if c.role == "follower" {
				victim = w.listOthers(victim)[0]
			}
			serial := w.readSerial()
			began := time.Now()
			w.setLinks(victim, lan.Rule{Cut: true})
			for _, s := range []*server{w.primary, w.secondary, w.resolver} {
				w.awaitNodes(s, w.listOthers(victim)...)
				t.Logf("%s: the host has left %s after %.1f s", t.Name(), s.program, time.Since(began).Seconds())
			}
			w.expectUpdates(serial, 1)

			began = time.Now()
			w.healNetwork()
			w.awaitNodes(w.primary, w.Nodes...)
			t.Logf("%s: the host is back after %.1f s", t.Name(), time.Since(began).Seconds())
			w.expectUpdates(serial, 2)
			for _, n := range w.Nodes {
				if line := regexp.MustCompile(`.*(imap|login).*`).FindString(n.Log(10000)); line != "" {
					t.Errorf("%s logs the probes: %s", n.Name, line)
				}
			}
		})
	}
}

// TestHalfWorkingHost takes the public network from the leader, and then makes a node close its ports.
func TestHalfWorkingHost(t *testing.T) {
	w := newUpdatedWorld(t, knot)
	serial := w.readSerial()
	victim := w.findLeader()
	w.setLink(victim.Host, w.primary.Host, lan.Rule{Cut: true})
	for _, n := range w.listOthers(victim) {
		w.Net.Set(n.Host, victim.Host, lan.Rule{ClosedPort: 993})
	}
	w.awaitNodes(w.primary, w.listOthers(victim)...)
	w.awaitCondition("mail_port_unreachable", true)
	w.healNetwork()
	w.awaitNodes(w.primary, w.Nodes...)
	w.awaitCondition("mail_port_unreachable", false)
	w.expectUpdates(serial, 2)

	// The node still answers calls, but can make none, so it cannot confirm that it is current.
	victim = w.Nodes[2]
	for _, n := range w.listOthers(victim) {
		w.Net.Set(victim.Host, n.Host, lan.Rule{ClosedPort: lab.ClusterPort})
	}
	w.awaitNodes(w.primary, w.listOthers(victim)...)
	w.awaitSlowly("the state closed", func() bool {
		out, _, err := w.CLI(w.ctx, w.Nodes[0], "domain", "updates", "status")
		return err == nil && regexp.MustCompile(victim.Name+` +closed +no`).MatchString(out)
	})
	w.expectUpdates(serial, 3)
}

// TestRandomFaults requires that DNS always has a majority, and all nodes once the faults are over.
func TestRandomFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes five minutes; see .ci/long dns")
	}
	w := newUpdatedWorld(t, bind)
	random := rand.New(rand.NewPCG(*seed, 0))
	rules := []lan.Rule{{Cut: true}, {Loss: 0.4}, {ClosedPort: 993}, {ClosedPort: lab.ClusterPort}}
	serial := w.readSerial()
	for range 8 {
		victim := w.Nodes[random.IntN(len(w.Nodes))]
		rule := rules[random.IntN(len(rules))]
		switch random.IntN(3) {
		case 0:
			t.Logf("%s is paused", victim.Name)
			testkit.NoError(t, victim.Signal(syscall.SIGSTOP))
		case 1:
			t.Logf("all links of %s: %s", victim.Name, rule)
			w.setLinks(victim, rule)
		default:
			other := w.listOthers(victim)[random.IntN(2)]
			t.Logf("from %s to %s: %s", victim.Name, other.Name, rule)
			w.Net.Set(victim.Host, other.Host, rule)
		}
		lacksMajority := func() bool { return len(w.primary.listValues(mailHost, wire.TypeA)) < 2 }
		if testkit.Poll(time.Duration(10+random.IntN(35))*time.Second, 200*time.Millisecond, lacksMajority) {
			t.Fatal("the primary has fewer than two nodes")
		}
		testkit.NoError(t, victim.Signal(syscall.SIGCONT))
		w.healNetwork()
	}
	w.awaitNodes(w.primary, w.Nodes...)
	t.Logf("%d updates", w.readSerial()-serial)
	w.deliverMail()
}
