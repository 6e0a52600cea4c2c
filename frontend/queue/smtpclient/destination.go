package smtpclient

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/mailstore/address"
)

const (
	maxHosts   = 10  // looked up in one attempt
	maxRecords = 100 // MX records of a domain that retries reach
)

// Destination is the next hop for a domain. It does not change, so goroutines may share it.
type Destination struct {
	Key    string // equal for domains with the same best MX hosts or the same relay
	Domain string // lower-case ASCII

	relay  *relay
	hosts  []dns.MX // by preference
	secure bool     // DNSSEC validated the MX lookup
}

// BestHosts returns the names of the MX hosts with the best preference, and whether DNSSEC has
// validated them. A relay has none.
func (d *Destination) BestHosts() (names []string, secure bool) {
	for _, h := range d.hosts {
		if h.Preference == d.hosts[0].Preference {
			names = append(names, h.Host)
		}
	}
	return names, d.secure
}

// Resolve finds the destination of a domain (RFC 5321 section 5.1). If there is none, it
// returns the result for all recipients.
func (c *Client) Resolve(ctx context.Context, domain string) (*Destination, *Result) {
	name, err := asciiDomain(domain)
	// A relay also takes the mail for a domain that is not valid.
	if c.smarthost != nil {
		return c.smarthost.newDestination(name), nil
	}
	if err != nil || !hostName(name) {
		return nil, new(localResult("5.1.2", "%q is not a valid mail domain", domain))
	}
	hosts, secure, failure := c.lookUpMX(ctx, name)
	if failure != nil {
		return nil, failure
	}
	hosts, failure = c.keepUsableHosts(name, hosts)
	if failure != nil {
		return nil, failure
	}

	d := &Destination{Key: hosts[0].Host, Domain: name, hosts: hosts[:min(len(hosts), maxRecords)], secure: secure}
	for _, h := range d.hosts[1:min(len(hosts), maxHosts)] {
		if h.Preference == hosts[0].Preference {
			d.Key += "," + h.Host
		}
	}
	return d, nil
}

// lookUpMX returns a domain's MX records, and whether DNSSEC has validated them. A domain with an
// address and no MX record is its own mail server.
func (c *Client) lookUpMX(ctx context.Context, name string) (hosts []dns.MX, secure bool, failure *Result) {
	hosts, secure, err := c.cfg.Resolver.MX(ctx, name)
	missing := errors.Is(err, dns.ErrNoDomain)
	if err != nil && !missing {
		return nil, false, new(localResult("4.4.3", "%v", err))
	}
	if len(hosts) > 0 {
		return hosts, secure, nil
	}
	// Some name servers answer NXDOMAIN for any type that a name lacks.
	addrs, _, err := c.cfg.Resolver.Addrs(ctx, name)
	switch {
	case len(addrs) > 0:
		return []dns.MX{{Host: name}}, secure, nil
	case err != nil && !errors.Is(err, dns.ErrNoDomain):
		return nil, false, new(localResult("4.4.3", "%v", err))
	case missing:
		return nil, false, new(localResult("5.1.2", "the domain %s does not exist", name))
	}
	return nil, false, new(localResult("5.1.2", "the domain %s has no mail server", name))
}

// keepUsableHosts drops the null MX, invalid names, and the hosts that are no better than this
// server. If none is left, it returns the reason.
func (c *Client) keepUsableHosts(name string, hosts []dns.MX) ([]dns.MX, *Result) {
	hosts = slices.DeleteFunc(hosts, func(h dns.MX) bool { return h.Host == "" })
	if len(hosts) == 0 {
		return nil, new(localResult("5.1.10", "the domain %s accepts no mail (null MX)", name))
	}
	for i := range hosts {
		hosts[i].Host = unwrapAddress(hosts[i].Host)
	}
	hosts = slices.DeleteFunc(hosts, func(h dns.MX) bool { return !hostName(h.Host) && !isAddress(h.Host) })
	if len(hosts) == 0 {
		return nil, new(localResult("5.4.4", "no MX record of %s has a valid host name", name))
	}
	if i := slices.IndexFunc(hosts, func(h dns.MX) bool { return c.ownName(h.Host) }); i >= 0 {
		own := hosts[i].Preference
		hosts = slices.DeleteFunc(hosts, func(h dns.MX) bool { return h.Preference >= own })
		if len(hosts) == 0 {
			return nil, new(localResult(loopCode, "mail for %s loops back to this server", name))
		}
	}
	return c.dropOwnBackup(hosts), nil
}

