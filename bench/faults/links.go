package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
)

// linkKinds are the faults of links between cities.
var linkKinds = []kind{
	{name: "farnet", lan: true, play: playFarNet},
	{name: "lag", lan: true, play: playLag},
	{name: "leaderport", lan: true, play: playLeaderPort},
	{name: "bulk", lan: true, play: playBulk, prepare: (*field).addBulkUser},
	{name: "site", lan: true, sites: true, alone: true, play: playSite, prepare: (*field).addWitness},
}

// playFarNet gives all wires a round trip of 100 to 300 ms for a while.
func playFarNet(ctx context.Context, f *field, rng *rand.Rand) error {
	far := lan.Rule{Delay: min(randomDuration(rng, 50*time.Millisecond, 180*time.Millisecond), 150*time.Millisecond)}
	over := f.rec.recordFault("all wires " + far.String())
	defer over()
	f.setWireRules(func(int, int) lan.Rule { return far })
	waitInRound(ctx, randomDuration(rng, 5*time.Second, 20*time.Second))
	f.setWireRules(f.calmRule)
	return nil
}

// playLag delays what one node receives from the others by 50 to 200 ms. Its clients then
// learn of a change elsewhere before the node does.
func playLag(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveNodes(ctx, rng, 1, nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	slow := lan.Rule{Delay: randomDuration(rng, 50*time.Millisecond, 200*time.Millisecond)}
	lagging := slices.Index(f.c.Nodes, n[0])
	over := f.rec.recordFault("wires to " + n[0].Name + " " + slow.String())
	defer over()
	f.setWireRules(func(i, j int) lan.Rule {
		if j == lagging {
			return slow
		}
		return f.calmRule(i, j)
	})
	waitInRound(ctx, randomDuration(rng, 2*time.Second, 6*time.Second))
	f.setWireRules(f.calmRule)
	return nil
}

// playLeaderPort drops the packets for the cluster port of a node, which leads half the
// time. Its own connections still work. Another node must become ready.
func playLeaderPort(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("the cluster port of " + n.Name + " is closed")
	defer over()
	f.setClosedPort(n, lab.ClusterPort)
	defer f.setClosedPort(n, 0)
	waitInRound(ctx, randomDuration(rng, time.Second, 12*time.Second))
	return waitReady(f.c, otherNodes(f.c, n))
}

// setClosedPort closes a node's port to all other hosts; 0 opens it again.
func (f *field) setClosedPort(n *lab.Node, port uint16) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range f.wiresOf(n, false, true) {
		r := f.c.Net.Rule(w.from, w.to)
		r.ClosedPort = port
		f.c.Net.Set(w.from, w.to, r)
	}
}

// otherNodes returns the nodes other than n.
func otherNodes(c *lab.Cluster, n *lab.Node) []*lab.Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(x *lab.Node) bool { return x == n })
}

// waitReady waits until one of the nodes reports that it can commit. The limit allows
// for concurrent faults and a busy machine.
func waitReady(c *lab.Cluster, nodes []*lab.Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err := c.Wait(ctx, func() (bool, error) {
		return slices.ContainsFunc(nodes, func(n *lab.Node) bool {
			code, err := n.AskSocket(ctx, http.MethodGet, "/readyz")
			return err == nil && code == http.StatusOK
		}), nil
	})
	if err != nil {
		return fmt.Errorf("none of %v becomes ready: %w", nodeNames(nodes), err)
	}
	return nil
}
