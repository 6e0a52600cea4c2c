package failover

import (
	"io"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

func TestLinkTargets(t *testing.T) {
	for name, spoil := range map[string]func(*LinkRow){
		"failure":  func(r *LinkRow) { r.Failure = "refused" },
		"share":    func(r *LinkRow) { r.Share = 0.69 },
		"slowdown": func(r *LinkRow) { r.Slowdown = 4.1 },
		"refusal":  func(r *LinkRow) { r.Refused = 1 },
		"drop":     func(r *LinkRow) { r.Dropped = 1 },
		"election": func(r *LinkRow) { r.Elections = 1 },
		"alert":    func(r *LinkRow) { r.Alerts = []string{"a problem"} },
		"sickness": func(r *LinkRow) { r.Sick = true },
	} {
		r := Links{Judged: "new", Rows: []*LinkRow{{Program: "new", Share: 0.7, Slowdown: 4}, {Program: "old"}}}
		testkit.NoError(t, r.CheckTargets())
		spoil(r.Rows[0])
		if r.CheckTargets() == nil {
			t.Errorf("the %s misses no target", name)
		}
	}
}

func TestLinkRowShowsWorstNode(t *testing.T) {
	begin := time.Now()
	makeSeries := func(node string, latencies ...time.Duration) *series {
		s := &series{node: &lab.Node{Name: node}}
		for _, ms := range latencies {
			s.samples = append(s.samples, &sample{begin: begin, end: begin.Add(ms * time.Millisecond)})
		}
		return s
	}
	idle := []*series{makeSeries("near", 10), makeSeries("far", 100)}
	busy := []*series{makeSeries("near", 90, 50, 20), makeSeries("far", 200, 200, 200)}
	busy[1].samples[0].err = io.EOF
	var r LinkRow
	r.addDeliveries(idle, busy, begin)
	if r.Node != "near" || r.Slowdown != 5 || r.P95 != 90 || r.Refused != 1 {
		t.Errorf("the row is %+v", r)
	}
}
