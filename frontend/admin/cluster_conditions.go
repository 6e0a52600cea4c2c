package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// waitAdvice ends the problems that normally pass.
const waitAdvice = "; if that lasts, read the node's log: journalctl -u altmail"

// listConditions returns the conditions of the nodes and groups. What several groups have in common
// is one condition.
func (v *clusterView) listConditions() (out []condition.Condition) {
	self := v.reports[v.self].Name
	if v.isEmpty {
		out = append(out, nodeUnreached.New("", "this node has received no data yet; "+
			"if that lasts, check that the others can reach its cluster.advertise (altmail config check)").WithNode(self))
	}
	if v.isStarting {
		out = append(out, groupsStarting.New("", "not all groups run here yet"+waitAdvice).WithNode(self))
	}
	for _, n := range v.nodes {
		report := v.reports[n.ID]
		own := slices.Concat(listAlarms(n.Name, report), listReported(n.Name, report), v.checkNode(n), v.checkReplicas(n))
		own = v.addSickness(own, n)
		for _, c := range own {
			out = append(out, c.WithNode(n.Name))
		}
	}
	return slices.Concat(out, v.checkGroups(), member.OneWayProblems(v.reports), member.ClockProblems(v.reports))
}

// listReported returns the conditions that a node reports outside its groups.
func listReported(name string, report member.NodeReport) (out []condition.Condition) {
	for _, c := range report.Conditions {
		c.Text = name + ": " + c.Text
		out = append(out, c)
	}
	return out
}

// listAlarms returns the problems that a node reports of its replicas.
func listAlarms(name string, report member.NodeReport) (out []condition.Condition) {
	groups := map[condition.Condition][]uint32{}
	for _, g := range report.Groups {
		if g.Alarm == "" {
			continue
		}
		c := condition.Condition{Code: g.AlarmCode, Severity: condition.Problem, Text: g.Alarm}
		if groups[c] == nil {
			out = append(out, c)
		}
		groups[c] = append(groups[c], uint32(g.Group))
	}
	for i, c := range out {
		out[i].Text = fmt.Sprintf("%s, %s: %s", name, nameGroups(groups[c]), c.Text)
	}
	return out
}

// checkNode returns the problems of a node that does not answer, lacks mail or has not finished leaving.
func (v *clusterView) checkNode(n member.Node) (out []condition.Condition) {
	if report, up := v.reports[n.ID]; up {
		if n.Leaving {
			out = append(out, nodeLeaving.New("", "node %s has begun to leave, and serves no clients; "+
				"if that lasts, run there: altmail cluster leave", n.Name))
		}
		if !v.holdsAllMail(report) {
			out = append(out, nodeFilling.New("", "node %s does not hold all mail yet"+waitAdvice, n.Name))
		}
		return out
	}
	advice := "run there: systemctl status altmail. " +
		"If it runs, check its address and its name in DNS there: altmail config check"
	// Without a majority, this node may be the one that is cut off, and the others may be healthy.
	if v.reachesMajority() {
		advice += ". If it is still in DNS, this prints the line to remove: altmail domain dns --check. " +
			"If it is lost for good: altmail cluster evict " + n.Name
	}
	out = append(out, condition.NodeDown.New("", "node %s does not answer; %s", n.Name, advice))
	hasData := slices.ContainsFunc(v.running, func(g *adminpb.GroupStatus) bool { return findReplica(g, n.ID) != nil })
	if len(v.groups) > 0 && !n.Leaving && !hasData {
		out = append(out, nodeEmpty.New("", "%s has joined but holds no data: "+
			"start it, and check that it can be reached at %s (systemctl status altmail)", n.Name, n.Address))
	}
	return out
}

// reachesMajority reports whether most voters of each group answer this node.
func (v *clusterView) reachesMajority() bool {
	return !slices.ContainsFunc(v.censuses, func(c member.Census) bool { return !c.CountVoters().HasMajority() })
}

// listMissing returns the names of the nodes that do not answer.
func (v *clusterView) listMissing() (names []string) {
	for _, n := range v.nodes {
		if _, up := v.reports[n.ID]; !up {
			names = append(names, n.Name)
		}
	}
	return names
}

// addSickness adds to a node's conditions what the others have measured of it, if it is sick.
func (v *clusterView) addSickness(own []condition.Condition, n member.Node) []condition.Condition {
	var finding string
	for _, judge := range v.nodes {
		finding = cmp.Or(finding, v.reports[judge.ID].Sick[n.ID])
	}
	if finding == "" {
		return own
	}
	// One fault is one alert.
	for i, c := range own {
		switch c.Code {
		case condition.DiskFull.Code:
			return own
		case condition.NodeDown.Code:
			own[i].Text += ". The others have measured that " + finding
			return own
		}
	}
	return append(own, nodeSick.New("", "node %s is too slow to lead: %s; "+
		"check its disk, load and network (iostat -x, top, mtr)", n.Name, finding))
}

