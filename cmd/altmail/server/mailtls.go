package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
)

// mailTLSFact is where a self-signed certificate lies in the keyring.
const mailTLSFact = "mail-tls"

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

// renewals replaces this node's certificate between nodes when it is due.
func (n *Node) renewals() {
	t := time.NewTicker(time.Hour)
	defer t.Stop()
	for {
		select {
		case <-n.ctx.Done():
			return
		case now := <-t.C:
			cert, err := n.members.Renew(now)
			switch {
			case err != nil:
				n.log.Error("the node's certificate is due and was not renewed", "err", err)
			case cert != nil:
				n.log.Info("the node's certificate was renewed")
			}
		}
	}
}

// serveJoin answers a node that wants to join.
func (n *Node) serveJoin(ctx context.Context, conn net.Conn, exporter []byte) {
	n.members.ServeJoin(ctx, conn, exporter)
}
