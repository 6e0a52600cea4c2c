package dns_test

import (
	"errors"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

func TestFailedLookupOfIPv4(t *testing.T) {
	s := dnstest.Start(t, "mx.example CNAME host.example\nhost.example AAAA 2001:db8::1")
	r, err := dns.New(s.Addr)
	testkit.NoError(t, err)
	for _, code := range []string{"SERVFAIL", "NXDOMAIN"} {
		s.FailType("mx.example", "A", code)
		if addrs, _, err := r.Addrs(t.Context(), "mx.example"); len(addrs) != 1 {
			t.Errorf("%s: %v, %v", code, addrs, err)
		}
		if alias, _, err := r.Alias(t.Context(), "mx.example"); alias != "host.example" {
			t.Errorf("%s: %q, %v", code, alias, err)
		}
	}
	s.FailType("mx.example", "AAAA", "SERVFAIL")
	if _, _, err := r.Addrs(t.Context(), "mx.example"); err == nil || errors.Is(err, dns.ErrNoDomain) {
		t.Errorf("got %v, want a temporary error", err)
	}
}
