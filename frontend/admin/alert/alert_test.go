package alert

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// world has two nodes that share a status and a clock. Its queue takes each operation once.
type world struct {
	t       *testing.T
	now     time.Time
	status  Status
	leader  int
	configs [2]Config
	nodes   [2]*Mailer
	refusal error   // of the queue; with ErrUnavailable it takes the mail nevertheless
	offline error   // of direct mail
	cutOff  *Status // what n0 sees in place of status
	ops     map[cluster.OpID]bool
	mails   []string
	body    string // of the last queued mail
}

func newWorld(t *testing.T) *world {
	store := storetest.New(t)
	w := &world{t: t, now: time.Unix(1e9, 0), ops: map[cluster.OpID]bool{}, status: Status{Up: []string{"n0", "n1"}}}
	for i := range w.nodes {
		w.configs[i] = Config{
			Lookup: store.Lookup, Commit: store.Commit,
			Contact: func() string { return "op@example.org" },
			Groups:  &storetest.Neighbors{Groups: store, Leads: func() bool { return w.leader == i }},
			Status: func(context.Context) (Status, error) {
				s := w.status
				if i == 0 && w.cutOff != nil {
					s = *w.cutOff
				}
				s.Self = fmt.Sprint("n", i)
				return s, nil
			},
			Queue: func(_ context.Context, _ string, m *Mail) error {
				if !w.ops[m.Op()] && (w.refusal == nil || w.refusal == cluster.ErrUnavailable) {
					w.ops[m.Op()], w.mails = true, append(w.mails, m.Subject)
					w.body = m.Body
				}
				return w.refusal
			},
			SendDirectly: func(_ context.Context, _ string, m *Mail) error {
				if w.offline == nil {
					w.mails = append(w.mails, "direct "+m.Subject)
				}
				return w.offline
			},
			Outages: &OutageStore{Dir: t.TempDir(), Ring: store.Ring},
			Log:     slog.New(slog.NewTextHandler(t.Output(), nil)),
		}
	}
	w.restart()
	return w
}

func (w *world) restart() { w.nodes = [2]*Mailer{New(w.configs[0]), New(w.configs[1])} }

// makeCondition turns "node NAME ...", "NAME: ..." or another text into a condition.
func (w *world) makeCondition(text string) condition.Condition {
	if words := strings.Fields(text); words[0] == "node" {
		return condition.NodeDown.New("", "%s", text).WithNode(words[1])
	}
	node, _, isOfNode := strings.Cut(text, ": ")
	switch {
	case text == "differ":
		return comparing.New("", "differ")
	case text == "unreadable":
		return condition.Unreadable.New("backup", "unreadable")
	case !isOfNode:
		return condition.Condition{Code: "of_cluster", Subject: text, Text: text}
	}
	return condition.Condition{Code: "of_node", Node: node, Text: text}
}

var comparing = condition.Define(condition.Kind{Code: "comparing", ComparesNodes: true})

// pass lets time pass with the given lines.
func (w *world) pass(d time.Duration, lines ...string) {
	w.t.Helper()
	w.status.Conditions = nil
	for _, text := range lines {
		w.status.Conditions = append(w.status.Conditions, w.makeCondition(text))
	}
	for end := w.now.Add(d); w.now.Before(end); w.now = w.now.Add(max(Tick, d/100)) {
		for _, m := range w.nodes {
			if err := m.step(w.t.Context(), w.now); err != nil && w.refusal == nil && w.offline == nil {
				w.t.Fatal(err)
			}
		}
	}
}

func (w *world) expect(subjects ...string) {
	w.t.Helper()
	if !slices.EqualFunc(w.mails, subjects, strings.HasPrefix) {
		w.t.Fatalf("got %q, want %q", w.mails, subjects)
	}
	w.mails = nil
}

func TestBeginAndEnd(t *testing.T) {
	w := newWorld(t)
	w.pass(20*time.Second, "a restart")
	w.pass(time.Minute)
	w.expect()
	w.pass(5*time.Second, "n2: 5 wait")
	w.refusal = cluster.ErrUnavailable // the leader dies before it learns that the mail is queued
	w.pass(time.Minute, "n2: 6 wait", "other")
	w.refusal, w.leader = nil, 1
	w.restart()
	w.pass(time.Minute, "n2: now in other words", "other")
	w.expect("Problem: n2: 6 wait (and 1 more)")
	w.status.Down = []string{"n2"}
	w.pass(time.Hour)
	w.expect("Resolved: other")
	w.status.Down = nil
	w.pass(time.Hour)
	w.expect("Resolved: n2: 6 wait")
	w.refusal = cluster.ErrNoSpace
	w.pass(time.Hour, "nearly full")
	w.expect("direct Problem: nearly full")
}

