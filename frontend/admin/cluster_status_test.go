package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
)

// buildView returns the view of node n0 in a cluster with three groups. Each word describes a node.
// The first node leads. A site may follow the word after "@".
func buildView(words string) *clusterView {
	v := &clusterView{self: cluster.NodeID{1}, groups: []cluster.GroupID{1, 2}, reports: map[cluster.NodeID]member.NodeReport{}}
	for g := range uint32(3) {
		v.running = append(v.running, &adminpb.GroupStatus{Group: g, Leader: v.self.String(), Level: member.SiteLevel})
	}
	servers := map[uint32][]member.Server{}
	for i, word := range strings.Fields(words) {
		word, site, _ := strings.Cut(word, "@")
		n := member.Node{ID: cluster.NodeID{byte(i + 1)}, Name: fmt.Sprint("n", i), Leaving: word == "leaving", Site: site}
		v.nodes = append(v.nodes, n)
		report := buildReport(n.Name, word, i == 0)
		if word != "down" {
			v.reports[n.ID] = report
		}
		for _, g := range v.running {
			isVoter := word != "copy" && word != "joining" && (word != "half" || g.Group < 2)
			if word != "new" {
				server := member.Server{ID: n.Name, Node: n.ID, Voter: isVoter}
				servers[g.Group] = append(servers[g.Group], server)
				g.Replicas = append(g.Replicas, describeReplica(server, v.reports[n.ID], cluster.GroupID(g.Group), 100_000))
			}
		}
	}
	for _, g := range v.running {
		v.censuses = append(v.censuses, member.TakeCensus(cluster.GroupID(g.Group), servers[g.Group], v.nodes, v.reports))
	}
	return v
}

func buildReport(name, word string, leads bool) member.NodeReport {
	report := member.NodeReport{Name: name}
	kinds := map[string]condition.Kind{"full": condition.DiskFull, "low": condition.DiskNearlyFull, "closed": session.PortsClosed}
	if kind, ok := kinds[word]; ok {
		report.Conditions = []condition.Condition{kind.New("", "text")}
	}
	for g := range cluster.GroupID(3) {
		r := member.GroupReport{Group: g, ServerID: name, Term: 1, Commit: 100_000, Applied: 99_990, Complete: true, Leads: leads}
		switch word {
		case "filling", "joining":
			r.Complete = false
		case "behind":
			r.Applied = 0
		case "alarm":
			r.Alarm = "text"
			r.AlarmCode = "data_copied"
		case "follower":
			r.Leads = false
		case "leads-two":
			r.Leads = g < 2
		case "judge":
			report.Sick = fitness.Findings{{3}: "a sync of its disk takes 250 ms"}
		case "one-way":
			report.Unreachable = []cluster.NodeID{{1}}
		}
		report.Groups = append(report.Groups, r)
	}
	return report
}

