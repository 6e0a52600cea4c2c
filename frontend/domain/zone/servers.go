package zone

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
)

const (
	dnsPort = 53
	// udpSize is the largest reply that is safe from fragmentation.
	udpSize = 1232
)

// These limits bound the work that a stranger's zone can cause.
const (
	maxNameServers = 13
	maxServerAddrs = 2 // of one name server, in each family
	maxQuestions   = 400
	maxAliases     = 8
	maxAnswers     = 64
	queryTimeout   = 2 * time.Second
	headTimeout    = 6 * time.Second
)

// Client asks the authoritative servers, which it finds through a resolver.
type Client struct {
	Resolver *dns.Resolver
	// Forbidden reports whether a name server's address must not be asked.
	Forbidden func(netip.Addr) bool
}

type server struct {
	name string
	addr netip.AddrPort
}

// authority is a zone and those of its servers that answer. Without any, the resolver
// answers for it.
type authority struct {
	apex    string
	soa     *wire.SOA
	names   []string
	addrs   map[string][]netip.Addr // by name
	servers []server
	lame    []string
}

type question struct {
	name string
	kind uint16
}

type reply struct {
	*wire.Msg
	server string
	err    error
}

// session caches the replies of one check.
type session struct {
	Client
	ctx     context.Context
	zones   map[string]*authority // by apex
	owners  map[string]*authority // by any name
	replies map[question][]reply
	cached  map[question]reply // of the resolver
}

func (c Client) newSession(ctx context.Context) *session {
	return &session{
		Client:  c,
		ctx:     ctx,
		zones:   map[string]*authority{},
		owners:  map[string]*authority{},
		replies: map[question][]reply{},
		cached:  map[question]reply{},
	}
}

func plainName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

func parentOf(name string) string {
	_, parent, _ := strings.Cut(name, ".")
	return parent
}

// exchange asks one server, and repeats a question that gets no reply.
func (s *session) exchange(to server, q question, recursive bool) reply {
	query := new(wire.Msg).SetQuestion(q.name+".", q.kind).SetEdns0(udpSize, false)
	query.RecursionDesired = recursive
	r := reply{server: to.name}
	for range 2 {
		client := wire.Client{Timeout: queryTimeout}
		r.Msg, _, r.err = client.ExchangeContext(s.ctx, query, to.addr.String())
		if r.Msg != nil && r.Truncated {
			client.Net = "tcp"
			r.Msg, _, r.err = client.ExchangeContext(s.ctx, query, to.addr.String())
		}
		if r.err == nil {
			break
		}
	}
	if r.err == nil && r.Rcode != wire.RcodeSuccess && r.Rcode != wire.RcodeNameError {
		r.err = fmt.Errorf("%s answers %s", to.name, wire.RcodeToString[r.Rcode])
	}
	return r
}

var errTooMany = errors.New("the check needs too many lookups")

func (s *session) askResolver(q question) reply {
	r, ok := s.cached[q]
	if ok {
		return r
	}
	if len(s.cached) >= maxQuestions {
		return reply{err: errTooMany}
	}
	// The resolver takes seconds to give up on each name of a zone whose servers are dead.
	for name := q.name; name != ""; name = parentOf(name) {
		if r := s.cached[question{name, wire.TypeSOA}]; r.err != nil && r.Msg == nil && parentOf(name) != "" {
			return r
		}
	}
	r.err = errors.New("DNS is switched off")
	for _, addr := range s.Resolver.Servers() {
		r = s.exchange(server{"the resolver", addr}, q, true)
		if r.err == nil {
			break
		}
	}
	s.cached[q] = r
	return r
}

// findAuthority returns the zone of a name according to the resolver.
func (s *session) findAuthority(name string) *authority {
	if a := s.owners[name]; a != nil {
		return a
	}
	a, parent := &authority{}, &authority{}
	if parentOf(name) != "" {
		parent = s.findAuthority(parentOf(name))
		r := s.askResolver(question{name, wire.TypeSOA})
		isOwnSOA := func(rr wire.RR) bool { return isRecord(rr, name, wire.TypeSOA) }
		if r.err != nil || !slices.ContainsFunc(r.Answer, isOwnSOA) {
			s.owners[name] = parent
			return parent
		}
	}
	if r := s.askResolver(question{name, wire.TypeNS}); r.err == nil {
		a = s.probeServers(name, r.Answer, r.Extra)
	}
	// If the zone's own NS records are useless, the parent's referral may be better.
	if len(a.servers) == 0 && len(parent.servers) > 0 {
		delete(s.zones, name)
		a = parent
	}
	s.owners[name] = a
	return a
}

