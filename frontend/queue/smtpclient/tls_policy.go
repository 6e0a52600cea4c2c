package smtpclient

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/frontend/dns"
)

// demand is the security that a connection must have. The zero demand is opportunistic TLS.
type demand struct {
	encrypt bool   // no clear text
	clear   bool   // no STARTTLS
	level   string // "dane", "mta-sts" or "verified": the certificate must pass verify
	webPKI  bool   // verify uses the trusted authorities
	final   bool   // REQUIRETLS: a host that cannot meet the demand will not get the message later

	tlsa       []dns.TLSA
	serverName string   // the TLSA base domain
	names      []string // names that a certificate under a DANE trust anchor may have

	id     string // equal for demands that accept the same connections
	report TLSSession
}

// target is one address of a host, or a relay.
type target struct {
	host   string
	addr   netip.Addr // zero for a relay
	relay  *relay
	demand *demand
	retry  bool // an earlier attempt has failed
}

func (t target) poolKey() poolKey { return poolKey{t.host, t.addr, t.relay, t.demand.id} }

// insecureSetback returns the setback for a host that does not meet its demand.
func (t target) insecureSetback(resultType, why string) *setback {
	code, rule := "4.7.5", "TLS"
	switch {
	case t.demand.level == "dane":
		rule = "DANE"
	case t.demand.level == "mta-sts":
		rule = "MTA-STS"
	case t.demand.final:
		code = "5.7.10"
		rule = "REQUIRETLS"
	}
	r := localResult(code, "%s failed for %s: %s", rule, t.host, why)
	r.Remote = t.host
	return &setback{Result: r, answered: t.relay == nil, tls: resultType}
}

// demandFor decides the security for an MX host: DANE, else MTA-STS, else opportunistic TLS
// (RFC 8461 section 2). signed says whether DNSSEC validated the host's addresses.
func (a *attempt) demandFor(ctx context.Context, host string, signed bool) (*demand, *setback) {
	d := &demand{}
	if a.message.TLSOptional && !a.message.RequireTLS { // not reported, or TLS reports would cause new ones
		return d, nil
	}
	d.report = TLSSession{Domain: a.destination.Domain, PolicyType: "no-policy-found", MXHost: host}
	if a.destination.secure && !isAddress(host) {
		if fail := a.applyDANE(ctx, d, host, signed); fail != nil {
			return nil, fail
		}
		if d.level == "dane" {
			return d, nil
		}
	}
	if fail := a.applySTS(ctx, d, host); fail != nil {
		return nil, fail
	}
	if a.message.RequireTLS && d.level == "" {
		if fail := a.applyRequireTLS(d, host); fail != nil {
			return nil, fail
		}
	}
	if d.encrypt {
		d.id = cmp.Or(d.level, "encrypt")
	}
	return d, nil
}

// applyDANE adds a host's TLSA records to a demand. If some are usable, the level becomes "dane".
func (a *attempt) applyDANE(ctx context.Context, d *demand, host string, signed bool) *setback {
	c := a.client
	domain := a.destination.Domain
	records, base, err := c.lookupTLSA(ctx, host, signed)
	if err != nil { // an attacker can cause this error, so it must not disable DANE
		d.report.PolicyType = "tlsa"
		return a.refuseHost(ctx, d, "dnssec-invalid", localResult("4.7.5", "DANE failed for %s: %v", host, err))
	}
	for _, r := range records {
		d.encrypt = true // even if no record is usable (RFC 7672 section 2.2)
		d.report.PolicyType = "tlsa"
		text := fmt.Sprintf("%d %d %d %X", r.Usage, r.Selector, r.Matching, r.Data)
		d.report.PolicyStrings = append(d.report.PolicyStrings, text)
		if isUsableTLSA(r) {
			d.tlsa = append(d.tlsa, r)
		}
	}
	slices.Sort(d.report.PolicyStrings)
	if len(d.tlsa) == 0 {
		return nil
	}

	d.level = "dane"
	d.serverName = base
	d.names = []string{base, host, domain}
	d.id = base + " " + strings.Join(d.report.PolicyStrings, " ")
	if slices.ContainsFunc(d.tlsa, func(r dns.TLSA) bool { return r.Usage == trustAnchor }) {
		d.id += " " + domain
		// The MX lookup has validated the chain of aliases (RFC 7672 section 3.2.2).
		// Without an answer, the other names can still match.
		if alias, _, err := c.cfg.Resolver.Alias(ctx, domain); err == nil && alias != "" {
			d.names = append(d.names, alias)
		}
	}
	return nil
}

