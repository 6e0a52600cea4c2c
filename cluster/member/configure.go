package member

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"altmail.se/altmail/cluster"
)

// groupReview is one look of a leader at the configuration of its group. Each of its steps makes at most
// one change, and reports whether it has tried to.
type groupReview struct {
	m       *Manager
	replica Replica
	log     *slog.Logger
	nodes   []Node
	reports map[cluster.NodeID]NodeReport
	census  Census
	chosen  map[cluster.NodeID]bool // the nodes that should vote
}

// reconcileGroup makes at most one change to align the configuration of a group led here with the member
// store, and reports whether it tried to. reports holds the nodes' recent status.
func (m *Manager) reconcileGroup(
	ctx context.Context, r Replica, nodes []Node, reports map[cluster.NodeID]NodeReport,
) (changed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	census, err := m.takeCensus(r, nodes, reports)
	if err != nil {
		return false, err
	}
	for i, s := range census {
		census[i].isLost = !s.Runs && slices.Contains(m.listSilent(takeoverAfter), s.Node)
	}
	v := &groupReview{
		m:       m,
		replica: r,
		log:     m.Log.With("group", r.ID()),
		nodes:   nodes,
		reports: reports,
		census:  census,
		chosen:  census.chooseVoters(),
	}
	steps := []func(context.Context) (bool, error){
		v.handOver, v.removeUnlisted, v.addNewcomer, v.moveVote, v.removeFormerIncarnation,
	}
	for _, step := range steps {
		if tried, err := step(ctx); tried || err != nil {
			return tried, err
		}
	}
	return false, nil
}

// handOver gives the leadership away if this node is to lose its vote. It goes to a node that keeps its
// own, or two leaving nodes could pass it back and forth forever.
func (v *groupReview) handOver(ctx context.Context) (tried bool, err error) {
	if v.chosen[v.m.Self] {
		return false, nil
	}
	var heirs []Server
	for _, s := range v.census {
		if s.Voter && s.Answers && v.chosen[s.Node] {
			heirs = append(heirs, s.Server)
		}
	}
	if len(heirs) == 0 {
		return false, nil // a successor must get its vote first
	}
	to, _ := preferredLeader(v.replica.ID(), v.m.Self, heirs, v.nodes, v.reports, v.replica.Report())
	if to.IsZero() && v.census.FindNode(v.m.Self).Stays {
		return false, nil // no other node is fit to lead, and this one can go on
	}
	v.log.Info("handing over leadership before giving up the vote", "to", to)
	return true, v.replica.Transfer(ctx, to)
}

// removeUnlisted removes the replica of an evicted node. No member talks to that node any more.
func (v *groupReview) removeUnlisted(ctx context.Context) (tried bool, err error) {
	for _, s := range v.census {
		if !s.Listed && s.Node != v.m.Self {
			return true, v.removeReplica(ctx, s)
		}
	}
	return false, nil
}

// removeReplica removes the replica of a node, unless the newest member store says that it stays.
func (v *groupReview) removeReplica(ctx context.Context, s CensusEntry) error {
	stays, err := v.m.isStaying(ctx, s.Node)
	if err != nil || stays {
		return err
	}
	v.log.Info("removing a replica", "server", s.ID)
	return v.replica.Remove(ctx, s.ID)
}

// addNewcomer adds a member that runs the group, without a vote.
func (v *groupReview) addNewcomer(ctx context.Context) (tried bool, err error) {
	for _, s := range v.census {
		gr, hosts := v.reports[s.Node].FindGroup(v.replica.ID())
		if s.ID != "" || !s.Stays || !hosts {
			continue
		}
		stays, err := v.m.isStaying(ctx, s.Node)
		if err != nil || !stays {
			return true, err
		}
		v.log.Info("adding a replica", "server", gr.ServerID)
		return true, v.replica.AddNonvoter(ctx, gr.ServerID)
	}
	return false, nil
}

// moveVote takes one step towards the chosen voters. A successor gets its vote before its predecessor
// loses one, and the two kinds of step alternate.
func (v *groupReview) moveVote(ctx context.Context) (tried bool, err error) {
	awaited := v.census.selectNodes(func(s CensusEntry) bool { return v.chosen[s.Node] && !s.Voter })
	if len(awaited) == 0 || v.census.CountVoters().Voters > len(v.chosen) {
		if tried, err := v.releaseNode(ctx); tried {
			return true, err
		}
	}
	for _, s := range awaited {
		if v.m.isKnownToVoters(s.Node, v.census, v.reports) {
			v.log.Info("replica becomes a voter", "server", s.ID)
			return true, v.replica.Promote(ctx, s.ID)
		}
	}
	return false, nil
}

