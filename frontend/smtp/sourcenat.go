package smtp

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"

	"altmail.se/altmail/cluster/host/condition"
)

// A node warns if more than half of the last sourceWindow connections to port 25, and at
// least minFromSource, came from one private address.
const (
	sourceWindow  = 100
	minFromSource = 10
)

// sharedSpace is the network of carrier-grade NAT (RFC 6598).
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// Sources notices that source NAT or a proxy hides the addresses of the clients of port 25.
// SPF, blocklists and the limits per client then see only one address.
type Sources struct {
	mu     sync.Mutex
	recent []netip.Addr // a ring of up to sourceWindow
	next   int
	// Relays that are trusted by their own address do not count. A trusted network does not
	// prove that the operator knows of the address.
	trusted []netip.Prefix
	hiding  netip.Addr // the address that the node warns of
}

// SourceListener records the clients of a listener.
type SourceListener struct {
	net.Listener
	Sources *Sources
	Log     *slog.Logger
	Proxies []netip.Prefix // their health checks do not count
}

// Accept implements net.Listener.
func (l *SourceListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if remote, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		a := remote.AddrPort().Addr().Unmap().WithZone("")
		known := a.IsLoopback() || slices.ContainsFunc(l.Proxies, func(p netip.Prefix) bool { return p.Contains(a) })
		if !known && l.Sources.record(a) {
			l.Log.Warn(describeHiding(a))
		}
	}
	return c, nil
}

// SetTrusted replaces the networks of inbound.trusted.
func (s *Sources) SetTrusted(trusted []netip.Prefix) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trusted = trusted
	if s.hiding.IsValid() && s.isRelay(s.hiding) {
		s.hiding = netip.Addr{}
	}
}

func (s *Sources) isRelay(a netip.Addr) bool {
	return slices.Contains(s.trusted, netip.PrefixFrom(a, a.BitLen()))
}

// record adds a client and reports whether a warning about it begins.
func (s *Sources) record(a netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isRelay(a) {
		return false
	}
	if len(s.recent) < sourceWindow {
		s.recent = append(s.recent, a)
	}
	s.recent[s.next] = a
	s.next = (s.next + 1) % sourceWindow

	// The warning ends at a quarter, so that it does not come and go.
	if s.hiding.IsValid() && 4*s.countRecent(s.hiding) <= len(s.recent) {
		s.hiding = netip.Addr{}
	}
	isPrivate := a.IsPrivate() || a.IsLinkLocalUnicast() || sharedSpace.Contains(a)
	if !isPrivate || a == s.hiding {
		return false
	}
	n := s.countRecent(a)
	if n < minFromSource || 2*n <= len(s.recent) {
		return false
	}
	s.hiding = a
	return true
}

// countRecent returns how many of the recent connections came from an address.
func (s *Sources) countRecent(a netip.Addr) int {
	n := 0
	for _, b := range s.recent {
		if a == b {
			n++
		}
	}
	return n
}

// ListWarnings returns the lines of cluster status about hidden clients.
func (s *Sources) ListWarnings() []condition.Condition {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hiding.IsValid() {
		return nil
	}
	return []condition.Condition{clientsHidden.New("", "%s", describeHiding(s.hiding))}
}

func describeHiding(a netip.Addr) string {
	return fmt.Sprintf("most SMTP clients have the private address %s, so senders cannot be checked; "+
		"turn off source NAT, set proxy.from for a proxy, or list this address in inbound.trusted if it is your own relay (altmail config set)", a)
}
