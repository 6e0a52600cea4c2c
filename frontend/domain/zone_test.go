package domain

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

func TestHostRecords(t *testing.T) {
	resolver, err := dns.New(dnstest.Start(t, "example.net A 192.0.2.2\nnat.example.net A 192.0.2.3\nv6.example.net AAAA 2001:db8::3\nv6.example.net A 192.0.2.99\n").Addr)
	testkit.NoError(t, err)
	node := func(host, source, hello6 string) zone.Node {
		var address netip.Addr
		if source != "" {
			address = netip.MustParseAddr(source)
		}
		return zone.Node{Name: host, Host: host, IPv4: zone.Origin{Name: host, Address: address}, IPv6: zone.Origin{Name: hello6}}
	}
	var c zone.Cluster
	for _, n := range []zone.Node{
		node("Fixed.example.net", "192.0.2.1", "fixed.example.net"),
		node("example.net", "", "example.net"),
		node("nat.example.net", "10.0.0.3", "v6.example.net"),
		node("short", "", "short"),
	} {
		h, err := resolveNode(t.Context(), resolver, n)
		testkit.NoError(t, err)
		c.Hosts = append(c.Hosts, h)
	}
	z := c.Build("example.net", nil)
	var got []string
	for _, r := range z.Records[:len(z.Records)-2] {
		got = append(got, r.Name+" "+r.Value)
	}
	want := []string{
		"example.net 10 example.net.", "example.net 10 fixed.example.net.", "example.net 10 nat.example.net.",
		"example.net v=spf1 ip4:192.0.2.1 ip4:192.0.2.2 ip4:192.0.2.3 ip6:2001:db8::3 ~all",
		"fixed.example.net v=spf1 ip4:192.0.2.1 -all",
		"nat.example.net v=spf1 ip4:192.0.2.3 -all",
		"v6.example.net v=spf1 ip6:2001:db8::3 -all",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
	if len(z.Gaps) != 2 || !strings.Contains(z.Gaps[0], "short has no MX") || !strings.Contains(z.Gaps[1], "short is missing from SPF") {
		t.Errorf("notes %q", z.Gaps)
	}
}

// A domain from before DKIM gets keys by rotation, and loses them with its removal.
func TestRotationWithoutKeys(t *testing.T) {
	const domain = "example.net"
	store, names, ctx := storetest.New(t), dnstest.Start(t, ""), t.Context()
	pair := &sign.Pair{RSA: sign.Key{Selector: "r", Public: []byte{1}}, Ed25519: sign.Key{Selector: "e", Public: []byte{2}}}
	s := &Service{
		Lookup: store.Lookup, Commit: store.Commit,
		NewDKIM:  func(time.Time) (*sign.Pair, error) { return pair, nil },
		Resolver: func() (*dns.Resolver, error) { return dns.New(names.Addr) },
	}
	testkit.NoError(t, store.Commit.AddDomain(ctx, domain))
	read := func() domainKeys {
		k, err := s.readKeys(ctx, domain)
		testkit.NoError(t, err)
		return k
	}
	stale := read()
	for _, step := range []struct {
		publish, refusal string
		active           bool
	}{
		{},
		{publish: `r._domainkey.example.net TXT "p=AQ=="`, refusal: "DNS does not show e._domainkey"},
		{publish: `e._domainkey.example.net TXT "k=ed25519; p=AQ=="`, refusal: "exactly one TXT record"},
		{publish: `e._domainkey.example.net TXT "k=ed25519; p=Ag=="`, active: true},
	} {
		names.Remove("e._domainkey.example.net")
		names.Add(step.publish)
		_, err := s.RotateDKIM(ctx, domain, false)
		if (err != nil) != (step.refusal != "") || err != nil && !strings.Contains(err.Error(), step.refusal) {
			t.Fatalf("%+v: %v", step, err)
		}
		if k := read(); (k.Active != nil) != step.active || (k.Next != nil) == step.active {
			t.Fatalf("%+v: keys %+v", step, k.KeySet)
		}
	}
	if err := s.writeKeys(ctx, stale); !errors.Is(err, mailstore.ErrConflict) || read().Active == nil {
		t.Errorf("a concurrent command overwrote the keys: %v", err)
	}
	testkit.NoError(t, store.Commit.RemoveDomain(ctx, domain))
	if keys, err := store.Lookup.DomainKeys(domain); keys != nil || err != nil {
		t.Errorf("after removal: %q, %v", keys, err)
	}
}
