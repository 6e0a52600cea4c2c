package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"altmail.se/altmail/bench/lab"
)

// staleStart is a start of a node that has lost data, with only the nodes that missed
// the latest changes. They are a majority, but must wait for the current nodes.
type staleStart struct {
	victim               *lab.Node
	all, absent, current []*lab.Node
}

// playStaleStart reserves all nodes and calls damage, which stops them, the absent ones
// first, and makes the victim lose data. It then starts the victim and the absent nodes,
// and the current ones some seconds later. what describes the damage.
func (f *field) playStaleStart(ctx context.Context, rng *rand.Rand, what string, damage func(context.Context, staleStart) error) error {
	select {
	case f.member <- struct{}{}:
		defer func() { <-f.member }()
	default:
		return nil // a guest would change the majority
	}
	all, release, err := f.reserveNodes(ctx, rng, len(f.c.Nodes), nil)
	if err != nil {
		return atEnd(err)
	}
	defer release()
	// The fault is played to its end, also after the round.
	ctx, cancel := context.WithTimeout(context.Background(), f.patience)
	defer cancel()
	s := staleStart{victim: all[0], all: all, absent: all[1 : 1+len(all)/2], current: all[1+len(all)/2:]}
	over := f.rec.recordFault(fmt.Sprintf("%s %s and starts with %v, before %v", s.victim.Name, what, nodeNames(s.absent), nodeNames(s.current)))
	defer over()
	if err := damage(ctx, s); err != nil {
		return err
	}
	if s.victim.Disk != nil {
		s.victim.Disk.Sync()
	}
	if err := errors.Join(forAll(s.absent, f.restartNode), f.restartNode(s.victim)); err != nil {
		return err
	}
	waitInRound(ctx, randomDuration(rng, 3*time.Second, 5*time.Second))
	if err := forAll(s.current, f.restartNode); err != nil {
		return err
	}
	// The victim has no vote until it has caught up, so no other node may fail.
	return f.c.WaitHealthy(ctx, s.victim, len(all))
}
