package admission

import (
	"net"
	"net/netip"
	"time"
)

// level is the width of a network by which strangers are counted.
type level int

// The levels, the widest first.
const (
	everybody level = iota // all strangers
	carrier                // an IPv4 /16 or an IPv6 /32
	site                   // an IPv4 /24 or an IPv6 /48
	home                   // an IPv4 address or an IPv6 /56
	source                 // an IPv4 address or an IPv6 /64
	levels
)

var (
	bits4 = [levels]int{0, 16, 24, 32, 32}
	bits6 = [levels]int{0, 32, 48, 56, 64}
)

// findPrefix returns the network of an address at this level. For everybody it is invalid.
func (l level) findPrefix(a netip.Addr) netip.Prefix {
	switch {
	case l == everybody:
		return netip.Prefix{}
	case a.Is4():
		return netip.PrefixFrom(a, bits4[l]).Masked()
	}
	return netip.PrefixFrom(a, bits6[l]).Masked()
}

// FindIP returns the IP address of a client. It is invalid for a unix socket.
func FindIP(remote net.Addr) netip.Addr {
	tcp, ok := remote.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}
	}
	return tcp.AddrPort().Addr().Unmap().WithZone("")
}

// FindSite returns the IPv4 /24 or the IPv6 /48 of an address, which one party can easily have.
func FindSite(a netip.Addr) netip.Prefix { return site.findPrefix(a) }

// FindCarrier returns the IPv4 /16 or the IPv6 /32 of an address.
func FindCarrier(a netip.Addr) netip.Prefix { return carrier.findPrefix(a) }

// isThisHost reports whether a client is a local program, such as a reverse proxy, that speaks
// for many others.
func isThisHost(a netip.Addr) bool {
	return !a.IsValid() || a == netip.IPv6Loopback() || a == netip.AddrFrom4([4]byte{127, 0, 0, 1})
}

type networkKey struct {
	level  level
	prefix netip.Prefix
}

// network holds what the strangers of one network use. Gate.mu guards it.
type network struct {
	networkKey
	places int
	// paid is when the network will have earned all work that it has caused.
	paid time.Time
}

// The work of a stranger is estimated, because Go has no CPU clock per goroutine. The costs are
// about those of short, pipelined commands, and of one TLS handshake for each connection.
const (
	handshakeCost = 2 * time.Millisecond
	readCost      = 200 * time.Microsecond
	byteCost      = 500 * time.Nanosecond
	// burst is for how long a quiet network saves up its share.
	burst = time.Minute
	// maxPause is the longest wait for a share. A connection that would wait longer is closed.
	maxPause = 10 * time.Second
	// A connection that has caused heavyWork gets only maxHeavyPause, so that lasting connections
	// cannot keep their network deep in debt.
	heavyWork     = 10 * time.Millisecond
	maxHeavyPause = 500 * time.Millisecond
)

func estimateWork(bytes int) time.Duration { return readCost + time.Duration(bytes)*byteCost }

// coreShares gives a network one part in so many of a core; 0 is no limit. The share of a home is
// not a limit but a guarantee, so that a busy site does not slow down its quiet neighbors.
var coreShares = [levels]time.Duration{site: 5, home: 1000, source: 20}

// addWork charges CPU time, or returns it if cost is negative. It returns how long the network
// has to wait until it has earned its work.
func (n *network) addWork(now time.Time, cost time.Duration) (pause time.Duration) {
	debt := max(n.paid.Sub(now), 0) + cost*coreShares[n.level]
	if n.level == home {
		debt = min(debt, 2*burst)
	}
	n.paid = now.Add(debt)
	return max(debt-burst, 0)
}
