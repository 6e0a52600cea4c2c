package alert

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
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
}

func newWorld(t *testing.T) *world {
	store := storetest.New(t)
	w := &world{t: t, now: time.Unix(1e9, 0), ops: map[cluster.OpID]bool{}, status: Status{Up: []string{"n0", "n1"}}}
	for i := range w.nodes {
		w.configs[i] = Config{
			Lookup: store.Lookup, Commit: store.Commit,
			Contact: func() string { return "op@example.org" },
			Leads:   func() bool { return w.leader == i },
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
				}
				return w.refusal
			},
			SendDirectly: func(_ context.Context, _ string, m *Mail) error {
				if w.offline == nil {
					w.mails = append(w.mails, "direct "+m.Subject)
				}
				return w.offline
			},
			SaveOutage: func(o *Outage) error { w.configs[i].Outage = o; return nil },
		}
	}
	w.restart()
	return w
}

func (w *world) restart() { w.nodes = [2]*Mailer{New(w.configs[0]), New(w.configs[1])} }

// pass lets time pass with the given lines.
func (w *world) pass(d time.Duration, lines ...string) {
	w.t.Helper()
	w.status.Lines = lines
	for end := w.now.Add(d); w.now.Before(end); w.now = w.now.Add(max(tick, d/100)) {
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
	w.pass(time.Minute, "n2: 700 wait", "other")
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

func TestStuck(t *testing.T) {
	for _, x := range []struct {
		up       int
		problems []string
		want     bool
	}{{3, nil, false}, {2, nil, false}, {1, nil, true}, {3, []string{"0: " + DiskFull}, false}, {2, []string{"0: " + DiskFull}, true}} {
		r := &adminpb.ClusterStatusResponse{Problems: x.problems, Groups: []*adminpb.GroupStatus{{Group: uint32(cluster.Directory)}}}
		for i := range 3 {
			r.Nodes = append(r.Nodes, &adminpb.NodeStatus{Id: fmt.Sprint(i), Name: fmt.Sprint(i), Reachable: i < x.up, Leads: 1})
			r.Groups[0].Replicas = append(r.Groups[0].Replicas, &adminpb.ReplicaStatus{Node: fmt.Sprint(i), Voter: true})
		}
		if NewStatus(r).Stuck != x.want {
			t.Errorf("%+v", x)
		}
	}
}

func TestKeys(t *testing.T) {
	for _, x := range []struct {
		a, b string
		same bool
	}{
		{"100 entries wait, the oldest for 59m0s;", "2000 entries wait, the oldest for 1h2m0s;", true},
		{"differ by 5s (n1 +5s, n2 -0s)", "differ by 1m3.5s (n1 -63s, n2 +0s)", true},
		{"ends in 2 days, at 2030-01-02T03:04:05Z", "ends in 1 hour, at 2031-01-02T03:04:05Z", true},
		{`refused by a ("no")`, `refused by a and 2 more ("say \"no\"")`, true},
		{"wrong: 1 (such as a.example);", "wrong: 2 (such as b.example, c.example);", true},
		{`n1: refused (such as by a.example: "no (see x)"); set a.example`, `n1: refused (such as by b.example and 1 more: "go"); set b.example`, true},
		{"fails: read udp 10.0.0.1:4001->10.0.0.2:53: timeout", "fails: read udp 10.0.0.1:5102->10.0.0.2:53: timeout", true},
		{"fails: read tcp [::1]:4001->[::1]:53: timeout", "fails: read tcp [::1]:5102->[::1]:53: timeout", true},
		{"milter 10.0.0.1:11 fails", "milter 10.0.0.1:12 fails", false},
		{"node node2 does not answer", "node node3 does not answer", false},
		{"node 7 does not answer", "node 8 does not answer", false},
		{"address 10.0.0.1,", "address 10.0.0.2,", false},
		{"for 1a.example", "for 2a.example", false},
	} {
		if nodes := []string{"7", "8"}; (makeKey(x.a, nodes) == makeKey(x.b, nodes)) != x.same {
			t.Errorf("%+v", x)
		}
	}
}

func TestGolden(t *testing.T) {
	l := line{Text: "a; b", Began: 60, Ended: 120, Begins: 1}
	m := composeMail(time.Unix(180, 0), "n1", nil, []line{l}, 0)
	m.ID = "id"
	const message = "From: altmail <postmaster@example.net>\nTo: <op@example.org>\nSubject: [example.net] Resolved: a\nDate: Thu, 01 Jan 1970 00:03:00 +0000\n" +
		"Message-ID: <id@example.net>\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 7bit\n\n" +
		"RESOLVED at 1970-01-01 00:02 UTC (began 1970-01-01 00:01 UTC):\na; b\n\nOpen problems and warnings, as n1 sees them: 0. To list them, run: altmail cluster status\n"
	if got := string(m.Format("example.net", "op@example.org")); got != strings.ReplaceAll(message, "\n", "\r\n") {
		t.Error(got)
	}
	m.Body = "x"
	got, err := json.Marshal([]any{state{"c", map[string]line{makeKey("a 1", nil): l}, m, []int64{1}}, Outage{Mailed: true}})
	const want = `[{"contact":"c","lines":{"8535ef8b4ffcc1fc6ab9999c":{"text":"a; b","began":60,"ended":120,"begins":1}},` +
		`"outbox":{"id":"id","date":180,"subject":"Resolved: a","body":"x"},"mailed":[1]},{"lines":null,"mailed":true}]`
	if err != nil || string(got) != want {
		t.Errorf("%s, %v", got, err)
	}
}
