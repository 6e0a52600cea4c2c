package pki

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"time"
)

// ErrGuestKey means that a guest's private key is invalid. It never quotes key bytes.
var ErrGuestKey = errors.New("the credential has no valid private key")

// NewGuestKey generates the key pair that identifies a guest, a client that is not a
// cluster member. The client stores the private key (PKCS #8), and the cluster stores
// the public key (SubjectPublicKeyInfo).
func NewGuestKey() (pkcs8, spki []byte, err error) {
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("new key: %w", err)
	}
	pkcs8, err = x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("new key: %w", err)
	}
	spki, err = x509.MarshalPKIXPublicKey(pub)
	if err != nil {
		return nil, nil, fmt.Errorf("new key: %w", err)
	}
	return pkcs8, spki, nil
}

// GuestCertificate creates the self-signed certificate that a guest presents in a
// handshake. Only its key matters.
func GuestCertificate(pkcs8 []byte, name string, now time.Time) (*tls.Certificate, error) {
	k, err := x509.ParsePKCS8PrivateKey(pkcs8)
	if err != nil {
		return nil, ErrGuestKey // the parser's error could quote key bytes
	}
	key, ok := k.(ed25519.PrivateKey)
	if !ok {
		return nil, ErrGuestKey
	}
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    now.Add(-24 * time.Hour),
		NotAfter:     now.Add(24 * time.Hour),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("make certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