// releaseNode removes the replica of a leaving node, or demotes a voter that is not chosen.
func (v *groupReview) releaseNode(ctx context.Context) (tried bool, err error) {
	surplus := v.census.selectNodes(func(s CensusEntry) bool {
		return s.ID != "" && s.Node != v.m.Self && !v.chosen[s.Node] && (s.Voter || !s.Stays)
	})
	slices.SortStableFunc(surplus, func(a, b CensusEntry) int { return putFirst(!a.Answers, !b.Answers) })
	for _, s := range surplus {
		switch {
		case v.needsNode(ctx, s):
			continue
		case s.Stays:
			v.log.Info("voter becomes a standby", "server", s.ID, "answers", s.Answers)
			return true, v.replica.Demote(ctx, s.ID)
		}
		return true, v.removeReplica(ctx, s)
	}
	return false, nil
}

// needsNode reports whether it is too early to release a node. Others may have failed or fallen behind
// since the risk of its leave was judged.
func (v *groupReview) needsNode(ctx context.Context, s CensusEntry) bool {
	if s.Voter && s.Answers {
		rest := v.census.omitNode(s.Node).CountVoters()
		hasSuccessor := slices.ContainsFunc(v.census.listSuccessors(s.Node), func(s CensusEntry) bool { return s.Runs })
		if !rest.HasMajority() || (rest.Voters == minVoters-1 && hasSuccessor) {
			return true
		}
	}
	// A node learns from the directory whom to admit and which groups to run, so it leaves that last.
	return !s.Stays && v.replica.ID() == cluster.Directory && !v.m.hasLeftMailGroups(ctx, s.Node, v.reports)
}

// removeFormerIncarnation removes a replica that has lost its log. Its node answers with another id,
// under which it enters again.
func (v *groupReview) removeFormerIncarnation(ctx context.Context) (tried bool, err error) {
	g := v.replica.ID()
	for _, s := range v.census {
		_, hosts := v.reports[s.Node].FindGroup(g)
		if s.ID == "" || s.Answers || !hosts || s.Node == v.m.Self {
			continue
		}
		if s.Voter {
			err = v.census.omitNode(s.Node).CountVoters().checkMajority(g, nil)
			if err != nil {
				continue // the return of another replica may make it safe
			}
		}
		v.log.Warn("removing a replica that lost its log; it will be added again", "server", s.ID)
		return true, v.replica.Remove(ctx, s.ID)
	}
	return false, err
}

// isStaying reports whether the newest member store lists a node as a member that is not
// leaving. The local member store may be stale, especially after a start. Relying on it
// could remove a needed replica or add an evicted node.
func (m *Manager) isStaying(ctx context.Context, id cluster.NodeID) (bool, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return false, fmt.Errorf("could not confirm the list of nodes: %w", err)
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return false, err
	}
	return isStayingMember(nodes, id), nil
}

// recordNewNodes records, for each node that is new in the member store, a directory index that
// includes it: this node's current applied index.
func (m *Manager) recordNewNodes(nodes []Node) {
	dir, ok := m.Host.Replica(cluster.Directory)
	if !ok {
		return
	}
	at := dir.Report().Applied
	for id := range m.met {
		if _, on := findNode(nodes, id); !on {
			delete(m.met, id)
		}
	}
	for _, n := range nodes {
		if _, ok := m.met[n.ID]; !ok {
			m.met[n.ID] = at
		}
	}
}

// isKnownToVoters reports whether a majority of the voters, and every reachable one that stays, has
// applied the node's join. Voters admit only nodes that they know. If the node were
// promoted earlier and only such voters survived with it, they could never elect a
// leader.
func (m *Manager) isKnownToVoters(id cluster.NodeID, census Census, reports map[cluster.NodeID]NodeReport) bool {
	at, met := m.met[id]
	voters, know := 0, 0
	for _, s := range census {
		if !s.Voter {
			continue
		}
		voters++
		d, ok := reports[s.Node].FindGroup(cluster.Directory)
		if !ok {
			continue
		}
		if met && d.Applied >= at {
			know++
		} else if s.Stays {
			return false
		}
	}
	return know > voters/2
}

// hasCaughtUp reports whether a replica may vote: it has applied nearly all the
// leader has committed and holds every body.
func hasCaughtUp(gr, leader GroupReport) bool {
	const slack = 1000
	return gr.Complete && gr.Alarm == "" && gr.Applied+slack >= leader.Commit && gr.Applied > 0
}
