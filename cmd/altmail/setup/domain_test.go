package setup

import (
	"io"
	"net"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
)

func TestNewClusterNeedsUnusedDomain(t *testing.T) {
	node, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer node.Close()
	server, _ := startResolver(t, `
here.example MX 10 mail.here.example.
mail.here.example A 192.0.2.1
mail.here.example A 192.0.2.2
mail.here.example A 192.0.2.3
cluster.example MX 10 mail.cluster.example.
mail.cluster.example A 127.0.0.1
elsewhere.example MX 10 mail.elsewhere.example.
mail.elsewhere.example AAAA ::1
parked.example MX 0 .
web.example A 192.0.2.3
`)
	for domain, want := range map[string]int{
		"here.example":      exit.NotAllowed,
		"cluster.example":   exit.NotAllowed,
		"elsewhere.example": exit.Done,
		"parked.example":    exit.Done,
		"web.example":       exit.Done,
		"new.example":       exit.Done,
	} {
		cfg := config.Default()
		cfg.Addresses = []string{"192.0.2.3"}
		cfg.Cluster.Advertise = node.Addr().String()
		cfg.Outbound.Resolver = server.Addr
		cfg.Outbound.LoopbackOnly = true
		cfg.Provider.Domain = domain
		s := &Setup{cfg: cfg, Progress: io.Discard}
		if err := s.checkDomainUnused(t.Context(), cfg); exit.Code(err) != want {
			t.Errorf("%s: %v, want exit code %d", domain, err, want)
		}
		s.AcceptRisk = []string{riskBounceMail}
		testkit.NoError(t, s.checkDomainUnused(t.Context(), cfg))
	}
}
