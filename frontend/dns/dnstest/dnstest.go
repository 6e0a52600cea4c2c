// Package dnstest runs a DNS server on loopback that acts as a recursive resolver in tests.
//
// Records come from zone file text with absolute names; the final dot is optional. The
// default TTL is 0, so clients see a change at once. Empty answers are cacheable only below
// a SOA record.
package dnstest

import (
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
)

// Server answers over UDP and TCP. Its methods are safe for concurrent use.
type Server struct {
	Addr string // ip:port

	t       testing.TB
	mu      sync.Mutex
	records []dns.RR
	secure  map[string]bool
	failing map[string]bool
	faults  map[string]string
	queries int
}

// Start serves zone on a free port until the test ends.
func Start(t testing.TB, zone string) *Server {
	t.Helper()
	return StartAt(t, "127.0.0.1:0", zone)
}

// StartAt is Start with a given address.
func StartAt(t testing.TB, addr, zone string) *Server {
	t.Helper()
	s := &Server{t: t, secure: map[string]bool{}, failing: map[string]bool{}, faults: map[string]string{}}
	s.Add(zone)
	tcp, udp, err := listenUDPAndTCP(addr)
	if err != nil {
		t.Fatal(err)
	}
	s.Addr = tcp.Addr().String()
	for _, server := range []*dns.Server{{Listener: tcp}, {PacketConn: udp}} {
		started := make(chan struct{})
		ended := make(chan error, 1)
		server.Handler = dns.HandlerFunc(s.serve)
		server.NotifyStartedFunc = func() { close(started) }
		go func() { ended <- server.ActivateAndServe() }()
		select {
		case <-started:
		case err := <-ended:
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := errors.Join(server.Shutdown(), <-ended); err != nil {
				t.Error(err)
			}
		})
	}
	return s
}

// listenUDPAndTCP finds a port that is free for both protocols.
func listenUDPAndTCP(addr string) (tcp net.Listener, udp net.PacketConn, err error) {
	for range 100 {
		tcp, err = net.Listen("tcp", addr)
		if err != nil {
			break
		}
		udp, err = net.ListenPacket("udp", tcp.Addr().String())
		if err == nil {
			break
		}
		tcp.Close()
	}
	return tcp, udp, err
}

// Add adds the records of zone.
func (s *Server) Add(zone string) {
	s.t.Helper()
	records := s.parseZone(zone)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = append(s.records, records...)
}

// Set replaces all records with those of zone.
func (s *Server) Set(zone string) {
	s.t.Helper()
	records := s.parseZone(zone)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = records
}

// Remove deletes all records of a name.
func (s *Server) Remove(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = slices.DeleteFunc(s.records, func(rr dns.RR) bool {
		return rr.Header().Name == dns.CanonicalName(name)
	})
}

// Secure sets the AD bit for a name and the names below it. The longest name decides;
// "." covers all.
func (s *Server) Secure(name string, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.secure[dns.CanonicalName(name)] = on
}

// Fail makes the server answer SERVFAIL for a name and the names below it.
func (s *Server) Fail(name string, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failing[dns.CanonicalName(name)] = on
}

// Silence is the code of FailType for no answer.
const Silence = "silence"

// FailType makes the server answer one question, such as that for type "AAAA", with a code
// such as "NXDOMAIN".
func (s *Server) FailType(name, kind, code string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[kind+" "+dns.CanonicalName(name)] = code
}

// Queries returns the number of queries so far.
func (s *Server) Queries() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queries
}

func (s *Server) parseZone(zone string) (records []dns.RR) {
	s.t.Helper()
	var text strings.Builder
	for line := range strings.Lines(zone) { // indentation would mean "the previous name"
		text.WriteString(strings.TrimSpace(line) + "\n")
	}
	parser := dns.NewZoneParser(strings.NewReader(text.String()), ".", "")
	parser.SetDefaultTTL(0)
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		rr.Header().Name = dns.CanonicalName(rr.Header().Name)
		records = append(records, rr)
	}
	if err := parser.Err(); err != nil {
		s.t.Fatal(err)
	}
	return records
}

func isMarked(marks map[string]bool, name string) bool {
	for _, i := range dns.Split(name) {
		if on, ok := marks[name[i:]]; ok {
			return on
		}
	}
	return marks["."]
}

func (s *Server) serve(w dns.ResponseWriter, query *dns.Msg) {
	reply := s.answerQuery(query)
	if reply == nil {
		return
	}
	if w.LocalAddr().Network() == "udp" {
		size := dns.MinMsgSize
		if opt := query.IsEdns0(); opt != nil {
			size = int(opt.UDPSize())
		}
		reply.Truncate(size)
	}
	if err := w.WriteMsg(reply); err != nil {
		s.t.Log("DNS server:", err)
	}
}

func (s *Server) answerQuery(query *dns.Msg) *dns.Msg {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queries++
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	reply.AuthenticatedData = true
	name := dns.CanonicalName(query.Question[0].Name)
	kind := query.Question[0].Qtype
	code := s.faults[dns.TypeToString[kind]+" "+name]
	if code == Silence {
		return nil
	}
	if code != "" {
		reply.Rcode = dns.StringToRcode[code]
		reply.AuthenticatedData = false
		return reply
	}
	for range maxAliases {
		if isMarked(s.failing, name) {
			break
		}
		reply.AuthenticatedData = reply.AuthenticatedData && isMarked(s.secure, name)
		records, alias := s.findRecords(name, kind)
		reply.Answer = append(reply.Answer, records...)
		soa := s.findSOA(name)
		reply.Authoritative = reply.Authoritative || soa != nil
		if alias != "" {
			name = alias
			continue
		}
		if len(records) == 0 {
			reply.Ns = soa
		}
		if !s.hasName(name) {
			reply.Rcode = dns.RcodeNameError
		}
		return reply
	}
	return new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
}

// maxAliases ends a loop of CNAME records.
const maxAliases = 20

// findRecords returns a name's records of one type and its CNAME record. alias is the name at
// which the search goes on, or "".
func (s *Server) findRecords(name string, kind uint16) (records []dns.RR, alias string) {
	for _, rr := range s.records {
		if rr.Header().Name != name {
			continue
		}
		if rr.Header().Rrtype == kind {
			records = append(records, rr)
		} else if cname, ok := rr.(*dns.CNAME); ok {
			records = append(records, rr)
			alias = dns.CanonicalName(cname.Target)
		}
	}
	return records, alias
}

// findSOA returns the SOA record that was last added at or above a name, as the authority section
// of an answer, or nil.
func (s *Server) findSOA(name string) []dns.RR {
	for _, rr := range slices.Backward(s.records) {
		if rr.Header().Rrtype == dns.TypeSOA && dns.IsSubDomain(rr.Header().Name, name) {
			return []dns.RR{rr}
		}
	}
	return nil
}

// hasName reports whether there is a record at or below a name (RFC 8020).
func (s *Server) hasName(name string) bool {
	return slices.ContainsFunc(s.records, func(rr dns.RR) bool { return dns.IsSubDomain(name, rr.Header().Name) })
}