// checkReplicas returns the reasons why groups cannot rely on a node. Stopping another node could then
// lose the majority.
func (v *clusterView) checkReplicas(n member.Node) (out []condition.Condition) {
	_, up := v.reports[n.ID]
	var missing, notVoting, behind []uint32
	var lag uint64
	for i, g := range v.running {
		p := findReplica(g, n.ID)
		switch {
		case p == nil || (up && !p.Reachable): // the latter has lost its log
			// Until this node is in a group, it does not know who else is.
			isKnown := n.ID == v.self || findReplica(g, v.self) != nil
			if isKnown && up && !n.Leaving {
				missing = append(missing, g.Group)
			}
		case v.censuses[i].IsAwaitedVoter(n.ID):
			notVoting = append(notVoting, g.Group)
		case p.Reachable && p.Lag > member.FarBehind:
			behind = append(behind, g.Group)
			lag = max(lag, p.Lag)
		}
	}
	add := func(kind condition.Kind, groups []uint32, what string) {
		if len(groups) > 0 {
			out = append(out, kind.New("", "%s: node %s %s"+waitAdvice, nameGroups(groups), n.Name, what))
		}
	}
	add(replicaMissing, missing, "holds no replica yet")
	add(replicaNotVoting, notVoting, "is not a voter yet")
	add(replicaBehind, behind, fmt.Sprintf("is %d entries behind", lag))
	return out
}

// checkGroups returns the conditions of groups that concern no single node.
func (v *clusterView) checkGroups() (out []condition.Condition) {
	level := member.CommonLevel(v.nodes, v.reports)
	var leaderless, belowLevel []uint32
	for _, g := range v.running {
		if g.Leader == "" {
			leaderless = append(leaderless, g.Group)
		}
		if g.Level < level {
			belowLevel = append(belowLevel, g.Group)
		}
	}
	if len(leaderless) > 0 {
		advice := "; start the other nodes (systemctl start altmail)"
		if len(v.listMissing()) == 0 {
			advice = waitAdvice
		}
		out = append(out, leaderMissing.New("", "%s no leader%s", sayGroupsHave(leaderless), advice))
	}
	if len(belowLevel) > 0 {
		out = append(out, levelPending.New("", "%s not reached feature level %d yet"+waitAdvice, sayGroupsHave(belowLevel), level))
	}
	for _, g := range v.forming {
		out = append(out, groupForming.New(g.String(), "group %s is being added and takes no accounts yet; "+
			"if that lasts, finish it: altmail cluster add-group %[1]s", g))
	}
	return out
}

// checkSites explains why the loss of one site could stop the mail, even if all nodes worked.
func (v *clusterView) checkSites() []condition.Condition {
	if v.isStarting {
		return nil
	}
	sites := map[string]bool{}
	var unnamed []string
	for _, n := range v.nodes {
		report, up := v.reports[n.ID]
		switch site := cmp.Or(report.Site, n.Site); {
		case n.Leaving:
		case site != "":
			sites[site] = true
		case up || v.censuses[0].FindNode(n.ID).ID != "": // a new node names its site at its first start
			unnamed = append(unnamed, n.Name)
		}
	}
	tally := v.censuses[0].CountVoters()
	var c condition.Condition
	switch {
	case len(sites) == 0 && tally.Voters > 2 && tally.Voters%2 == 0:
		c = votersEven.New("", "%d nodes vote, and mail needs %d of them, so they survive no more failures than %d would. "+
			"If two share a site, its loss stops all mail: set cluster.site in each node's file, "+
			"and run there: systemctl restart altmail", tally.Voters, tally.Majority(), tally.Voters-1)
	case len(sites) == 0:
		return nil
	case v.running[0].Level < member.SiteLevel:
		c = sitesPending.New("", "cluster.site has no effect until all nodes are upgraded; "+
			"altmail cluster status --verbose shows their levels")
	case len(unnamed) > 0:
		c = siteMissing.New("", "some nodes name no site (%s), so one site may have most votes; "+
			"set cluster.site in their files, and run there: systemctl restart altmail", strings.Join(unnamed, ", "))
	case len(sites) < 3:
		c = tooFewSites.New("", "it takes three sites to survive the loss of any one, and the cluster has %d; "+
			"add a node elsewhere: altmail cluster invite", len(sites))
	default:
		return nil
	}
	return []condition.Condition{c}
}

// nameGroups returns "group 1", "groups 1, 3" or "groups 0 to 8". There must be a group.
func nameGroups(groups []uint32) string {
	first := slices.Min(groups)
	last := slices.Max(groups)
	if len(groups) == 1 {
		return fmt.Sprint("group ", first)
	}
	if len(groups) > 2 && int(last-first) == len(groups)-1 {
		return fmt.Sprintf("groups %d to %d", first, last)
	}
	var numbers []string
	for _, g := range groups {
		numbers = append(numbers, fmt.Sprint(g))
	}
	return "groups " + strings.Join(numbers, ", ")
}

// sayGroupsHave returns "group 1 has" or "groups 1, 3 have".
func sayGroupsHave(groups []uint32) string {
	if len(groups) == 1 {
		return nameGroups(groups) + " has"
	}
	return nameGroups(groups) + " have"
}