// The postmaster's mail group has stopped, while the directory works.
func TestAlertPassesStoppedQueue(t *testing.T) {
	w := newWorld(t)
	w.refusal = fmt.Errorf("group 1: %w", cluster.ErrUnavailable)
	w.pass(time.Minute, "group 1 is read-only")
	w.expect()
	w.pass(5*time.Minute, "group 1 is read-only")
	w.expect("direct Problem: group 1 is read-only")
}

func TestBounds(t *testing.T) {
	w := newWorld(t)
	for range 20 {
		w.pass(time.Minute, "flaps")
		w.pass(time.Minute)
	}
	w.expect("Problem", "Resolved", "Problem", "Resolved", "Problem")
	w.pass(2 * flapGrace)
	w.expect("Resolved")
	for i := range 50 {
		w.pass(time.Minute, fmt.Sprint("text", i))
	}
	if len(w.mails) != maxMailsPerHour {
		t.Errorf("%d mails in an hour", len(w.mails))
	}
}

func TestLostMajority(t *testing.T) {
	w := newWorld(t)
	w.status.Stuck, w.status.Down = true, []string{"n2", "n3"}
	for range 2 {
		w.pass(time.Hour, "node n2 does not answer", "node n3 does not answer")
		w.restart()
	}
	w.expect("direct Problem: the cluster has lost its majority")
	w.status.Stuck, w.status.Down, w.leader = false, []string{"n3"}, 1
	w.pass(5*time.Minute, "node n3 does not answer")
	w.expect("Resolved: the cluster has lost its majority")
	w.status.Down = nil
	w.pass(time.Hour)
	w.expect("Resolved: node n3")
}

// A node without a network takes that for an outage of the cluster, and can mail nobody.
func TestUnmailedOutage(t *testing.T) {
	w := newWorld(t)
	w.leader, w.offline, w.cutOff = 1, errors.New("no route"), &Status{Up: []string{"n0"}, Down: []string{"n1", "n2"}, Stuck: true}
	w.pass(5*time.Minute, "node n0 does not answer; advice")
	w.cutOff = nil
	w.pass(5 * time.Minute)
	w.expect("Problem: node n0", "Resolved: node n0 does not answer")
	w.status.Stuck = true
	w.pass(5 * time.Minute)
	w.status.Stuck = false
	w.pass(5 * time.Minute)
	w.expect("Resolved: the cluster has lost its majority")
}

func TestNewStatus(t *testing.T) {
	for _, x := range []struct {
		hasMajority bool
		leads       uint32
		stuck       bool
	}{{true, 1, false}, {false, 1, true}, {true, 0, true}} {
		s := NewStatus(&adminpb.ClusterStatusResponse{
			Nodes:      []*adminpb.NodeStatus{{Reachable: true, Leads: x.leads}, {Reachable: true}, {}},
			Groups:     []*adminpb.GroupStatus{{HasMajority: x.hasMajority, Replicas: []*adminpb.ReplicaStatus{{Voter: true}}}},
			Conditions: []*adminpb.Condition{{Severity: "problem"}, {Severity: "warning"}, {Severity: "note"}},
		})
		if s.Stuck != x.stuck || len(s.Conditions) != 2 {
			t.Errorf("%+v: %+v", x, s)
		}
	}
}

func TestComparisonNeedsAllNodes(t *testing.T) {
	w := newWorld(t)
	w.pass(time.Minute, "differ")
	w.status.Down = []string{"n2"}
	w.pass(time.Minute)
	w.expect("Problem: differ")
	w.status.Down = nil
	w.pass(time.Minute)
	w.expect("Resolved: differ")
}

func (w *world) expectBody(texts ...string) {
	w.t.Helper()
	for _, text := range texts {
		if !strings.Contains(w.body, text) || strings.Contains(w.body, "RESOLVED") {
			w.t.Fatalf("want %q and nothing resolved:\n%s", text, w.body)
		}
	}
}

// storeFormerRecord stores a record of version 0.1.0 with an open line and a mail that is not queued.
func (w *world) storeFormerRecord() {
	const record = `{"contact":"op@example.org","lines":{"8535ef8b4ffcc1fc6ab9999c":{"text":"a 1","began":60,"begins":1}},` +
		`"outbox":{"id":"id","date":180,"subject":"left","body":"x"},"mailed":[1]}`
	testkit.NoError(w.t, commit.SetRecord(w.t.Context(), w.configs[0].Commit, "alerts", json.RawMessage(record)))
}

func (w *world) expectFormerLines(want int) {
	w.t.Helper()
	former, err := lookup.ReadRecord[state](w.configs[0].Lookup, "alerts")
	if err != nil || len(former.Lines) != want {
		w.t.Fatalf("the former record is %+v, %v", former, err)
	}
}

