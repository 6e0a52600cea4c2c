package acme

import (
	"crypto/tls"
	"crypto/x509"
	"time"
)

// ChooseCertificate returns the certificate for a client that asks for a name. A client that asks
// for none, as Postfix does by default, or for an unknown one, gets that of the mail host, which MX
// and SRV records name. own is the node's file or its self-signed certificate.
func (m *Manager) ChooseCertificate(name string, own *tls.Certificate) *tls.Certificate {
	if !m.HasKey() {
		return own
	}
	if c := m.findValidCertificate(name, own); c != nil {
		return c
	}
	var names []string
	if mailHost := m.cfg.Settings().MailHost; mailHost != "" {
		if c := m.findValidCertificate(mailHost, own); c != nil {
			return c
		}
		names = append(names, mailHost)
	}
	if m.cfg.HasFile {
		return own
	}
	if c := m.FindCertificate(m.cfg.Host); c != nil {
		return c
	}
	return m.chooseStandIn(append(names, m.cfg.Host), own)
}

// findValidCertificate returns the node's file if that is valid for a name, or else the cluster's
// certificate for the name, or nil.
func (m *Manager) findValidCertificate(name string, own *tls.Certificate) *tls.Certificate {
	if name == "" {
		return nil
	}
	if m.cfg.HasFile && own.Leaf.VerifyHostname(name) == nil {
		return own
	}
	return m.FindCertificate(name)
}

// chooseStandIn returns a self-signed certificate with the cluster's key, or else own.
func (m *Manager) chooseStandIn(names []string, own *tls.Certificate) *tls.Certificate {
	standIn, err := m.MakeStandIn(names)
	if err != nil {
		m.cfg.Log.Debug("could not make a certificate with the cluster's key", "err", err)
	}
	if standIn == nil {
		return own
	}
	return standIn
}

// FindFileCertificate returns the certificate that was loaded from tls.cert_file, or nil.
func (m *Manager) FindFileCertificate() *x509.Certificate {
	if !m.cfg.HasFile {
		return nil
	}
	return m.cfg.Own.OwnLeaf()
}

// FindEarliestExpiry returns when the first of the certificates for the provider's names expires.
func (m *Manager) FindEarliestExpiry() time.Time {
	earliest := m.cfg.Own.FindLeaf(m.cfg.Host).NotAfter
	if s := m.cfg.Settings(); s.Domain != "" {
		for _, name := range append([]string{s.MailHost, "mta-sts." + s.Domain, "autoconfig." + s.Domain}, s.ExtraHosts...) {
			if end := m.cfg.Own.FindLeaf(name).NotAfter; end.Before(earliest) {
				earliest = end
			}
		}
	}
	return earliest
}
