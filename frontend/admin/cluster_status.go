package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/alert"
)

// ClusterStatus combines this node's state with the replies of the others. It needs no
// leader.
func (s *Server) ClusterStatus(
	ctx context.Context, _ *adminpb.ClusterStatusRequest,
) (*adminpb.ClusterStatusResponse, error) {
	m := s.c.Members
	id := m.Local.Identity()
	out := &adminpb.ClusterStatusResponse{Cluster: id.Cluster, Self: m.Self.String()}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return nil, err
	}
	if len(nodes) == 0 {
		nodes = id.Peers
		out.Problems = append(out.Problems,
			"this node has received no data yet; "+
				"if that lasts, check that the others can reach its cluster.advertise (altmail config check)")
	}
	want, err := m.Store.Groups()
	if err != nil {
		return nil, err
	}
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return nil, err
	}
	for _, g := range slices.Sorted(maps.Keys(forming)) {
		out.Warnings = append(out.Warnings, fmt.Sprintf(
			"group %s is being added and takes no accounts yet; "+
				"if that lasts, finish it: altmail cluster add-group %[1]s", g))
	}

	reports := collectReports(ctx, m)
	view := clusterView{nodes: nodes, groups: want, reports: reports}
	for _, n := range nodes {
		ns := view.addNode(out, n)
		for _, g := range reports[n.ID].Groups {
			if g.Leads && forming[g.Group] == nil {
				ns.Leads++
			}
		}
	}
	sort.Slice(out.Nodes, func(i, j int) bool { return out.Nodes[i].Name < out.Nodes[j].Name })

	for _, r := range m.Host.ReadyReplicas() {
		g, err := groupStatus(r, reports)
		if err != nil {
			return nil, err
		}
		g.Level = m.Levels.Level(r.ID())
		view.addGroup(out, g)
	}
	sort.Slice(out.Groups, func(i, j int) bool { return out.Groups[i].Group < out.Groups[j].Group })

	lacksGroups := len(want) == 0 || len(out.Groups) < len(want)+1 // the directory is a group too
	if id.Seed != nil || lacksGroups {
		out.Problems = append(out.Problems, "not all groups run here yet"+waitAdvice)
	}
	if len(want) > 0 {
		out.Problems = append(out.Problems, describeEmptyNodes(out)...)
	}
	s.completeStatus(ctx, out, reports)
	return out, nil
}

// collectReports returns the reports of the nodes that answer. That of this node is always among
// them, even if it does not know itself as a member yet.
func collectReports(ctx context.Context, m *member.Manager) map[cluster.NodeID]member.NodeReport {
	reports := m.Reports(ctx)
	if reports == nil {
		reports = map[cluster.NodeID]member.NodeReport{}
	}
	if _, ok := reports[m.Self]; !ok {
		reports[m.Self] = m.Report()
	}
	return reports
}

// clusterView is what this node knows about the cluster.
type clusterView struct {
	nodes   []member.Node
	groups  []cluster.GroupID // the mail groups that each node should hold
	reports map[cluster.NodeID]member.NodeReport
}

// addNode adds a node to the status, with its problems and warnings.
func (v clusterView) addNode(out *adminpb.ClusterStatusResponse, n member.Node) *adminpb.NodeStatus {
	report, up := v.reports[n.ID]
	ns := &adminpb.NodeStatus{
		Id:        n.ID.String(),
		Name:      n.Name,
		Address:   n.Address,
		Reachable: up,
		Leaving:   n.Leaving,
		Complete:  up && v.holdsAllMail(report),
		Version:   report.Version,
		Level:     report.Level,
	}
	out.Nodes = append(out.Nodes, ns)
	for _, g := range report.Groups {
		if g.Alarm != "" {
			out.Problems = append(out.Problems, fmt.Sprintf("%s, group %s: %s", n.Name, g.Group, g.Alarm))
		}
	}
	for _, what := range report.Degraded {
		out.Problems = append(out.Problems, fmt.Sprintf("%s: %s", n.Name, what))
	}
	for _, what := range report.Warnings {
		out.Warnings = append(out.Warnings, fmt.Sprintf("%s: %s", n.Name, what))
	}
	if !up {
		advice := "; run there: systemctl status altmail. To take it out of DNS: altmail domain dns --check. " +
			"If it is lost: altmail cluster evict " + n.Name
		out.Problems = append(out.Problems, alert.DescribeSilence(n.Name)+advice)
	} else if !ns.Complete {
		out.Problems = append(out.Problems, fmt.Sprintf("node %s does not hold all mail yet"+waitAdvice, n.Name))
	}
	return ns
}

// holdsAllMail reports whether a node has complete replicas of the directory and all mail groups.
func (v clusterView) holdsAllMail(report member.NodeReport) bool {
	held := 0
	for _, g := range report.Groups {
		isWanted := len(v.groups) == 0 || g.Group == cluster.Directory || slices.Contains(v.groups, g.Group)
		if !isWanted {
			continue
		}
		// A replica that no leader has reached yet (term 0) is empty but reports Complete.
		if !g.Complete || g.Term == 0 {
			return false
		}
		held++
	}
	return held > len(v.groups)
}

