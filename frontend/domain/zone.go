package domain

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// DNSSettings are the settings for checks of DNS.
type DNSSettings struct {
	Relayed   bool     // a smarthost sends all mail
	Unchecked []string // domains that cluster status does not warn about
	// Forbidden reports whether a name server's address must not be asked.
	Forbidden func(netip.Addr) bool `json:"-"`
}

// NewZoneClient returns a client for name servers, whose resolver has an empty cache.
func (s *Service) NewZoneClient() (zone.Client, error) {
	resolver, err := s.Resolver()
	if err != nil {
		return zone.Client{}, err
	}
	return zone.Client{Resolver: resolver, Forbidden: s.DNS().Forbidden}, nil
}

// Member is a node of the cluster. If it does not answer, Node has only Name and Down.
type Member struct {
	ID string
	zone.Node
}

// nodesRecord names the record that holds knownNodes.
const nodesRecord = "dns/nodes"

// maxFormer bounds knownNodes.Former.
const maxFormer = 16

// knownNodes holds what each member reported last, so that a zone is complete while a node
// is down. The JSON names are frozen.
type knownNodes struct {
	Members map[string]zone.Node `json:"members,omitempty"` // by node id
	Former  []zone.Node          `json:"former,omitempty"`  // oldest first
}

// update applies the current list of members.
func (k *knownNodes) update(members []Member) {
	now := map[string]zone.Node{}
	for _, m := range members {
		if m.Host != "" {
			now[m.ID] = m.Node
		} else if old, ok := k.Members[m.ID]; ok {
			now[m.ID] = old
		}
	}
	for _, id := range slices.Sorted(maps.Keys(k.Members)) {
		if old := k.Members[id]; !reflect.DeepEqual(old, now[id]) {
			k.Former = append(k.Former, old)
		}
	}
	k.Members = now
	k.Former = k.Former[max(0, len(k.Former)-maxFormer):]
}

// cleanHost returns the canonical form of a full DNS name, or "" for any other name.
func cleanHost(name string) string {
	host, err := address.CleanDomain(name)
	if err != nil || !strings.Contains(host, ".") {
		return ""
	}
	return host
}

// resolveNode completes a node's addresses from DNS, where its configuration has none. If a lookup
// fails, it returns what it has found with the error.
func resolveNode(ctx context.Context, resolver *dns.Resolver, n zone.Node) (zone.Host, error) {
	r := hostResolver{
		resolver: resolver,
		host:     zone.Host{Node: n.Name, Name: cleanHost(n.Host), Addrs: n.Addresses, Down: n.Down},
	}
	if len(r.host.Addrs) == 0 {
		r.host.Addrs = r.resolveName(ctx, r.host.Name)
	}
	r.addSenders(ctx, n.IPv4, true)
	r.addSenders(ctx, n.IPv6, false)
	return r.host, r.failed
}

// hostResolver completes one host.
type hostResolver struct {
	resolver *dns.Resolver
	host     zone.Host
	failed   error // of the last lookup that failed
}

