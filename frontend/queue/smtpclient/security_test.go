package smtpclient

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

const mx1 = "mx1.example.net"

// reissue returns a changed certificate with the same key. Without a parent it signs itself.
func reissue(old, parent *tls.Certificate, change func(*x509.Certificate)) *tls.Certificate {
	template := *old.Leaf
	template.RawSubject = nil
	change(&template)
	return new(testkit.SignCertificate(&template, parent, old.PrivateKey.(crypto.Signer)))
}

// negativeSerial edits the bytes, because package x509 does not create such a certificate.
func negativeSerial() *tls.Certificate {
	cert := reissue(stranger, nil, func(c *x509.Certificate) { c.SerialNumber = big.NewInt(0x7abcde) })
	cert.Certificate[0] = bytes.Replace(cert.Certificate[0], []byte("\x02\x03\x7a\xbc\xde"), []byte("\x02\x03\x8a\xbc\xde"), 1)
	return cert
}

func TestOpportunistic(t *testing.T) {
	cert := issue(stranger, -day, "other.example")
	hellos := func(accept func(*tls.ClientHelloInfo) bool) *tls.Config {
		return &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			if !accept(h) {
				return nil, errors.New("refused")
			}
			return serving(cert), nil
		}}
	}
	small := hellos(func(h *tls.ClientHelloInfo) bool { return !slices.Contains(h.SupportedCurves, tls.X25519MLKEM768) })
	old, picky := serving(cert), serving(cert)
	old.MinVersion, old.MaxVersion = tls.VersionTLS10, tls.VersionTLS10
	picky.ClientAuth = tls.RequireAnyClientCert
	curious, ancient := serving(cert), serving(&tls.Certificate{PrivateKey: testkit.Must(rsa.GenerateKey(rand.Reader, 1024))})
	curious.ClientAuth = tls.RequestClientCert
	ancient.MaxVersion, ancient.CipherSuites = tls.VersionTLS12, []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA256}
	ancient.Certificates[0].Leaf = &x509.Certificate{}
	ancient.Certificates[0] = *reissue(&ancient.Certificates[0], nil, func(*x509.Certificate) {})
	for name, c := range map[string]struct {
		script
		want, observed string
	}{
		"bad certificate":       {script{tls: serving(cert)}, "2.0.0 opportunistic", ""},
		"negative serial":       {script{tls: serving(negativeSerial())}, "2.0.0 opportunistic", ""},
		"RSA key exchange":      {script{tls: ancient}, "2.0.0 opportunistic", ""},
		"certificate requested": {script{tls: curious}, "2.0.0 opportunistic", ""},
		"small hello only":      {script{tls: small}, "2.0.0 opportunistic", ""},
		"TLS 1.0":               {script{tls: old}, "2.0.0 opportunistic", ""},
		"injected reply":        {script{tls: serving(cert), replies: replies{"STARTTLS": "220 go\r\n421 injected"}}, "2.0.0 opportunistic", ""},
		"broken":                {script{tls: hellos(func(*tls.ClientHelloInfo) bool { return false })}, "2.0.0", " validation-failure"},
		"client certificate":    {script{tls: picky}, "2.0.0", " validation-failure"},
		"refused":               {script{tls: serving(cert), replies: replies{"STARTTLS": "454 not now"}}, "2.0.0", " starttls-not-supported"},
		"not offered":           {script{}, "2.0.0", " starttls-not-supported"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, c.script)
			w.expect(mail(hello, "a"), c.want)
			w.observed("no-policy-found" + c.observed)
		})
	}
}

func pin(usage int, cert *tls.Certificate) string {
	return fmt.Sprintf("%d 1 1 %x", usage, sha256.Sum256(cert.Leaf.RawSubjectPublicKeyInfo))
}

func (w *world) tlsaName(host string) string { return fmt.Sprintf("_%d._tcp.%s", w.cfg.Port, host) }