func isRecord(rr wire.RR, name string, kind uint16) bool {
	return rr.Header().Rrtype == kind && plainName(rr.Header().Name) == name
}

// probeServers finds the servers among a zone's NS records that answer for it.
func (s *session) probeServers(apex string, records, glue []wire.RR) *authority {
	if a := s.zones[apex]; a != nil && len(a.names) > 0 {
		return a
	}
	a := &authority{apex: apex, addrs: map[string][]netip.Addr{}}
	s.zones[apex] = a
	for _, rr := range records {
		if ns, ok := rr.(*wire.NS); ok && plainName(ns.Hdr.Name) == apex && len(a.names) < maxNameServers {
			a.names = append(a.names, plainName(ns.Ns))
		}
	}
	slices.Sort(a.names)
	names := a.names
	if parentOf(apex) == "" { // a top-level domain only refers to others
		names = names[:min(len(names), 2)]
	}
	var candidates []server
	for _, name := range names {
		a.addrs[name] = s.findAddrs(name, glue)
		for _, addr := range a.addrs[name] {
			candidates = append(candidates, server{name, netip.AddrPortFrom(addr, dnsPort)})
		}
	}
	replies := make([]reply, len(candidates))
	var wg boundary.Group
	for i := range candidates {
		wg.Go(func() { replies[i] = s.probeServer(&candidates[i], apex) })
	}
	wg.Wait()
	for _, name := range names {
		a.judgeServer(name, candidates, replies)
	}
	return a
}

// judgeServer notes those addresses of a name server that serve the zone, or else why none does.
// Each candidate has its reply at the same index.
func (a *authority) judgeServer(name string, candidates []server, replies []reply) {
	works := false
	why := "has no address"
	for i, c := range candidates {
		if c.name != name {
			continue
		}
		r := replies[i]
		switch {
		case r.err == nil && r.Authoritative && r.Rcode == wire.RcodeSuccess:
			works = true // one address suffices, because this node may lack IPv6
			a.servers = append(a.servers, c)
			a.noteSOA(r.Answer)
		case errors.Is(r.err, errPrivate):
			why = "has a private address"
		case r.Msg == nil:
			why = "does not answer"
		default:
			why = "is lame: it does not serve the zone"
		}
	}
	if !works {
		a.lame = append(a.lame, "the name server "+name+" "+why)
	}
}

// noteSOA keeps the SOA record with the highest serial number.
func (a *authority) noteSOA(records []wire.RR) {
	for _, rr := range records {
		soa, ok := rr.(*wire.SOA)
		if !ok || plainName(soa.Hdr.Name) != a.apex {
			continue
		}
		if a.soa == nil || soa.Serial > a.soa.Serial {
			a.soa = soa
		}
	}
}

func (s *session) findAddrs(name string, glue []wire.RR) (addrs []netip.Addr) {
	glue = slices.DeleteFunc(slices.Clone(glue), func(rr wire.RR) bool { return plainName(rr.Header().Name) != name })
	for _, kind := range []uint16{wire.TypeA, wire.TypeAAAA} {
		found := glue
		if len(glue) == 0 {
			if r := s.askResolver(question{name, kind}); r.err == nil {
				found = r.Answer
			}
		}
		limit := len(addrs) + maxServerAddrs
		for _, rr := range found {
			if rr.Header().Rrtype != kind || len(addrs) >= limit {
				continue
			}
			if a, err := netip.ParseAddr(formatValue(rr)); err == nil {
				addrs = append(addrs, a.Unmap())
			}
		}
	}
	return addrs
}

var errPrivate = errors.New("private address")

// probeServer asks a server for a zone's SOA record. If the resolver has another port than
// 53, as in a test network, name servers on loopback may have it too.
func (s *session) probeServer(to *server, apex string) reply {
	addr := to.addr.Addr()
	q := question{apex, wire.TypeSOA}
	r := reply{err: errPrivate}
	if !s.Forbidden(addr) {
		r = s.exchange(*to, q, false)
	}
	for _, resolver := range s.Resolver.Servers() {
		if r.err == nil {
			break
		}
		isTestNetwork := addr.IsLoopback() && !s.Forbidden(addr) && resolver.Port() != dnsPort
		if addr == resolver.Addr() || isTestNetwork {
			to.addr = netip.AddrPortFrom(addr, resolver.Port())
			r = s.exchange(*to, q, false)
		}
	}
	return r
}

