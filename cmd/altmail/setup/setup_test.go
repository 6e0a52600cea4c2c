package setup

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/dns/dnstest"
)

func startResolver(t *testing.T, zone string) (*dnstest.Server, *dns.Resolver) {
	server := dnstest.Start(t, zone)
	r, err := dns.New(server.Addr)
	testkit.NoError(t, err)
	return server, r
}

func TestWrongFlagsWriteNothing(t *testing.T) {
	for want, o := range map[string]Options{
		"--domain: ":      {Domain: "co.uk"},
		"such as example": {Domain: "anna@example.net"},
		"--hostname: ":    {Hostname: "node1"},
		"all nodes share": {Domain: "example.net", Hostname: "Mail.example.net"},
		"--mail-host: ":   {MailHost: "192.0.2.1"},
		"--contact: ":     {Contact: "Anna <anna@example.org>"},
		"--address: ":     {Address: []string{"192.0.2.1/24"}},
	} {
		dir := t.TempDir()
		o.FileOnly, o.DataDir = true, filepath.Join(dir, "data")
		_, err := (&Setup{Options: o, Path: filepath.Join(dir, "etc", "altmail.toml"), Progress: io.Discard}).Run(t.Context())
		if made, _ := os.ReadDir(dir); exit.Code(err) != exit.Usage || !strings.Contains(err.Error(), want) || len(made) > 0 {
			t.Errorf("%s: %v, and it made %v", want, err, made)
		}
	}
}

func TestQuestionsAreRepeated(t *testing.T) {
	answers := []string{"", "räksmörgås", "Räksmörgås.se", "nobody", "op@example.org"}
	s := &Setup{Progress: io.Discard, cfg: config.Default(), Ask: func(string, string) (string, error) {
		if len(answers) == 0 {
			return "", errors.New("too many questions")
		}
		answer := answers[0]
		answers = answers[1:]
		return answer, nil
	}}
	s.cfg.Name, s.cfg.DataDir, s.cfg.Hostname, s.cfg.Cluster.Advertise = "n", "/d", "n.example.net", "n:1"
	s.cfg.Web.Plain = []string{":80"}
	c, err := s.planProvider()
	testkit.NoError(t, err)
	if c.Provider.Domain != "xn--rksmrgs-5wao1o.se" || c.Provider.Contact != "op@example.org" || c.ACME.Directory != config.LetsEncrypt {
		t.Errorf("%+v %+v", c.Provider, c.ACME)
	}
}