func (w *world) publishTLSA(host, record string) {
	w.dns.Secure(".", true)
	w.dns.Add(w.tlsaName(host) + " TLSA " + record)
}

func TestDANE(t *testing.T) {
	odd, good, public := issue(stranger, -day, "other.example"), issue(stranger, day, mx1), issue(trusted, day, mx1)
	alone, borrowed, behind := *good, *public, *public
	alone.Certificate = good.Certificate[:1]
	borrowed.Certificate = [][]byte{public.Certificate[0], stranger.Certificate[0]}
	behind.Certificate = [][]byte{public.Certificate[0], good.Certificate[0]}
	bare, limited := fmt.Sprintf("2 1 0 %x", stranger.Leaf.RawSubjectPublicKeyInfo), reissue(stranger, nil, func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"other.example"} })
	named := func(ca *tls.Certificate, common string, names ...string) *tls.Certificate {
		return reissue(issue(ca, day, names...), ca, func(c *x509.Certificate) { c.Subject.CommonName = common })
	}
	self := reissue(good, nil, func(*x509.Certificate) {})
	for name, c := range map[string]struct {
		cert                   *tls.Certificate
		record, want, observed string
	}{
		"key ignores name and date": {odd, pin(3, odd), "2.0.0 dane", "tlsa"},
		"SHA-512 of certificate":    {odd, fmt.Sprintf("3 0 2 %x", sha512.Sum512(odd.Leaf.Raw)), "2.0.0 dane", "tlsa"},
		"anchor":                    {good, pin(2, stranger), "2.0.0 dane", "tlsa"},
		"anchor, domain's name":     {issue(stranger, day, "example.net"), pin(2, stranger), "2.0.0 dane", "tlsa"},
		"anchor only in DNS":        {&alone, fmt.Sprintf("2 0 0 %x", stranger.Leaf.Raw), "2.0.0 dane", "tlsa"},
		"common name":               {named(stranger, mx1), pin(2, stranger), "2.0.0 dane", "tlsa"},
		"common name, wildcard":     {named(stranger, "*.Example.net"), pin(2, stranger), "2.0.0 dane", "tlsa"},
		"common name, wrong":        {named(stranger, "other.example"), pin(2, stranger), "4.7.5", "tlsa certificate-host-mismatch"},
		"common name beside others": {named(stranger, mx1, "other.example"), pin(2, stranger), "4.7.5", "tlsa certificate-host-mismatch"},
		"common name, constrained":  {named(limited, mx1), pin(2, limited), "4.7.5", "tlsa certificate-host-mismatch"},
		"bare key":                  {&alone, bare, "2.0.0 dane", "tlsa"},
		"bare key, other signer":    {public, bare, "4.7.5", "tlsa certificate-not-trusted"},
		"anchor is the leaf":        {self, pin(2, self), "2.0.0 dane", "tlsa"},
		"negative serial":           {negativeSerial(), pin(3, stranger), "2.0.0 dane", "tlsa"},
		"unusable":                  {odd, pin(1, good), "2.0.0 opportunistic", "tlsa"},
		"unusable, stripped":        {nil, "3 1 1 00", "4.7.5", "tlsa starttls-not-supported"},
		"stripped":                  {nil, pin(3, good), "4.7.5", "tlsa starttls-not-supported"},
		"attacker with public CA":   {public, pin(3, good), "4.7.5", "tlsa validation-failure"},
		"attacker appends the leaf": {&behind, pin(3, good), "4.7.5", "tlsa validation-failure"},
		"attacker appends anchor":   {&borrowed, pin(2, stranger), "4.7.5", "tlsa certificate-not-trusted"},
		"anchor, wrong name":        {issue(stranger, day, "other.example"), pin(2, stranger), "4.7.5", "tlsa certificate-host-mismatch"},
		"anchor, expired":           {issue(stranger, -day, mx1), pin(2, stranger), "4.7.5", "tlsa certificate-expired"},
	} {
		t.Run(name, func(t *testing.T) {
			var sc script
			if c.cert != nil {
				sc.tls = serving(c.cert)
			}
			w := newWorld(t, sc)
			w.publishTLSA(mx1, c.record)
			w.expect(mail(hello, "a"), c.want)
			w.observed(c.observed)
			if c.want[0] == '4' {
				w.noEnvelope()
			}
		})
	}
}

