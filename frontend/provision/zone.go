package provision

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore/lookup"
)

const nextComment = "DKIM: the next keys, which sign after altmail domain dkim rotate has found these records"

// Zone holds DNS records to publish, and notes about them. A note that begins with "!"
// reports a problem.
type Zone struct {
	Records []Record
	Notes   []string
}

// Record is a DNS record with a comment for the operator.
type Record struct{ Name, Type, Value, Comment string }

// Node describes how a node appears to servers outside the cluster.
type Node struct {
	Name       string
	Host       string // the name that they connect to
	IPv4, IPv6 Origin
}

// Origin is the EHLO name and the source address of a node in one address family.
type Origin struct {
	Name    string
	Address netip.Addr // zero: the system chooses
}

func (z *Zone) addRecord(name, kind, value, comment string) {
	z.Records = append(z.Records, Record{name, kind, value, comment})
}

func (z *Zone) addNote(format string, a ...any) { z.Notes = append(z.Notes, fmt.Sprintf(format, a...)) }

func (z *Zone) addPair(domain string, p *sign.Pair, comment string) {
	for _, r := range p.Records(domain) {
		z.addRecord(r.Name, "TXT", r.Value, comment)
	}
}

func (z *Zone) addKeys(k domainKeys) {
	if k.Active != nil {
		z.addPair(k.domain, k.Active, "DKIM: the keys that sign")
	} else {
		z.addNote("! the mail of %s is not signed; run: altmail domain dkim rotate %[1]s", k.domain)
	}
	if k.Next != nil {
		z.addPair(k.domain, k.Next, nextComment)
	}
	for _, p := range k.Published(time.Now()) {
		z.addPair(k.domain, &p, "DKIM: replaced keys; keep until "+p.Until.Format(time.RFC3339)+", unless they were stolen")
	}
}

// addHosts adds the MX and SPF records of the nodes.
func (z *Zone) addHosts(ctx context.Context, resolver *dns.Resolver, domain string, nodes []Node) {
	var exchangers []string
	var all []netip.Addr
	byName := map[string][]netip.Addr{}
	for _, n := range nodes {
		if host, err := lookup.CleanDomain(n.Host); err == nil && strings.Contains(host, ".") {
			exchangers = append(exchangers, host)
		} else {
			z.addNote("! %s has no MX record: set its hostname to a full DNS name", n.Name)
		}
		before := len(all)
		var failed error
		for i, o := range []Origin{n.IPv4, n.IPv6} {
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
			z.addNote("! %s is missing from SPF: publish the addresses of %s, or set outbound.source_ipv4", n.Name, n.IPv4.Name)
		}
		if failed != nil {
			z.addNote("! could not look up the addresses of %s: %v", n.Name, failed)
		}
	}
	slices.Sort(exchangers)
	for _, host := range slices.Compact(exchangers) {
		z.addRecord(domain, "MX", "10 "+host+".", "every node receives mail")
	}
	if len(all) > 0 {
		// With -all, some receivers refuse forwarded mail before they check its signature.
		z.addRecord(domain, "TXT", formatSPF(all, "~all"), "SPF: the addresses of all nodes; add any smarthost or other sender")
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if name != domain && strings.Contains(name, ".") {
			// RFC 7208 section 2.4.
			z.addRecord(name, "TXT", formatSPF(byName[name], "-all"), "SPF of the EHLO names, for bounces; these belong in the zones of those names")
		}
	}
}

// formatSPF lists addresses, never names. A name without an address of the sender's family is
// a void lookup, and three of them are a permanent error (RFC 7208 section 4.6.4).
func formatSPF(addrs []netip.Addr, others string) string {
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

// ListRecords returns the DNS records that a domain needs. It calls listNodes only for a
// domain of this cluster.
func (s *Service) ListRecords(ctx context.Context, domain string, listNodes func(context.Context) ([]Node, error)) (*Zone, error) {
	k, err := s.readKeys(ctx, domain)
	if err != nil {
		return nil, err
	}
	var z Zone
	resolver, err := s.Resolver()
	if err != nil {
		z.addNote("! DNS is not available: %v", err)
		resolver = &dns.Resolver{}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	nodes, err := listNodes(ctx)
	if err != nil {
		return nil, err
	}
	z.addHosts(ctx, resolver, k.domain, nodes)
	z.addKeys(k)
	reportsTo := "rua=mailto:postmaster@" + k.domain
	z.addRecord("_dmarc."+k.domain, "TXT", "v=DMARC1; p=none; "+reportsTo, "DMARC: change to p=quarantine when the reports show that all your mail passes")
	z.addRecord("_smtp._tls."+k.domain, "TXT", "v=TLSRPTv1; "+reportsTo, "reports of TLS failures (RFC 8460)")
	return &z, nil
}
