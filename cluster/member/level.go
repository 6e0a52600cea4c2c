package member

import (
	"context"
	"errors"
	"fmt"

	"altmail.se/altmail/cluster"
)

// ErrTooOld is returned to a joining node that does not support the cluster's
// feature level.
var ErrTooOld = errors.New("this version of altmail is too old for the cluster; upgrade it and join again")

// Levels reads and raises the feature levels of groups. A group accepts only
// commands up to its level, so nodes of two versions can share it (P8).
type Levels interface {
	// Level returns the level in this node's state of a group, or 0 if the
	// node does not host the group.
	Level(g cluster.GroupID) uint32
	// Raise commits a level to a group. A level never falls.
	Raise(ctx context.Context, g cluster.GroupID, level uint32) error
}

// CommonLevel returns the highest feature level that all nodes support, or 0 if
// one of them has no report. Non-voters count too, because they apply the log.
func CommonLevel(nodes []Node, reports map[cluster.NodeID]NodeReport) uint32 {
	if len(nodes) == 0 {
		return 0
	}
	level := reports[nodes[0].ID].Level
	for _, n := range nodes[1:] {
		level = min(level, reports[n.ID].Level)
	}
	return level
}

// raiseLevels raises the groups that this node leads. The directory rises once
// all members support a higher level. Mail groups follow the directory, so they
// complete an upgrade even if a member fails in the middle of it.
func (m *Manager) raiseLevels(
	ctx context.Context, led []Replica, nodes []Node, reports map[cluster.NodeID]NodeReport,
) error {
	for _, r := range led {
		g := r.ID()
		have := m.Levels.Level(g)
		want := m.Levels.Level(cluster.Directory)
		if g == cluster.Directory && CommonLevel(nodes, reports) > have {
			// An older node may have joined since the member store was read.
			if err := m.Store.Sync(ctx); err != nil {
				return err
			}
			current, err := m.Store.Nodes()
			if err != nil {
				return err
			}
			want = CommonLevel(current, reports)
		}
		if want <= have {
			continue
		}
		if err := m.Levels.Raise(ctx, g, want); err != nil {
			return fmt.Errorf("raise group %s to feature level %d: %w", g, want, err)
		}
		m.Log.Info("feature level raised", "group", g, "feature_level", want)
	}
	return nil
}
