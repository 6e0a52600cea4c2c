package distance

import (
	"slices"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
)

// TestCompareMessages checks that a server cannot be fast by being wrong.
func TestCompareMessages(t *testing.T) {
	mail := newCorpus("test")
	seen := func(int) []string { return []string{`\Seen`} }
	fetch := func(i int, flags ...string) client.Fetched {
		return client.Fetched{Flags: flags, Data: append([]byte("X-TUID: 1\r\n"), mail.Message(i)...)}
	}
	one, two := fetch(1, `\Seen`, `\Recent`), fetch(2, `\Seen`)
	if err := compareMessages([]client.Fetched{one, {HasFlags: true}, two}, mail, 1, 2, seen); err != nil {
		t.Error(err)
	}
	cut := two
	cut.Data = cut.Data[:len(cut.Data)-1]
	for name, got := range map[string][]client.Fetched{
		"lost": {one}, "doubled": {one, two, two}, "swapped": {two, one}, "cut": {one, cut},
		"no flag": {one, fetch(2)}, "another flag": {one, fetch(2, `\Seen`, `\Draft`)},
	} {
		if compareMessages(got, mail, 1, 2, seen) == nil {
			t.Errorf("%s: not noticed", name)
		}
	}
}

func TestFindFarNode(t *testing.T) {
	for want, rtt := range []lab.RTT{{45, 50, 7}, {50, 7, 45}, {7, 45, 50}} {
		if node, nearest := findFarNode(rtt); node != want || nearest != 45 {
			t.Errorf("%d: node %d at %d", []time.Duration(rtt), node, nearest)
		}
	}
}

// TestTargetsNameColumns checks that no target or ratio names a server that is never
// measured, which would silently leave it out of the report.
func TestTargetsNameColumns(t *testing.T) {
	o := Options{RTT: lab.RTT{defaultRTT}, ClientRTT: defaultRTT, Cities: lab.RTT{45, 50, 7}}
	for _, p := range o.listParts() {
		var names []string
		for _, target := range p.targets {
			names = append(names, target.Peer, target.Against)
		}
		for _, pair := range p.ratios {
			names = append(names, pair[:]...)
		}
		for _, name := range names {
			if name != "" && !slices.Contains(p.listColumns(), name) {
				t.Errorf("%s has no column %q", p.name, name)
			}
		}
	}
}
