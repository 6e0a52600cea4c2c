package testkit

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"time"
)

// NewCertificate returns a self-signed certificate for the names, which is valid for a day.
func NewCertificate(names ...string) tls.Certificate {
	return IssueCertificate(&x509.Certificate{
		Subject:   pkix.Name{CommonName: "test"},
		DNSNames:  names,
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().Add(24 * time.Hour),
	}, nil)
}

// NewTLSConfig returns a configuration that serves a certificate of NewCertificate.
func NewTLSConfig(names ...string) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{NewCertificate(names...)}}
}

// IssueCertificate is SignCertificate for a new P-256 key.
func IssueCertificate(template *x509.Certificate, parent *tls.Certificate) tls.Certificate {
	key := Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	return SignCertificate(template, parent, key)
}

// SignCertificate returns a certificate for a key, followed by the parent's chain. Without a parent it
// is self-signed. It panics if the template is not valid.
func SignCertificate(template *x509.Certificate, parent *tls.Certificate, key crypto.Signer) tls.Certificate {
	if parent == nil {
		parent = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der := Must(x509.CreateCertificate(rand.Reader, template, parent.Leaf, key.Public(), parent.PrivateKey))
	leaf := Must(x509.ParseCertificate(der))
	return tls.Certificate{Certificate: append([][]byte{der}, parent.Certificate...), PrivateKey: key, Leaf: leaf}
}
