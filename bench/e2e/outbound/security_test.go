//go:build e2e

package outbound

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/cluster/testkit"
)

// verdicts returns the results of go-msgauth, dkimpy and pyspf. They see only the records
// that domain dns printed.
func (w *world) verdicts(t *testing.T, m Mail) []string {
	t.Helper()
	server := w.resolvers["node1"].Addr
	python := exec.CommandContext(t.Context(), "/usr/bin/python3", "testdata/verify.py", portOf(server), m.Client, m.From, m.Hello)
	var stderr strings.Builder
	python.Stdin, python.Stderr = strings.NewReader(m.Data), &stderr
	out, err := python.Output()
	if err != nil {
		t.Fatalf("verify.py: %v\n%s\n%s", err, &stderr, m.Data)
	}
	all := strings.Split(strings.TrimSpace(string(out)), "\n")

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server)
	}}
	results, err := dkim.VerifyWithOptions(strings.NewReader(m.Data), &dkim.VerifyOptions{
		LookupTXT: func(name string) ([]string, error) { return resolver.LookupTXT(t.Context(), name+".") },
	})
	testkit.NoError(t, err)
	for _, r := range results {
		all = append(all, fmt.Sprintf("go-msgauth %t %s", r.Err == nil, r.Domain))
	}
	slices.Sort(all)
	return all
}

// verify checks that both signatures and SPF pass for a domain.
func (w *world) verify(t *testing.T, m Mail, domain string) {
	t.Helper()
	want := []string{
		"dkim pass ed25519-sha256 " + domain, "dkim pass rsa-sha256 " + domain,
		"go-msgauth true " + domain, "go-msgauth true " + domain, "spf pass",
	}
	if got := w.verdicts(t, m); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q for:\n%s", got, want, m.Data)
	}
	if !strings.HasSuffix(m.From, "@"+domain) {
		t.Errorf("the envelope sender %s is not aligned with %s", m.From, domain)
	}
}

// signed checks a submitted message as a receiving provider would.
func signed(t *testing.T, p *provider) {
	d, u := p.destination(t, nil), p.user(t)
	session := u.login()
	session.want("250", session.settled(u.Address, "Bcc: secret@"+d.domain+"\r\n"+letter(u.Address, "signed"), "bo@"+d.domain, u.Address))
	m := u.delivered(d, 1)[0]
	u.notice("Subject: signed") // the local recipient's copy
	p.verify(t, m, home)
	if sources[strings.TrimSuffix(m.Hello, "."+home)] != m.Client {
		t.Errorf("%s greeted as %s", m.Client, m.Hello)
	}
	for _, private := range []string{clientIP, clientName, "secret@"} {
		if strings.Contains(m.Data, private) {
			t.Errorf("the message reveals %s:\n%s", private, m.Data)
		}
	}
	parsed, err := mail.ReadMessage(strings.NewReader(m.Data))
	testkit.NoError(t, err)
	if _, err := parsed.Header.Date(); err != nil || parsed.Header.Get("Message-ID") == "" || !strings.HasSuffix(m.Data, "\r\n\r\n"+body) {
		t.Errorf("Date or Message-ID is missing, or the body has changed:\n%s", m.Data)
	}

	// An added second Subject and a foreign address must fail every check.
	m.Data, m.Client = "Subject: forged\r\n"+m.Data, "192.0.2.1"
	for _, v := range p.verdicts(t, m) {
		if strings.Contains(v, " pass") || strings.Contains(v, " true") {
			t.Errorf("a forgery got %q", v)
		}
	}
}

