package check

import (
	"slices"
	"testing"
	"time"
)

// goodOutbound has one message: node1 delivers it to a at 10 s, and b bounces.
func goodOutbound() *Outbound {
	return &Outbound{
		Submissions: []Submission{{Msg: "m", To: []string{"a", "b"}, Outcome: Answered}},
		Dots:        []Dot{dotAt("node1", 10*time.Second)},
		Rejected:    map[string]bool{"b": true},
		Bounces:     map[string]int{"b": 1},
		Log:         []LogLine{{"node1", "claimed", "q", "", 10 * time.Second}, {"node1", "sent", "q", "a", 11 * time.Second}},
		PermitLife:  6 * time.Second,
	}
}

func dotAt(node string, at time.Duration) Dot {
	return Dot{Node: node, Msg: "m", QueueID: "q", To: []string{"a"}, Begin: at - time.Millisecond, At: at, Accepted: true, Intact: true, Sum: "x"}
}

func TestOutbound(t *testing.T) {
	const s = time.Second
	type change func(*Outbound)
	again := func(node string, at time.Duration) change {
		return func(h *Outbound) {
			h.Dots = append(h.Dots, dotAt(node, at))
			h.Log = append(h.Log, LogLine{node, "claimed", "q", "", at}, LogLine{node, "sent", "q", "a", at + s/2})
		}
	}
	fault := func(text string, from, to time.Duration, silent ...string) change {
		return func(h *Outbound) { h.Faults = append(h.Faults, Fault{from, to, text, silent}) }
	}
	outcome := func(o Outcome) change { return func(h *Outbound) { h.Submissions[0].Outcome = o } }
	noResult := func(h *Outbound) { h.Log = h.Log[:1] }
	noLog := func(h *Outbound) { h.Log = nil }
	noDot := func(h *Outbound) { h.Dots = nil }
	noBounce := func(h *Outbound) { h.Bounces = nil }
	for name, c := range map[string]struct {
		changes []change
		rule    string
		extra   [2]int // Duplicates, Slow
	}{
		"good":                    {},
		"not delivered":           {changes: []change{noDot}, rule: "lost"},
		"deferred only":           {changes: []change{func(h *Outbound) { h.Dots[0].Accepted = false }}, rule: "lost"},
		"not bounced":             {changes: []change{noBounce}, rule: "lost"},
		"unknown, nothing left":   {changes: []change{outcome(Unknown), noDot, noBounce}},
		"unknown, half left":      {changes: []change{outcome(Unknown), noDot}, rule: "lost"},
		"refused but sent":        {changes: []change{outcome(Refused)}, rule: "refused"},
		"two bounces":             {changes: []change{func(h *Outbound) { h.Bounces["b"] = 2 }}, rule: "bounce"},
		"bounce without cause":    {changes: []change{func(h *Outbound) { h.Rejected = nil }}, rule: "bounce"},
		"delivered and bounced":   {changes: []change{func(h *Outbound) { h.Bounces["a"], h.Rejected["a"] = 1, true }}, rule: "bounce"},
		"damaged":                 {changes: []change{func(h *Outbound) { h.Dots[0].Intact = false }}, rule: "octets"},
		"copies differ":           {changes: []change{noResult, fault("kill -9 node1", 11*s, 12*s), again("node2", 20*s), func(h *Outbound) { h.Dots[1].Sum = "y" }}, rule: "octets"},
		"no permit":               {changes: []change{noLog}, rule: "permit"},
		"permit of another node":  {changes: []change{func(h *Outbound) { h.Log[0].Node = "node2" }}, rule: "permit"},
		"one permit, two dots":    {changes: []change{func(h *Outbound) { h.Dots = append(h.Dots, dotAt("node1", 5*s)); h.Dots[1].Accepted = false }}, rule: "permit"},
		"dot while cut off":       {changes: []change{fault("cut off node1", 9*s, 12*s, "node1")}, rule: "silence"},
		"killed before result":    {changes: []change{noResult, fault("kill -9 node1", 11*s, 12*s), again("node2", 20*s)}, extra: [2]int{1, 0}},
		"no fault":                {changes: []change{noResult, again("node2", 20*s)}, rule: "duplicate"},
		"no fault, same node":     {changes: []change{noResult, again("node1", 20*s)}, rule: "duplicate"},
		"fault of another node":   {changes: []change{noResult, fault("kill -9 node3", 11*s, 12*s), again("node2", 20*s)}, rule: "duplicate"},
		"fault before the permit": {changes: []change{noResult, fault("kill -9 node1", 7*s, 9*s), again("node2", 20*s)}, rule: "duplicate"},
		"fault after the result":  {changes: []change{fault("kill -9 node1", 12*s, 13*s), again("node2", 10*s)}, rule: "duplicate"},
		"sent after the result":   {changes: []change{fault("SIGSTOP node1 for 1s", 10*s, 11*s), again("node2", 20*s)}, rule: "duplicate"},
		"one fault, two more":     {changes: []change{noResult, fault("kill -9 node1", 11*s, 12*s), again("node2", 20*s), again("node3", 20*s)}, rule: "duplicate"},
		"slow result":             {changes: []change{func(h *Outbound) { h.Log[1].At = 18 * s }, again("node2", 17*s)}, extra: [2]int{0, 1}},
	} {
		h := goodOutbound()
		for _, change := range c.changes {
			change(h)
		}
		n, got := h.Check()
		if (len(got) == 0) != (c.rule == "") || slices.ContainsFunc(got, func(v Violation) bool { return v.Rule != c.rule }) {
			t.Errorf("%s: got %v, want rule %q", name, got, c.rule)
		}
		want := OutboundCounts{1, 1, 1, c.extra[0], c.extra[1]}
		if h.Submissions[0].Outcome != Answered {
			want = OutboundCounts{}
		}
		if c.rule == "" && n != want {
			t.Errorf("%s: got %+v, want %+v", name, n, want)
		}
	}
}
