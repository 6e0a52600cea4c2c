package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"altmail.se/altmail/bench/lab"
)

// sites are the towns of lan.Nordic, in its order.
var sites = []string{"stockholm", "oslo", "helsinki"}

func (f *field) hasSites() bool { return len(f.c.Launch.Sites) > 0 }

// countSpareNodes returns how many nodes may be degraded at once. With sites, only three may be voters.
func (f *field) countSpareNodes() int {
	if f.hasSites() {
		return 1
	}
	return (len(f.c.Nodes) - 1) / 2
}

// splitBySite returns the nodes in a site, and the others.
func (f *field) splitBySite(site string) (inside, outside []*lab.Node) {
	for _, n := range f.c.Nodes {
		if n.Site == site {
			inside = append(inside, n)
		} else {
			outside = append(outside, n)
		}
	}
	return inside, outside
}

// waitSiteMayFail waits until the status promises that the cluster survives the loss of any site.
func (f *field) waitSiteMayFail(ctx context.Context) error {
	return f.retryChecks(ctx, func() error {
		if err := forAll(f.c.Nodes, f.restartExited); err != nil {
			return err
		}
		s, err := f.c.Status(ctx, f.c.Nodes[0])
		if err != nil {
			return err
		}
		if !s.Service.SiteMayFail {
			return fmt.Errorf("the status does not say that a site may fail: %v", s.Conditions)
		}
		return nil
	})
}

// playSite kills the nodes of a site, or cuts them from all others. The others must accept mail.
// The loss often lasts until the voters are chosen again, even after the round's end.
func playSite(ctx context.Context, f *field, rng *rand.Rand) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), serviceTime)
	defer cancel()
	if err := f.waitSiteMayFail(ctx); err != nil {
		return err
	}
	site := sites[rng.IntN(len(sites))]
	lost, others := f.splitBySite(site)
	if rng.IntN(2) == 0 {
		defer f.rec.recordFault(fmt.Sprintf("kill -9 of %s: %v", site, nodeNames(lost)))()
		if err := forAll(lost, (*lab.Node).Kill); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, forAll(lost, f.restartNode)) }()
	} else {
		defer f.cutWires(listWiresBetween(lost, others))()
		defer f.rec.recordFault(fmt.Sprintf("cut off %s: %v", site, nodeNames(lost)), nodeNames(lost)...)()
	}
	waitInRound(ctx, randomDuration(rng, 5*time.Second, 25*time.Second))
	return f.retryChecks(ctx, func() error { return deliverToWitness(others) })
}

func listWiresBetween(these, those []*lab.Node) (wires []wire) {
	for _, a := range these {
		for _, b := range those {
			wires = append(wires, wire{a.Host, b.Host}, wire{b.Host, a.Host})
		}
	}
	return wires
}