// askServers returns the reply of each server of a name's zone. It follows referrals, so a
// delegation counts before the resolver's cache has it.
func (s *session) askServers(q question) []reply {
	if replies, ok := s.replies[q]; ok {
		return replies
	}
	if len(s.replies) >= maxQuestions {
		return []reply{{err: errTooMany}}
	}
	a := s.findAuthority(q.name)
	replies := make([]reply, len(a.servers))
	var wg boundary.Group
	for i, to := range a.servers {
		wg.Go(func() { replies[i] = s.exchange(to, q, false) })
	}
	wg.Wait()
	for i, r := range replies {
		if r.err != nil || r.Authoritative {
			continue
		}
		for _, rr := range r.Ns {
			child := plainName(rr.Header().Name)
			if rr.Header().Rrtype == wire.TypeNS && isWithin(q.name, child) && len(child) > len(a.apex) {
				s.owners[q.name] = s.probeServers(child, r.Ns, r.Extra)
				return s.askServers(q)
			}
		}
		replies[i].err = fmt.Errorf("%s is not authoritative", r.server)
	}
	if len(replies) == 0 {
		replies = []reply{s.askResolver(q)}
	}
	s.replies[q] = replies
	return replies
}

// formatValue returns a record's data in the form of Record.Value. The library has
// escaped all control characters.
func formatValue(rr wire.RR) string {
	if txt, ok := rr.(*wire.TXT); ok {
		return strings.Join(txt.Txt, "")
	}
	return strings.ToLower(strings.TrimPrefix(rr.String(), rr.Header().String()))
}

// formatLine is Record.String for a published record.
func formatLine(rr wire.RR) string { return strings.ReplaceAll(rr.String(), "\t", " ") }

// AddHead gives a zone the SOA and NS records that make it a complete file. They are the
// published ones with the next serial number, or else placeholders.
func (c Client) AddHead(ctx context.Context, z *Zone) {
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	s := c.newSession(ctx)
	replies := s.askServers(question{z.Domain, wire.TypeSOA})
	a := s.findAuthority(z.Domain)

	comment := "SOA and NS as published; to add the other records to an existing zone, use --no-soa"
	var names []string
	var glue []Record
	if a.apex == z.Domain {
		if replies[0].err == nil {
			a.noteSOA(replies[0].Answer)
		}
		names, glue = a.listNameServers(z, comment)
	} else if parentOf(a.apex) != "" {
		z.AddNote(
			"%s is part of the zone %s: add the output of altmail domain dns %[1]s --no-soa to that zone",
			z.Domain, a.apex)
	}
	if len(names) == 0 {
		names = []string{"ns.invalid"}
		comment = "SOA and NS: replace ns.invalid with your name servers; " +
			"for an existing zone or a DNS hoster, use --no-soa"
	}

	soa := fmt.Sprintf("%s. postmaster.%s. 1 7200 1800 1209600 300", names[0], z.Domain)
	if a.apex == z.Domain && a.soa != nil {
		next := *a.soa
		next.Serial++
		soa = formatValue(&next)
	}
	z.Head = []Record{{Name: z.Domain, Type: "SOA", Value: soa, Comment: comment, TTL: defaultTTL}}
	for _, name := range names {
		z.Head = append(z.Head, Record{
			Name:    z.Domain,
			Type:    "NS",
			Value:   name + ".",
			Comment: comment,
			TTL:     defaultTTL,
		})
	}
	z.Head = append(z.Head, glue...)
}

// listNameServers returns the names for the NS records of a zone, and the address records that the
// zone lacks for those within it. It leaves out such a server if its address is unknown, because
// BIND would refuse the zone.
func (a *authority) listNameServers(z *Zone, comment string) (names []string, glue []Record) {
	for _, name := range a.names {
		hasAddress := slices.ContainsFunc(z.Records, func(r Record) bool { return r.Name == name && r.isAddress() })
		if hasAddress || !isWithin(name, z.Domain) {
			names = append(names, name)
			continue
		}
		if len(a.addrs[name]) == 0 {
			continue
		}
		names = append(names, name)
		for _, addr := range a.addrs[name] {
			glue = append(glue, Record{
				Name:    name,
				Type:    addressType(addr),
				Value:   addr.String(),
				Comment: comment,
				TTL:     defaultTTL,
			})
		}
	}
	return names, glue
}