// noEnvelope checks that the first host saw no address and no password.
func (w *world) noEnvelope() {
	w.t.Helper()
	w.received(0)
	for _, command := range w.mx[0].commands {
		if strings.HasPrefix(command, "MAIL") || strings.HasPrefix(command, "AUTH") {
			w.t.Errorf("the server got %s", command)
		}
	}
}

// The steps share a client, so they also show that an idle connection does not bypass a demand.
func TestDANELookup(t *testing.T) {
	cert := issue(trusted, day, mx1)
	w, m := newWorld(t, script{tls: serving(cert)}), mail(hello, "a")
	w.dns.Fail(w.tlsaName(mx1), true)
	w.expect(m, "2.0.0 opportunistic") // no query in an unsigned zone
	w.publishTLSA(mx1, pin(3, stranger))
	w.expect(m, "4.7.5")
	w.dns.Fail(w.tlsaName(mx1), false)
	w.expect(m, "4.7.5")
	optional := mail(hello, "a")
	optional.TLSOptional = true
	w.expect(optional, "2.0.0 opportunistic")
	w.dns.Secure(w.tlsaName(mx1), false)
	w.expect(m, "2.0.0 opportunistic")

	w.dns.Secure(w.tlsaName(mx1), true)
	w.dns.Remove(mx1)
	w.dns.Add(mx1 + " CNAME real.example.com\nreal.example.com A 127.0.0.1")
	w.publishTLSA("real.example.com", pin(3, cert))
	w.expect(m, "2.0.0 dane") // the end of the alias comes first
	w.dns.Secure("example.com", false)
	w.expect(m, "4.7.5") // the host's own name still counts
}

const enforce = "version: STSv1\r\nmode: enforce\r\nmx: *.example.net\r\nmax_age: 604800\r\n"

// publishPolicy serves an MTA-STS policy for example.net and returns the count of requests.
func (w *world) publishPolicy(ca *tls.Certificate, handler http.HandlerFunc) *atomic.Int64 {
	requests := new(atomic.Int64)
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		handler(rw, r)
	}))
	s.TLS, s.Config.ErrorLog = serving(issue(ca, day, "mta-sts.example.net")), log.New(io.Discard, "", 0)
	s.StartTLS()
	w.t.Cleanup(s.Close)
	w.cfg.PolicyPort = s.Listener.Addr().(*net.TCPAddr).Port
	w.dns.Add("mta-sts.example.net A 127.0.0.1\n_mta-sts.example.net TXT \"v=STSv1; id=1\"")
	return requests
}

func file(text string) http.HandlerFunc {
	return func(rw http.ResponseWriter, r *http.Request) {
		if r.Host != "mta-sts.example.net" || r.URL.Path != "/.well-known/mta-sts.txt" {
			rw.WriteHeader(http.StatusNotFound)
		}
		io.WriteString(rw, text)
	}
}

