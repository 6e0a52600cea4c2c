package admin

// This file decides the first line of cluster status.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
)

// groupService adds to the count of a group's voters why the group may not serve.
type groupService struct {
	member.Tally
	writing   int  // answering voters whose disk is not full
	doubtful  int  // writing voters with a problem that may or may not keep them from committing
	short     int  // answering voters that are short of disk space
	hasLeader bool // that answers
	mayRefuse bool // the leader has an alarm, so it may be read-only
	hasCopy   bool // a replica that answers is complete
}

// hasCondition reports whether a node has a condition of one of the kinds.
func hasCondition(conditions []condition.Condition, node string, kinds ...condition.Kind) bool {
	return slices.ContainsFunc(conditions, func(c condition.Condition) bool {
		return c.Node == node && slices.ContainsFunc(kinds, func(k condition.Kind) bool { return k.Code == c.Code })
	})
}

// examineGroup finds what could keep a group from serving. It returns the census too, in which a node
// does not work if its mail ports are closed.
func (v *clusterView) examineGroup(
	g cluster.GroupID, census member.Census, conditions []condition.Condition,
) (groupService, member.Census) {
	census = slices.Clone(census)
	c := groupService{Tally: census.CountVoters()}
	for i, n := range census {
		if !n.Answers {
			continue
		}
		report, _ := v.reports[n.Node].FindGroup(g)
		c.hasLeader = c.hasLeader || n.Leads
		c.mayRefuse = c.mayRefuse || (n.Leads && report.Alarm != "")
		c.hasCopy = c.hasCopy || n.Complete
		if !n.Voter {
			continue
		}
		if v.reports[n.Node].IsShortOfSpace() {
			c.short++
		}
		if hasCondition(conditions, n.Name, condition.DiskFull) {
			continue
		}
		c.writing++
		if report.Alarm != "" || hasCondition(conditions, n.Name, session.PortsClosed) {
			c.doubtful++
			census[i].Works = false
		}
	}
	return c, census
}

// findObstacle returns why a group cannot commit, or "", and whether it has a majority. It calls
// commits only if the reports leave that open.
func (c groupService) findObstacle(commits func() bool) (why string, hasMajority bool) {
	majority := c.Majority()
	switch {
	case c.Answering < majority:
		return fmt.Sprintf("this node reaches only %d of %d voters. If the others run, ask one of them", c.Answering, c.Voters), false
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
func (c groupService) listRestrictions() (out []string) {
	if c.Voters-c.short < c.Majority() {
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
	var censuses []member.Census
	isJoining := v.isStarting
	var stopped []uint32
	var obstacle string // of the first stopped group
	for i, g := range v.running {
		service, census := v.examineGroup(cluster.GroupID(g.Group), v.censuses[i], conditions)
		censuses = append(censuses, census)
		// Until a node has applied its own addition, it knows the voters of an earlier time.
		if findReplica(g, v.self) == nil {
			isJoining = true
		}
		why, hasMajority := service.findObstacle(func() bool { return commits(cluster.GroupID(g.Group)) })
		g.HasMajority = hasMajority
		if why != "" {
			stopped = append(stopped, g.Group)
			obstacle = cmp.Or(obstacle, why)
		}
		restrictions = append(restrictions, service.listRestrictions()...)
	}
	outlook := member.JudgeOutlook(censuses)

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
		outlook = member.Outlook{}
	}
	return describeService(restrictions, outlook)
}

// describeService returns the summary of a cluster that serves at least some mail.
func describeService(restrictions []string, outlook member.Outlook) *adminpb.ServiceSummary {
	out := &adminpb.ServiceSummary{Served: "yes", Text: "Mail is served.", ToleratedFailures: uint32(outlook.Spare)}
	if len(restrictions) > 0 {
		slices.Sort(restrictions)
		out.Served = "partly"
		out.Text = "Mail is served only IN PART: " + strings.Join(slices.Compact(restrictions), "; ") + "."
	}
	switch outlook.Spare {
	case 0:
		out.Text += " No more nodes may fail."
	case 1:
		out.Text += " 1 more node may fail."
	default:
		out.Text += fmt.Sprintf(" %d more nodes may fail.", outlook.Spare)
	}
	out.CriticalSites = outlook.CriticalSites
	out.SiteMayFail = outlook.KnowsSites && len(outlook.CriticalSites) == 0
	if out.SiteMayFail {
		out.Text += " Any one site may fail."
	} else if len(outlook.CriticalSites) > 0 {
		out.Text += " Mail stops if the site " + strings.Join(outlook.CriticalSites, " or ") + " fails."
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
