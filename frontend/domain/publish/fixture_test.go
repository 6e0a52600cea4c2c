package publish

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore/storetest"
)

const (
	provider = "example.net"
	mailHost = "mail." + provider
	secret   = "MDEyMzQ1Njc4OWFiY2RlZg=="
	keyFile  = "hmac-sha256:altmail:" + secret
)

// primary is a name server for one zone, which can misbehave. bench/e2e/dns has real ones.
type primary struct {
	mu      sync.Mutex
	records []wire.RR // the first is the SOA record
	updates int
	quirks  quirks
}

type quirks struct {
	ignoresUpdates, isUnsigned bool
	rcode                      int
	tsigError                  uint16
	overtaking                 wire.RR // it is added just before the next update
}

func (p *primary) setQuirks(q quirks) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.quirks = q
}

func (p *primary) findSet(name string, kind uint16) []wire.RR {
	isOther := func(rr wire.RR) bool { return rr.Header().Name != name || rr.Header().Rrtype != kind }
	return slices.DeleteFunc(slices.Clone(p.records), isOther)
}

func (p *primary) ServeDNS(w wire.ResponseWriter, m *wire.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	reply := new(wire.Msg).SetRcode(m, p.quirks.rcode)
	reply.Authoritative = true
	q := m.Question[0]
	if m.Opcode == wire.OpcodeQuery {
		reply.Answer = append(p.findSet(q.Name, q.Qtype), p.findSet(q.Name, wire.TypeCNAME)...)
		reply.Ns = p.records[:1]
	} else if !p.quirks.ignoresUpdates {
		reply.Rcode = p.applyUpdate(m)
	}
	if !p.quirks.isUnsigned {
		reply.SetTsig("altmail.", wire.HmacSHA256, 300, time.Now().Unix())
		reply.IsTsig().Error = p.quirks.tsigError
	}
	if err := w.WriteMsg(reply); err != nil {
		w.Close() // the client reports it
	}
}

// applyUpdate returns the code of the reply. It compares prerequisites only by the sizes of the sets.
func (p *primary) applyUpdate(m *wire.Msg) int {
	if p.quirks.overtaking != nil {
		p.records = append(p.records, p.quirks.overtaking)
		p.quirks.overtaking = nil
	}
	required := primary{records: m.Answer}
	for _, rr := range m.Answer {
		h := rr.Header()
		size := len(p.findSet(h.Name, h.Rrtype))
		if h.Class == wire.ClassNONE && size > 0 {
			return wire.RcodeYXRrset
		}
		if h.Class == wire.ClassINET && size != len(required.findSet(h.Name, h.Rrtype)) {
			return wire.RcodeNXRrset
		}
	}
	for _, rr := range m.Ns {
		isAdded := rr.Header().Class == wire.ClassINET
		rr.Header().Class = wire.ClassINET
		p.records = slices.DeleteFunc(p.records, func(o wire.RR) bool { return wire.IsDuplicate(rr, o) })
		if isAdded {
			p.records = append(p.records, rr)
		}
	}
	p.updates++
	return wire.RcodeSuccess
}

// world is the leader of three nodes, with updates on. The test sets what it observes.
type world struct {
	*Publisher
	t         *testing.T
	store     *storetest.Stack
	primary   primary
	secondary *dnstest.Server // also the resolver

	provider     domain.Provider
	members      []domain.Member
	report       failover.Report
	certificates domain.Certificates
	theft        uint32
	isDeposed    bool
	isCutOff     bool // from the primary
	missedDials  int
	groups       storetest.Neighbors
	now          time.Time
}

func (w *world) Observe(context.Context, failover.Cluster) {}

func (w *world) ReadReport() failover.Report { return w.report }

func (w *world) Self() cluster.NodeID { return cluster.NodeID{1} }

func (w *world) Handle(cluster.Method, cluster.Handler) {}

// Call relays a message. Only node 3 can do that.
func (w *world) Call(ctx context.Context, to cluster.NodeID, _ cluster.Method, req ...[]byte) ([]byte, error) {
	if to != (cluster.NodeID{3}) {
		return nil, errors.ErrUnsupported
	}
	cfg := w.cfg
	cfg.Dial = dialPrimary
	return New(cfg).serveRelay(ctx, w.Self(), slices.Concat(req...))
}

func dialPrimary(_ context.Context, a netip.AddrPort) (net.Conn, error) {
	return net.Dial("tcp", a.String())
}

func (w *world) dialFromLeader(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
	if w.isCutOff {
		w.missedDials++
		return nil, errors.New("no route")
	}
	return dialPrimary(ctx, a)
}

var generatePair = sync.OnceValues(func() (*sign.Pair, error) { return sign.NewPair(time.Now()) })