func TestMTASTS(t *testing.T) {
	good, forged := serving(issue(trusted, day, mx1)), serving(issue(stranger, day, mx1))
	const unprotected = "2.0.0 opportunistic"
	redirect := func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "" {
			http.Redirect(rw, r, "?moved", http.StatusFound)
		}
		file(enforce)(rw, r)
	}
	for name, c := range map[string]struct {
		mx             *tls.Config
		ca             *tls.Certificate
		policy         http.HandlerFunc
		want, observed string
	}{
		"good":          {good, trusted, file(enforce), "2.0.0 mta-sts", "sts"},
		"forged":        {forged, trusted, file(enforce), "4.7.5", "sts certificate-not-trusted"},
		"wrong name":    {serving(issue(trusted, day, "example.net")), trusted, file(enforce), "4.7.5", "sts certificate-host-mismatch"},
		"stripped":      {nil, trusted, file(enforce), "4.7.5", "sts starttls-not-supported"},
		"unlisted":      {good, trusted, file(strings.Replace(enforce, "*.example", "*", 1)), "4.7.5", "sts validation-failure"},
		"testing":       {forged, trusted, file(strings.Replace(enforce, "enforce", "testing", 1)), unprotected, "sts certificate-not-trusted"},
		"none":          {forged, trusted, file(strings.Replace(enforce, "enforce", "none", 1)), unprotected, "no-policy-found"},
		"forged policy": {good, stranger, file(enforce), unprotected, "sts sts-webpki-invalid, no-policy-found"},
		"redirect":      {good, trusted, redirect, unprotected, "sts sts-policy-fetch-error, no-policy-found"},
		"huge":          {good, trusted, file(enforce + strings.Repeat("\n", maxPolicyBytes)), unprotected, "sts sts-policy-invalid, no-policy-found"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, script{tls: c.mx})
			requests := w.publishPolicy(c.ca, c.policy)
			w.expect(mail(hello, "a"), c.want)
			w.observed(c.observed)
			w.expect(mail(hello, "a"), c.want)
			if requests.Load() > 1 {
				t.Errorf("%d requests for the policy", requests.Load())
			}
			if c.want[0] == '4' {
				w.noEnvelope()
			}
		})
	}
}

func TestMTASTSDoesNotHealDANE(t *testing.T) {
	w := newWorld(t, script{tls: serving(issue(trusted, day, mx1))})
	w.publishPolicy(trusted, file(enforce))
	w.publishTLSA(mx1, pin(3, stranger))
	w.expect(mail(hello, "a"), "4.7.5")
}

func TestPolicyHostMustBePublic(t *testing.T) {
	w := newWorld(t)
	requests := w.publishPolicy(trusted, file(enforce))
	w.cfg.LoopbackOnly = false
	if _, err := w.client().lookUpPolicy(t.Context(), "example.net"); err == nil || requests.Load() > 0 {
		t.Errorf("%d requests, %v", requests.Load(), err)
	}
}

type sharedPolicies struct{ sync.Map }

func (s *sharedPolicies) Get(domain string) (Policy, bool) {
	v, _ := s.Load(domain)
	p, ok := v.(Policy)
	return p, ok
}

func (s *sharedPolicies) Put(_ context.Context, domain string, p Policy) error {
	s.Store(domain, p)
	return nil
}

func TestPolicyCache(t *testing.T) {
	shared, m := new(sharedPolicies), mail(hello, "a")
	node := func() *world {
		w := newWorld(t, script{tls: serving(issue(stranger, day, mx1))})
		w.cfg.Policies = shared
		return w
	}
	first := node()
	first.publishPolicy(trusted, file(enforce))
	first.expect(m, "4.7.5")

	node().expect(m, "4.7.5") // the attacker hides the TXT record
	blocked := node()
	blocked.dns.Add(`_mta-sts.example.net TXT "v=STSv1; id=2"`)
	blocked.expect(m, "4.7.5") // or announces a policy that cannot be fetched

	p, _ := shared.Get("example.net")
	p.Expires = time.Now().Add(time.Hour)
	shared.Store("example.net", p)
	early := node()
	early.publishPolicy(trusted, file(enforce))
	early.expect(m, "4.7.5")
	if p, _ := shared.Get("example.net"); time.Until(p.Expires) < day {
		t.Error("the policy was not refreshed before its expiry")
	}

	changed := node()
	changed.publishPolicy(trusted, file("version: STSv1\nmode: none\nmax_age: 86400"))
	changed.dns.Remove("_mta-sts.example.net")
	changed.dns.Add(`_mta-sts.example.net TXT "v=STSv1; id=3"`)
	changed.expect(m, "2.0.0 opportunistic")

	p.Expires = time.Now().Add(-time.Hour)
	shared.Store("example.net", p)
	node().expect(m, "2.0.0 opportunistic")
}