// applySTS adds the domain's MTA-STS policy to a demand.
func (a *attempt) applySTS(ctx context.Context, d *demand, host string) *setback {
	domain := a.destination.Domain
	if !a.askedPolicy {
		a.policy, a.policyErr = a.client.lookUpPolicy(ctx, domain)
		a.askedPolicy = true
	}
	mode := a.policy.Mode
	if mode != "enforce" && mode != "testing" {
		return nil
	}
	listed := a.policy.matches(host)
	d.report.PolicyType = "sts"
	d.report.PolicyStrings = a.policy.lines()
	d.webPKI = listed
	switch {
	case mode == "enforce" && !listed:
		r := localResult("4.7.5", "the MTA-STS policy of %s does not list %s", domain, host)
		return a.refuseHost(ctx, d, "validation-failure", r)
	case mode == "enforce":
		d.encrypt = true
		d.level = "mta-sts"
	case !listed:
		d.report.Failure = "validation-failure"
		a.client.recordTLSSession(d.report)
		d.report = TLSSession{}
	}
	return nil
}

// applyRequireTLS makes a demand ask for a verified certificate. The host's name must be
// authenticated too (RFC 8689 section 4.2.1).
func (a *attempt) applyRequireTLS(d *demand, host string) *setback {
	domain := a.destination.Domain
	if !a.destination.secure && !d.webPKI && host != domain {
		r := localResult("5.7.10", "REQUIRETLS failed: neither DNSSEC nor MTA-STS confirms that %s serves %s",
			host, domain)
		if a.policyErr != nil {
			r = r.asDeferred()
		}
		return &setback{Result: r, answered: true}
	}
	d.encrypt = true
	d.webPKI = true
	d.final = true
	d.level = "verified"
	return nil
}

// refuseHost records for TLS reports that a policy rules out a host, and returns the setback.
func (a *attempt) refuseHost(ctx context.Context, d *demand, resultType string, r Result) *setback {
	d.report.Failure = resultType
	if ctx.Err() == nil {
		a.client.recordTLSSession(d.report)
	}
	return &setback{Result: r, answered: true}
}

// lookupTLSA returns a host's validated TLSA records and their base domain (RFC 7672 section
// 2.2.2). It does not ask in unsigned zones, whose servers often fail on this record type.
func (c *Client) lookupTLSA(ctx context.Context, host string, signed bool) ([]dns.TLSA, string, error) {
	alias, aliasSigned, err := c.cfg.Resolver.Alias(ctx, host)
	if err != nil {
		return nil, "", err
	}
	var bases []string
	if signed && alias != "" {
		bases = append(bases, alias)
	}
	if signed || (alias != "" && aliasSigned) {
		bases = append(bases, host)
	}
	for _, base := range bases {
		records, secure, err := c.cfg.Resolver.TLSA(ctx, "_"+strconv.Itoa(c.cfg.Port)+"._tcp."+base)
		if err != nil && !errors.Is(err, dns.ErrNoDomain) {
			return nil, "", err
		}
		if secure && len(records) > 0 {
			return records, base, nil
		}
	}
	return nil, "", nil
}

// The TLSA usages that SMTP supports (RFC 7672 section 3.1).
const (
	trustAnchor = 2
	endEntity   = 3
)

// The selectors and matching types of TLSA records (RFC 6698 section 2.1).
const (
	selectCertificate = 0
	selectKey         = 1

	matchFull   = 0
	matchSHA256 = 1
	matchSHA512 = 2
)

func isUsableTLSA(r dns.TLSA) bool {
	if r.Usage != trustAnchor && r.Usage != endEntity {
		return false
	}
	if r.Selector != selectCertificate && r.Selector != selectKey {
		return false
	}
	switch r.Matching {
	case matchFull:
		return len(r.Data) > 0
	case matchSHA256:
		return len(r.Data) == sha256.Size
	case matchSHA512:
		return len(r.Data) == sha512.Size
	}
	return false
}

func matchesTLSA(r dns.TLSA, cert *x509.Certificate) bool {
	data := cert.Raw
	if r.Selector == selectKey {
		data = cert.RawSubjectPublicKeyInfo
	}
	switch r.Matching {
	case matchSHA256:
		return sha256.Sum256(data) == [sha256.Size]byte(r.Data)
	case matchSHA512:
		return sha512.Sum512(data) == [sha512.Size]byte(r.Data)
	}
	return bytes.Equal(data, r.Data)
}

