package dns

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns/dnstest"
)

func start(t *testing.T, zone string) (*dnstest.Server, *Resolver) {
	s := dnstest.Start(t, zone)
	r, err := New(s.Addr)
	testkit.NoError(t, err)
	return s, r
}

func show[T any](records T, secure bool, err error) string {
	if err != nil && !errors.Is(err, ErrNoDomain) {
		return "temporary"
	}
	return fmt.Sprintf("%v %v %v", records, secure, err != nil)
}

func TestLookups(t *testing.T) {
	long := strings.Repeat("x", 250)
	s, r := start(t, `
		example.net MX 20 B.example.net
		example.net MX 10 a.example.net
		null.example.net MX 0 .
		a.example.net A 192.0.2.1
		a.example.net AAAA 2001:db8::1
		out.example.net CNAME host.example.org
		host.example.org A 192.0.2.2
		loop.example.net CNAME loop.example.net
		example.net TXT "a\"b\\" "1\2552"
		_25._tcp.a.example.net TLSA 3 1 1 0102
		1.2.0.192.in-addr.arpa PTR a.example.net
		big.example.net TXT `+strings.Repeat(long+" ", 8))
	s.Secure("example.net", true)
	s.Fail("bogus.example.net", true)
	ctx := t.Context()
	for i, c := range [][2]string{
		{show(r.MX(ctx, "Example.NET.")), "[{a.example.net 10} {b.example.net 20}] true false"},
		{show(r.MX(ctx, "null.example.net")), "[{ 0}] true false"},
		{show(r.MX(ctx, "a.example.net")), "[] true false"},
		{show(r.MX(ctx, "no.example.net")), "[] true true"},
		{show(r.MX(ctx, "a..b")), "[] false true"},
		{show(r.MX(ctx, "x.bogus.example.net")), "temporary"},
		{show(r.Addrs(ctx, "a.example.net")), "[192.0.2.1 2001:db8::1] true false"},
		{show(r.Addrs(ctx, "out.example.net")), "[192.0.2.2] false false"},
		{show(r.Addrs(ctx, "loop.example.net")), "temporary"},
		{show(r.Alias(ctx, "out.example.net")), "host.example.org true false"},
		{show(r.TXT(ctx, "example.net")), "[a\"b\\1\xff2] true false"},
		{show(r.TXT(ctx, "big.example.net")), "[" + strings.Repeat(long, 8) + "] true false"},
		{show(r.TLSA(ctx, "_25._tcp.a.example.net")), "[{3 1 1 [1 2]}] true false"},
		{show(r.PTR(ctx, "192.0.2.1")), "[a.example.net] false false"},
		{show(new(Resolver).MX(ctx, "example.net")), "temporary"},
	} {
		if c[0] != c[1] {
			t.Errorf("case %d: got %q, want %q", i, c[0], c[1])
		}
	}
}

func TestCache(t *testing.T) {
	s, r := start(t, `
		example.org TXT old
		example.net 3600 SOA ns.example.net root.example.net 1 1 1 1 3600
		example.net 3600 TXT old`)
	all := func() string {
		ctx := t.Context()
		return show(r.TXT(ctx, "example.org")) + show(r.TXT(ctx, "example.net")) + show(r.TXT(ctx, "new.example.net"))
	}
	all()
	s.Set("example.org TXT new\nexample.net TXT new\nnew.example.net TXT new")
	if got, want := all(), "[new] false false[old] false false[] false true"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for i := range 100 {
		r.cacheAnswer(question{name: fmt.Sprint(i)}, answer{size: cacheBytes / 10})
	}
	if r.size > cacheBytes || len(r.cache) > 13 {
		t.Errorf("the cache holds %d bytes in %d entries", r.size, len(r.cache))
	}
}

func FuzzRead(f *testing.F) {
	seed := new(wire.Msg).SetQuestion("a.", wire.TypeTXT)
	seed.Response = true
	seed.Answer = []wire.RR{&wire.TXT{Hdr: wire.RR_Header{Name: "a.", Rrtype: wire.TypeTXT}, Txt: []string{`\000\\`}}}
	packed, err := seed.Pack()
	testkit.NoError(f, err)
	f.Add(packed)
	f.Fuzz(func(t *testing.T, packet []byte) {
		unescapeZoneText(string(packet))
		var reply wire.Msg
		if reply.Unpack(packet) != nil {
			return
		}
		now := time.Now()
		a, err := extractAnswer(question{"a", wire.TypeTXT}, &reply, now)
		if err == nil && (a.expires.Sub(now) > maxTTL || a.missing && len(a.records) > 0) {
			t.Errorf("bad answer %+v", a)
		}
	})
}