// transportSecurity presents each kind of certificate under each policy. A man in the middle
// must not even see the envelope, and the message must stay in the queue.
func transportSecurity(t *testing.T, p *provider) {
	stranger, err := lab.NewAuthority(t.TempDir())
	testkit.NoError(t, err)
	type shown func(t *testing.T, host string, pinned *lab.Certificate) *lab.Certificate
	var (
		pinned    shown = func(_ *testing.T, _ string, c *lab.Certificate) *lab.Certificate { return c }
		stripped  shown = func(*testing.T, string, *lab.Certificate) *lab.Certificate { return nil }
		trusted   shown = func(t *testing.T, h string, _ *lab.Certificate) *lab.Certificate { return issue(t, p.ca, h) }
		untrusted shown = func(t *testing.T, h string, _ *lab.Certificate) *lab.Certificate { return issue(t, stranger, h) }
		misnamed  shown = func(t *testing.T, _ string, _ *lab.Certificate) *lab.Certificate {
			return issue(t, p.ca, "attacker.example.net")
		}
	)
	var wg sync.WaitGroup
	for _, c := range []struct {
		name    string
		dane    bool
		policy  string // of MTA-STS; HOST is the MX host
		cert    shown
		arrives bool
	}{
		{"no policy, untrusted certificate", false, "", untrusted, true},
		{"DANE", true, "", pinned, true},
		{"DANE, other key", true, "", untrusted, false},
		{"DANE, STARTTLS stripped", true, "", stripped, false},
		{"DANE overrides MTA-STS", true, "mode: enforce\nmx: HOST", trusted, false},
		{"MTA-STS", false, "mode: enforce\nmx: HOST", trusted, true},
		{"MTA-STS, untrusted certificate", false, "mode: enforce\nmx: HOST", untrusted, false},
		{"MTA-STS, other name", false, "mode: enforce\nmx: HOST", misnamed, false},
		{"MTA-STS, STARTTLS stripped", false, "mode: enforce\nmx: HOST", stripped, false},
		{"MTA-STS, forged MX", false, "mode: enforce\nmx: real.example.net", trusted, false},
		{"MTA-STS in testing mode", false, "mode: testing\nmx: HOST", untrusted, true},
	} {
		test := func(t *testing.T) {
			d := p.newDomain()
			key := issue(t, stranger, "any.example.net")
			if c.dane {
				for _, r := range p.resolvers {
					r.Secure(d.domain, true)
				}
				p.publish("_%s._tcp.%s TLSA 3 1 1 %x", p.smtpPort, d.host, sha256.Sum256(key.Leaf.RawSubjectPublicKeyInfo))
			}
			if c.policy != "" {
				p.servePolicy(t, d, strings.ReplaceAll(c.policy, "HOST", d.host))
			}
			p.serve(t, d, c.cert(t, d.host, key), nil)
			u := p.user(t)
			id := u.send("confidential", "bo@"+d.domain)
			if c.arrives {
				if !u.delivered(d, 1)[0].TLS {
					t.Error("the message arrived without TLS")
				}
				return
			}
			reason := "MTA-STS"
			if c.dane {
				reason = "DANE"
			}
			until(t, "a second try", func() bool { return u.deferred(reason).Tries > 1 })
			p.cli(t, "queue", "delete", id)
			if d.Count("MAIL") > 0 {
				t.Error("the man in the middle got an envelope")
			}
		}
		wg.Go(func() { run(t, c.name, test) })
	}
	wg.Wait()
}

// servePolicy publishes an MTA-STS policy (RFC 8461 section 3).
func (w *world) servePolicy(t *testing.T, d *destination, policy string) {
	l, err := net.Listen("tcp", net.JoinHostPort(d.ip, w.policyPort))
	testkit.NoError(t, err)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/mta-sts.txt", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "version: STSv1\n%s\nmax_age: 86400\n", policy)
	})
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: mux}}
	server.TLS = &tls.Config{Certificates: []tls.Certificate{issue(t, w.ca, "mta-sts."+d.domain).Certificate}}
	server.StartTLS()
	t.Cleanup(server.Close)
	w.publish("mta-sts.%[1]s A %[2]s\n_mta-sts.%[1]s TXT \"v=STSv1; id=1\"", d.domain, d.ip)
}
