package provisiontest

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/mailauth/sign"
)

// ProviderZone has the records of example.org that customers' domains refer to.
const ProviderZone = `
mail.example.org. A 192.0.2.1
_spf.example.org. TXT "v=spf1 ip4:192.0.2.1 ~all"
`

var generatePair = sync.OnceValues(func() (*sign.Pair, error) { return sign.NewPair(time.Now()) })

// PublishProvider makes example.org the provider's domain, with DKIM keys. It returns the resolver,
// which serves ProviderZone.
func PublishProvider(t *testing.T, s *domain.Service) *dnstest.Server {
	server := dnstest.Start(t, ProviderZone)
	s.NewDKIM = func(time.Time) (*sign.Pair, error) { return generatePair() }
	s.Resolver = func() (*dns.Resolver, error) { return dns.New(server.Addr) }
	s.DNS = func() domain.DNSSettings {
		return domain.DNSSettings{Forbidden: func(netip.Addr) bool { return false }}
	}
	s.Provider = func() domain.Provider {
		return domain.Provider{Domain: "example.org", MailHost: "mail.example.org", FormerHosts: []string{"mx.former.example"}}
	}
	if _, err := s.AddDomain(t.Context(), "example.org"); err != nil {
		t.Fatal(err)
	}
	return server
}
