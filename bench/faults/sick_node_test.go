//go:build e2e

package faults

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/bench/faults/sick"
	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/lan"
	"altmail.se/altmail/cluster/testkit"
)

// TestSickLeader checks that the service returns while the leader's failure lasts, that another node
// leads then, and that a node which cannot stay current drops its clients (P12).
func TestSickLeader(t *testing.T) {
	t.Parallel()
	for _, failure := range sick.Failures {
		if testing.Short() && !slices.Contains([]string{"large-in", "slow-disk", "cut-off"}, failure.Name) {
			continue
		}
		t.Run(failure.Name, func(t *testing.T) {
			testkit.NoError(t, checkSickLeader(t, failure))
		})
	}
}

func checkSickLeader(t *testing.T, failure sick.Failure) error {
	bin := binary(t) // the build does not count towards the deadline
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	network, err := lan.Open(rand.Uint64(), slog.Default())
	if err != nil {
		return err
	}
	network.UseEthernetMTU()
	c, err := lab.Launch{Bin: bin, Dir: t.TempDir(), Nodes: 3, MailGroups: 1, Disks: true, Network: network}.Start(ctx)
	if err != nil {
		return err
	}
	stopAtEnd(t, c)
	f, err := newField(c, newRecorder(t.Output()))
	if err != nil {
		return err
	}
	f.setWireRules(func(int, int) lan.Rule { return lan.Rule{Delay: 10 * time.Millisecond} })
	if err := f.addWitness(ctx); err != nil {
		return err
	}
	// A transfer pins the groups, so the usual balancing cannot make this test pass.
	leader, healthy := c.Nodes[0], c.Nodes[1]
	transfer := func() error {
		_, _, err := c.CLI(ctx, leader, "cluster", "transfer", leader.Name)
		return err
	}
	allAccept := func() error { return deliverToWitness(c.Nodes) }
	// The nodes must first see their healthy links for some seconds, or they take a delay for distance.
	rounds := 0
	warmUp := func() error {
		rounds++
		if rounds < 20 {
			return errors.New("too few deliveries succeed before the failure")
		}
		return nil
	}
	if err := f.retryChecks(ctx, allAccept, warmUp, transfer); err != nil {
		return err
	}
	err = f.checkService(ctx, leader, failure, func() error {
		now, err := c.Leader(ctx, healthy, 1)
		if now == leader {
			return fmt.Errorf("%s still leads", leader.Name)
		}
		return err
	})
	if err != nil {
		return err
	}
	return f.retryChecks(ctx, func() error { return f.restartExited(leader) }, allAccept)
}
