package server

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/domain/acme"
)

// certificates has the certificates that clients are shown.
type certificates struct {
	cert       *acme.MailCert // this node's own: from a file, or self-signed
	acme       *acme.Manager  // those of the cluster
	reloadCert job.Signal
}

// aliveWithin is the silence after which a node is not counted on to answer challenges.
const aliveWithin = 5 * time.Second

// createCertificates loads this node's certificate and connects it to those of the cluster.
func (n *Node) createCertificates() error {
	var err error
	n.cert, err = acme.NewMailCert(func() (*tls.Certificate, error) { return mailCertificate(n.cfg, n.ring) }, n.log)
	if err != nil {
		return err
	}
	n.reloadCert = job.NewSignal()
	if n.cfg.TLS.CertFile != "" {
		n.cert.Check = func(old, next *x509.Certificate) error {
			return n.currentConfig().CheckReplacement(old, next, time.Now())
		}
	}
	addresses, err := n.cfg.PublicAddrs()
	if err != nil {
		return err
	}
	n.acme, err = acme.New(acme.Config{
		Lookup:        n.lookup,
		Commit:        n.commit,
		Ring:          n.ring,
		Log:           n.log,
		Self:          n.port.Self().String(),
		Groups:        n.node,
		Own:           n.cert,
		Host:          n.cfg.Host(),
		HasFile:       n.cfg.TLS.CertFile != "",
		Settings:      n.readACMESettings,
		Describe:      func() acme.Node { return n.describeForACME(addresses) },
		Members:       n.listAliveMembers,
		Domains:       n.domains,
		IsTLSAPending: n.isTLSAPending,
		Dial:          n.dialAuthority,
		Roots:         func() (*x509.CertPool, error) { return n.currentConfig().Outbound.Roots() },
	})
	if err != nil {
		return err
	}
	n.cert.Choose = n.acme.ChooseCertificate
	n.domains.Certificates = n.acme.DescribeForDNS
	return nil
}

func (n *Node) readACMESettings() acme.Settings {
	c := n.currentConfig()
	return acme.Settings{
		Directory:  c.ACME.Directory,
		Contact:    c.Provider.Contact,
		Domain:     c.Provider.Domain,
		MailHost:   c.Provider.Host(),
		ExtraHosts: c.Provider.ExtraHosts,
	}
}

// describeForACME returns what the leader must know to order a certificate for this node.
func (n *Node) describeForACME(addresses []netip.Addr) acme.Node {
	self := acme.Node{
		Host:      strings.ToLower(n.cfg.Host()),
		Addresses: addresses,
		HTTP:      len(n.cfg.Web.Plain) > 0,
		ALPN:      len(n.cfg.Web.Listen) > 0,
	}
	if leaf := n.acme.FindFileCertificate(); leaf != nil {
		digest := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
		self.FileKey = digest[:]
	}
	return self
}

// listAliveMembers returns for the id of each member whether this node hears it.
func (n *Node) listAliveMembers() (map[string]bool, error) {
	nodes, err := n.members.Store.Nodes()
	if err != nil {
		return nil, err
	}
	alive := map[string]bool{}
	for _, m := range nodes {
		alive[m.ID.String()] = m.ID == n.port.Self() || time.Since(n.port.Peer(m.ID).LastContact) < aliveWithin
	}
	return alive, nil
}

// mailCertificate returns what mail clients are shown: the configured
// certificate, or a self-signed one that is made once and kept.
func mailCertificate(cfg *config.Config, ring *keyring.Ring) (*tls.Certificate, error) {
	if cfg.TLS.CertFile != "" {
		c, err := cfg.TLS.Load()
		return c, exit.With(exit.Config, err)
	}
	hosts := []string{cfg.Host(), "localhost", "127.0.0.1", "::1"}
	if h, _, err := net.SplitHostPort(cfg.Cluster.AdvertiseAddr()); err == nil {
		hosts = append(hosts, h)
	}
	return acme.LoadSelfSigned(ring, hosts)
}

// dialAuthority connects to the certificate authority. The operator chose it, so like a relay it
// may have a private address.
func (n *Node) dialAuthority(ctx context.Context, network, address string) (net.Conn, error) {
	resolver, err := n.freshResolver()
	if err != nil {
		return nil, err
	}
	dialer := net.Dialer{Timeout: 20 * time.Second, Resolver: resolver.System()}
	o := n.currentConfig().Outbound
	if o.LoopbackOnly {
		dialer.Control = allowOnlyLoopback
	}
	if o.LoopbackOnly && o.Resolver == "" {
		// Without a way to a DNS server, only /etc/hosts is used.
		refuse := func(context.Context, string, string) (net.Conn, error) { return nil, errLoopbackOnly }
		dialer.Resolver = &net.Resolver{PreferGo: true, Dial: refuse}
	}
	return dialer.DialContext(ctx, network, address)
}

var errLoopbackOnly = errors.New("outbound.loopback_only forbids other hosts")

// allowOnlyLoopback is a net.Dialer.Control that refuses other hosts.
func allowOnlyLoopback(_, address string, _ syscall.RawConn) error {
	a, err := netip.ParseAddrPort(address)
	if err != nil || !a.Addr().IsLoopback() {
		return errLoopbackOnly
	}
	return nil
}

func (n *Node) listCertificateWarnings() (out []condition.Condition) {
	c := n.currentConfig()
	hasFile := n.cfg.TLS.CertFile != ""
	if hasFile {
		for _, flaw := range c.ListCertificateFlaws(n.cert.OwnLeaf(), time.Now()) {
			flaw.Text += ", then run systemctl reload altmail"
			out = append(out, flaw)
		}
	}
	out = append(out, n.cert.ListWarnings()...)
	// With an authority, the cluster's warnings name what is missing.
	hasSource := hasFile || c.ACME.Directory != ""
	isPublic := !c.Outbound.LoopbackOnly && (c.Provider.Domain != "" || n.acme.HasKey())
	if isPublic && !hasSource {
		out = append(out, certificateUnmanaged.New("",
			"it has only a self-signed certificate, or one that nobody renews; set tls.cert_file, or run altmail config set acme.directory "+config.LetsEncrypt))
	}
	return out
}
