package member

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

// An operator can accept these risks by name.
const (
	RiskQuorum  = "lose-quorum" // the rest could not commit any more
	RiskCopies  = "lose-copies" // the rest may not hold every body
	RiskOneCopy = "one-copy"    // a single node would hold all mail
)

// successorSilence is how long a leave waits for successors of which none answers.
const successorSilence = time.Minute

// survey is the census of all groups that run here.
type survey struct {
	groups  map[cluster.GroupID]Census
	reports map[cluster.NodeID]NodeReport
}

// surveyGroups asks all members for their reports, and takes the census of each group.
func (m *Manager) surveyGroups(ctx context.Context) (survey, error) {
	if err := m.awaitFormingGroups(ctx); err != nil {
		return survey{}, err
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return survey{}, err
	}
	s := survey{groups: map[cluster.GroupID]Census{}, reports: m.collectReports(ctx, nodes)}
	for _, r := range m.Host.Replicas() {
		s.groups[r.ID()], err = m.takeCensus(r, nodes, s.reports)
		if err != nil {
			return survey{}, err
		}
	}
	return s, ctx.Err() // after its end, all nodes seem silent
}

// checkRemovalRisk refuses to remove a node if the voters after it would lack a reachable quorum, or a
// majority that holds every body (R12). Nodes that are already leaving count as gone, so concurrent
// departures are checked together.
func (s survey) checkRemovalRisk(id cluster.NodeID, accepted []string) error {
	acceptsLoss := slices.Contains(accepted, RiskCopies)
	for _, g := range slices.Sorted(maps.Keys(s.groups)) {
		census := s.groups[g]
		if gr, _ := s.reports[id].FindGroup(g); gr.AlarmCode == condition.HistoryForked.Code && !acceptsLoss {
			return fmt.Errorf("%w: the node holds a different history of group %s, and the mail that only it has "+
				`would be lost; follow "Two histories" in docs/failures.md (--accept-risk=%s to do it anyway)`,
				cluster.ErrRefused, g, RiskCopies)
		}
		rest := census.predictWithout(id).CountVoters()
		if err := rest.checkMajority(g, accepted); err != nil {
			return err
		}
		if census.FindNode(id).Voter && rest.Voters == 1 && !acceptsLoss && !slices.Contains(accepted, RiskOneCopy) {
			return fmt.Errorf("%w: one node would hold the only copy of all mail, "+
				"and a failure of its disk would lose it. Add a node first, or give --accept-risk=%s",
				cluster.ErrRefused, RiskOneCopy)
		}
	}
	return nil
}

// checkMajority returns cluster.ErrQuorum if too few of the voters answer or are complete, unless the
// operator has accepted that risk.
func (t Tally) checkMajority(g cluster.GroupID, accepted []string) error {
	if t.Voters == 0 && !slices.Contains(accepted, RiskQuorum) {
		return fmt.Errorf("%w: it is the only voter of group %s", cluster.ErrQuorum, g)
	}
	if !t.HasMajority() && !slices.Contains(accepted, RiskQuorum) {
		return fmt.Errorf("%w: group %s would have %d of %d voters running and needs %d "+
			"(--accept-risk=%s to do it anyway)", cluster.ErrQuorum, g, t.Answering, t.Voters, t.Majority(), RiskQuorum)
	}
	if t.Complete >= t.Majority() || slices.Contains(accepted, RiskCopies) {
		return nil
	}
	loss := "the next failure could lose the content of messages"
	if t.Complete == 0 {
		loss = "the node may have the last copy of some messages, whose content would be lost"
	}
	return fmt.Errorf("%w: group %s would have %d of %d voters with every body and needs %d; %s "+
		"(--accept-risk=%s to do it anyway)", cluster.ErrQuorum, g, t.Complete, t.Voters, t.Majority(), loss, RiskCopies)
}

// isVoteNeeded reports whether a group has a majority only with a node's vote, and would have one of its
// own after the node's removal: one of two voters, or of four when another is down.
func (s survey) isVoteNeeded(id cluster.NodeID) (isNeeded bool) {
	for _, census := range s.groups {
		if node := census.FindNode(id); !node.Voter || !node.Answers {
			continue
		}
		if !census.predictWithout(id).CountVoters().HasMajority() {
			return false // no order of steps keeps a majority; the operator has accepted that
		}
		if now := census.CountVoters(); now.Answering <= now.Majority() {
			isNeeded = true
		}
	}
	return isNeeded
}

// predictOutlook returns what the cluster survives once a node has gone.
func (s survey) predictOutlook(id cluster.NodeID) Outlook {
	var rest []Census
	for _, census := range s.groups {
		rest = append(rest, census.predictWithout(id))
	}
	return JudgeOutlook(rest)
}

// awaitSuccessors waits until the nodes that should take this node's place have caught up, and returns
// the survey that shows it. It returns cluster.ErrRefused if they stay silent.
func (m *Manager) awaitSuccessors(ctx context.Context) (survey, error) {
	defer m.leaveWait.Store(nil)
	heard := time.Now()
	for {
		s, err := m.surveyGroups(ctx)
		if err != nil {
			return survey{}, err
		}
		successors := map[string]bool{}
		for _, census := range s.groups {
			for _, successor := range census.listSuccessors(m.Self) {
				successors[successor.Name] = true
				if successor.Runs {
					heard = time.Now()
				}
			}
		}
		if len(successors) == 0 {
			return s, nil
		}
		names := strings.Join(slices.Sorted(maps.Keys(successors)), ", ")
		if time.Since(heard) >= successorSilence {
			return survey{}, fmt.Errorf("%w: this node stays, because a node that should take over its vote does not answer (%s). "+
				"Start that node, or if it is lost: altmail cluster evict NODE", cluster.ErrRefused, names)
		}
		wait := LeaveWaiting.New("", "waiting for %s to answer and hold all mail before it leaves; "+
			"interrupt altmail cluster leave to stay", names)
		m.leaveWait.Store(&wait)
		if !cluster.Sleep(ctx, tick) {
			return survey{}, ctx.Err()
		}
	}
}
