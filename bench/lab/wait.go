package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"altmail.se/altmail/bench/lab/process"
)

// WaitFor polls a condition at fixed intervals, so that the wait can be measured. It fails after
// Launch.Patience, or as soon as a node ends by itself. Its error names what it has waited for.
func (c *Cluster) WaitFor(ctx context.Context, what string, every time.Duration, isMet func() (bool, error)) error {
	if c.Launch.Patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.Launch.Patience)
		defer cancel()
	}
	err := process.Poll(ctx, every, func() (bool, error) {
		for _, n := range c.Nodes {
			if ended, err := n.Ended(); ended {
				return false, fmt.Errorf("%s: %w", n.Name, errors.Join(ErrEnded, err))
			}
		}
		return isMet()
	})
	if err != nil {
		return fmt.Errorf("waiting for %s: %w", what, err)
	}
	return nil
}

// WaitReady waits until a node's /readyz says that it can commit.
func (c *Cluster) WaitReady(ctx context.Context, n *Node) error {
	return c.WaitFor(ctx, n.Name+" to be ready", 20*time.Millisecond, func() (bool, error) {
		status, err := n.AskSocket(ctx, http.MethodGet, "/readyz")
		return err == nil && status == http.StatusOK, nil
	})
}

// WaitComplete waits until a node reports that every group has a leader, and that every one of
// c.Nodes has all states and bodies.
func (c *Cluster) WaitComplete(ctx context.Context, at *Node) error {
	return c.WaitFor(ctx, at.Name+" to be complete", 200*time.Millisecond, func() (bool, error) {
		var status Status
		if err := at.CallAdmin(ctx, "ClusterStatus", nil, &status); err != nil {
			return false, err
		}
		isComplete := len(status.Nodes) == len(c.Nodes) && len(status.Groups) > 1
		for _, n := range status.Nodes {
			isComplete = isComplete && n.Reachable && n.Complete
		}
		for _, g := range status.Groups {
			isComplete = isComplete && g.Leader != "" && len(g.Replicas) == len(status.Nodes)
		}
		return isComplete, nil
	})
}

// WaitLeaders waits until a node knows a leader of every group, and returns them as Groups does.
func (c *Cluster) WaitLeaders(ctx context.Context, at *Node) (leaders map[uint32]*Node, err error) {
	err = c.Wait(ctx, func() (bool, error) {
		leaders, err = c.Groups(ctx, at)
		return err == nil && !slices.Contains(slices.Collect(maps.Values(leaders)), nil), err
	})
	if err != nil {
		return nil, fmt.Errorf("waiting for leaders: %w", err)
	}
	return leaders, nil
}

// WaitAccountLeader waits until a node knows a running leader of an account's group, and returns it.
func (c *Cluster) WaitAccountLeader(ctx context.Context, at *Node, address string) (*Node, error) {
	var leader *Node
	var lastErr error // both commands fail during an election
	err := c.Wait(ctx, func() (bool, error) {
		var group uint32
		group, lastErr = c.AccountGroup(ctx, at, address)
		if lastErr != nil {
			return false, nil
		}
		leader, lastErr = c.Leader(ctx, at, group)
		return lastErr == nil && leader.Up(), nil
	})
	if err != nil {
		return nil, fmt.Errorf("waiting for the leader of %s: %w", address, errors.Join(err, lastErr))
	}
	return leader, nil
}
