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
	"slices"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// mailTLSFact is where a self-signed certificate lies in the keyring.
const mailTLSFact = "mail-tls"

// MailCert is the certificate for mail clients. It is reloaded at run time, so a
// renewal only has to write the files.
type MailCert struct {
	load             func() (*tls.Certificate, error) // with its Leaf
	log              *slog.Logger
	own              atomic.Pointer[tls.Certificate]
	failure, refusal lastReason

	// Check, if set, says why a reload must not replace a certificate.
	Check func(old, next *x509.Certificate) error
	// Choose, if set, returns the certificate for a server name, given the node's own.
	Choose func(name string, own *tls.Certificate) *tls.Certificate
}

// lastReason holds the text of an error for as long as it lasts.
type lastReason struct{ text atomic.Pointer[string] }

// set stores the text of err, and reports whether it is new.
func (r *lastReason) set(err error) bool {
	text := err.Error()
	last := r.text.Swap(&text)
	return last == nil || *last != text
}

func (r *lastReason) clear() { r.text.Store(nil) }

func (r *lastReason) get() string {
	if text := r.text.Load(); text != nil {
		return *text
	}
	return ""
}

// Failure returns why the last load failed, or "". The next start would fail too.
func (c *MailCert) Failure() string { return c.failure.get() }

// Refusal returns why Check refused the certificate that was loaded last, or "".
func (c *MailCert) Refusal() string { return c.refusal.get() }

// OwnLeaf returns the node's own certificate, whatever Choose prefers.
func (c *MailCert) OwnLeaf() *x509.Certificate { return c.own.Load().Leaf }

// NewMailCert calls load for the first certificate, and keeps it for reloads.
func NewMailCert(load func() (*tls.Certificate, error), log *slog.Logger) (*MailCert, error) {
	first, err := load()
	if err != nil {
		return nil, err
	}
	c := &MailCert{load: load, log: log}
	c.own.Store(first)
	return c, nil
}

// TLSConfig returns a configuration for the servers of the mail protocols.
func (c *MailCert) TLSConfig() *tls.Config {
	var tickets tls.Config // holds the session ticket keys
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return c.find(hello.ServerName), nil
		},
		// A client that resumes a session binds its login to the session's original
		// certificate, so that must still be the current one.
		WrapSession: func(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
			s.Extra = append(s.Extra, c.sessionTag(cs.ServerName))
			return tickets.EncryptTicket(cs, s)
		},
		UnwrapSession: func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
			s, err := tickets.DecryptTicket(ticket, cs)
			if err != nil || s == nil {
				return nil, err
			}
			tag := c.sessionTag(cs.ServerName)
			if !slices.ContainsFunc(s.Extra, func(b []byte) bool { return bytes.Equal(b, tag) }) {
				return nil, nil // forces a full handshake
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
		return c.own.Load()
	}
	return c.Choose(name, c.own.Load())
}

// FindLeaf returns the certificate that a client gets for a server name.
func (c *MailCert) FindLeaf(name string) *x509.Certificate { return c.find(name).Leaf }

// Reload replaces the certificate if the new one is usable. It logs each reason against that once.
// Its errors are tolerated, because Failure and Refusal report them.
func (c *MailCert) Reload(context.Context) error {
	next, err := c.load()
	if err != nil {
		// Certificate and key are written one after the other, so they can briefly mismatch.
		if c.failure.set(err) {
			c.log.Error("cannot load the certificate: clients see the previous one, "+
				"and this node WILL NOT START AGAIN until that is fixed", "err", err)
		}
		return job.Tolerate(err)
	}
	c.failure.clear()
	if c.Check != nil {
		if err := c.Check(c.OwnLeaf(), next.Leaf); err != nil {
			if c.refusal.set(err) {
				c.log.Error("keeping the previous certificate for mail clients", "err", err)
			}
			return job.Tolerate(err)
		}
	}
	c.refusal.clear()
	before := c.own.Swap(next)
	if !next.Leaf.Equal(before.Leaf) {
		c.log.Info("loaded a new certificate for mail clients", "until", next.Leaf.NotAfter)
	}
	return nil
}

type mailTLS struct {
	Cert []byte `json:"cert"` // DER
	Key  []byte `json:"key"`  // PKCS #8
}

// LoadSelfSigned returns a self-signed certificate for hosts, which is made once and kept in the
// keyring. The first host is the node's own name.
func LoadSelfSigned(ring *keyring.Ring, hosts []string) (*tls.Certificate, error) {
	b, ok := ring.Get(mailTLSFact)
	if !ok {
		return createSelfSigned(ring, hosts)
	}
	kept, err := parseSelfSigned(b)
	if err != nil {
		return nil, fmt.Errorf("certificate in the keyring: %w", err)
	}
	// VerifyHostname does not match a bracketed address listed in DNSNames.
	hasName := kept.Leaf.VerifyHostname(hosts[0]) == nil || slices.Contains(kept.Leaf.DNSNames, hosts[0])
	if !hasName || time.Until(kept.Leaf.NotAfter) <= renewSelfSigned {
		return createSelfSigned(ring, hosts)
	}
	return kept, nil
}

// renewSelfSigned is how long before its end a self-signed certificate is replaced.
const renewSelfSigned = 30 * 24 * time.Hour

func parseSelfSigned(b []byte) (*tls.Certificate, error) {
	var m mailTLS
	if err := json.Unmarshal(b, &m); err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(m.Cert)
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(m.Key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{m.Cert}, PrivateKey: key, Leaf: leaf}, nil
}

func createSelfSigned(ring *keyring.Ring, hosts []string) (*tls.Certificate, error) {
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

// ListProblems returns the lines of cluster status about a certificate that has expired or cannot be loaded.
func (c *MailCert) ListProblems() (out []condition.Condition) {
	if time.Now().After(c.OwnLeaf().NotAfter) {
		out = append(out, certificateExpired.New("",
			"its certificate for mail clients has expired; renew tls.cert_file, then run systemctl reload altmail"))
	} else if time.Now().After(c.FindLeaf("").NotAfter) {
		out = append(out, automaticCertificateExpired.New("",
			"its automatic certificate for mail clients has expired; altmail certificate list shows why"))
	}
	if why := c.Failure(); why != "" {
		out = append(out, certificateBroken.New("",
			"it WILL NOT START AGAIN until its certificate is fixed: %s; repair the files until altmail config check passes", why))
	}
	return out
}

// ListWarnings returns the line of cluster status about a new certificate that Check has refused.
func (c *MailCert) ListWarnings() (out []condition.Condition) {
	if why := c.Refusal(); why != "" {
		out = append(out, certificateRefused.New("",
			"it keeps its previous certificate until its next start, because %s; replace tls.cert_file and run altmail config check", why))
	}
	return out
}
