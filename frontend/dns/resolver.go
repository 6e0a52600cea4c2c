package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/host/ram"
)

const (
	queryTimeout = 5 * time.Second
	firstTimeout = time.Second // see chooseTimeout
	rounds       = 2           // tries of each server
	udpSize      = 1232        // fits an unfragmented IPv6 packet
	maxAliases   = 16
	maxTTL       = time.Hour
	maxEmptyTTL  = 5 * time.Minute // an operator who has just published a record waits this long
	cacheBytes   = 8 << 20
	entryBytes   = 256 // estimated overhead of an entry and of each record
)

// Resolver is a caching stub resolver. It is safe for concurrent use.
// The zero Resolver has no server: it sends no packet and every lookup fails.
type Resolver struct {
	servers []netip.AddrPort
	system  *net.Resolver

	flightsMu sync.Mutex
	flights   map[question]*flight
	charged   int                  // flights with a Charge
	networks  map[netip.Prefix]int // the same, by network

	mu    sync.RWMutex
	cache map[question]answer
	size  int
}

type question struct {
	name string // lower case, without the final dot
	kind uint16
}

type answer struct {
	records []wire.RR
	target  string // the end of the CNAME chain, if there is one
	secure  bool
	missing bool // NXDOMAIN
	expires time.Time
	size    int
}

// New returns a resolver that asks server ("ip:port"), or the servers of /etc/resolv.conf
// if server is empty. It believes the AD bit only from a server on loopback, because an
// attacker on the network could set it (RFC 7672 section 2.1.1).
func New(server string) (*Resolver, error) {
	r := &Resolver{cache: map[question]answer{}}
	if server != "" {
		addr, err := netip.ParseAddrPort(server)
		if err != nil {
			return nil, fmt.Errorf("resolver %q is not IP:PORT: %w", server, err)
		}
		r.servers = append(r.servers, addr)
		r.system = &net.Resolver{
			PreferGo: true,
			Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, server)
			},
		}
		return r, nil
	}
	conf, err := wire.ClientConfigFromFile("/etc/resolv.conf")
	if errors.Is(err, fs.ErrNotExist) {
		conf = &wire.ClientConfig{}
	} else if err != nil {
		return nil, fmt.Errorf("read the system's name servers: %w", err)
	}
	for _, s := range conf.Servers {
		addr, err := netip.ParseAddr(s)
		if err != nil || len(r.servers) == 3 {
			continue // as the C library does
		}
		r.servers = append(r.servers, netip.AddrPortFrom(addr, 53))
	}
	if len(r.servers) == 0 { // the default of resolv.conf(5)
		r.servers = append(r.servers, netip.MustParseAddrPort("127.0.0.1:53"))
	}
	return r, nil
}

// Servers returns the addresses of the recursive servers. The caller must not modify them.
func (r *Resolver) Servers() []netip.AddrPort { return r.servers }

// System returns a resolver for names that the operator wrote. It reads /etc/hosts and then
// asks the server given to New, or else those of the system.
func (r *Resolver) System() *net.Resolver { return cmp.Or(r.system, net.DefaultResolver) }

func (r *Resolver) lookup(ctx context.Context, name string, kind uint16) (answer, error) {
	q := question{plainName(name), kind}
	r.mu.RLock()
	a, ok := r.cache[q]
	r.mu.RUnlock()
	if !ok || !time.Now().Before(a.expires) {
		var err error
		a, err = r.awaitAnswer(ctx, q)
		if err != nil {
			if ctx.Err() != nil {
				return answer{}, ctx.Err()
			}
			return answer{}, fmt.Errorf("DNS lookup of %s %s: %w", wire.TypeToString[kind], name, err)
		}
	}
	if a.missing {
		return a, ErrNoDomain
	}
	return a, nil
}

func (r *Resolver) askServers(q question) (answer, error) {
	name, ok := escapeName(q.name)
	if !ok {
		return answer{missing: true}, nil
	}
	asked := question{name, q.kind}
	err := errors.New("DNS is switched off")
	for round := range rounds {
		for i, server := range r.servers {
			var reply *wire.Msg
			reply, err = queryServer(server, asked, r.chooseTimeout(round, i))
			if err != nil {
				continue
			}
			var a answer
			a, err = extractAnswer(asked, reply, time.Now())
			if err != nil {
				continue
			}
			a.secure = reply.AuthenticatedData && server.Addr().IsLoopback()
			r.cacheAnswer(q, a)
			return a, nil
		}
	}
	return answer{}, err
}

