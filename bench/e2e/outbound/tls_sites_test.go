//go:build e2e

package outbound

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// security describes the TLS of a host. By default, it has a certificate for its name from an
// authority that nobody trusts, and sends both.
type security struct {
	leaf, authority func(*x509.Certificate)
	config          func(*tls.Config)
	rsaBits         int // of both keys; default: ECDSA
	selfSigned      bool
	omitAuthority   bool
	// tlsa lists usage, selector and matching type of each record. "wrong" may follow.
	tlsa []string

	// With request, OpenSSL serves. It has the arguments of "openssl req" for the certificate.
	request, ciphers string
}

// prepare returns the server side of TLS and the data of the TLSA records.
func (c *security) prepare(t *testing.T, name, domain string) (func(net.Conn) net.Conn, []string) {
	if c.request != "" {
		return c.prepareOpenSSL(t, name), nil
	}
	type issued struct {
		template  *x509.Certificate
		key       crypto.Signer
		der, spki []byte
	}
	create := func(template *x509.Certificate, change func(*x509.Certificate), issuer *issued) *issued {
		cert := &issued{template: template}
		var err error
		if c.rsaBits > 0 {
			cert.key, err = rsa.GenerateKey(rand.Reader, c.rsaBits)
		} else {
			cert.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		}
		testkit.NoError(t, err)
		template.NotBefore, template.NotAfter = time.Now().Add(-48*time.Hour), time.Now().Add(48*time.Hour)
		if change != nil {
			change(template)
		}
		issuer = cmp.Or(issuer, cert)
		cert.der, err = x509.CreateCertificate(rand.Reader, template, issuer.template, cert.key.Public(), issuer.key)
		testkit.NoError(t, err)
		cert.spki, err = x509.MarshalPKIXPublicKey(cert.key.Public())
		testkit.NoError(t, err)
		return cert
	}
	var authority *issued
	if !c.selfSigned {
		authority = create(&x509.Certificate{Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true}, c.authority, nil)
	}
	leaf := create(&x509.Certificate{Subject: pkix.Name{CommonName: name, Organization: []string{domain}}, DNSNames: []string{name}}, c.leaf, authority)
	chain := [][]byte{leaf.der}
	if authority != nil && !c.omitAuthority {
		chain = append(chain, authority.der)
	}
	var records []string
	for _, r := range c.tlsa {
		cert := leaf
		if r[0] == '0' || r[0] == '2' {
			cert = cmp.Or(authority, leaf)
		}
		data := map[byte][]byte{'0': cert.der, '1': cert.spki}[r[2]]
		if strings.HasSuffix(r, "wrong") {
			data = nil
		}
		short, long := sha256.Sum256(data), sha512.Sum512(data)
		records = append(records, fmt.Sprintf("%s %x", r[:5], map[byte][]byte{'0': data, '1': short[:], '2': long[:]}[r[4]]))
	}
	// With a Leaf, the server does not parse its certificate.
	cfg := &tls.Config{Certificates: []tls.Certificate{{Certificate: chain, PrivateKey: leaf.key, Leaf: leaf.template}}}
	if c.config != nil {
		c.config(cfg)
	}
	return func(conn net.Conn) net.Conn { return tls.Server(conn, cfg) }, records
}

func (c *security) prepareOpenSSL(t *testing.T, name string) func(net.Conn) net.Conn {
	file := writeFile(t, "")
	runCommand(t, "sh", "-ec", `exec >"$0"; openssl req -x509 -nodes -keyout - -subj "/CN=$1" `+c.request, file, name)
	return func(conn net.Conn) net.Conn {
		clear, err := runTLSServer(t, conn.(*net.TCPConn), file, cmp.Or(c.ciphers, "ALL:!aNULL"))
		if err != nil {
			t.Error(err)
			return conn
		}
		return clear
	}
}

// runTLSServer hands a connection to OpenSSL and returns the side with the clear text.
func runTLSServer(t *testing.T, conn *net.TCPConn, args ...string) (net.Conn, error) {
	client, err := conn.File()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	near, far := os.NewFile(uintptr(pair[0]), "near"), os.NewFile(uintptr(pair[1]), "far")
	defer near.Close()
	defer far.Close()
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", append([]string{"-IS", "testdata/tls_server.py"}, args...)...)
	cmd.Stderr = os.Stderr
	cmd.ExtraFiles = []*os.File{client, far}
	if err := errors.Join(cmd.Start(), conn.Close()); err != nil {
		return nil, err
	}
	go cmd.Wait() // it fails with the handshake, which the sender reports
	return net.FileConn(near)
}

// demandTLS is the script of a host that takes no mail in clear text.
func demandTLS(s *Session, verb, _ string) string {
	if verb == "MAIL" && !s.TLS {
		return "530 5.7.0 Must issue a STARTTLS command first"
	}
	return ""
}

