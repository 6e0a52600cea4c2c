package zone

import (
	"net"
	"net/netip"
	"testing"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/frontend/dns/dnstest"
)

// TestPublished: the zone's server has a name that the resolver still denies.
func TestPublished(t *testing.T) {
	resolver := dnstest.Start(t, "example.net NS ns.example.net\nns.example.net A 127.0.0.2\nmail.example.org A 192.0.2.2\nmail.sub.example.net A 192.0.2.3")
	private := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), netip.MustParseAddrPort(resolver.Addr).Port())
	socket, err := net.ListenPacket("udp", private.String())
	if err != nil {
		t.Skip("needs a second address on loopback:", err)
	}
	server := &wire.Server{PacketConn: socket, Handler: wire.HandlerFunc(func(w wire.ResponseWriter, query *wire.Msg) {
		reply, q := new(wire.Msg).SetReply(query), query.Question[0]
		reply.Authoritative = true
		header := wire.RR_Header{Name: q.Name, Rrtype: wire.TypeA, Class: wire.ClassINET}
		switch {
		case q.Name == "mail.example.net." && q.Qtype == wire.TypeA:
			reply.Answer = []wire.RR{&wire.A{Hdr: header, A: net.IPv4(192, 0, 2, 1)}}
		case q.Name == "alias.example.net.":
			header.Rrtype = wire.TypeCNAME
			reply.Answer = []wire.RR{&wire.CNAME{Hdr: header, Target: "mail.example.org."}}
		case q.Name == "mail.sub.example.net.":
			header.Name, header.Rrtype = "sub.example.net.", wire.TypeNS
			reply.Authoritative, reply.Ns = false, []wire.RR{&wire.NS{Hdr: header, Ns: "gone.example.org."}}
		}
		_ = w.WriteMsg(reply) // a lost reply fails the lookup
	})}
	go func() { _ = server.ActivateAndServe() }() // ends with the socket
	defer socket.Close()
	client := newClient(t, resolver)
	for name, want := range map[string]string{"mail.example.net": "192.0.2.1", "alias.example.net": "192.0.2.2", "mail.sub.example.net": "192.0.2.3", "no.example.net": ""} {
		addrs, err := client.ReadPublished(t.Context()).Addrs(name)
		if err != nil || want == "" && addrs != nil || want != "" && (len(addrs) != 1 || addrs[0].String() != want) {
			t.Errorf("%s: %v, %v", name, addrs, err)
		}
	}
	client.Forbidden = func(netip.Addr) bool { return true }
	if addrs, err := client.ReadPublished(t.Context()).Addrs("mail.example.net"); addrs != nil || err != nil {
		t.Errorf("a forbidden server was asked: %v, %v", addrs, err)
	}
}
