package lan

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// Rule describes the treatment of packets in one direction between two hosts. The zero
// Rule forwards all packets immediately.
type Rule struct {
	// Cut drops everything.
	Cut bool
	// ClosedPort, unless 0, drops the TCP packets for that port, as a firewall does.
	ClosedPort uint16
	// MaxSize, unless 0, drops the packets of more bytes, and sends no ICMP message about it
	// (the black hole of RFC 2923, section 2.1).
	MaxSize int
	// Delay is a packet's transit time. Up to Jitter is added without reordering
	// packets.
	Delay, Jitter time.Duration
	// Loss, Duplicate and Reorder are probabilities of a packet being dropped,
	// sent twice, or held back so that later ones overtake it.
	Loss, Duplicate, Reorder float64
	// Bandwidth is in bytes per second; 0 is unlimited. Packets that would queue for
	// longer than queueTime are dropped.
	Bandwidth int64
}

const (
	queueTime   = 200 * time.Millisecond
	overtakenBy = 5 * time.Millisecond // how long a reordered packet is held back at least
)

// String names what a rule does, for logs.
func (r Rule) String() string {
	var w []string
	describe := func(is bool, format string, a ...any) {
		if is {
			w = append(w, fmt.Sprintf(format, a...))
		}
	}
	describe(r.Cut, "cut")
	describe(r.ClosedPort != 0, "port %d closed", r.ClosedPort)
	describe(r.MaxSize != 0, "at most %d B", r.MaxSize)
	describe(r.Delay > 0 || r.Jitter > 0, "%s+%s", r.Delay, r.Jitter)
	describe(r.Loss > 0, "loss %.3g", r.Loss)
	describe(r.Duplicate > 0, "dup %.3g", r.Duplicate)
	describe(r.Reorder > 0, "reorder %.3g", r.Reorder)
	describe(r.Bandwidth > 0, "%d B/s", r.Bandwidth)
	if w == nil {
		return "clear"
	}
	return strings.Join(w, " ")
}

// isPassThrough reports whether packets may pass without any treatment.
func (r *Rule) isPassThrough() bool { return *r == Rule{} }

// Link describes the faults of one host's connection to the switch. They add to the rules of its wires.
type Link struct {
	In, Out Rule
	// Clients extends the faults to the packets from and to the machine itself.
	Clients bool
}

// addFaults returns r with the faults of another rule. Times and probabilities add up. A port or
// limit of the other rule replaces that of r.
func (r Rule) addFaults(other Rule) Rule {
	return Rule{
		Cut:        r.Cut || other.Cut,
		ClosedPort: cmp.Or(other.ClosedPort, r.ClosedPort),
		MaxSize:    cmp.Or(other.MaxSize, r.MaxSize),
		Delay:      r.Delay + other.Delay,
		Jitter:     r.Jitter + other.Jitter,
		Loss:       r.Loss + other.Loss,
		Duplicate:  r.Duplicate + other.Duplicate,
		Reorder:    r.Reorder + other.Reorder,
		Bandwidth:  cmp.Or(other.Bandwidth, r.Bandwidth),
	}
}

// blocks reports whether an IPv4 packet is too large, or is for the closed port.
func (r *Rule) blocks(packet []byte) bool {
	if r.MaxSize != 0 && len(packet) > r.MaxSize {
		return true
	}
	const tcp = 6
	header := 4 * int(packet[0]&0x0f)
	return r.ClosedPort != 0 && packet[9] == tcp && len(packet) >= header+4 && binary.BigEndian.Uint16(packet[header+2:]) == r.ClosedPort
}

// wire is one direction between two hosts; used by the reader of the sending
// host alone.
type wire struct {
	rng  *rand.Rand
	last time.Time // when the packet before arrives
	bottleneck
}

// arrivalTime decides when a packet of n bytes that is sent now arrives: not at all,
// once or twice. A zero time means at once.
func (w *wire) arrivalTime(r *Rule, now time.Time, n int) (at [2]time.Time, times int) {
	if r.Cut || (r.Loss > 0 && w.rng.Float64() < r.Loss) {
		return at, 0
	}
	due, ok := w.admitPacket(Capacity{Rate: r.Bandwidth, Queue: queueTime}, now, n)
	if !ok {
		return at, 0
	}
	due = due.Add(r.Delay)
	if r.Jitter > 0 {
		due = due.Add(time.Duration(w.rng.Int64N(int64(r.Jitter))))
	}
	if r.Reorder > 0 && w.rng.Float64() < r.Reorder {
		due = due.Add(overtakenBy + time.Duration(w.rng.Int64N(int64(2*overtakenBy))))
	} else {
		if due.Before(w.last) {
			due = w.last
		}
		w.last = due
	}
	at[0], times = due, 1
	if r.Duplicate > 0 && w.rng.Float64() < r.Duplicate {
		at[1], times = due.Add(time.Millisecond), 2
	}
	return at, times
}

// Profile gives the rule of an undisturbed wire between the i-th and the j-th
// node.
type Profile func(i, j int) Rule

// Nordic places nodes in Stockholm, Oslo and Helsinki in turn: 4 to 5 ms one
// way from Stockholm, 9 ms between the others, 0.3 ms within a town.
func Nordic(i, j int) Rule {
	const stockholm, oslo, helsinki = 0, 1, 2
	d := 300 * time.Microsecond
	switch a, b := min(i%3, j%3), max(i%3, j%3); {
	case a == b:
	case a == stockholm && b == oslo:
		d = 4200 * time.Microsecond
	case a == stockholm && b == helsinki:
		d = 4800 * time.Microsecond
	case a == oslo && b == helsinki:
		d = 9 * time.Millisecond
	}
	return Rule{Delay: d, Jitter: d / 10}
}