func expire(c *x509.Certificate)          { c.NotAfter = time.Now().Add(-24 * time.Hour) }
func omitNames(c *x509.Certificate)       { c.DNSNames = nil }
func misname(c *x509.Certificate)         { c.DNSNames = []string{"other.example"} }
func signBySHA1(c *x509.Certificate)      { c.SignatureAlgorithm = x509.SHA1WithRSA }
func offerTLS10(c *tls.Config)            { c.MinVersion, c.MaxVersion = tls.VersionTLS10, tls.VersionTLS10 }
func domainOf(c *x509.Certificate) string { return c.Subject.Organization[0] }

func repeatExtension(c *x509.Certificate) {
	e := pkix.Extension{Id: asn1.ObjectIdentifier{2, 16, 840, 1, 113730, 1, 13}, Value: []byte("\x16\x01x")}
	c.ExtraExtensions = []pkix.Extension{e, e}
}

func offerSuite(id uint16) func(*tls.Config) {
	return func(c *tls.Config) { c.MaxVersion, c.CipherSuites = tls.VersionTLS12, []uint16{id} }
}

func tlsSites() (sites []*site) {
	const curve = "-newkey ec -pkeyopt ec_paramgen_curve:"
	for _, c := range []struct {
		name     string
		tls      security
		unusable string // why altmail can only use clear text
	}{
		{"unknown authority", security{}, ""},
		{"self-signed", security{selfSigned: true}, ""},
		{"expired", security{leaf: expire}, ""},
		{"no SAN", security{leaf: omitNames}, ""},
		{"wrong name", security{leaf: misname}, ""},
		{"SHA-1", security{rsaBits: 1024, leaf: signBySHA1}, ""},
		{"RSA 1024", security{rsaBits: 1024}, ""},
		{"negative serial number", security{request: curve + "P-256 -set_serial -5"}, ""},
		{"MD5", security{request: "-newkey rsa:1024 -md5"}, "the server finds no signature algorithm for its certificate in the hello of crypto/tls"},
		{"TLS 1.0", security{config: offerTLS10}, ""},
		{"RSA key exchange", security{rsaBits: 1024, config: offerSuite(tls.TLS_RSA_WITH_AES_128_CBC_SHA)}, ""},
		{"P-521 only", security{config: func(c *tls.Config) { c.CurvePreferences = []tls.CurveID{tls.CurveP521} }}, ""},
		{"request for a client certificate", security{config: func(c *tls.Config) { c.ClientAuth = tls.RequestClientCert }}, ""},
		{"duplicate extensions", security{leaf: repeatExtension}, "crypto/x509 cannot parse the certificate"},
		{"RSA 512", security{request: "-newkey rsa:512"}, "crypto/rsa refuses the key, and its switch would also apply to DKIM and verified TLS"},
		{"anonymous ciphers only", security{request: curve + "P-256", ciphers: "aNULL"}, "crypto/tls has no anonymous ciphers"},
	} {
		demanding := &site{name: c.name + ", TLS demanded", hosts: hosts(host{tls: &c.tls, script: demandTLS}), differs: c.unusable}
		if sites = append(sites, demanding); c.unusable != "" {
			sites = append(sites, &site{name: c.name, hosts: hosts(host{tls: &c.tls})})
		}
	}
	secured := func(h host) []host { h.tls = &security{}; return hosts(h) }
	inTLS := func(s *Session, _ string) bool { return s.TLS }
	for _, verb := range []string{"EHLO", "MAIL", "DATA", "."} {
		sites = append(sites, &site{name: "TLS breaks at " + verb, hosts: secured(saysIf(verb, Drop, inTLS))})
	}
	refuse := func(c *tls.Config) { c.Certificates = nil }
	return append(sites, []*site{
		{name: "454 to STARTTLS", hosts: secured(says("STARTTLS", "454 4.7.0 TLS not available"))},
		{name: "502 to STARTTLS", hosts: secured(says("STARTTLS", "502 not implemented"))},
		{name: "first host: 421 to STARTTLS", hosts: append(secured(says("STARTTLS", "421 bye")), working)},
		{name: "closes at STARTTLS", hosts: append(secured(says("STARTTLS", Drop)), working)},
		{name: "handshake fails", hosts: hosts(host{tls: &security{config: refuse}})},
		{name: "client certificate required", hosts: hosts(host{tls: &security{config: func(c *tls.Config) { c.ClientAuth = tls.RequireAnyClientCert }}})},
		{name: "second EHLO is refused", hosts: secured(saysIf("EHLO", "503 duplicate", inTLS))},
		{name: "STARTTLS is offered again", hosts: secured(says("EHLO", "250-mx\r\n250 starttls"))},
	}...)
}

