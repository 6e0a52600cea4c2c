package admin

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// Overview holds the parts of cluster status that do not come from the nodes' reports.
type Overview struct {
	Queue      *adminpb.QueueSummary
	Backup     *adminpb.BackupSummary
	Conditions []condition.Condition
}

// ClusterStatus combines this node's state with the replies of the others. It needs no
// leader.
func (s *Server) ClusterStatus(
	ctx context.Context, _ *adminpb.ClusterStatusRequest,
) (*adminpb.ClusterStatusResponse, error) {
	v, err := readClusterView(ctx, s.c.Members)
	if err != nil {
		return nil, err
	}
	overview := s.c.Overview(ctx)
	out := &adminpb.ClusterStatusResponse{
		Cluster:   s.c.Members.Local.Identity().Cluster,
		Self:      v.self.String(),
		Groups:    v.running,
		Listeners: s.c.Listeners,
		Queue:     overview.Queue,
		Backup:    overview.Backup,
	}
	for _, n := range v.nodes {
		status := v.describeNode(n)
		status.Copies = describeCopies(v.reports[n.ID], func(groups []cluster.GroupID) uint64 {
			return s.estimateStates(ctx, v, groups)
		})
		out.Nodes = append(out.Nodes, status)
	}
	for _, t := range member.ListRoundTrips(v.reports) {
		out.RoundTrips = append(out.RoundTrips, &adminpb.RoundTrip{
			From:         t.From.String(),
			To:           t.To.String(),
			Milliseconds: float64(t.Duration.Microseconds()) / 1000,
		})
	}

	conditions := slices.Concat(
		redundancyWarnings(out.Nodes, member.JudgeOutlook(v.censuses), s.c.Settings.MinNodes()),
		s.c.Settings.Compare(v.reports),
		v.listConditions(),
		v.checkSites(),
		overview.Conditions,
	)
	setConditions(out, conditions)

	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	out.Service = v.judgeService(conditions, func(g cluster.GroupID) bool {
		r, ok := s.c.Members.Host.Replica(g)
		return ok && r.CheckReady(ctx) == nil
	})
	return out, nil
}

// setConditions puts the conditions into a status, the most urgent first.
func setConditions(out *adminpb.ClusterStatusResponse, conditions []condition.Condition) {
	add := func(severity condition.Severity) (texts []string) {
		for _, c := range conditions {
			if c.Severity == severity {
				converted := convertCondition(c)
				out.Conditions = append(out.Conditions, converted)
				texts = append(texts, converted.Text)
			}
		}
		return texts
	}
	out.Problems = add(condition.Problem)
	out.Warnings = add(condition.Warning)
	out.Notes = add(condition.Note)
	out.Healthy = len(out.Problems) == 0
}

func convertCondition(c condition.Condition) *adminpb.Condition {
	return &adminpb.Condition{
		Code:     string(c.Code),
		Severity: string(c.Severity),
		Node:     c.Node,
		Subject:  c.Subject,
		Text:     strings.ToValidUTF8(c.Text, "?"), // it may quote another server
	}
}

// clusterView is what this node knows about the cluster.
type clusterView struct {
	self     cluster.NodeID
	nodes    []member.Node     // sorted by name
	groups   []cluster.GroupID // the mail groups that each node should hold
	forming  []cluster.GroupID
	running  []*adminpb.GroupStatus // the groups that run here, sorted
	censuses []member.Census        // of each of those
	reports  map[cluster.NodeID]member.NodeReport
	// isEmpty is set until this node has the list of members, and isStarting until it runs all groups.
	isEmpty, isStarting bool
}

// readClusterView reads this node's state, and asks the other nodes for their reports.
func readClusterView(ctx context.Context, m *member.Manager) (*clusterView, error) {
	id := m.Local.Identity()
	nodes, err := m.Store.Nodes()
	if err != nil {
		return nil, err
	}
	v := &clusterView{self: m.Self, isEmpty: len(nodes) == 0}
	if v.isEmpty {
		nodes = id.Peers
	}
	v.nodes = slices.SortedFunc(slices.Values(nodes), func(a, b member.Node) int { return cmp.Compare(a.Name, b.Name) })
	v.groups, err = m.Store.Groups()
	if err != nil {
		return nil, err
	}
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return nil, err
	}
	v.forming = slices.Sorted(maps.Keys(forming))

	v.reports = collectReports(ctx, m)
	for _, r := range m.Host.ReadyReplicas() {
		servers, err := r.Servers()
		if err != nil {
			return nil, err
		}
		g := groupStatus(r, servers, v.reports)
		g.Level = m.Levels.Level(r.ID())
		v.running = append(v.running, g)
		v.censuses = append(v.censuses, member.TakeCensus(r.ID(), servers, v.nodes, v.reports))
	}
	lacksGroups := len(v.groups) == 0 || len(v.running) < len(v.groups)+1 // the directory is a group too
	v.isStarting = id.Seed != nil || lacksGroups
	return v, nil
}