func TestUpgradeWithOpenLine(t *testing.T) {
	w := newWorld(t)
	w.storeFormerRecord()
	for w.leader = range 2 {
		w.pass(2*forgetAfter, "a 2")
		w.restart()
	}
	w.expect("left", "Problem: a 2")
	w.expectBody("REPLACED", "a 1")
	w.expectFormerLines(0)
	w.pass(time.Minute)
	w.expect("Resolved: a 2")
}

func TestUpgradeWithEndedLine(t *testing.T) {
	w := newWorld(t)
	w.storeFormerRecord()
	w.pass(10 * time.Second)
	w.restart()
	w.pass(5 * time.Minute)
	w.expect("left", "Resolved: a 1")
}

func TestGolden(t *testing.T) {
	l := line{Text: "a; b", Began: 60, Ended: 120, Begins: 1, Code: "c", Node: "n", Form: "codes", More: 1}
	m := composeMail(time.Unix(180, 0), "n1", changes{resolved: []line{l}}, 0)
	m.ID = "id"
	const message = "From: altmail <postmaster@example.net>\nTo: <op@example.org>\nSubject: [example.net] Resolved: a\nDate: Thu, 01 Jan 1970 00:03:00 +0000\n" +
		"Message-ID: <id@example.net>\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 7bit\n\n" +
		"RESOLVED at 1970-01-01 00:02 UTC (began 1970-01-01 00:01 UTC) [c]:\na; b\n\nOpen problems and warnings, as n1 sees them: 0. To list them, run: altmail cluster status\n"
	if got := string(m.Format("example.net", "op@example.org")); got != strings.ReplaceAll(message, "\n", "\r\n") {
		t.Error(got)
	}
	m.Body = "x"
	got, err := json.Marshal([]any{state{"c", map[string]line{makeKey("c", "n", "s"): l}, m, []int64{1}, map[string]int64{"k": 2}}, Outage{Mailed: true}})
	const want = `[{"contact":"c","lines":{"2b930d781f2b93e8af1d01c4":{"text":"a; b","began":60,"ended":120,"begins":1,"code":"c","node":"n","form":"codes","more":1}},` +
		`"outbox":{"id":"id","date":180,"subject":"Resolved: a","body":"x"},"mailed":[1],"inherited":{"k":2}},{"lines":null,"mailed":true}]`
	if err != nil || string(got) != want {
		t.Errorf("%s, %v", got, err)
	}
}

// The mailer of n0, which leads and is the first node, takes no steps.
func TestAnotherNodeTakesOver(t *testing.T) {
	for _, c := range []struct {
		broken      condition.Condition
		hasMajority bool
		want        []string
	}{
		{job.Failing.New(JobName, "broken"), true, []string{"Problem: broken"}},
		{job.Overdue.New(JobName, "broken"), true, []string{"Problem: broken"}},
		{job.Overdue.New(JobName, "broken"), false, []string{"direct Problem"}},
		{job.Overdue.New("scrub", "broken"), true, nil},
		{job.Overdue.New("scrub", "broken"), false, nil},
	} {
		w := newWorld(t)
		w.status = NewStatus(&adminpb.ClusterStatusResponse{
			Nodes:  []*adminpb.NodeStatus{{Id: "a", Name: "n0", Reachable: true, Leads: 1}, {Id: "b", Name: "n1", Reachable: true}},
			Groups: []*adminpb.GroupStatus{{Leader: "a", HasMajority: c.hasMajority, Replicas: []*adminpb.ReplicaStatus{{}}}},
		})
		w.status.Conditions = []condition.Condition{c.broken.WithNode("n0")}
		for range 40 {
			w.now = w.now.Add(Tick)
			testkit.NoError(t, w.nodes[1].step(t.Context(), w.now))
		}
		w.expect(c.want...)
	}
}

func TestDamagedRecordStopsNoAlert(t *testing.T) {
	for _, name := range []string{recordName, formerRecordName} {
		for isStuck, want := range map[bool]string{false: "Problem: a", true: "direct Problem"} {
			w := newWorld(t)
			testkit.NoError(t, commit.SetRecord(t.Context(), w.configs[0].Commit, name, "damaged"))
			w.status.Stuck = isStuck
			w.pass(5*time.Minute, "a")
			w.expect(want)
		}
	}
}

func TestUnreadablePartResolvesNothing(t *testing.T) {
	w := newWorld(t)
	w.pass(time.Minute, "no backup")
	w.expect("Problem: no backup")
	w.pass(time.Minute, "unreadable")
	w.expect("Problem: unreadable")
	if strings.Contains(w.body, "RESOLVED") {
		t.Error(w.body)
	}
	w.pass(time.Minute, "no backup")
	w.expect("Resolved: unreadable")
}