func TestRequireTLS(t *testing.T) {
	good := serving(issue(trusted, day, mx1))
	for name, c := range map[string]struct {
		script
		signed bool
		want   string
	}{
		"good":           {script{offers: "REQUIRETLS", tls: good}, true, "2.0.0 verified"},
		"not offered":    {script{tls: good}, true, "5.7.30"},
		"unconfirmed MX": {script{offers: "REQUIRETLS", tls: good}, false, "5.7.10"},
		"no TLS":         {script{offers: "REQUIRETLS"}, true, "5.7.10"},
		"forged":         {script{offers: "REQUIRETLS", tls: serving(issue(stranger, day, mx1))}, true, "5.7.10"},
	} {
		t.Run(name, func(t *testing.T) {
			w, m := newWorld(t, c.script), mail(hello, "a")
			m.RequireTLS, m.TLSOptional = true, true
			w.dns.Secure(".", c.signed)
			w.expect(m, c.want)
			if s := w.mx[0]; c.want[0] == '5' {
				w.noEnvelope()
			} else if !slices.Contains(s.seen(&s.commands), "MAIL FROM:<me@example.org> REQUIRETLS") {
				t.Error(s.seen(&s.commands))
			}
		})
	}
}

func TestRelay(t *testing.T) {
	good, forged := serving(issue(trusted, day)), serving(issue(stranger, day))
	const plain = "AUTH PLAIN AHUAcA=="
	for name, c := range map[string]struct {
		script
		tls, want, login string
	}{
		"starttls":        {script{offers: "AUTH LOGIN PLAIN", tls: good}, "starttls", "2.0.0 verified", plain},
		"implicit":        {script{offers: "AUTH PLAIN", tls: good, implicit: true}, "implicit", "2.0.0 verified", plain},
		"LOGIN":           {script{offers: "AUTH LOGIN", tls: good, replies: replies{"AUTH": "334 a", "dQ==": "334 b", "cA==": "235 ok"}}, "", "2.0.0 verified", "cA=="},
		"wrong password":  {script{offers: "AUTH PLAIN", tls: good, replies: replies{"AUTH": "535 5.7.8 no"}}, "", "4.7.8 pass down", plain},
		"stripped":        {script{offers: "AUTH PLAIN"}, "", "4.7.5 down", ""},
		"forged":          {script{offers: "AUTH PLAIN", tls: forged}, "", "4.7.5 down", ""},
		"forged implicit": {script{offers: "AUTH PLAIN", tls: forged, implicit: true}, "implicit", "4.7.5 down", ""},
	} {
		t.Run(name, func(t *testing.T) {
			w, m := newWorld(t, c.script), mail(hello, "a")
			m.TLSOptional = true // it does not apply to a relay
			w.cfg.Smarthost = Relay{Host: fmt.Sprint("127.0.0.1:", w.cfg.Port), TLS: c.tls, User: "u", Password: "p"}
			w.expect(m, c.want)
			if s := w.mx[0]; c.login == "" {
				w.noEnvelope()
			} else if !slices.Contains(s.seen(&s.commands), c.login) {
				t.Error(s.seen(&s.commands))
			}
			if w.observed(""); w.dns.Queries() > 0 {
				t.Error("the client used DNS")
			}
		})
	}
}

func TestRelayWithoutTLS(t *testing.T) {
	w, m := newWorld(t, script{tls: serving(stranger)}), mail(hello, "a")
	w.cfg.Smarthost = Relay{Host: fmt.Sprint(mx1, ":", w.cfg.Port), TLS: "none"}
	w.expect(m, "2.0.0")
	m.RequireTLS = true
	w.expect(m, "5.7.10")
	w.cfg.Smarthost = Relay{Host: "r:25", TLS: "none", User: "u"}
	if _, err := New(w.cfg); err == nil {
		t.Error("New accepts a login without TLS")
	}
}