// unwrapAddress returns the usual form of an IP address that an MX record has in place of a
// name, or else host. RFC 5321 section 5.1 forbids such records, but Postfix follows them.
func unwrapAddress(host string) string {
	text := strings.TrimPrefix(strings.Trim(strings.ReplaceAll(host, `\`, ""), "[]."), "ipv6:")
	if addr, err := netip.ParseAddr(text); err == nil {
		return addr.WithZone("").Unmap().String()
	}
	return host
}

func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// lookUpHost returns the addresses of an MX host, and whether DNSSEC validated them.
func (c *Client) lookUpHost(ctx context.Context, host string) ([]netip.Addr, bool, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr}, false, nil
	}
	return c.cfg.Resolver.Addrs(ctx, host)
}

// dropOwnBackup drops the MX hosts from this cluster's preference on, if there is a better one. All
// nodes share one queue, so each is this server in the sense of RFC 5321 section 5.1. If the best host has
// one of our names, all stay, because during a move that may still be the old server.
func (c *Client) dropOwnBackup(hosts []dns.MX) []dns.MX {
	if c.cfg.IsClusterHost == nil || c.cfg.IsClusterHost(hosts[0].Host) {
		return hosts
	}
	for _, h := range hosts {
		if h.Preference > hosts[0].Preference && c.cfg.IsClusterHost(h.Host) {
			return slices.DeleteFunc(hosts, func(other dns.MX) bool { return other.Preference >= h.Preference })
		}
	}
	return hosts
}

func (c *Client) ownName(host string) bool {
	return strings.EqualFold(host, c.cfg.Hostname) ||
		strings.EqualFold(host, c.cfg.IPv4.Hello) ||
		strings.EqualFold(host, c.cfg.IPv6.Hello)
}

// orderHosts returns the hosts for an attempt: by preference, and those of equal preference in
// random order. An attempt tries only a few, so each retry rotates all but the first.
func (d *Destination) orderHosts(attempt uint32) []dns.MX {
	if len(d.hosts) == 1 {
		return d.hosts
	}
	hosts := slices.Clone(d.hosts)
	shuffle(hosts)
	slices.SortStableFunc(hosts, func(a, b dns.MX) int { return cmp.Compare(a.Preference, b.Preference) })
	rest := hosts[1:]
	retries := max(attempt, 1) - 1
	steps := int(retries % uint32(len(rest)))
	n := steps * chooseStride(len(rest)) % len(rest)
	hosts = slices.Concat(hosts[:1], rest[n:], rest[:n])
	return hosts[:min(len(hosts), maxHosts)]
}

// chooseStride returns by how many places each retry rotates count hosts. A prime that does not
// divide the count reaches every host.
func chooseStride(count int) int {
	switch {
	case count < maxAddresses:
		return 1
	case count%5 != 0:
		return 5
	case count%3 != 0:
		return 3
	}
	return 7
}

func shuffle[T any](s []T) {
	rand.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] })
}

// interleaveFamilies shuffles addresses so that the two families take turns.
func interleaveFamilies(addrs []netip.Addr) {
	shuffle(addrs)
	for i := 1; i < len(addrs); i++ {
		isOtherFamily := func(a netip.Addr) bool { return a.Is4() != addrs[i-1].Is4() }
		if j := slices.IndexFunc(addrs[i:], isOtherFamily); j > 0 {
			addrs[i], addrs[i+j] = addrs[i+j], addrs[i]
		}
	}
}

func asciiDomain(domain string) (string, error) {
	if address.IsASCII(domain) {
		return strings.ToLower(domain), nil
	}
	return idna.Lookup.ToASCII(domain)
}

// hostName reports whether s is a DNS name in lower case. It accepts underscores, which
// occur in real MX names.
func hostName(s string) bool {
	for label := range strings.SplitSeq(s, ".") {
		if label == "" || len(label) > 63 || strings.ContainsFunc(label, isInvalidInLabel) {
			return false
		}
	}
	return len(s) <= 253
}

func isInvalidInLabel(r rune) bool {
	isAlphanumeric := (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9')
	return !isAlphanumeric && r != '-' && r != '_'
}

// internal lists the networks beyond netip's private ones that can lead to internal hosts.
var internal = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("240.0.0.0/4"), netip.MustParsePrefix("::/96"),
	netip.MustParsePrefix("64:ff9b:1::/48"), netip.MustParsePrefix("2002::/16"), netip.MustParsePrefix("fec0::/10"),
}

var nat64 = netip.MustParsePrefix("64:ff9b::/96")

// UnwrapAddr returns the IPv4 address that a mapped or NAT64 address leads to, and any other address
// without its zone.
func UnwrapAddr(addr netip.Addr) netip.Addr {
	addr = addr.WithZone("")
	if nat64.Contains(addr) {
		return netip.AddrFrom4([4]byte(addr.AsSlice()[12:]))
	}
	return addr.Unmap()
}

// IsPublicAddr reports whether an address cannot lead to an internal host.
func IsPublicAddr(addr netip.Addr) bool {
	addr = UnwrapAddr(addr)
	if !addr.IsGlobalUnicast() || addr.IsPrivate() {
		return false
	}
	return !slices.ContainsFunc(internal, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Forbidden reports whether an address from a stranger's DNS zone must not be dialed.
func (c *Client) Forbidden(addr netip.Addr) bool {
	switch {
	case c.cfg.LoopbackOnly:
		return !addr.IsLoopback()
	case c.cfg.AllowPrivate:
		return !addr.IsLoopback() && !addr.IsGlobalUnicast()
	}
	return !IsPublicAddr(addr)
}

// sourceAddr returns the local address of a connection to addr. It sends no packet.
func (c *Client) sourceAddr(addr netip.Addr) (netip.Addr, error) {
	if s := c.addressFamily(addr).Source; s.IsValid() {
		return s, nil
	}
	probe, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 25)))
	if err != nil {
		return netip.Addr{}, err
	}
	defer probe.Close()
	return probe.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

// dial connects to the first address that answers.
func (c *Client) dial(ctx context.Context, port uint16, addrs ...netip.Addr) (*net.TCPConn, error) {
	err := errors.New("the host has no usable address")
	interleaveFamilies(addrs)
	for _, addr := range addrs[:min(len(addrs), maxAddresses)] {
		addr = addr.Unmap()
		dialer := net.Dialer{Timeout: c.limit.connect}
		if s := c.addressFamily(addr).Source; s.IsValid() {
			dialer.LocalAddr = &net.TCPAddr{IP: s.AsSlice(), Zone: s.Zone()}
		}
		var conn net.Conn
		conn, err = dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, port).String())
		if err == nil {
			return conn.(*net.TCPConn), nil
		}
	}
	return nil, err
}
