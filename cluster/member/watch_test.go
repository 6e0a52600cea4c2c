package member

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

func TestOutageLog(t *testing.T) {
	w := newWorld(t, 1, 2)
	f := w.cluster(3)
	var log strings.Builder
	f[2].m.Log = slog.New(slog.NewTextHandler(&log, nil))
	var o observations
	for _, step := range []struct {
		leaderDown, otherDown bool
		seconds, lines        int
		text                  string
	}{
		{true, false, 2, 0, "msg"},
		{false, false, 5, 0, "msg"},
		{false, true, 30, 1, `still accepted" missing=node2 `},
		{true, true, 150, 3, `no majority: mail and changes are refused" missing=node1,node2 `},
		{false, false, 90, 1, "outage over"},
	} {
		log.Reset()
		f[0].down, f[1].down = step.leaderDown, step.otherDown
		for range step.seconds {
			f[2].m.logOutages(t.Context(), &o)
			w.advance(time.Second)
		}
		if s := log.String(); strings.Count(s, "\n") != step.lines || strings.Count(s, step.text) != step.lines {
			t.Errorf("%+v:\n%s", step, s)
		}
	}
}

// TestOneWayProblems: every node's status names a link that fails in one direction.
func TestOneWayProblems(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	var o observations
	for _, step := range []struct {
		silent []cluster.NodeID
		after  time.Duration
		want   string
	}{
		{[]cluster.NodeID{nid(1)}, 0, ""},
		{[]cluster.NodeID{nid(1)}, outageGrace, "node3 cannot reach the cluster port of node1"},
		{nil, time.Second, ""},
	} {
		w.advance(step.after)
		f[2].m.noteSilent(&o, step.silent, f[2].m.now())
		got, _, _ := strings.Cut(strings.Join(condition.ListTexts(OneWayProblems(f[1].m.Reports(t.Context()))), ""), ":")
		if got != step.want {
			t.Errorf("%+v: %q", step, got)
		}
	}
}

// TestClockSkew: status, log and metric report a clock that is more than 5 s off.
func TestClockSkew(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	var log strings.Builder
	f[2].m.Log = slog.New(slog.NewTextHandler(&log, nil))
	var o observations
	right := f[0].m.now
	for _, step := range []struct {
		offset       time.Duration
		status, logs string
	}{
		{-4 * time.Second, "", ""},
		{-5 * time.Second, "the clocks differ by 5s (node1 -5s, node2 +0s, node3 +0s)", "a clock is wrong"},
		{-45 * time.Second, "the clocks differ by 45s (node1 -45s, node2 +0s, node3 +0s)", ""},
		{0, "", "the clocks agree again"},
	} {
		log.Reset()
		f[0].m.now = func() time.Time { return right().Add(step.offset) }
		f[2].m.logOutages(t.Context(), &o)
		status, _, _ := strings.Cut(strings.Join(condition.ListTexts(ClockProblems(f[1].m.Reports(t.Context()))), ""), ":")
		if status != step.status || f[2].m.ClockSkew() != -step.offset ||
			!strings.Contains(log.String(), step.logs) || step.logs == "" && log.Len() > 0 {
			t.Errorf("%+v: status %q, skew %s, log %q", step, status, f[2].m.ClockSkew(), &log)
		}
	}
	now := time.Now()
	if slow := clockOffset(now.Add(9*time.Second), now, 10*time.Second); slow != 0 {
		t.Errorf("a slow call counts as an offset of %s", slow)
	}
}

func TestClone(t *testing.T) {
	w := newWorld(t)
	f := w.cluster(3)
	home := w.nodes[2].Address
	clone := w.node(3, false)
	w.on[clone.id] = f[2] // the others reach the original
	stopped := 0
	clone.m.Cloned = func() { stopped++ }
	clone.m.Address = "198.51.100.7:7000"
	if err := clone.step(); err != nil || stopped != 1 || w.nodes[2].Address != home {
		t.Fatalf("stopped %d times, address %s, %v", stopped, w.nodes[2].Address, err)
	}
	// With an unchanged configuration, the only sign is that no leader calls.
	clone.m.Address, f[0].down = home, true
	clone.m.logOutages(t.Context(), new(observations))
	if stopped != 2 || f[2].m.stopIfClone(t.Context()) {
		t.Error("the wrong process was stopped")
	}
	if _, warning := f[1].m.Clones(); !strings.Contains(fmt.Sprint(warning), "clone of node3") {
		t.Errorf("warning %q", warning)
	}
	w.advance(cloneShown)
	if n, warning := f[1].m.Clones(); n != 2 || warning != nil {
		t.Errorf("later: %d, %q", n, warning)
	}
}

// A node that joined with a wrong address has never received the directory.
func TestMovedBeforeDirectory(t *testing.T) {
	w := newWorld(t)
	w.cluster(2)
	f := w.node(3, true)
	f.behind, f.m.Address = []Node{}, "198.51.100.7:7000"
	if err := f.step(); err != nil || w.nodes[2].Address != f.m.Address {
		t.Errorf("address %s, %v", w.nodes[2].Address, err)
	}
}

// The members are polled less often only while nothing is left to do.
func TestRest(t *testing.T) { synctest.Test(t, testRest) }

func testRest(t *testing.T) {
	w := newWorld(t, 1, 2)
	f := w.cluster(3)
	var o observations
	rests := func() bool { return f[2].m.logOutages(t.Context(), &o) != nil }
	for range minPolls - 1 {
		if rests() {
			t.Error("the cluster rests before the round trips are measured")
		}
	}
	if !rests() {
		t.Error("a healthy cluster does not rest")
	}
	if w.delay = func(_, _ cluster.NodeID) time.Duration { return 2 * nearMargin }; rests() {
		t.Error("the cluster rests after a slow poll")
	}
	if f[1].down, w.delay = true, nil; rests() {
		t.Error("the cluster rests while a member is missing")
	}
	own := []GroupReport{{Group: 1, Leader: "a", Applied: 7, Complete: true}}
	for name, change := range map[string]func(*GroupReport){
		"another group":  func(g *GroupReport) { g.Group++ },
		"another leader": func(g *GroupReport) { g.Leader = "" },
		"behind":         func(g *GroupReport) { g.Applied-- },
		"lacks bodies":   func(g *GroupReport) { g.Complete = false },
		"in alarm":       func(g *GroupReport) { g.Alarm = "damaged" },
	} {
		g := own[0]
		if change(&g); isAtRest(own, NodeReport{Groups: []GroupReport{g}}) {
			t.Errorf("at rest: %s", name)
		}
	}
}
