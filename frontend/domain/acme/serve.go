package acme

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3"
	wire "github.com/mholt/acmez/v3/acme"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/lookup"
)

// keyPair is a private key with the SHA-256 digest of its SubjectPublicKeyInfo.
type keyPair struct {
	signer crypto.Signer
	digest []byte
}

func parseKey(der []byte) (keyPair, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return keyPair{}, err
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return keyPair{}, errors.New("a stored key cannot sign")
	}
	public, err := x509.MarshalPKIXPublicKey(signer.Public())
	if err != nil {
		return keyPair{}, err
	}
	digest := sha256.Sum256(public)
	return keyPair{signer, digest[:]}, nil
}

// parsedKeys and parsedChain cache what was decoded from the sealed bytes of a record.
type (
	parsedKeys struct {
		sealed []byte
		pairs  []keyPair // the current key, then the stolen ones; none without ACME
	}
	parsedChain struct {
		sealed []byte
		keys   *parsedKeys
		cert   *tls.Certificate // nil for none
	}
)

// loadKeys returns the keys that certificates are served with. With an error it returns the
// last ones: after a rotation, a node may get a record before the root key that opens it.
func (m *Manager) loadKeys() (*parsedKeys, error) {
	last := m.keys.Load()
	sealed, err := m.cfg.Lookup.RecallSealedRecord(stateRecord)
	if err != nil {
		return last, err
	}
	if last != nil && bytes.Equal(last.sealed, sealed) {
		return last, nil
	}
	st, err := lookup.OpenRecord[state](m.cfg.Lookup, stateRecord, sealed)
	if err != nil {
		return last, err
	}
	keys := &parsedKeys{sealed: sealed}
	if st.Key != nil {
		for _, der := range append([][]byte{st.Key}, st.StolenKeys...) {
			pair, err := parseKey(der)
			if err != nil {
				return last, err
			}
			keys.pairs = append(keys.pairs, pair)
		}
	}
	m.keys.Store(keys)
	return keys, nil
}

// HasKey reports whether the cluster has ever used ACME.
func (m *Manager) HasKey() bool { return m.findKeys() != nil }

// findKeys returns nil if there is no key.
func (m *Manager) findKeys() *parsedKeys {
	keys, err := m.loadKeys()
	if err != nil {
		m.cfg.Log.Debug("could not read the key of the certificates", "err", err)
	}
	if keys == nil || len(keys.pairs) == 0 {
		return nil
	}
	return keys
}

// FindCertificate returns the authority's certificate for a name, or nil. It reads only this
// node's replica. After a failure it returns the last certificate that it found.
func (m *Manager) FindCertificate(name string) *tls.Certificate {
	name = strings.ToLower(name)
	keys := m.findKeys()
	if keys == nil {
		return nil
	}
	last, _ := m.chains.Get(name)
	chain, err := m.loadChain(name, keys, last)
	if err != nil {
		m.cfg.Log.Debug("could not read a certificate", "err", err)
		chain = last
	}
	if chain == nil {
		return nil
	}
	return chain.cert
}

func (m *Manager) loadChain(name string, keys *parsedKeys, last *parsedChain) (*parsedChain, error) {
	record, err := m.formatRecordName(name)
	if err != nil {
		return nil, err
	}
	sealed, err := m.cfg.Lookup.ReadSealedRecord(record)
	if err != nil || len(sealed) == 0 { // strangers' names stay out of the cache
		return nil, err
	}
	if last != nil && last.keys == keys && bytes.Equal(last.sealed, sealed) {
		return last, nil
	}
	r, err := lookup.OpenRecord[nameRecord](m.cfg.Lookup, record, sealed)
	if err != nil {
		return nil, err
	}
	chain := &parsedChain{sealed: sealed, keys: keys}
	isItsKey := func(k keyPair) bool { return bytes.Equal(k.digest, r.Current.Key) }
	if i := slices.IndexFunc(keys.pairs, isItsKey); i >= 0 {
		leaf, err := x509.ParseCertificate(r.Current.Chain[0])
		if err != nil {
			return nil, err
		}
		chain.cert = &tls.Certificate{Certificate: r.Current.Chain, PrivateKey: keys.pairs[i].signer, Leaf: leaf}
	}
	m.chains.Add(name, chain)
	return chain, nil
}

