package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/pki"
)

// ErrTooOld is returned to a joining node that does not support the cluster's
// feature level.
var ErrTooOld = errors.New("this version of altmail is too old for the cluster; upgrade it and join again")

// ErrClusterTooOld is returned by Join if the cluster's feature level is more than one below the
// node's. The cluster may then have members of a release that does not work beside this one (P8).
var ErrClusterTooOld = errors.New("the cluster is too old for this version of altmail")

// levelsFormat follows the text of ErrTooOld in a join reply. Joining nodes parse it.
const levelsFormat = " (it supports feature level %d, the cluster uses %d)"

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

// FetchLevels asks the nodes other than this one which feature level they support. It leaves out
// those that do not answer within cluster.CallTimeout.
func FetchLevels(ctx context.Context, peers cluster.Peers, nodes []Node) []uint32 {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	levels := make([]uint32, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		if n.ID == peers.Self() {
			continue
		}
		calls.Go(func() {
			var report NodeReport
			reply, err := peers.Call(ctx, n.ID, cluster.MethodMember, []byte(`{"op":"report"}`))
			if err == nil && json.Unmarshal(reply, &report) == nil {
				levels[i] = report.Level
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(levels, func(level uint32) bool { return level == 0 })
}

// findJoinLevel returns the feature level that a joining node must support. It is at least that of
// the previous release, also while a new cluster has not raised its groups yet.
func (m *Manager) findJoinLevel() uint32 {
	return max(m.Levels.Level(cluster.Directory), max(m.Level, 1)-1)
}

// checkClusterLevel returns ErrClusterTooOld unless a member's cluster may take the node of a request.
// An old member would take any newer node. So the request first claims level 0: every release refuses
// that without using up the token, and names the cluster's level.
func checkClusterLevel(ctx context.Context, addr string, tok *pki.Token, req joinRequest) error {
	own := req.Level
	req.Level = 0
	_, refusal := askToJoin(ctx, addr, tok, req)
	if !errors.Is(refusal, ErrTooOld) {
		return refusal
	}
	var claimed, used uint32
	if _, err := fmt.Sscanf(refusal.Error(), ErrTooOld.Error()+levelsFormat, &claimed, &used); err != nil {
		return fmt.Errorf("read the cluster's feature level: %w", err)
	}
	if used+1 < own {
		return ErrClusterTooOld
	}
	return nil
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
