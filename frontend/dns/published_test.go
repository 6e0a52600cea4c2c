package dns_test

import (
	"net"
	"testing"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

// TestPublished: the zone's server has a name that the resolver still denies.
func TestPublished(t *testing.T) {
	resolver := dnstest.Start(t, "example.net NS ns.example.net\nns.example.net A 127.0.0.1\nmail.example.org A 192.0.2.2\nmail.sub.example.net A 192.0.2.3")
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &wire.Server{PacketConn: socket, Handler: wire.HandlerFunc(func(w wire.ResponseWriter, query *wire.Msg) {
		reply, q := new(wire.Msg).SetReply(query), query.Question[0]
		reply.Authoritative = q.Name != "mail.sub.example.net." // a referral
		header := wire.RR_Header{Name: q.Name, Rrtype: wire.TypeA, Class: wire.ClassINET}
		if q.Name == "mail.example.net." && q.Qtype == wire.TypeA {
			reply.Answer = []wire.RR{&wire.A{Hdr: header, A: net.IPv4(192, 0, 2, 1)}}
		} else if header.Rrtype = wire.TypeCNAME; q.Name == "alias.example.net." {
			reply.Answer = []wire.RR{&wire.CNAME{Hdr: header, Target: "mail.example.org."}}
		}
		_ = w.WriteMsg(reply) // a lost reply fails the lookup
	})}
	go func() { _ = server.ActivateAndServe() }() // ends with the socket
	defer socket.Close()
	r, err := dns.New(resolver.Addr)
	if err != nil {
		t.Fatal(err)
	}
	p := dns.Published{Resolver: r, Port: uint16(socket.LocalAddr().(*net.UDPAddr).Port)}
	for name, want := range map[string]string{"mail.example.net": "192.0.2.1", "alias.example.net": "192.0.2.2", "mail.sub.example.net": "192.0.2.3", "no.example.net": ""} {
		addrs, err := p.Addrs(t.Context(), name)
		if err != nil || want == "" && addrs != nil || want != "" && (len(addrs) != 1 || addrs[0].String() != want) {
			t.Errorf("%s: %v, %v", name, addrs, err)
		}
	}
}
