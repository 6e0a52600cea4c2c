package dns

import (
	"context"
	"encoding/hex"
	"errors"
	"net/netip"
	"slices"
	"time"

	wire "github.com/miekg/dns"
	"golang.org/x/net/publicsuffix"
)

// Published looks up what a zone's own servers say now. A recursive resolver would remember
// for up to an hour that a name was missing, and tell its other clients so. Resolver answers
// only if those servers cannot be found or reached, or refer to others.
//
// A missing name gives no records and no error. DNSSEC is not checked.
type Published struct {
	Resolver     *Resolver
	LoopbackOnly bool   // ask no name server outside this host
	Port         uint16 // of name servers; 0 for 53
}

// Addrs returns the addresses of a host.
func (p Published) Addrs(ctx context.Context, name string) (addrs []netip.Addr, err error) {
	for _, kind := range [...]uint16{wire.TypeA, wire.TypeAAAA} {
		records, failed := p.findRecords(ctx, name, kind)
		err = errors.Join(err, failed)
		for _, rr := range records {
			if addr, err := netip.ParseAddr(wire.Field(rr, 1)); err == nil {
				addrs = append(addrs, addr.Unmap())
			}
		}
	}
	if len(addrs) > 0 {
		err = nil
	}
	return addrs, err
}

// TLSA returns the TLSA records of a full name, and how long others may cache them.
func (p Published) TLSA(ctx context.Context, name string) (out []TLSA, ttl time.Duration, err error) {
	records, err := p.findRecords(ctx, name, wire.TypeTLSA)
	for _, rr := range records {
		if t, ok := rr.(*wire.TLSA); ok {
			data, err := hex.DecodeString(t.Certificate)
			if err != nil {
				return nil, 0, err
			}
			out, ttl = append(out, TLSA{t.Usage, t.Selector, t.MatchingType, data}), max(ttl, time.Duration(t.Hdr.Ttl)*time.Second)
		}
	}
	return out, ttl, err
}

func (p Published) findRecords(ctx context.Context, name string, kind uint16) ([]wire.RR, error) {
	for range maxAliases {
		a, ok := p.askZoneServers(ctx, question{plainName(name), kind})
		if !ok {
			a, err := p.Resolver.lookup(ctx, name, kind)
			if errors.Is(err, ErrNoDomain) {
				err = nil
			}
			return a.records, err
		}
		if len(a.records) > 0 || a.target == "" {
			return a.records, nil
		}
		name = a.target
	}
	return nil, errors.New("the CNAME chain is too long")
}

// askZoneServers asks up to four servers of the registered domain. It returns the answer with
// the fewest records, because a secondary server may be behind.
func (p Published) askZoneServers(ctx context.Context, q question) (least answer, ok bool) {
	zone, err := publicsuffix.EffectiveTLDPlusOne(q.name)
	if err != nil {
		return least, false
	}
	ns, err := p.Resolver.lookup(ctx, zone, wire.TypeNS)
	if err != nil {
		return least, false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	hosts := ns.records[:min(len(ns.records), 4)]
	answers := make(chan *answer, len(hosts))
	for _, rr := range hosts {
		go func() { answers <- p.askZoneServer(ctx, wire.Field(rr, 1), q) }()
	}
	for range hosts {
		select {
		case <-ctx.Done():
			return least, ok
		case a := <-answers:
			if a != nil && (!ok || len(a.records) < len(least.records)) {
				least, ok = *a, true
			}
		}
	}
	return least, ok
}

// askZoneServer returns nil unless the host gives an authoritative answer.
func (p Published) askZoneServer(ctx context.Context, host string, q question) *answer {
	addrs, _, err := p.Resolver.Addrs(ctx, host)
	i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return !p.LoopbackOnly || a.IsLoopback() })
	if err != nil || i < 0 {
		return nil
	}
	port := p.Port
	if port == 0 {
		port = 53
	}
	reply, err := exchange(netip.AddrPortFrom(addrs[i], port), q)
	if err != nil || !reply.Authoritative {
		return nil
	}
	a, err := extractAnswer(q, reply, time.Now())
	if err != nil {
		return nil
	}
	return &a
}
