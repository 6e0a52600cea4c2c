package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// certEvery is how often a node looks for a new certificate for mail clients.
const certEvery = time.Minute

// mailTLSFact is where a self-signed certificate lies in the keyring.
const mailTLSFact = "mail-tls"

// mailCert is the certificate for mail clients. It is reloaded at run time, so a
// renewal only has to write the files.
type mailCert struct {
	load func() (*tls.Certificate, error) // with its Leaf
	log  *slog.Logger
	now  atomic.Pointer[tls.Certificate]
	// failure is why the last load failed, or nil. The next start would fail too.
	failure atomic.Pointer[string]
	// check, if set, says why a reload must not replace a certificate. refusal is its last result.
	check   func(old, next *x509.Certificate) error
	refusal atomic.Pointer[string]
	// choose, if set, returns the certificate for a server name, given the node's own.
	choose func(name string, own *tls.Certificate) *tls.Certificate
}

func newMailCert(load func() (*tls.Certificate, error), log *slog.Logger) (*mailCert, error) {
	first, err := load()
	if err != nil {
		return nil, err
	}
	c := &mailCert{load: load, log: log}
	c.now.Store(first)
	return c, nil
}

// config is for the servers of the mail protocols.
func (c *mailCert) config() *tls.Config {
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
func (c *mailCert) sessionTag(name string) []byte {
	h := sha256.Sum256(c.leaf(name).Raw)
	return h[:]
}

// find returns the certificate that is served under a name, which is empty without SNI.
func (c *mailCert) find(name string) *tls.Certificate {
	if c.choose == nil {
		return c.now.Load()
	}
	return c.choose(name, c.now.Load())
}

func (c *mailCert) leaf(name string) *x509.Certificate { return c.find(name).Leaf }

// reloadPeriodically reloads the certificate periodically, and on each signal from now, until ctx
// ends.
func (c *mailCert) reloadPeriodically(ctx context.Context, now <-chan os.Signal) {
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
			if last := c.failure.Swap(&why); last == nil || *last != why {
				c.log.Error("cannot load the certificate: clients see the previous one, and this node WILL NOT START AGAIN until that is fixed", "err", err)
			}
			continue
		}
		c.failure.Store(nil)
		if c.check != nil {
			if err := c.check(c.now.Load().Leaf, next.Leaf); err != nil {
				why := err.Error()
				if last := c.refusal.Swap(&why); last == nil || *last != why {
					c.log.Error("keeping the previous certificate for mail clients", "err", err)
				}
				continue
			}
		}
		c.refusal.Store(nil)
		if before := c.now.Swap(next); !next.Leaf.Equal(before.Leaf) {
			c.log.Info("loaded a new certificate for mail clients", "until", next.Leaf.NotAfter)
		}
	}
}

type mailTLS struct {
	Cert []byte `json:"cert"` // DER
	Key  []byte `json:"key"`  // PKCS #8
}

// mailCertificate returns what mail clients are shown: the configured
// certificate, or a self-signed one that is made once and kept.
func mailCertificate(cfg *config.Config, ring *keyring.Ring) (*tls.Certificate, error) {
	if cfg.TLS.CertFile != "" {
		c, err := cfg.TLS.Load()
		return c, exit.With(exit.Config, err)
	}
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
		named := leaf.VerifyHostname(cfg.Host()) == nil || slices.Contains(leaf.DNSNames, cfg.Host())
		if named && time.Now().Before(leaf.NotAfter.Add(-30*24*time.Hour)) {
			return &tls.Certificate{Certificate: [][]byte{m.Cert}, PrivateKey: key, Leaf: leaf}, nil
		}
	}
	hosts := []string{cfg.Host(), "localhost", "127.0.0.1", "::1"}
	if h, _, err := net.SplitHostPort(cfg.Cluster.AdvertiseAddr()); err == nil {
		hosts = append(hosts, h)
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
