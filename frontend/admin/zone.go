package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore/lookup"
)

const nextComment = "DKIM: the next keys, which sign after altmail domain dkim rotate has found these records"

// zone collects the DNS records of a domain.
type zone struct{ adminpb.DomainRecordsResponse }

func (z *zone) add(name, kind, value, comment string) {
	z.Records = append(z.Records, &adminpb.DomainRecordsResponse_Record{Name: name, Type: kind, Value: value, Comment: comment})
}

func (z *zone) note(format string, a ...any) { z.Notes = append(z.Notes, fmt.Sprintf(format, a...)) }

func (z *zone) pair(domain string, p *sign.Pair, comment string) {
	for _, r := range p.Records(domain) {
		z.add(r.Name, "TXT", r.Value, comment)
	}
}

func (z *zone) keys(k domainKeys) {
	if k.Active != nil {
		z.pair(k.domain, k.Active, "DKIM: the keys that sign")
	} else {
		z.note("! the mail of %s is not signed; run: altmail domain dkim rotate %[1]s", k.domain)
	}
	if k.Next != nil {
		z.pair(k.domain, k.Next, nextComment)
	}
	for _, p := range k.Published(time.Now()) {
		z.pair(k.domain, &p, "DKIM: replaced keys; keep until "+p.Until.Format(time.RFC3339)+", unless they were stolen")
	}
}

// hosts adds the MX and SPF records of the nodes.
func (z *zone) hosts(ctx context.Context, resolver *dns.Resolver, domain string, nodes []member.NodeReport) {
	var exchangers []string
	var all []netip.Addr
	byName := map[string][]netip.Addr{}
	for _, n := range nodes {
		if host, err := lookup.CleanDomain(n.Public.Host); err == nil && strings.Contains(host, ".") {
			exchangers = append(exchangers, host)
		} else {
			z.note("! %s has no MX record: set its hostname to a full DNS name", n.Name)
		}
		before := len(all)
		var failed error
		for i, o := range []member.Origin{n.Public.IPv4, n.Public.IPv6} {
			name, err := lookup.CleanDomain(o.Name)
			addrs := []netip.Addr{o.Address.WithZone("")}
			// Receivers see another address than a private one.
			if !o.Address.IsValid() || o.Address.IsPrivate() || o.Address.IsUnspecified() {
				if addrs = nil; err == nil {
					addrs, _, err = resolver.Addrs(ctx, name)
				}
				if err != nil && !errors.Is(err, dns.ErrNoDomain) {
					failed = err
				}
			}
			for _, a := range addrs {
				if a.Is4() == (i == 0) {
					all, byName[name] = append(all, a), append(byName[name], a)
				}
			}
		}
		if len(all) == before {
			z.note("! %s is missing from SPF: publish the addresses of %s, or set outbound.source_ipv4", n.Name, n.Public.IPv4.Name)
		}
		if failed != nil {
			z.note("! could not look up the addresses of %s: %v", n.Name, failed)
		}
	}
	slices.Sort(exchangers)
	for _, host := range slices.Compact(exchangers) {
		z.add(domain, "MX", "10 "+host+".", "every node receives mail")
	}
	if len(all) > 0 {
		// With -all, some receivers refuse forwarded mail before they check its signature.
		z.add(domain, "TXT", spf(all, "~all"), "SPF: the addresses of all nodes; add any smarthost or other sender")
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if name != domain && strings.Contains(name, ".") {
			// RFC 7208 section 2.4.
			z.add(name, "TXT", spf(byName[name], "-all"), "SPF of the EHLO names, for bounces; these belong in the zones of those names")
		}
	}
}

// spf lists addresses, never names. A name without an address of the sender's family is
// a void lookup, and three of them are a permanent error (RFC 7208 section 4.6.4).
func spf(addrs []netip.Addr, others string) string {
	slices.SortFunc(addrs, netip.Addr.Compare)
	terms := []string{"v=spf1"}
	for _, a := range slices.Compact(addrs) {
		if a.Is4() {
			terms = append(terms, "ip4:"+a.String())
		} else {
			terms = append(terms, "ip6:"+a.String())
		}
	}
	return strings.Join(append(terms, others), " ")
}

// DomainRecords lists the DNS records that a domain needs.
func (s *Server) DomainRecords(ctx context.Context, r *connect.Request[adminpb.DomainRequest]) (*connect.Response[adminpb.DomainRecordsResponse], error) {
	k, err := s.readKeys(ctx, r.Msg.Domain)
	if err != nil {
		return nil, err
	}
	members, err := s.c.Members.Store.Nodes()
	if err != nil {
		return nil, fail(err)
	}
	var z zone
	resolver, err := s.c.Resolver()
	if err != nil {
		z.note("! DNS is not available: %v", err)
		resolver = &dns.Resolver{}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reports := s.c.Members.Reports(ctx)
	var nodes []member.NodeReport
	for _, m := range members {
		// A node of an older version reports no names.
		if report := reports[m.ID]; report.Public.Host != "" {
			nodes = append(nodes, report)
		} else {
			z.SilentNodes = append(z.SilentNodes, m.Name)
		}
	}
	z.hosts(ctx, resolver, k.domain, nodes)
	z.keys(k)
	reportsTo := "rua=mailto:postmaster@" + k.domain
	z.add("_dmarc."+k.domain, "TXT", "v=DMARC1; p=none; "+reportsTo, "DMARC: change to p=quarantine when the reports show that all your mail passes")
	z.add("_smtp._tls."+k.domain, "TXT", "v=TLSRPTv1; "+reportsTo, "reports of TLS failures (RFC 8460)")
	return connect.NewResponse(&z.DomainRecordsResponse), nil
}
