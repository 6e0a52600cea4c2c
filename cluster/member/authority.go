package member

import (
	"crypto"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// openCA opens the cluster's CA.
func (m *Manager) openCA() (*pki.CA, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ca != nil {
		return m.ca, nil
	}
	sealed, err := m.Store.CA()
	if err != nil {
		return nil, err
	}
	if sealed == nil {
		return nil, fmt.Errorf("%w: the cluster has no CA yet", cluster.ErrUnavailable)
	}
	ca, err := openCA(m.Ring, m.Local.Identity().Cluster, sealed)
	if err != nil {
		return nil, err
	}
	m.ca = ca
	return ca, nil
}

// openCA opens the CA of a cluster as the directory has it.
func openCA(ring *keyring.Ring, clusterID string, sealed []byte) (*pki.CA, error) {
	blob, err := ring.OpenRoot(keyring.KindCAKey, []byte(clusterID), sealed)
	if err != nil {
		return nil, err
	}
	cert, key, ok := splitCA(blob)
	if !ok {
		return nil, errors.New("CA record damaged")
	}
	return pki.ParseCA(cert, key)
}

// Renew replaces this node's certificate when it is due and returns the new
// one, or nil when there is nothing to do.
func (m *Manager) Renew(now time.Time) ([]byte, error) {
	keyDER, certDER, ok := m.Ring.Identity()
	if !ok {
		return nil, errors.New("no certificate")
	}
	cert, err := x509.ParseCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("parse this node's certificate: %w", err)
	}
	if now.Before(pki.RenewAt(cert)) {
		return nil, nil
	}
	ca, err := m.openCA()
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("parse this node's key: %w", err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, errors.New("not a signing key")
	}
	csr, err := pki.NewCSR(signer)
	if err != nil {
		return nil, err
	}
	next, err := ca.Sign(csr, m.Self.String(), pki.NodeTTL, now)
	if err != nil {
		return nil, err
	}
	return next, m.Ring.SetIdentity(keyDER, next)
}

// encodeCA returns the CA in the form that is sealed: the length of the certificate, the
// certificate and the key.
func encodeCA(cert, key []byte) []byte {
	b := binary.BigEndian.AppendUint32(nil, uint32(len(cert)))
	return append(append(b, cert...), key...)
}

// splitCA reverses encodeCA.
func splitCA(b []byte) (cert, key []byte, ok bool) {
	if len(b) < 4 {
		return nil, nil, false
	}
	n := binary.BigEndian.Uint32(b)
	if uint64(n) > uint64(len(b)-4) {
		return nil, nil, false
	}
	return b[4 : 4+n], b[4+n:], true
}