// resolveName returns the sorted addresses of a name.
func (r *hostResolver) resolveName(ctx context.Context, name string) []netip.Addr {
	if name == "" || len(r.resolver.Servers()) == 0 {
		return nil
	}
	addrs, _, err := r.resolver.Addrs(ctx, name)
	if err != nil && !errors.Is(err, dns.ErrNoDomain) {
		r.failed = fmt.Errorf("could not look up the addresses of %s: %w", r.host.Node, err)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

// addSenders adds the addresses of one family that the host's mail comes from.
func (r *hostResolver) addSenders(ctx context.Context, o zone.Origin, isIPv4 bool) {
	name := cleanHost(o.Name)
	for _, a := range r.findPublicAddrs(ctx, o.Address, name) {
		if a.Is4() == isIPv4 {
			r.host.Senders = append(r.host.Senders, zone.Origin{Name: name, Address: a})
		}
	}
}

// findPublicAddrs returns the addresses that receivers see: the source address if it is public, or
// else those of the EHLO name, or else those of the host.
func (r *hostResolver) findPublicAddrs(ctx context.Context, source netip.Addr, helloName string) []netip.Addr {
	if source.IsValid() && !source.IsPrivate() && !source.IsUnspecified() {
		return []netip.Addr{source.WithZone("")}
	}
	if helloName != r.host.Name {
		if published := r.resolveName(ctx, helloName); len(published) > 0 {
			return published
		}
	}
	return r.host.Addrs
}

// survey is the state of the cluster that zones are computed from.
type survey struct {
	zone.Cluster
	client zone.Client
	silent []string // members that have never reported their names
	failed error    // of a lookup of addresses
}

// DescribeProvider returns the provider's current identity, which is zero if there is none.
func (s *Service) DescribeProvider() Provider {
	if s.Provider == nil {
		return Provider{}
	}
	return s.Provider()
}

func (s *Service) surveyCluster(ctx context.Context, members []Member) (*survey, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	p := s.DescribeProvider()
	settings := s.DNS()
	v := &survey{Cluster: zone.Cluster{Provider: p.Domain, MailHost: p.MailHost, Relayed: settings.Relayed}}
	v.ExtraHosts = p.ExtraHosts
	_, v.PolicyID = p.FormatPolicy()
	if p.MTASTS == "none" {
		v.PolicyNeed = zone.Optional
	}
	if s.Certificates != nil {
		c, err := s.Certificates(ctx)
		if err != nil {
			return nil, err
		}
		v.addCertificates(c)
	}

	if s.Publisher != nil {
		withheld, err := s.Publisher.ListWithheld()
		if err != nil {
			return nil, err
		}
		v.Withheld = withheld
	}

	resolver, err := s.Resolver()
	if err != nil {
		resolver = &dns.Resolver{}
		v.failed = fmt.Errorf("DNS is not available: %w", err)
	}
	v.client = zone.Client{Resolver: resolver, Forbidden: settings.Forbidden}

	known, err := lookup.ReadRecord[knownNodes](s.Lookup, nodesRecord)
	if err != nil {
		return nil, err
	}
	known.update(members)
	byName := func(a, b Member) int { return strings.Compare(a.Name, b.Name) }
	for _, m := range slices.SortedFunc(slices.Values(members), byName) {
		n, ok := known.Members[m.ID]
		if !ok {
			v.silent = append(v.silent, m.Name)
			continue
		}
		n.Down = m.Down
		h, err := resolveNode(ctx, resolver, n)
		v.Hosts = append(v.Hosts, h)
		v.failed = errors.Join(v.failed, err)
	}
	for _, n := range known.Former {
		// Its name may be another host's by now, so only its configuration counts.
		h, _ := resolveNode(ctx, &dns.Resolver{}, n)
		v.Former = append(v.Former, h)
	}
	return v, nil
}

// addCertificates notes the keys for TLSA records and the issuers for CAA records.
func (v *survey) addCertificates(c Certificates) {
	for _, key := range c.Keys {
		v.Keys = append(v.Keys, hex.EncodeToString(key[:]))
	}
	for _, key := range c.Served {
		v.Served = append(v.Served, hex.EncodeToString(key[:]))
	}
	for _, issuer := range c.Issuers {
		if name, err := address.CleanDomain(issuer); err == nil {
			v.Issuers = append(v.Issuers, name)
		}
	}
}

func (s *Service) buildZone(v *survey, k domainKeys) *zone.Zone {
	keys := &zone.Zone{}
	s.addKeys(keys, k)
	z := v.Build(k.domain, keys.Records)
	if k.isOwned {
		z.Records = reduceRecords(z)
	}
	z.Notes = keys.Notes
	z.Vacant = keys.Vacant
	z.Stolen = keys.Stolen
	z.Faults = keys.Faults
	return z
}

// prepareZone returns the zone of a domain of this cluster, and what it was computed from.
func (s *Service) prepareZone(ctx context.Context, domain string) (*zone.Zone, *survey, error) {
	k, err := s.readKeys(ctx, domain)
	if err != nil {
		return nil, nil, err
	}
	members, err := s.Members(ctx)
	if err != nil {
		return nil, nil, err
	}
	v, err := s.surveyCluster(ctx, members)
	if err != nil {
		return nil, nil, err
	}
	z := s.buildZone(v, k)
	if v.Provider != "" && v.Provider != k.domain {
		v.silent = nil // a customer's records do not name nodes
	} else if v.failed != nil {
		z.AddNote("! %v", v.failed)
	}
	return z, v, nil
}

// ListRecords returns the DNS records that a domain needs, and the names of the nodes that
// they omit because these have never answered.
func (s *Service) ListRecords(ctx context.Context, domain string) (z *zone.Zone, silent []string, err error) {
	z, v, err := s.prepareZone(ctx, domain)
	if err != nil {
		return nil, nil, err
	}
	if v.Provider != "" {
		v.client.AddHead(ctx, z)
		known, err := s.Lookup.LocalDomain(v.Provider)
		if err != nil {
			return nil, nil, err
		}
		if !known {
			z.AddNote(
				"! these records refer to %s, which is not a domain of this cluster; run: altmail domain add %[1]s",
				v.Provider)
		}
	}
	for _, h := range v.Hosts {
		if h.Down && z.Domain == v.Provider {
			z.AddNote(
				"! %s does not answer; to see which records to take out meanwhile, run: altmail domain dns --check %s",
				h.Node, z.Domain)
		}
	}
	if len(z.Elsewhere) > 0 {
		z.AddNote("these records are not part of %s; publish them in the zones of their names:", z.Domain)
	}
	for _, r := range z.Elsewhere {
		z.AddNote("  %s", r)
	}
	return z, v.silent, nil
}
