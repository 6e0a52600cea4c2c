package smtp

import (
	"net/netip"
	"testing"
)

func TestOnePrivateSource(t *testing.T) {
	var s Sources
	for _, x := range []struct {
		from               string
		connections, lines int
		warned             bool
	}{
		{"172.17.0.1", minFromSource - 1, 0, false},
		{"192.0.2.1", 2 * sourceWindow, 0, false},
		{"172.17.0.1", sourceWindow / 2, 0, false},
		{"172.17.0.1", sourceWindow, 1, true},
		{"192.0.2.1", sourceWindow / 2, 0, true},
		{"192.0.2.1", sourceWindow / 2, 0, false},
		{"fd00::1", sourceWindow, 1, true},
		{"100.64.0.1", sourceWindow, 1, true},
	} {
		lines := 0
		for range x.connections {
			if s.record(netip.MustParseAddr(x.from)) {
				lines++
			}
		}
		if got := s.ListWarnings(); lines != x.lines || (got != nil) != x.warned {
			t.Errorf("%+v: %d lines in the log, status %q", x, lines, got)
		}
	}
}
