package dns

import (
	"context"
	"net/netip"

	wire "github.com/miekg/dns"
)

// Family returns either the IPv4 or the IPv6 addresses of a host. Unlike Addrs, it never
// hides a failed lookup, so its answer can prove that a host lacks an address.
func (r *Resolver) Family(ctx context.Context, name string, ipv6 bool) (addrs []netip.Addr, secure bool, err error) {
	kind := wire.TypeA
	if ipv6 {
		kind = wire.TypeAAAA
	}
	a, err := r.lookup(ctx, name, kind)
	return appendAddrs(nil, a.records), a.secure, err
}

// appendAddrs appends the addresses of the A and AAAA records.
func appendAddrs(addrs []netip.Addr, records []wire.RR) []netip.Addr {
	for _, rr := range records {
		var ip []byte
		switch rr := rr.(type) {
		case *wire.A:
			ip = rr.A
		case *wire.AAAA:
			ip = rr.AAAA
		}
		if addr, ok := netip.AddrFromSlice(ip); ok {
			addrs = append(addrs, addr.Unmap())
		}
	}
	return addrs
}