func newWorld(t *testing.T) *world {
	w := &world{t: t, store: storetest.New(t), secondary: dnstest.Start(t, ""), now: time.Unix(1e9, 0)}
	w.provider = domain.Provider{Domain: provider, MailHost: mailHost, MTASTS: "enforce"}
	w.groups = storetest.Neighbors{Groups: w.store, Leads: func() bool { return !w.isDeposed }}
	w.groups.Clock = func() time.Time { return w.now }
	w.report.Health = map[string]failover.Health{}
	isForbidden := func(a netip.Addr) bool { return !a.IsLoopback() }
	domains := &domain.Service{
		Lookup:      w.store.Lookup,
		Commit:      w.store.Commit,
		NewDKIM:     func(time.Time) (*sign.Pair, error) { return generatePair() },
		StolenEpoch: func() (uint32, error) { return w.theft, nil },
		Resolver:    func() (*dns.Resolver, error) { return dns.New(w.secondary.Addr) },
		Provider:    func() domain.Provider { return w.provider },
		Members:     func(context.Context) ([]domain.Member, error) { return w.members, nil },
		DNS:         func() domain.DNSSettings { return domain.DNSSettings{Forbidden: isForbidden} },
	}
	w.Publisher = New(Config{
		Domains:         domains,
		Observer:        w,
		Log:             slog.New(slog.DiscardHandler),
		Incarnation:     "first",
		CertificateKeys: func(context.Context) (domain.Certificates, error) { return w.certificates, nil },
		Peers:           w,
		Groups:          &w.groups,
		Dial:            w.dialFromLeader,
	})
	domains.Publisher = w.Publisher
	testkit.Must(domains.AddDomain(t.Context(), provider))
	for _, id := range []string{"1", "2", "3"} {
		addrs := []netip.Addr{netip.MustParseAddr("192.0.2." + id)}
		w.members = append(w.members, domain.Member{ID: id, Node: zone.Node{Name: "n" + id, Host: "n" + id + "." + provider, Addresses: addrs}})
		w.setState(id, failover.Healthy)
	}
	w.addRecords("@ SOA ns postmaster 1 1 1 1 900", "@ NS ns", "ns A 127.0.0.1")
	testkit.Must(w.Enable(t.Context(), Request{Primary: w.startPrimary(), KeyFile: keyFile}))
	testkit.NoError(t, w.stepAddresses())
	return w
}

func (w *world) startPrimary() (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(w.t, err)
	server := &wire.Server{
		Listener:      l,
		Handler:       &w.primary,
		TsigSecret:    map[string]string{"altmail.": secret},
		MsgAcceptFunc: func(wire.Header) wire.MsgAcceptAction { return wire.MsgAccept },
	}
	done := make(chan error, 1)
	go func() { done <- server.ActivateAndServe() }()
	w.t.Cleanup(func() {
		testkit.NoError(w.t, server.Shutdown())
		testkit.NoError(w.t, <-done)
	})
	return l.Addr().String()
}

func (w *world) setState(id string, s failover.State) {
	w.report.Health[id] = failover.Health{State: s, For: time.Minute}
}

func (w *world) parseRecord(line string) wire.RR {
	rr, err := wire.NewRR("$ORIGIN " + provider + ".\n$TTL 60\n" + line)
	testkit.NoError(w.t, err)
	return rr
}

func (w *world) addRecords(lines ...string) {
	w.primary.mu.Lock()
	defer w.primary.mu.Unlock()
	for _, line := range lines {
		w.primary.records = append(w.primary.records, w.parseRecord(line))
	}
}

func (w *world) countUpdates() int {
	w.primary.mu.Lock()
	defer w.primary.mu.Unlock()
	return w.primary.updates
}

func (w *world) transferZone() {
	w.primary.mu.Lock()
	defer w.primary.mu.Unlock()
	w.secondary.Set("")
	for _, rr := range w.primary.records {
		w.secondary.Add(rr.String())
	}
}

// oldFault has outlasted every grace period.
var oldFault = fault{since: time.Unix(1, 0)}

// stepAddresses and stepKeys make one comparison, each time as a new leader.
func (w *world) stepAddresses() error {
	testkit.Must((&domain.Monitor{Service: w.cfg.Domains}).RecordMembers(w.t.Context()))
	_, err := (&AddressWriter{Publisher: w.Publisher, failure: oldFault}).Step(w.t.Context())
	return err
}

func (w *world) stepKeys() {
	w.t.Helper()
	testkit.Must((&KeyWriter{Publisher: w.Publisher, failure: oldFault, lag: oldFault}).Step(w.t.Context()))
}

// expectSet requires that the sorted values of a set at the primary begin as given.
func (w *world) expectSet(name string, kind uint16, want ...string) {
	w.t.Helper()
	w.primary.mu.Lock()
	defer w.primary.mu.Unlock()
	var got []string
	for _, rr := range w.primary.findSet(name+".", kind) {
		got = append(got, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}
	slices.Sort(got)
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		w.t.Fatalf("%s has %q, want %q", name, got, want)
	}
}

// expectHosts requires the last bytes of the mail host's addresses.
func (w *world) expectHosts(hosts ...string) {
	w.t.Helper()
	for i := range hosts {
		hosts[i] = "192.0.2." + hosts[i]
	}
	w.expectSet(mailHost, wire.TypeA, hosts...)
}

func (w *world) expectConditions(want ...string) {
	w.t.Helper()
	status, err := w.ReadStatus(w.t.Context())
	testkit.NoError(w.t, err)
	var got []string
	for _, c := range status.Conditions {
		got = append(got, string(c.Code))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.t.Fatalf("got %v, want %q", status.Conditions, want)
	}
}

func (w *world) expectError(err error, text string) {
	w.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		w.t.Fatalf("got %v, want an error with %q", err, text)
	}
}