// MakeStandIn returns a self-signed certificate with the cluster's key, which satisfies DANE
// until the authority has issued one, or nil if there is no key. It is the same for a whole
// year, also after a restart, so that users who accept it are not asked again.
func (m *Manager) MakeStandIn(names []string) (*tls.Certificate, error) {
	keys := m.findKeys()
	if keys == nil {
		return nil, nil
	}
	key := keys.pairs[0]
	year := time.Date(time.Now().UTC().Year(), 1, 1, 0, 0, 0, 0, time.UTC)
	id := sha256.Sum256(fmt.Append(nil, key.digest, names, year))
	serial := new(big.Int).SetBytes(id[:16])
	if last := m.standIn.Load(); last != nil && last.Leaf.SerialNumber.Cmp(serial) == 0 {
		return last, nil
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{Organization: []string{"altmail self-signed"}, CommonName: names[0]},
		NotBefore:             year.AddDate(0, 0, -1),
		NotAfter:              year.AddDate(2, 0, 0),
		DNSNames:              names,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.signer.Public(), key.signer)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	cert := &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key.signer, Leaf: leaf}
	m.standIn.Store(cert)
	return cert, nil
}

// AnswerHTTP returns the answer to an HTTP-01 challenge (RFC 8555 section 8.3), or "" for an
// unknown token.
func (m *Manager) AnswerHTTP(ctx context.Context, token string) (string, error) {
	answer, err := m.findAnswer(token)
	if err != nil {
		return "", err
	}
	if answer != "" {
		return answer, nil
	}
	if err := m.catchUp(ctx); err != nil {
		return "", err
	}
	return m.findAnswer(token)
}

// findAnswer returns the answer for an HTTP-01 token in this node's replica, or "".
func (m *Manager) findAnswer(token string) (string, error) {
	orders, err := m.readOrders()
	if err != nil {
		return "", err
	}
	for _, o := range orders {
		if o.Challenge == wire.ChallengeTypeHTTP01 && o.Token == token {
			return o.Answer, nil
		}
	}
	return "", nil
}

// AnswerALPN returns the certificate that answers a name's TLS-ALPN-01 challenge (RFC 8737).
func (m *Manager) AnswerALPN(ctx context.Context, name string) (*tls.Certificate, error) {
	// A name's entry may be that of an earlier order, so a match does not prove freshness.
	if err := m.catchUp(ctx); err != nil {
		m.cfg.Log.Debug("answering a challenge without a read index", "err", err)
	}
	orders, err := m.readOrders()
	if err != nil {
		return nil, err
	}
	name = strings.ToLower(name)
	if orders[name].Challenge != wire.ChallengeTypeTLSALPN01 {
		return nil, errors.New("no challenge is open for the name")
	}
	return acmez.TLSALPN01ChallengeCert(wire.Challenge{
		Identifier:       wire.Identifier{Type: "dns", Value: name},
		KeyAuthorization: orders[name].Answer,
	})
}

// catchUp takes a read index, because the authority can be faster than replication. All
// waiting callers share the next one, so strangers neither raise the rate nor use it up.
func (m *Manager) catchUp(ctx context.Context) error {
	if m.cfg.Settings().Directory == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	at := m.cfg.Lookup.Now()
	select {
	case m.syncing <- struct{}{}:
		defer func() { <-m.syncing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if m.cfg.Lookup.IsSynced(cluster.Directory, at) {
		return nil
	}
	if err := m.syncs.Wait(ctx); err != nil {
		return err
	}
	return m.cfg.Lookup.SyncTo(ctx, cluster.Directory, at)
}