func TestGuessHostname(t *testing.T) {
	_, resolver := startResolver(t, "1.2.0.192.in-addr.arpa PTR sto.example.net.\n2.2.0.192.in-addr.arpa PTR vps7.hoster.example.\n")
	for _, c := range [][4]string{ // the system's name, its address, --domain, the guess
		{"osl.example.net", "192.0.2.1", "example.net", "osl.example.net"},
		{"debian", "192.0.2.1", "example.net", "sto.example.net"},
		{"osl", "192.0.2.2", "example.net", "osl.example.net"},
		{"sto", "192.0.2.1", "exampel.net", "sto.example.net"},
		{"sto", "192.0.2.1", "", "sto.example.net"},
		{"osl", "192.0.2.2", "", ""},
		{"localhost", "192.0.2.3", "example.net", ""},
	} {
		s := &Setup{Options: Options{Domain: c[2]}, cfg: &config.Config{Hostname: c[0]}}
		if got := s.guessHostname(t.Context(), resolver, []netip.Addr{netip.MustParseAddr(c[1])}); got != c[3] {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

func TestChoosePublicAddrs(t *testing.T) {
	_, resolver := startResolver(t, "nat.example.net A 192.0.2.9\n")
	for _, c := range [][3]string{ // the host's name, its addresses, those to publish
		{"nat.example.net", "192.0.2.1 fd00::1", "[192.0.2.1]"},
		{"nat.example.net", "10.0.0.1 2001:db8::1", "[192.0.2.9 2001:db8::1]"},
		{"new.example.net", "100.64.0.1", "[100.64.0.1]"},
	} {
		local, err := (&config.Config{Addresses: strings.Fields(c[1])}).PublicAddrs()
		testkit.NoError(t, err)
		if got := fmt.Sprint(choosePublicAddrs(t.Context(), resolver, c[0], local)); got != c[2] {
			t.Errorf("%q: got %s", c, got)
		}
	}
}

// A sound host gets no warning, and each fault gets its own.
func TestChecks(t *testing.T) {
	const zone = `. NS a.root.example.
1.2.0.192.in-addr.arpa PTR node1.example.net.
example.org MX 10 mx.example.org.
mx.example.org A 127.0.0.1
2.0.0.127.zen.spamhaus.org A 127.0.0.2
2.0.0.127.bl.spamcop.net A 127.255.255.254
1.2.0.192.bl.spamcop.net A 127.255.255.254
`
	mx, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	defer mx.Close()
	go func() {
		for c, err := mx.Accept(); err == nil; c, err = mx.Accept() {
			io.WriteString(c, "220-wait")
			c.Close()
		}
	}()
	authority := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/dir" {
			io.WriteString(w, `{"newOrder": "https://ca.example/order"}`)
		}
	}))
	defer authority.Close()
	roots := filepath.Join(t.TempDir(), "ca.pem")
	testkit.NoError(t, os.WriteFile(roots, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: authority.Certificate().Raw}), 0o600))
	for want, spoil := range map[string]func(*checker, *dnstest.Server){
		"":                      func(*checker, *dnstest.Server) {},
		"validates DNSSEC":      func(_ *checker, s *dnstest.Server) { s.Secure(".", false) },
		"has no PTR record":     func(_ *checker, s *dnstest.Server) { s.Remove("1.2.0.192.in-addr.arpa") },
		"is node1.example.net;": func(c *checker, _ *dnstest.Server) { c.cfg.Hostname = "other.example.net" },
		"private address":       func(c *checker, _ *dnstest.Server) { c.cfg.Addresses = []string{"10.0.0.1"} },
		"on the blocklist zen":  func(_ *checker, s *dnstest.Server) { s.Add("1.2.0.192.zen.spamhaus.org A 127.0.0.10") },
		"no blocklist answers":  func(_ *checker, s *dnstest.Server) { s.Fail("zen.spamhaus.org", true) },
		"open outgoing port 25": func(c *checker, _ *dnstest.Server) { c.cfg.Outbound.Port = 1 },
		"no mail server for":    func(c *checker, _ *dnstest.Server) { c.cfg.Provider.Contact = "op@exmaple.example" },
		"nobody hears":          func(c *checker, _ *dnstest.Server) { c.cfg.Provider.Contact = "op@example.net" },
		"not an ACME directory": func(c *checker, _ *dnstest.Server) { c.cfg.ACME.Directory = authority.URL },
		"the clock differs":     func(c *checker, _ *dnstest.Server) { c.now = func() time.Time { return time.Now().Add(-time.Hour) } },
	} {
		server, resolver := startResolver(t, zone)
		server.Secure(".", true)
		c := &checker{config.Default(), resolver, time.Now}
		c.cfg.Hostname, c.cfg.Addresses, c.cfg.ACME.Directory = "node1.example.net", []string{"192.0.2.1"}, authority.URL+"/dir"
		c.cfg.Provider.Domain, c.cfg.Provider.Contact = "example.net", "op@example.org"
		c.cfg.Outbound.Port, c.cfg.Outbound.CAFile = mx.Addr().(*net.TCPAddr).Port, roots
		spoil(c, server)
		warnings := slices.DeleteFunc(c.runChecks(context.Background()), func(f finding) bool { return !f.warning })
		if len(warnings) != min(len(want), 1) || want != "" && !strings.Contains(warnings[0].text, want) {
			t.Errorf("%q: got %+v", want, warnings)
		}
	}
}
