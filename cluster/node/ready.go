package node

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"
)

// ProbeLeaders returns an error if a group has no leader. Like the other probes, it leaves out the
// groups that are forming.
func (n *Node) ProbeLeaders(context.Context) error {
	for _, r := range n.ReadyReplicas() {
		if _, ok := r.Leader(); !ok {
			return fmt.Errorf("group %s has none", r.ID())
		}
	}
	return nil
}

// ProbeCommits returns an error if a proposal from this node could not commit in some group.
func (n *Node) ProbeCommits(ctx context.Context) error {
	var groups errgroup.Group
	for _, r := range n.ReadyReplicas() {
		groups.Go(func() error {
			if err := r.CheckReady(ctx); err != nil {
				return fmt.Errorf("group %s: %w", r.ID(), err)
			}
			return nil
		})
	}
	return groups.Wait()
}

// maxUnapplied is how many committed entries of a group a ready node may still have to apply.
const maxUnapplied = 10_000

// ProbeApplied returns an error if a replica is far behind its log, or has an alarm.
func (n *Node) ProbeApplied(context.Context) error {
	for _, r := range n.ReadyReplicas() {
		report := r.Report()
		if report.Commit > report.Applied+maxUnapplied {
			return fmt.Errorf("group %s is %d entries behind", r.ID(), report.Commit-report.Applied)
		}
		if report.Alarm != "" {
			return errors.New(report.Alarm)
		}
	}
	return nil
}
