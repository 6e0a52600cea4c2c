package lab

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Certificate is a test certificate with its key, in memory and in PEM files.
type Certificate struct {
	tls.Certificate
	CertFile, KeyFile string
}

// NewAuthority creates a certificate authority with its files in dir.
func NewAuthority(dir string) (*Certificate, error) {
	return writeCertificate(newFiles(dir), nil, &x509.Certificate{
		Subject:  pkix.Name{CommonName: "altmail test authority"},
		IsCA:     true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
}

// Issue creates a server certificate for host names and IP addresses.
func (ca *Certificate) Issue(name string, more ...string) (*Certificate, error) {
	return writeCertificate(newFiles(filepath.Dir(ca.CertFile)), ca, newLeaf(name, more...))
}

// WriteSelfSigned returns the files of a self-signed certificate for loopback and further names in
// dir, which it creates at the first call.
func WriteSelfSigned(dir string, names ...string) (cert, key string, err error) {
	c := &Certificate{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem")}
	if _, err = os.Stat(c.KeyFile); err != nil {
		_, err = writeCertificate(c, nil, newLeaf("localhost", append(names, "127.0.0.1")...))
	}
	return c.CertFile, c.KeyFile, err
}

// newFiles returns an empty certificate with unused file names in dir.
func newFiles(dir string) *Certificate {
	base := filepath.Join(dir, rand.Text())
	return &Certificate{CertFile: base + ".pem", KeyFile: base + ".key"}
}

func newLeaf(name string, more ...string) *x509.Certificate {
	leaf := &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, n := range append([]string{name}, more...) {
		if ip := net.ParseIP(n); ip != nil {
			leaf.IPAddresses = append(leaf.IPAddresses, ip)
		} else {
			leaf.DNSNames = append(leaf.DNSNames, n)
		}
	}
	return leaf
}

// writeCertificate completes c and writes its files. Without an issuer it is self-signed.
func writeCertificate(c, issuer *Certificate, template *x509.Certificate) (*Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(30*24*time.Hour)
	template.BasicConstraintsValid = true
	if issuer == nil {
		issuer = &Certificate{Certificate: tls.Certificate{Leaf: template, PrivateKey: key}}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(
		os.WriteFile(c.CertFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644),
		os.WriteFile(c.KeyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), 0o600),
	); err != nil {
		return nil, err
	}
	c.Certificate, err = tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
	return c, err
}