// verifyCertificates checks the server's certificates, of which a completed handshake has at least
// one. With an error it returns the result type for TLS reports.
func (d *demand) verifyCertificates(chain []*x509.Certificate, host string, roots *x509.CertPool) (string, error) {
	if d.level == "dane" {
		return d.verifyByTLSA(chain)
	}
	if !d.webPKI {
		return "", nil
	}
	if _, err := verifyChain(chain, roots); err != nil {
		return classifyChainError(err), err
	}
	return verifyNames(chain[0], []string{host})
}

// verifyByTLSA is verifyCertificates for DANE.
func (d *demand) verifyByTLSA(chain []*x509.Certificate) (string, error) {
	leaf := chain[0]
	var anchors []*x509.Certificate
	for _, r := range d.tlsa {
		if r.Usage != endEntity {
			anchors = append(anchors, findAnchors(r, chain)...)
		} else if matchesTLSA(r, leaf) {
			return "", nil // names and dates do not matter
		}
	}
	if len(anchors) == 0 {
		return "validation-failure", errors.New("the certificate matches no TLSA record")
	}
	paths, err := verifyChain(chain, certPool(anchors))
	if err != nil {
		return classifyChainError(err), err
	}
	// RFC 7672 section 3.2.3. Verify has not compared the common name with name constraints.
	if len(leaf.DNSNames) == 0 && !slices.ContainsFunc(paths[0], hasNameConstraints) {
		leaf = &x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}}
	}
	return verifyNames(leaf, d.names)
}

// verifyChain returns the valid paths from the server's certificate to the roots.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool) ([][]*x509.Certificate, error) {
	return chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: certPool(chain[1:])})
}

// classifyChainError returns the result type for an error of verifyChain.
func classifyChainError(err error) string {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return "certificate-expired"
	}
	return "certificate-not-trusted"
}

// verifyNames returns a result type and an error unless a certificate is valid for one of the names.
func verifyNames(leaf *x509.Certificate, names []string) (string, error) {
	if !slices.ContainsFunc(names, func(name string) bool { return leaf.VerifyHostname(name) == nil }) {
		return "certificate-host-mismatch", fmt.Errorf("the certificate is not valid for %s", names[0])
	}
	return "", nil
}

func hasNameConstraints(cert *x509.Certificate) bool {
	return len(cert.PermittedDNSDomains)+len(cert.ExcludedDNSDomains) > 0
}

// findAnchors returns the trust anchors that a DANE-TA record gives to a chain. The server may
// omit a certificate or a key that DNS holds in full (RFC 7671 sections 5.2.2 and 5.2.3).
func findAnchors(r dns.TLSA, chain []*x509.Certificate) (anchors []*x509.Certificate) {
	for _, cert := range chain {
		if !matchesTLSA(r, cert) {
			continue
		}
		if !cert.BasicConstraintsValid && cert.KeyUsage&x509.KeyUsageCertSign != 0 { // as in OpenSSL
			cert = new(*cert)
			cert.BasicConstraintsValid = true
			cert.IsCA = true
			cert.MaxPathLen = -1
		}
		anchors = append(anchors, cert)
	}
	if r.Matching != matchFull || len(anchors) > 0 {
		return anchors
	}
	if r.Selector == selectCertificate {
		if cert, err := x509.ParseCertificate(r.Data); err == nil {
			anchors = append(anchors, cert)
		}
		return anchors
	}
	key, err := x509.ParsePKIXPublicKey(r.Data)
	if err != nil {
		return nil
	}
	var algorithm x509.PublicKeyAlgorithm
	switch key.(type) {
	case *rsa.PublicKey:
		algorithm = x509.RSA
	case *ecdsa.PublicKey:
		algorithm = x509.ECDSA
	case ed25519.PublicKey:
		algorithm = x509.Ed25519
	}
	// A bare key has no name and no dates. It may be the issuer of any certificate that it signed.
	for _, cert := range chain[:min(len(chain), maxChain)] {
		anchors = append(anchors, &x509.Certificate{
			Raw:                     slices.Concat(cert.RawIssuer, r.Data),
			RawSubject:              cert.RawIssuer,
			RawSubjectPublicKeyInfo: r.Data,
			PublicKey:               key,
			PublicKeyAlgorithm:      algorithm,
			NotAfter:                cert.NotAfter,
		})
	}
	return anchors
}

const maxChain = 10

func certPool(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range certs {
		pool.AddCert(cert)
	}
	return pool
}
