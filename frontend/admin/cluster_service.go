package admin

// This file decides the first line of cluster status.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
)

// groupCensus counts the replicas of a group.
type groupCensus struct {
	voters    int
	answering int  // voters
	writing   int  // answering voters whose disk is not full
	doubtful  int  // writing voters with a problem that may or may not keep them from committing
	reliable  int  // writing voters that could carry the service after a failure
	short     int  // answering voters that are short of disk space
	hasLeader bool // that answers
	mayRefuse bool // the leader has an alarm, so it may be read-only
	hasCopy   bool // a replica that answers is complete
}

func (c groupCensus) findMajority() int { return c.voters/2 + 1 }

// hasCondition reports whether a node has a condition of one of the kinds.
func hasCondition(conditions []condition.Condition, node string, kinds ...condition.Kind) bool {
	return slices.ContainsFunc(conditions, func(c condition.Condition) bool {
		return c.Node == node && slices.ContainsFunc(kinds, func(k condition.Kind) bool { return k.Code == c.Code })
	})
}

// countReplicas takes the census of a group.
func (v *clusterView) countReplicas(g *adminpb.GroupStatus, conditions []condition.Condition) groupCensus {
	c := groupCensus{voters: countVoters(g)}
	for _, n := range v.nodes {
		p := findReplica(g, n.ID)
		if !p.GetReachable() {
			continue
		}
		report, _ := v.reports[n.ID].FindGroup(cluster.GroupID(g.Group))
		c.hasLeader = c.hasLeader || report.Leads
		c.mayRefuse = c.mayRefuse || (report.Leads && report.Alarm != "")
		c.hasCopy = c.hasCopy || p.Complete
		if !p.Voter {
			continue
		}
		c.answering++
		isShort := hasCondition(conditions, n.Name, condition.DiskFull, condition.DiskNearlyFull)
		if isShort {
			c.short++
		}
		if hasCondition(conditions, n.Name, condition.DiskFull) {
			continue
		}
		c.writing++
		switch {
		case report.Alarm != "" || hasCondition(conditions, n.Name, uncodedProblem, session.PortsClosed):
			c.doubtful++
		case p.Complete && p.Lag <= farBehind && !isShort && !n.Leaving && !v.isMissed(n.ID):
			c.reliable++
		}
	}
	return c
}

// isMissed reports whether some node cannot reach a node.
func (v *clusterView) isMissed(id cluster.NodeID) bool {
	return slices.ContainsFunc(v.nodes, func(n member.Node) bool { return slices.Contains(v.reports[n.ID].Unreachable, id) })
}

// findObstacle returns why a group cannot commit, or "", and whether it has a majority. It calls
// commits only if the reports leave that open.
func (c groupCensus) findObstacle(commits func() bool) (why string, hasMajority bool) {
	majority := c.findMajority()
	switch {
	case c.answering < majority:
		return fmt.Sprintf("this node reaches only %d of %d voters. If the others run, ask one of them", c.answering, c.voters), false
	case c.writing < majority:
		return "too many disks are full", false
	case c.writing-c.doubtful < majority && !commits():
		return "too few voters work", false
	case c.mayRefuse && !commits():
		return "the leader refuses changes", false
	case !c.hasLeader:
		return "no leader answers this node", true
	}
	return "", true
}

// listRestrictions returns what users lack although a group commits.
func (c groupCensus) listRestrictions() (out []string) {
	if c.voters-c.short < c.findMajority() {
		out = append(out, "new mail is deferred for lack of disk space")
	}
	if !c.hasCopy {
		out = append(out, "no node that answers holds all messages")
	}
	return out
}

// judgeService says whether mail is served, and how many nodes may fail. It also sets HasMajority of
// each group. commits tests whether a group can commit.
func (v *clusterView) judgeService(
	conditions []condition.Condition, commits func(cluster.GroupID) bool,
) *adminpb.ServiceSummary {
	restrictions := v.listRestrictions(conditions)
	tolerated := member.MaxVoters
	isJoining := v.isStarting
	var stopped []uint32
	var obstacle string // of the first stopped group
	for _, g := range v.running {
		census := v.countReplicas(g, conditions)
		// Until a node has applied its own addition, it knows the voters of an earlier time.
		if findReplica(g, v.self) == nil {
			isJoining = true
		}
		why, hasMajority := census.findObstacle(func() bool { return commits(cluster.GroupID(g.Group)) })
		g.HasMajority = hasMajority
		if why != "" {
			stopped = append(stopped, g.Group)
			obstacle = cmp.Or(obstacle, why)
		}
		restrictions = append(restrictions, census.listRestrictions()...)
		tolerated = min(tolerated, max(census.reliable-census.findMajority(), 0))
	}

	switch {
	case isJoining:
		return &adminpb.ServiceSummary{
			Served: "unknown",
			Text:   "This node is not in all groups yet, and cannot tell whether mail is served. Ask another node.",
		}
	case slices.Contains(stopped, uint32(cluster.Directory)) || len(stopped) >= len(v.groups):
		return &adminpb.ServiceSummary{Served: "no", Text: "Mail is NOT served here: " + obstacle + "."}
	case v.affectsAllNodes(conditions, session.PortsClosed):
		return &adminpb.ServiceSummary{Served: "no", Text: "Mail is NOT served here: the mail ports are closed."}
	case len(stopped) > 0:
		restrictions = append(restrictions, sayGroupsHave(stopped)+" stopped")
		tolerated = 0
	}
	return describeService(restrictions, tolerated)
}

// describeService returns the summary of a cluster that serves at least some mail.
func describeService(restrictions []string, tolerated int) *adminpb.ServiceSummary {
	out := &adminpb.ServiceSummary{Served: "yes", Text: "Mail is served.", ToleratedFailures: uint32(tolerated)}
	if len(restrictions) > 0 {
		slices.Sort(restrictions)
		out.Served = "partly"
		out.Text = "Mail is served only IN PART: " + strings.Join(slices.Compact(restrictions), "; ") + "."
	}
	switch tolerated {
	case 0:
		out.Text += " No more nodes may fail."
	case 1:
		out.Text += " 1 more node may fail."
	default:
		out.Text += fmt.Sprintf(" %d more nodes may fail.", tolerated)
	}
	return out
}

// listRestrictions returns what users lack on every node because of the conditions.
func (v *clusterView) listRestrictions(conditions []condition.Condition) (out []string) {
	for _, c := range conditions {
		kind := condition.FindKind(c.Code)
		if kind.Restriction != "" && (c.Node == "" || v.affectsAllNodes(conditions, kind)) {
			out = append(out, kind.Restriction)
		}
	}
	return out
}

// affectsAllNodes reports whether every node that answers has a condition of a kind.
func (v *clusterView) affectsAllNodes(conditions []condition.Condition, kind condition.Kind) bool {
	return !slices.ContainsFunc(v.nodes, func(n member.Node) bool {
		_, up := v.reports[n.ID]
		return up && !hasCondition(conditions, n.Name, kind)
	})
}