// chooseTimeout returns how long to wait for the server with an index. The first round soon goes on
// to the next server, so that a dead one does not use up the caller's time. A server on loopback
// always gets the full time, because only its answers can be secure.
func (r *Resolver) chooseTimeout(round, index int) time.Duration {
	if round > 0 || index == len(r.servers)-1 || r.servers[index].Addr().IsLoopback() {
		return queryTimeout
	}
	return firstTimeout
}

// escapeName returns a name as miekg/dns writes it in a reply, with escapes for characters such as
// the apostrophe. ok is false for a name that cannot exist.
func escapeName(name string) (escaped string, ok bool) {
	if _, ok := wire.IsDomainName(name + "."); !ok || len(name) > 253 {
		return "", false
	}
	var packed [256]byte
	if _, err := wire.PackDomainName(name+".", packed[:], 0, nil, false); err != nil {
		return "", false
	}
	escaped, _, err := wire.UnpackDomainName(packed[:], 0)
	return strings.TrimSuffix(escaped, "."), err == nil
}

func queryServer(server netip.AddrPort, q question, timeout time.Duration) (*wire.Msg, error) {
	query := new(wire.Msg).SetQuestion(q.name+".", q.kind).SetEdns0(udpSize, false)
	query.AuthenticatedData = true // asks for the AD bit without signatures (RFC 6840 section 5.7)
	client := wire.Client{Timeout: timeout}
	reply, _, err := client.Exchange(query, server.String())
	if reply != nil && reply.Truncated {
		client.Net = "tcp"
		reply, _, err = client.Exchange(query, server.String())
	}
	return reply, err
}

// checkReply returns an error unless a reply is a complete answer to q.
func checkReply(q question, reply *wire.Msg) error {
	if reply.Rcode != wire.RcodeSuccess && reply.Rcode != wire.RcodeNameError {
		return fmt.Errorf("the resolver answered %s", wire.RcodeToString[reply.Rcode])
	}
	asked := reply.Question
	repeatsQuestion := len(asked) == 1 && asked[0].Qtype == q.kind && strings.EqualFold(asked[0].Name, q.name+".")
	if !reply.Response || reply.Truncated || !repeatsQuestion {
		return errors.New("the resolver's reply does not match the question")
	}
	// An empty referral does not mean that the record is missing.
	if !reply.RecursionAvailable && !reply.Authoritative && len(reply.Answer) == 0 {
		return errors.New("the resolver offers no recursion")
	}
	return nil
}

// findEmptyTTL returns how long an answer without records may be cached. That needs a SOA record
// (RFC 2308 section 5).
func findEmptyTTL(reply *wire.Msg) time.Duration {
	var seconds uint32
	for _, rr := range reply.Ns {
		if soa, ok := rr.(*wire.SOA); ok {
			seconds = min(soa.Hdr.Ttl, soa.Minttl)
		}
	}
	return min(time.Duration(seconds)*time.Second, maxEmptyTTL)
}

// extractAnswer extracts the records that answer q and ignores all others.
func extractAnswer(q question, reply *wire.Msg, now time.Time) (answer, error) {
	if err := checkReply(q, reply); err != nil {
		return answer{}, err
	}
	name := q.name + "."
	a := answer{missing: reply.Rcode == wire.RcodeNameError}
	ttl := maxTTL
	limitTTL := func(seconds uint32) { ttl = min(ttl, time.Duration(seconds)*time.Second) }
	for aliases := 0; ; aliases++ {
		next := ""
		for _, rr := range reply.Answer {
			h := rr.Header()
			if !strings.EqualFold(h.Name, name) {
				continue
			}
			if h.Rrtype == q.kind && !a.missing {
				a.records = append(a.records, rr)
				a.size += entryBytes + wire.Len(rr)
				limitTTL(h.Ttl)
			} else if alias, ok := rr.(*wire.CNAME); ok {
				next = alias.Target
				limitTTL(h.Ttl)
			}
		}
		if next == "" || len(a.records) > 0 {
			break
		}
		if aliases == maxAliases {
			return answer{}, errors.New("the CNAME chain is too long")
		}
		name, a.target = next, plainName(next)
	}
	if len(a.records) == 0 {
		ttl = min(ttl, findEmptyTTL(reply))
	}
	a.expires = now.Add(ttl)
	a.size += entryBytes + len(q.name) + len(a.target)
	return a, nil
}

// cacheAnswer caches an answer and evicts random entries while the cache is too large.
func (r *Resolver) cacheAnswer(q question, a answer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.size += a.size - r.cache[q].size
	r.cache[q] = a
	for old, entry := range r.cache {
		if r.size <= cacheBytes {
			break
		}
		r.size -= entry.size
		delete(r.cache, old)
	}
}

// MeasureCache returns the size of the cache of answers.
func (r *Resolver) MeasureCache() ram.Cache {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return ram.Cache{Used: int64(r.size), Limit: cacheBytes}
}
