package maillog

import (
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/admission"
)

// Strangers choose how many refusals there are, and journald by default drops all lines of a
// service beyond 10,000 in 30 s. So each kind of refusal gets linesPerKind in a window, and one
// IPv4 /24 or IPv6 /48 gets linesPerNetwork of those.
const (
	refusalWindow   = time.Minute
	linesPerKind    = 1000
	linesPerNetwork = 100
)

// refusalKey names the refusals of one kind from a network, or from all if that is invalid.
type refusalKey struct {
	event, kind string
	network     netip.Prefix
}

type refusalCount struct{ logged, omitted int }

// refusals counts the refusals of the current window.
type refusals struct {
	mu     sync.Mutex
	counts map[refusalKey]refusalCount
	end    *time.Timer
}

// Refusal is Line for an event that a client can cause at will. It puts Remote first. Beyond a
// limit for each kind, which must be one of a few fixed words, it only counts the event. A line
// "refusals omitted" gives that count within a minute.
func (l *Log) Refusal(event, kind string, remote net.Addr, attrs ...slog.Attr) {
	if l != nil && l.countRefusal(event, kind, admission.FindIP(remote)) {
		l.Line(event, append([]slog.Attr{Remote(remote)}, attrs...)...)
	}
}

// countRefusal reports whether a refusal gets a line of its own.
func (l *Log) countRefusal(event, kind string, client netip.Addr) bool {
	r := &l.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counts == nil {
		r.counts = map[refusalKey]refusalCount{}
		r.end = time.AfterFunc(refusalWindow, l.summarizeRefusals)
	}
	allKey := refusalKey{event: event, kind: kind}
	ownKey := refusalKey{event, kind, admission.FindSite(client)}
	all, own := r.counts[allKey], r.counts[ownKey]
	switch {
	case client.IsValid() && own.logged >= linesPerNetwork:
		r.counts[ownKey] = refusalCount{own.logged, own.omitted + 1}
		return false
	case all.logged >= linesPerKind:
		r.counts[allKey] = refusalCount{all.logged, all.omitted + 1}
		return false
	}
	r.counts[ownKey] = refusalCount{own.logged + 1, own.omitted}
	r.counts[allKey] = refusalCount{all.logged + 1, all.omitted}
	return true
}

// summarizeRefusals ends the window, and logs how many lines were omitted.
func (l *Log) summarizeRefusals() {
	r := &l.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.end != nil {
		r.end.Stop()
	}
	for key, count := range r.counts {
		if count.omitted == 0 {
			continue
		}
		network := "all"
		if key.network.IsValid() {
			network = key.network.String()
		}
		l.Line("refusals omitted", slog.String("network", network), slog.String("event", key.event),
			slog.String("kind", key.kind), slog.Int("count", count.omitted))
	}
	r.counts = nil
}
