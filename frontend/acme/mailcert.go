package acme

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// certEvery is how often a node looks for a new certificate for mail clients.
const certEvery = time.Minute

// mailTLSFact is where a self-signed certificate lies in the keyring.
const mailTLSFact = "mail-tls"

// MailCert is the certificate for mail clients. It is reloaded at run time, so a
// renewal only has to write the files.
type MailCert struct {
	load func() (*tls.Certificate, error) // with its Leaf
	log  *slog.Logger
	Now  atomic.Pointer[tls.Certificate]
	// Failure is why the last load failed, or nil. The next start would fail too.
	Failure atomic.Pointer[string]
	// Check, if set, says why a reload must not replace a certificate. Refusal is its last result.
	Check   func(old, next *x509.Certificate) error
	Refusal atomic.Pointer[string]
	// Choose, if set, returns the certificate for a server name, given the node's own.
	Choose func(name string, own *tls.Certificate) *tls.Certificate
}

func NewMailCert(load func() (*tls.Certificate, error), log *slog.Logger) (*MailCert, error) {
	first, err := load()
	if err != nil {
		return nil, err
	}
	c := &MailCert{load: load, log: log}
	c.Now.Store(first)
	return c, nil
}

// TLSConfig is for the servers of the mail protocols.
func (c *MailCert) TLSConfig() *tls.Config {
	var tickets tls.Config // holds the session ticket keys
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) { return c.find(hello.ServerName), nil },
		// A client that resumes a session binds its login to the session's original
		// certificate, so that must still be the current one.
		WrapSession: func(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
			s.Extra = append(s.Extra, c.sessionTag(cs.ServerName))
			return tickets.EncryptTicket(cs, s)
		},
		UnwrapSession: func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
			s, err := tickets.DecryptTicket(ticket, cs)
			if err != nil || s == nil || !slices.ContainsFunc(s.Extra, func(b []byte) bool { return bytes.Equal(b, c.sessionTag(cs.ServerName)) }) {
				return nil, err // forces a full handshake
			}
			return s, nil
		},
	}
}

// sessionTag returns the tag that identifies the current certificate of a name in a session.
func (c *MailCert) sessionTag(name string) []byte {
	h := sha256.Sum256(c.FindLeaf(name).Raw)
	return h[:]
}

// find returns the certificate that is served under a name, which is empty without SNI.
func (c *MailCert) find(name string) *tls.Certificate {
	if c.Choose == nil {
		return c.Now.Load()
	}
	return c.Choose(name, c.Now.Load())
}

func (c *MailCert) FindLeaf(name string) *x509.Certificate { return c.find(name).Leaf }

// ReloadPeriodically reloads the certificate periodically, and on each signal from now, until ctx
// ends.
func (c *MailCert) ReloadPeriodically(ctx context.Context, now <-chan os.Signal) {
	t := time.NewTicker(certEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		case <-now:
		}
		next, err := c.load()
		if err != nil {
			// Certificate and key are written one after the other, so they can briefly
			// mismatch.
			why := err.Error()
			if last := c.Failure.Swap(&why); last == nil || *last != why {
				c.log.Error("cannot load the certificate: clients see the previous one, and this node WILL NOT START AGAIN until that is fixed", "err", err)
			}
			continue
		}
		c.Failure.Store(nil)
		if c.Check != nil {
			if err := c.Check(c.Now.Load().Leaf, next.Leaf); err != nil {
				why := err.Error()
				if last := c.Refusal.Swap(&why); last == nil || *last != why {
					c.log.Error("keeping the previous certificate for mail clients", "err", err)
				}
				continue
			}
		}
		c.Refusal.Store(nil)
		if before := c.Now.Swap(next); !next.Leaf.Equal(before.Leaf) {
			c.log.Info("loaded a new certificate for mail clients", "until", next.Leaf.NotAfter)
		}
	}
}

type mailTLS struct {
	Cert []byte `json:"cert"` // DER
	Key  []byte `json:"key"`  // PKCS #8
}

// LoadSelfSigned returns a self-signed certificate for hosts, which is made once and kept in the
// keyring. The first host is the node's own name.
func LoadSelfSigned(ring *keyring.Ring, hosts []string) (*tls.Certificate, error) {
	if b, ok := ring.Get(mailTLSFact); ok {
		var m mailTLS
		if err := json.Unmarshal(b, &m); err != nil {
			return nil, fmt.Errorf("certificate in the keyring: %w", err)
		}
		leaf, err := x509.ParseCertificate(m.Cert)
		if err != nil {
			return nil, fmt.Errorf("certificate in the keyring: %w", err)
		}
		key, err := x509.ParsePKCS8PrivateKey(m.Key)
		if err != nil {
			return nil, fmt.Errorf("certificate in the keyring: %w", err)
		}
		// VerifyHostname does not match a bracketed address listed in DNSNames.
		named := leaf.VerifyHostname(hosts[0]) == nil || slices.Contains(leaf.DNSNames, hosts[0])
		if named && time.Now().Before(leaf.NotAfter.Add(-30*24*time.Hour)) {
			return &tls.Certificate{Certificate: [][]byte{m.Cert}, PrivateKey: key, Leaf: leaf}, nil
		}
	}
	c, err := pki.SelfSigned(hosts, time.Now())
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(mailTLS{c.Certificate[0], key})
	if err != nil {
		return nil, err
	}
	return c, ring.Put(mailTLSFact, b)
}