// describeNode returns the status of a node, without its copies.
func (v *clusterView) describeNode(n member.Node) *adminpb.NodeStatus {
	report, up := v.reports[n.ID]
	status := &adminpb.NodeStatus{
		Id:        n.ID.String(),
		Name:      n.Name,
		Address:   n.Address,
		Reachable: up,
		Leaving:   n.Leaving,
		Complete:  v.holdsAllMail(report),
		Version:   report.Version,
		Level:     report.Level,
		Site:      cmp.Or(report.Site, n.Site),
		Standby:   !v.isStarting,
	}
	for _, g := range report.Groups {
		if g.Leads && !slices.Contains(v.forming, g.Group) {
			status.Leads++
		}
	}
	for _, census := range v.censuses {
		standing := census.FindNode(n.ID)
		if standing.Voter {
			status.VoterIn++
		}
		if standing.Voter || standing.ID == "" || census.IsAwaitedVoter(n.ID) {
			status.Standby = false
		}
	}
	if u := report.Usage; u != nil {
		status.Usage = &adminpb.NodeUsage{
			DiskFreeBytes:  u.DiskFree,
			DiskSizeBytes:  u.DiskSize,
			Clients:        uint32(u.Clients),
			CertificateEnd: u.CertificateEnd.UTC().Format(time.RFC3339),
		}
	}
	return status
}

// findReplica returns a node's replica of a group, or nil.
func findReplica(g *adminpb.GroupStatus, node cluster.NodeID) *adminpb.ReplicaStatus {
	for _, p := range g.Replicas {
		if p.Node == node.String() {
			return p
		}
	}
	return nil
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

// holdsAllMail reports whether a node has complete replicas of the directory and all mail groups.
func (v *clusterView) holdsAllMail(report member.NodeReport) bool {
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

func groupStatus(r member.Replica, servers []member.Server, reports map[cluster.NodeID]member.NodeReport) *adminpb.GroupStatus {
	own := r.Report()
	g := &adminpb.GroupStatus{Group: uint32(r.ID()), Term: own.Term, Commit: own.Commit}
	if l, ok := r.Leader(); ok {
		g.Leader = l.String()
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
	return g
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

// describeCopies returns the progress of a node's join or rebuild. estimate returns the size of some
// groups' states, or 0.
func describeCopies(report member.NodeReport, estimate func([]cluster.GroupID) uint64) (out []*adminpb.CopyProgress) {
	var fetched uint64
	var groups []cluster.GroupID
	for _, g := range report.Groups {
		if g.Fetched > 0 {
			fetched += g.Fetched
			groups = append(groups, g.Group)
		}
	}
	c := report.Copies
	if fetched > 0 {
		out = append(out, describeCopy("state", fetched, estimate(groups), c.StateRate))
	}
	if c.BodiesMissing > 0 {
		out = append(out, describeCopy("bodies", c.BodiesHeld, c.BodiesHeld+c.BodiesMissing, c.BodyRate))
	}
	return out
}

func describeCopy(part string, done, total, rate uint64) *adminpb.CopyProgress {
	p := &adminpb.CopyProgress{Part: part, DoneBytes: done, BytesPerSecond: rate}
	if total <= done { // the estimate is missing, or was too low
		return p
	}
	p.TotalBytes = total
	if rate > 0 {
		p.SecondsLeft = uint32(min((total-done+rate-1)/rate, math.MaxUint32))
	}
	return p
}

// estimateStates returns the size of some groups' states on a complete node, or 0 if it is unknown.
func (s *Server) estimateStates(ctx context.Context, v *clusterView, groups []cluster.GroupID) uint64 {
	i := slices.IndexFunc(v.nodes, func(n member.Node) bool {
		return v.reports[n.ID].Usage != nil && v.holdsAllMail(v.reports[n.ID])
	})
	if i < 0 {
		return 0
	}
	size, err := s.c.Members.FetchStateSize(ctx, v.nodes[i].ID, groups)
	if err != nil {
		s.c.Log.Debug("could not get the size of a state", "node", v.nodes[i].Name, "err", err)
		return 0
	}
	return size
}