// addGroup adds a group to the status, with its problems. The status has all nodes already.
func (v clusterView) addGroup(out *adminpb.ClusterStatusResponse, g *adminpb.GroupStatus) {
	out.Groups = append(out.Groups, g)
	addProblem := func(format string, args ...any) {
		out.Problems = append(out.Problems, fmt.Sprintf(format, args...))
	}
	if g.Leader == "" {
		addProblem("group %d has no leader; start the other nodes (systemctl start altmail)", g.Group)
	}
	if want := member.CommonLevel(v.nodes, v.reports); g.Level < want {
		addProblem("group %d has not reached feature level %d yet"+waitAdvice, g.Group, want)
	}
	byID := map[string]*adminpb.NodeStatus{}
	for _, n := range out.Nodes {
		byID[n.Id] = n
	}
	for _, p := range g.Replicas {
		node := byID[p.Node] // nil if it is no longer a member
		if node != nil && p.Voter {
			node.VoterIn++
		}
		if what := replicaProblem(p); what != "" {
			addProblem("group %d: node %s %s"+waitAdvice, g.Group, node.GetName(), what)
		}
	}
	for _, n := range out.Nodes {
		if n.Reachable && !n.Leaving && !hasReplica(g, n) {
			addProblem("group %d: node %s holds no replica yet"+waitAdvice, g.Group, n.Name)
		}
	}
}

func hasReplica(g *adminpb.GroupStatus, n *adminpb.NodeStatus) bool {
	return slices.ContainsFunc(g.Replicas, func(p *adminpb.ReplicaStatus) bool { return p.Node == n.Id })
}

// describeEmptyNodes returns a problem for each node that does not answer and is in no group.
func describeEmptyNodes(status *adminpb.ClusterStatusResponse) (problems []string) {
	for _, n := range status.Nodes {
		hasData := slices.ContainsFunc(status.Groups, func(g *adminpb.GroupStatus) bool { return hasReplica(g, n) })
		if !n.Reachable && !n.Leaving && !hasData {
			problems = append(problems, fmt.Sprintf(
				"%s has joined but holds no data: "+
					"start it, and check that it can be reached at %s (systemctl status altmail)", n.Name, n.Address))
		}
	}
	return problems
}

// completeStatus adds what concerns no single node or group, and decides whether the cluster is healthy.
func (s *Server) completeStatus(
	ctx context.Context, out *adminpb.ClusterStatusResponse, reports map[cluster.NodeID]member.NodeReport,
) {
	out.Problems = slices.Concat(out.Problems, member.OneWayProblems(reports), member.ClockProblems(reports))
	if s.c.Problems != nil {
		out.Problems = append(out.Problems, s.c.Problems()...)
	}
	out.Healthy = len(out.Problems) == 0

	out.Listeners = s.c.Listeners
	for _, t := range member.ListRoundTrips(reports) {
		out.RoundTrips = append(out.RoundTrips, &adminpb.RoundTrip{
			From:         t.From.String(),
			To:           t.To.String(),
			Milliseconds: float64(t.Duration.Microseconds()) / 1000,
		})
	}

	redundancy := redundancyWarnings(out.Nodes, s.c.MinNodes())
	out.Warnings = slices.Concat(redundancy, s.c.Settings.Compare(reports), out.Warnings)
	for _, list := range s.c.Warnings {
		out.Warnings = append(out.Warnings, list()...)
	}
	notes, warnings := s.c.Provision.Closures.SummarizeErasures(ctx)
	billingNotes, billingWarnings := s.c.Billing.SummarizeBilling()
	out.Warnings = slices.Concat(out.Warnings, warnings, billingWarnings)
	out.Notes = slices.Concat(notes, billingNotes)
	if s.c.Notes != nil {
		out.Notes = slices.Concat(out.Notes, s.c.Notes(ctx))
	}
}

// waitAdvice ends the problems that normally pass.
const waitAdvice = "; if that lasts, read the node's log: journalctl -u altmail"

// farBehind is a lag, in entries, that load alone does not cause.
const farBehind = 5000

// replicaProblem returns the reason why a group cannot rely on a replica. Stopping another node
// could then lose the majority.
func replicaProblem(p *adminpb.ReplicaStatus) string {
	switch {
	case !p.Voter:
		return "is not a voter yet"
	case p.Reachable && p.Lag > farBehind:
		return fmt.Sprintf("is %d entries behind", p.Lag)
	}
	return ""
}

func groupStatus(r member.Replica, reports map[cluster.NodeID]member.NodeReport) (*adminpb.GroupStatus, error) {
	own := r.Report()
	g := &adminpb.GroupStatus{Group: uint32(r.ID()), Term: own.Term, Commit: own.Commit}
	if l, ok := r.Leader(); ok {
		g.Leader = l.String()
	}
	servers, err := r.Servers()
	if err != nil {
		return nil, err
	}
	for _, rep := range reports {
		for _, gr := range rep.Groups {
			if gr.Group == r.ID() {
				g.Commit = max(g.Commit, gr.Commit)
				g.Term = max(g.Term, gr.Term)
			}
		}
	}
	for _, server := range servers {
		g.Replicas = append(g.Replicas, describeReplica(server, reports[server.Node], r.ID(), g.Commit))
	}
	sort.Slice(g.Replicas, func(i, j int) bool { return g.Replicas[i].Node < g.Replicas[j].Node })
	return g, nil
}

// describeReplica returns the status of one server of a group, given the report of its node, which
// is empty if the node does not answer. committed is the group's highest commit index.
func describeReplica(
	server member.Server, report member.NodeReport, g cluster.GroupID, committed uint64,
) *adminpb.ReplicaStatus {
	status := &adminpb.ReplicaStatus{Node: server.Node.String(), Voter: server.Voter}
	for _, gr := range report.Groups {
		if gr.Group == g && gr.ServerID == server.ID {
			status.Reachable = true
			status.Complete = gr.Complete
			status.Applied = gr.Applied
			status.Lag = committed - min(committed, gr.Applied)
		}
	}
	return status
}
