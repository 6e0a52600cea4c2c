// Package certtest makes certificates for tests. Its functions panic if a template is not valid.
package certtest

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

// New returns a self-signed certificate for the names, which is valid for a day.
func New(names ...string) tls.Certificate {
	return Issue(&x509.Certificate{
		Subject:   pkix.Name{CommonName: "test"},
		DNSNames:  names,
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().Add(24 * time.Hour),
	}, nil)
}

// NewServerConfig returns a configuration that serves a certificate of New.
func NewServerConfig(names ...string) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{New(names...)}}
}

// Issue is Sign for a new P-256 key.
func Issue(template *x509.Certificate, parent *tls.Certificate) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	return Sign(template, parent, key)
}

// Sign returns a certificate for a key, followed by the parent's chain. Without a parent it is
// self-signed.
func Sign(template *x509.Certificate, parent *tls.Certificate, key crypto.Signer) tls.Certificate {
	if parent == nil {
		parent = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.Leaf, key.Public(), parent.PrivateKey)
	if err != nil {
		panic(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		panic(err)
	}
	return tls.Certificate{Certificate: append([][]byte{der}, parent.Certificate...), PrivateKey: key, Leaf: leaf}
}
