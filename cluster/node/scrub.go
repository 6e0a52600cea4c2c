package node

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
)

// Scrubbed is the result of scrubbing a group's log and state.
type Scrubbed struct {
	Entries  int  // log entries verified
	Repaired bool // the state was damaged and replaced with another voter's
}

// recomputer is a machine that can read all its rows again.
type recomputer interface {
	Recompute(ctx context.Context, rest func()) (got, running cluster.Digest, index uint64, err error)
}

// Scrub rereads a group's state and log from disk, because only a recomputed digest detects damage
// there (R6). A corrupt state is replaced with another voter's. A damaged log or an unreadable
// state ends the process through Config.Fatal and is repaired at the next start. Scrub calls rest
// periodically so that the caller can throttle it.
func (n *Node) Scrub(ctx context.Context, g cluster.GroupID, rest func()) (done Scrubbed, err error) {
	n.mu.RLock()
	r := n.groups[g]
	n.mu.RUnlock()
	if r == nil {
		return done, cluster.ErrStopped
	}
	done.Repaired, err = n.ScrubState(ctx, g, rest)
	if err != nil {
		return done, err
	}
	done.Entries, err = r.ScrubLog(ctx, rest)
	return done, errors.Join(err, ctx.Err())
}

// ScrubState is Scrub without the log. It reports whether it replaced the state.
func (n *Node) ScrubState(ctx context.Context, g cluster.GroupID, rest func()) (repaired bool, err error) {
	n.mu.RLock()
	r := n.groups[g]
	n.mu.RUnlock()
	if r == nil {
		return false, cluster.ErrStopped
	}
	m, ok := r.machine.(recomputer)
	if !ok {
		return false, fmt.Errorf("the state of group %s can't be read again", g)
	}
	if index, _ := r.machine.Applied(); index == 0 {
		return false, nil
	}
	got, running, _, err := m.Recompute(ctx, rest)
	if err != nil {
		if ctx.Err() == nil {
			n.c.Fatal(fmt.Errorf("state of group %s: %w", g, err))
		}
		return false, err
	}
	if got == running {
		return false, nil
	}
	if err := r.Repair(ctx); err != nil {
		return false, err
	}
	return true, nil
}