func daneSites() (sites []*site) {
	tlsa := func(records ...string) []string { return records }
	ee, ta := tlsa("3 1 1"), tlsa("2 0 1")
	const unusable = "crypto/x509 cannot parse the certificate, and DANE forbids clear text"
	for _, c := range []struct {
		site
		tls security
	}{
		{site{name: "3 1 1"}, security{tlsa: ee}},
		{site{name: "3 0 2"}, security{tlsa: tlsa("3 0 2")}},
		{site{name: "3 1 0"}, security{tlsa: tlsa("3 1 0")}},
		{site{name: "EE, expired"}, security{tlsa: ee, leaf: expire, selfSigned: true}},
		{site{name: "EE, wrong name"}, security{tlsa: ee, leaf: misname}},
		{site{name: "EE, one of two matches"}, security{tlsa: tlsa("3 1 1 wrong", "3 1 1")}},
		{site{name: "EE, no match", undeliverable: true}, security{tlsa: tlsa("3 1 1 wrong")}},
		{site{name: "EE, RSA key exchange"}, security{tlsa: ee, rsaBits: 2048, selfSigned: true, config: offerSuite(tls.TLS_RSA_WITH_AES_128_GCM_SHA256)}},
		{site{name: "EE, CBC with SHA-256"}, security{tlsa: ee, config: offerSuite(tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256)}},
		{site{name: "EE, TLS 1.0", undeliverable: true}, security{tlsa: ee, config: offerTLS10}},
		{site{name: "EE, duplicate extensions", differs: unusable}, security{tlsa: ee, leaf: repeatExtension}},
		{site{name: "EE, MX is an alias", zone: "$D MX 1 a.$D\na.$D CNAME mx1.$D"}, security{tlsa: ee}},
		{site{name: "2 0 1"}, security{tlsa: ta}},
		{site{name: "2 1 2"}, security{tlsa: tlsa("2 1 2")}},
		{site{name: "2 0 0, not sent"}, security{tlsa: tlsa("2 0 0"), omitAuthority: true}},
		{site{name: "2 1 0, not sent"}, security{tlsa: tlsa("2 1 0"), omitAuthority: true}},
		{site{name: "2 0 1, not sent", undeliverable: true}, security{tlsa: ta, omitAuthority: true}},
		{site{name: "TA, no SAN"}, security{tlsa: ta, leaf: omitNames}},
		{site{name: "TA, wildcard"}, security{tlsa: ta, leaf: func(c *x509.Certificate) { c.DNSNames = []string{"*." + domainOf(c)} }}},
		{site{name: "TA, name of the domain"}, security{tlsa: ta, leaf: func(c *x509.Certificate) { c.DNSNames = []string{domainOf(c)} }}},
		{site{name: "TA, domain is an alias", zone: "$D CNAME b.$D\nb.$D MX 1 mx1.$D"},
			security{tlsa: ta, leaf: func(c *x509.Certificate) { c.DNSNames = []string{"b." + domainOf(c)} }}},
		{site{name: "TA, wrong name", undeliverable: true}, security{tlsa: ta, leaf: misname}},
		{site{name: "TA, expired", undeliverable: true}, security{tlsa: ta, leaf: expire}},
		{site{name: "TA, expired anchor", undeliverable: true}, security{tlsa: tlsa("2 1 1"), authority: expire}},
		{site{name: "TA, anchor without constraints"}, security{tlsa: ta, authority: func(c *x509.Certificate) {
			c.IsCA, c.BasicConstraintsValid, c.KeyUsage = false, false, x509.KeyUsageCertSign
		}}},
		{site{name: "TA, client certificate", undeliverable: true}, security{tlsa: ta, leaf: func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }}},
		{site{name: "TA, SHA-1", undeliverable: true}, security{tlsa: ta, rsaBits: 1024, leaf: signBySHA1}},
		{site{name: "TA is the server's certificate", undeliverable: true}, security{tlsa: ta, selfSigned: true}},
		{site{name: "TA matches, EE does not"}, security{tlsa: tlsa("3 1 1 wrong", "2 0 1")}},
		{site{name: "unusable usage"}, security{tlsa: tlsa("1 1 1 wrong")}},
		{site{name: "unusable usage, TLS 1.0"}, security{tlsa: tlsa("0 0 1"), config: offerTLS10}},
		{site{name: "short digest", zone: "$D MX 1 mx1.$D\n_25._tcp.mx1.$D TLSA 3 1 1 abcd"}, security{}},
		{site{name: "no TLSA"}, security{}},
		{site{name: "SERVFAIL for TLSA", faults: map[string]string{"TLSA _25._tcp.mx1.$D": "SERVFAIL"}, undeliverable: true}, security{}},
		{site{name: "second host matches", hosts: hosts(host{tls: &security{tlsa: tlsa("3 1 1 wrong")}})}, security{tlsa: ee}},
	} {
		c.name, c.signed, c.hosts = "DANE: "+c.name, true, append(c.hosts, host{tls: &c.tls})
		sites = append(sites, &c.site)
	}
	return append(sites, &site{name: "DANE: unsigned record", hosts: hosts(host{tls: &security{tlsa: tlsa("3 1 1 wrong")}})})
}
