package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"altmail.se/altmail/bench/lab"
)

// clockKinds skew clocks. They need a binary with the build tag faults, whose admin
// socket accepts an offset and a drift.
var clockKinds = []kind{
	{name: "clock", tag: true, play: playClock},
	{name: "clockskew", tag: true, play: playClockSkew},
	{name: "clockjump", tag: true, play: playClockJump},
}

// playClock lets the clock of one node jump, either way, and run fast or slow.
func playClock(ctx context.Context, f *field, rng *rand.Rand) error {
	n, release, err := f.reserveOneNode(ctx, rng)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	most := []time.Duration{time.Second, 20 * time.Second, time.Hour, 48 * time.Hour}[rng.IntN(4)]
	offset := randomDuration(rng, -most, most)
	drift := []float64{0, 0, 0.01, 1, -0.5}[rng.IntN(5)]
	over := f.rec.recordFault(fmt.Sprintf("the clock of %s jumps by %s and drifts by %g", n.Name, offset.Round(time.Millisecond), drift))
	defer over()
	if err := n.SetClock(offset, drift); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, time.Second, 12*time.Second))
	return n.SetClock(0, 0)
}

// takeRunning reserves n nodes and restarts those that a disk fault has ended.
func (f *field) takeRunning(ctx context.Context, rng *rand.Rand, n int) ([]*lab.Node, func(), error) {
	nodes, release, err := f.reserveNodes(ctx, rng, n, nil)
	if err != nil {
		return nil, nil, err
	}
	for _, n := range nodes {
		if err := f.restartExited(n); err != nil {
			release()
			return nil, nil, err
		}
	}
	return nodes, release, nil
}

// playClockSkew kills a node while the clock of another is wrong. The rest must serve.
func playClockSkew(ctx context.Context, f *field, rng *rand.Rand) error {
	nodes, release, err := f.takeRunning(ctx, rng, 2)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	skewed, killed := nodes[0], nodes[1]
	offset := []time.Duration{-45 * time.Second, 45 * time.Second, -3 * time.Hour, 3 * time.Hour}[rng.IntN(4)]
	over := f.rec.recordFault(fmt.Sprintf("kill -9 %s while the clock of %s is %s off", killed.Name, skewed.Name, offset))
	defer over()
	if err := errors.Join(skewed.SetClock(offset, 0), killed.Kill()); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 2*time.Second, 8*time.Second))
	return errors.Join(waitReady(f.c, otherNodes(f.c, killed)), skewed.SetClock(0, 0), f.restartNode(killed))
}

// playClockJump sets all clocks two years ahead and changes the leaders. Entry time must
// not follow, or the next record would expire the audit log.
func playClockJump(ctx context.Context, f *field, rng *rand.Rand) error {
	nodes, release, err := f.takeRunning(ctx, rng, len(f.c.Nodes))
	if err != nil {
		return atEnd(err)
	}
	defer release()
	over := f.rec.recordFault("all clocks jump by two years")
	defer over()
	var errs []error
	for _, n := range nodes {
		errs = append(errs, n.SetClock(2*365*24*time.Hour, 0))
	}
	errs = append(errs, playTransfer(ctx, f, rng), playTransfer(ctx, f, rng))
	for _, n := range nodes {
		errs = append(errs, n.SetClock(0, 0))
	}
	// The command needs a majority, which a slow link may deny for a moment.
	if out, _, err := f.c.CLI(ctx, nodes[0], "audit", "verify"); err == nil && strings.Contains(out, "dropped") {
		errs = append(errs, fmt.Errorf("the jump has expired audit records: %s", out))
	}
	return errors.Join(errs...)
}