func TestFirstLine(t *testing.T) {
	for _, c := range []struct {
		nodes, served string
		tolerated     uint32
		text          string
	}{
		{"up", "yes", 0, "Mail is served. No more nodes may fail."},
		{"up up", "yes", 0, ""},
		{"up up up", "yes", 1, "Mail is served. 1 more node may fail."},
		{"up up up up", "yes", 1, ""},
		{"up up up up up copy copy", "yes", 2, "2 more nodes may fail"},
		{"up up up up down", "yes", 1, ""},
		{"up up up joining", "yes", 1, ""},
		{"up up low", "yes", 0, ""},
		{"up up down", "yes", 0, ""},
		{"up up joining", "yes", 0, ""},
		{"up up half", "yes", 0, ""},
		{"up up filling", "yes", 0, ""},
		{"up up behind", "yes", 0, ""},
		{"up up full", "yes", 0, ""},
		{"up up alarm", "yes", 0, ""},
		{"up up closed", "yes", 0, ""},
		{"up up leaving", "yes", 0, ""},
		{"up up one-way", "yes", 0, ""},
		{"up low", "partly", 0, "new mail is deferred"},
		{"up low full", "partly", 0, "new mail is deferred"},
		{"filling filling down", "partly", 0, "holds all messages"},
		{"leads-two up up", "partly", 0, "group 2 has stopped"},
		{"up down", "no", 0, "only 1 of 2 voters"},
		{"up down down copy copy", "no", 0, "only 1 of 3 voters. If the others run"},
		{"up full down", "no", 0, "disks are full"},
		{"up closed closed", "no", 0, "too few voters work"},
		{"up alarm down", "no", 0, "too few voters work"},
		{"alarm up up", "no", 0, "the leader refuses changes"},
		{"follower up up", "no", 0, "no leader"},
		{"new up up", "unknown", 0, "Ask another node"},
	} {
		v := buildView(c.nodes)
		got := v.judgeService(v.listConditions(), func(cluster.GroupID) bool { return false })
		if got.Served != c.served || got.ToleratedFailures != c.tolerated || !strings.Contains(got.Text, c.text) {
			t.Errorf("%s: %v", c.nodes, got)
		}
		if want := c.served != "no" || c.text == "no leader"; v.running[0].HasMajority != want {
			t.Errorf("%s: HasMajority is not %v", c.nodes, want)
		}
	}
	for nodes, want := range map[string]string{"up closed closed": "yes", "alarm up up": "yes", "closed closed down": "no"} {
		v := buildView(nodes)
		if got := v.judgeService(v.listConditions(), func(cluster.GroupID) bool { return true }); got.Served != want {
			t.Errorf("%s, with groups that commit: %v", nodes, got)
		}
	}
}

// A node has one condition for all groups, and a sixth node need not vote.
func TestConditionsOfNodes(t *testing.T) {
	for nodes, want := range map[string][]string{
		"up up up up up copy": nil,
		"up down":             {"node_down n1 node n1 does not answer;"},
		"up new":              {"replica_missing n1 groups 0 to 2: node n1 holds no replica yet;"},
		"new new":             {"replica_missing n0"},
		"up joining":          {"node_filling n1", "replica_not_voting n1 groups 0 to 2: node n1 is not a voter yet;"},
		"up leaving":          {"node_leaving n1"},
		"up half":             {"replica_not_voting n1 group 2:"},
		"up behind":           {"replica_behind n1 groups 0 to 2: node n1 is 100000 entries behind;"},
		"up alarm":            {"data_copied n1 n1, groups 0 to 2: text"},
		"up full":             {"disk_full n1 n1: text"},
	} {
		var got []string
		for _, c := range buildView(nodes).listConditions() {
			got = append(got, fmt.Sprintf("%s %s %s", c.Code, c.Node, c.Text))
		}
		if !slices.EqualFunc(got, want, strings.HasPrefix) {
			t.Errorf("%s: %q", nodes, got)
		}
	}
}

func TestJoinShowsProgress(t *testing.T) {
	report := member.NodeReport{
		Groups: []member.GroupReport{{Group: 0}, {Group: 1, Fetched: 100}},
		Copies: member.Copies{StateRate: 10, BodiesHeld: 50, BodiesMissing: 150, BodyRate: 20},
	}
	bodies := &adminpb.CopyProgress{Part: "bodies", DoneBytes: 50, TotalBytes: 200, BytesPerSecond: 20, SecondsLeft: 8}
	for size, state := range map[uint64]*adminpb.CopyProgress{
		400: {Part: "state", DoneBytes: 100, TotalBytes: 400, BytesPerSecond: 10, SecondsLeft: 30},
		90:  {Part: "state", DoneBytes: 100, BytesPerSecond: 10},
	} {
		got := describeCopies(report, func(groups []cluster.GroupID) uint64 { return size * uint64(len(groups)) })
		if len(got) != 2 || !proto.Equal(got[0], state) || !proto.Equal(got[1], bodies) {
			t.Errorf("with a state of %d bytes: %v", size, got)
		}
	}
}

