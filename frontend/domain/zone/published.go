package zone

import (
	"context"
	"encoding/hex"
	"errors"
	"net/netip"
	"time"

	wire "github.com/miekg/dns"
	"golang.org/x/net/publicsuffix"

	"altmail.se/altmail/frontend/dns"
)

// Published looks up what a zone's own servers say now, and remembers their answers. A missing
// name gives no records and no error. DNSSEC is not checked. It is not safe for concurrent use.
type Published struct{ s *session }

// ReadPublished begins a series of lookups that ends with ctx.
func (c Client) ReadPublished(ctx context.Context) Published { return Published{c.newSession(ctx)} }

// Addrs returns the addresses of a host.
func (p Published) Addrs(name string) (addrs []netip.Addr, err error) {
	for _, kind := range [...]uint16{wire.TypeA, wire.TypeAAAA} {
		records, failed := p.findRecords(plainName(name), kind)
		err = errors.Join(err, failed)
		for _, rr := range records {
			if addr, err := netip.ParseAddr(formatValue(rr)); err == nil {
				addrs = append(addrs, addr.Unmap())
			}
		}
	}
	if len(addrs) > 0 {
		return addrs, nil
	}
	return nil, err
}

// TLSA returns the TLSA records of a full name, and how long others may cache them.
func (p Published) TLSA(name string) (out []dns.TLSA, ttl time.Duration, err error) {
	records, err := p.findRecords(plainName(name), wire.TypeTLSA)
	if err != nil {
		return nil, 0, err
	}
	for _, rr := range records {
		if t, ok := rr.(*wire.TLSA); ok {
			data, err := hex.DecodeString(t.Certificate)
			if err != nil {
				return nil, 0, err
			}
			out = append(out, dns.TLSA{Usage: t.Usage, Selector: t.Selector, Matching: t.MatchingType, Data: data})
			ttl = max(ttl, time.Duration(t.Hdr.Ttl)*time.Second)
		}
	}
	return out, ttl, nil
}

// findRecords follows aliases, and returns the answer with the fewest records, because a
// secondary server may be behind.
func (p Published) findRecords(name string, kind uint16) ([]wire.RR, error) {
	for range maxAliases {
		p.findRegisteredZone(name)
		var least []wire.RR
		var err error
		answered := false
		for _, r := range p.s.askServers(question{name, kind}) {
			if r.err != nil {
				err = r.err
				continue
			}
			records := r.selectRecords(name, kind)
			if !answered || len(records) < len(least) {
				least = records
				answered = true
			}
		}
		if !answered {
			return nil, err
		}
		if len(least) == 0 || least[0].Header().Rrtype == kind {
			return least, nil
		}
		name = plainName(formatValue(least[0]))
	}
	return nil, errors.New("the CNAME chain is too long")
}

// findRegisteredZone makes the questions about a name begin at the servers of its registered
// domain. Unlike findAuthority, it suits frequent lookups: it asks no top-level domain, and the
// resolver does not learn that the name is missing, which it would repeat to its other clients for an hour.
func (p Published) findRegisteredZone(name string) {
	if p.s.owners[name] != nil {
		return
	}
	p.s.owners[name] = &authority{}
	apex, err := publicsuffix.EffectiveTLDPlusOne(name)
	if err != nil {
		return
	}
	r := p.s.askResolver(question{apex, wire.TypeNS})
	if r.err != nil {
		return
	}
	p.s.owners[name] = p.s.probeServers(apex, r.Answer, r.Extra)
}

// selectRecords returns the records of a type at a name itself, or its alias.
func (r reply) selectRecords(name string, kind uint16) (records []wire.RR) {
	for _, rr := range r.Answer {
		if (isRecord(rr, name, kind) || isRecord(rr, name, wire.TypeCNAME)) && len(records) < maxAnswers {
			records = append(records, rr)
		}
	}
	return records
}
