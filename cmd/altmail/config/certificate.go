package config

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/mailstore/address"
)

// ListMissingNames returns the names that this node must serve from tls.cert_file and that leaf
// lacks. Without provider.domain, clients may use any name in the domain of hostname.
func (c *Config) ListMissingNames(leaf *x509.Certificate) []string {
	if p := c.Provider; p.Domain != "" && c.ACME.Directory == "" {
		names := append([]string{p.Host()}, p.ExtraHosts...)
		if len(c.Web.Listen) > 0 {
			names = append(names, "mta-sts."+p.Domain, "autoconfig."+p.Domain)
		}
		return slices.DeleteFunc(names, func(name string) bool { return leaf.VerifyHostname(name) == nil })
	}
	host := strings.ToLower(c.Host())
	domain, err := publicsuffix.EffectiveTLDPlusOne(host)
	if err != nil || !address.IsHostName(host) {
		return nil // the host has no public name
	}
	if leaf.VerifyHostname(c.Provider.Host()) == nil {
		return nil
	}
	for _, name := range leaf.DNSNames {
		if strings.HasSuffix("."+strings.ToLower(name), "."+domain) {
			return nil
		}
	}
	return []string{host}
}

// ListCertificateFlaws returns why clients refuse the certificate of tls.cert_file, or soon
// will, and what to do. It does not report one that has expired.
func (c *Config) ListCertificateFlaws(leaf *x509.Certificate, now time.Time) (out []condition.Condition) {
	if missing := c.ListMissingNames(leaf); len(missing) > 0 {
		out = append(out, certificateUnfit.New("names",
			"tls.cert_file is not valid for %s; get a certificate that is", strings.Join(missing, ", ")))
	}
	if leaf.Subject.CommonName == "" {
		out = append(out, certificateUnfit.New("common name",
			"tls.cert_file has no common name, so fetchmail, offlineimap and alpine refuse it; "+
				"get a certificate with one"))
	}
	if c.Provider.Domain != "" && !c.Outbound.LoopbackOnly && isSelfSigned(leaf) {
		out = append(out, certificateUnfit.New("self-signed",
			"tls.cert_file is self-signed, so mail clients refuse it; get a certificate from an authority"))
	}
	notice := 14 * 24 * time.Hour
	if leaf.NotAfter.Sub(leaf.NotBefore) < 21*24*time.Hour { // renewed every few days
		notice = 60 * time.Hour
	}
	if now.Before(leaf.NotBefore) {
		out = append(out, certificateUnfit.New("not valid yet",
			"tls.cert_file is not valid before %s; check the clock", leaf.NotBefore.Format(time.DateOnly)))
	} else if left := leaf.NotAfter.Sub(now); left >= 0 && left < notice {
		out = append(out, certificateExpiring.New("",
			"tls.cert_file expires on %s; renew it", leaf.NotAfter.Format(time.DateOnly)))
	}
	return out
}

// CheckReplacement returns an error if clients that accept the certificate old would refuse next.
func (c *Config) CheckReplacement(old, next *x509.Certificate, now time.Time) error {
	isValid := func(leaf *x509.Certificate) bool { return !now.Before(leaf.NotBefore) && !now.After(leaf.NotAfter) }
	lacked := c.ListMissingNames(old)
	lost := slices.DeleteFunc(c.ListMissingNames(next), func(name string) bool { return slices.Contains(lacked, name) })
	switch {
	case !isValid(old):
		return nil
	case !isValid(next):
		return fmt.Errorf("the new one is valid only from %s to %s",
			next.NotBefore.Format(time.DateOnly), next.NotAfter.Format(time.DateOnly))
	case len(lost) > 0:
		return fmt.Errorf("the new one is not valid for %s", strings.Join(lost, ", "))
	case isSelfSigned(next) && !isSelfSigned(old) && len(lacked) == 0:
		return errors.New("the new one is self-signed")
	}
	return nil
}

// isSelfSigned reports whether a certificate is its own issuer, and signed by its own key (RFC 5280
// section 3.2).
func isSelfSigned(leaf *x509.Certificate) bool {
	if !bytes.Equal(leaf.RawIssuer, leaf.RawSubject) {
		return false
	}
	return leaf.CheckSignature(leaf.SignatureAlgorithm, leaf.RawTBSCertificate, leaf.Signature) == nil
}