func TestConditionMetric(t *testing.T) {
	calls := 0
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(conditionCollector(func() []*adminpb.Condition {
		calls++
		return []*adminpb.Condition{
			{Code: "a", Severity: "problem", Node: "n1", Subject: "anna@example.org"},
			{Code: "a", Severity: "problem", Node: "n1", Subject: "bo@example.org"},
			{Code: "b", Severity: "note"},
		}
	}))
	families, err := registry.Gather()
	var got []any
	for _, family := range families {
		got = append(got, family.GetName())
		for _, m := range family.Metric {
			for _, label := range m.Label {
				got = append(got, label.GetValue())
			}
			got = append(got, m.Gauge.GetValue())
		}
	}
	const want = "[altmail_cluster_conditions a n1 problem 2 b  note 1 altmail_cluster_problems 2]"
	if err != nil || calls != 1 || fmt.Sprint(got) != want {
		t.Errorf("after %d calls: %v, %v", calls, got, err)
	}
}

func TestStatusNamesASickNode(t *testing.T) {
	for nodes, code := range map[string]condition.Code{
		"up judge up":    nodeSick.Code,
		"judge judge up": nodeSick.Code,
		"up judge down":  condition.NodeDown.Code,
	} {
		got := buildView(nodes).listConditions()
		if len(got) != 1 || got[0].Code != code || got[0].Node != "n2" || !strings.Contains(got[0].Text, "250 ms") {
			t.Errorf("%s: %v", nodes, got)
		}
	}
}

// A node that is cut off sees the healthy nodes as down, so it must not advise their eviction.
func TestEvictionIsAdvisedOnlyWithMajority(t *testing.T) {
	for nodes, want := range map[string]bool{"up up down": true, "up down down": false, "up up down down copy": false} {
		text := fmt.Sprint(buildView(nodes).listConditions())
		if got := strings.Contains(text, "altmail cluster evict"); got != want {
			t.Errorf("%s: the advice to evict is %t, want %t: %s", nodes, got, want, text)
		}
	}
}

// A restored node is alone, and has no leader for a moment after its start.
func TestLoneNodeIsNotToldToStartOthers(t *testing.T) {
	for nodes, want := range map[string]bool{"follower": false, "follower up up": false, "follower down down": true} {
		v := buildView(nodes)
		v.running[0].Leader = ""
		text := fmt.Sprint(v.checkGroups())
		if got := strings.Contains(text, "start the other nodes"); got != want {
			t.Errorf("%s: the advice to start the others is %t, want %t: %s", nodes, got, want, text)
		}
	}
}

func TestStatusExplainsSites(t *testing.T) {
	for _, c := range []struct{ nodes, ending, codes string }{
		{"up up up", "1 more node may fail.", ""},
		{"up up up up", "1 more node may fail.", "voters_even"},
		{"up@a up@b up@c copy@a", "Any one site may fail.", ""},
		{"up@a up@b up@c joining@a", "Any one site may fail.", "node_filling"},
		{"up@a up@b up@c copy@a joining@b", "Any one site may fail.", "node_filling replica_not_voting"},
		{"up@a up@b up@c up@a", "Mail stops if the site a fails.", ""},
		{"up@a up@b down@c copy@c", "Mail stops if the site a or b fails.", "node_down replica_not_voting"},
		{"up@a up@a up@b", "Mail stops if the site a fails.", "too_few_sites"},
		{"up@a up up", "1 more node may fail.", "site_missing"},
	} {
		v := buildView(c.nodes)
		conditions := append(v.listConditions(), v.checkSites()...)
		var codes []string
		for _, found := range conditions {
			codes = append(codes, string(found.Code))
		}
		got := v.judgeService(conditions, func(cluster.GroupID) bool { return true })
		mayFail := strings.HasPrefix(c.ending, "Any")
		if !strings.HasSuffix(got.Text, c.ending) || got.SiteMayFail != mayFail || strings.Join(codes, " ") != c.codes {
			t.Errorf("%s: %v with %v", c.nodes, got, codes)
		}
	}
}
