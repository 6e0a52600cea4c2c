package server

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/managesieve"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/session/proxyproto"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp"
)

// inboundRates returns the limits for each client of port 25.
func (n *Node) inboundRates() (smtp.Rates, error) {
	c := n.cfg.Inbound
	exempt, err := c.ExemptPrefixes()
	return smtp.Rates{Recipients: c.RecipientsPerMinute, Bytes: int64(c.BytesPerMinute), Exempt: exempt, Unknown: c.UnknownRecipients}, err
}

// memberHost returns a function that recognises the host names of members. Nodes do
// not know each other's hostname setting, so it accepts a member's advertised host,
// and its name alone or in this node's DNS domain.
func (n *Node) memberHost() func(string) bool {
	_, domain, _ := strings.Cut(n.cfg.Host(), ".")
	return func(name string) bool {
		return slices.ContainsFunc(n.local.Identity().Peers, func(p member.Node) bool {
			host, _, err := net.SplitHostPort(p.Address)
			return err == nil && strings.EqualFold(name, host) || strings.EqualFold(name, p.Name) || strings.EqualFold(name, p.Name+"."+domain)
		})
	}
}

// frontends makes the servers of the mail protocols.
func (n *Node) frontends(mailLog io.Writer) error {
	var err error
	if n.cert, err = newMailCert(func() (*tls.Certificate, error) { return mailCertificate(n.cfg, n.ring) }, n.log); err != nil {
		return err
	}
	tlsConfig := n.cert.config()
	index, ok := n.ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	n.mailLog = maillog.New(mailLog, maillog.Addresses(n.cfg.Log.Addresses), index[:])
	saslOptions := &sasl.Options{Auth: n.auth, FakeSecret: sha256.Sum256(append([]byte("altmail unknown logins"), index[:]...))}
	n.throttle = auth.NewSharedThrottle(index[:], n.port, func() []cluster.NodeID { return n.others(cluster.Directory) })
	memory := membudget.NewBudget(int64(n.cfg.Limits.MemoryInFlight), n.log.With("service", "smtp"))
	n.imap = imap.New(imap.Config{
		Lookup: n.lookup, Commit: n.commit, Feed: n.feed, Auth: n.auth, Confirm: n.auth.Confirm, FakeSecret: saslOptions.FakeSecret,
		Certificate: n.cert.leaf, Throttle: n.throttle, MailLog: n.mailLog,
		TLS: tlsConfig, AllowPlaintext: n.cfg.Limits.AllowPlaintext, StaleReads: n.cfg.StaleReads, Logger: n.log,
		SharingDomains: n.cfg.Limits.SharingDomains,
		Limits: imap.Limits{
			StillHere:             time.Duration(n.cfg.KeepAlive.StillHere),
			ConnectionsPerAccount: n.cfg.Limits.SessionsPerAccount, ConnectionsPerIP: n.cfg.Limits.ConnectionsPerIP,
			MessagesPerCommand: n.cfg.Limits.MessagesPerCommand, MessageSize: int64(n.cfg.Limits.MessageSize),
			AppendMemory: int64(n.cfg.Limits.MemoryInFlight),
		},
	})
	outbound, err := n.openSender()
	if err != nil {
		return err
	}
	n.smtp = nil
	for _, r := range []struct {
		role     smtp.Role
		implicit bool
	}{{smtp.MX, false}, {smtp.Submission, false}, {smtp.Submission, true}, {smtp.LMTP, false}} {
		c := smtp.Config{
			Role: r.role, Implicit: r.implicit, Hostname: n.cfg.Host(), Directory: smtp.NewDirectory(n.lookup, n.cfg.Host(), n.lookup.HasDomain), Deliverer: n.commit,
			Log: n.log, TLS: tlsConfig, Memory: memory, InsecureAuth: n.cfg.Limits.AllowPlaintext,
			MaxMessage: int64(n.cfg.Limits.MessageSize), MaxRecipients: n.cfg.Limits.Recipients,
			MaxConns: 20000, MaxConnsPerIP: n.cfg.Limits.ConnectionsPerIP,
			MailLog: n.mailLog, ServiceName: n.cfg.ServiceName(), Outbound: outbound, Sieve: n.sender.sieve, Fair: n.imap.Fair,
			Reserve: n.commit.CheckReserve, LocalDomain: n.lookup.LocalDomain, MemberHost: n.memberHost(),
		}
		if r.role == smtp.MX {
			if c.Rates, err = n.inboundRates(); err != nil {
				return err
			}
			if err := errors.Join(n.openPolicy(&c), n.openJunk(&c, index[:])); err != nil {
				return err
			}
		}
		if r.role == smtp.Submission {
			c.Auth, c.Holds, c.Throttle, c.Logins = saslOptions, n.auth.Holds, n.throttle, &n.logins
		}
		if r.role == smtp.LMTP {
			c.TLS = nil
		}
		s, err := smtp.New(c)
		if err != nil {
			return err
		}
		n.smtp = append(n.smtp, s)
	}
	n.imap.Logins.Counts = &n.logins
	return nil
}

func (n *Node) serveIMAP(implicit bool) func(net.Listener) error {
	return func(l net.Listener) error { return n.imap.Serve(l, implicit) }
}

// drain says goodbye to clients and takes no new ones.
func (n *Node) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range n.smtp {
		wg.Go(func() {
			if err := s.Shutdown(ctx); err != nil {
				n.log.Info("smtp clients were cut off", "err", err)
			}
		})
	}
	if n.imap != nil {
		wg.Go(func() {
			if err := n.imap.Shutdown(ctx); err != nil {
				n.log.Info("imap clients were cut off", "err", err)
			}
		})
	}
	wg.Wait()
	n.sender.stop()
	n.mailLog.Flush()
	return nil
}

// manageSieve returns the ManageSieve listeners. Their connections are in the registry of
// the IMAP server, whose Shutdown ends them.
func (n *Node) manageSieve() (services []service) {
	n.sieve = managesieve.New(managesieve.Config{
		Conns: n.imap.Registry, Logins: n.imap.Logins, Commit: n.commit,
		TLS: n.cert.config(), AllowPlaintext: n.cfg.Limits.AllowPlaintext, Logger: n.log,
	})
	for _, a := range n.cfg.ManageSieve.Listen {
		services = append(services, service{"managesieve", a, n.sieve.Serve})
	}
	return services
}

// service is a listener and its server.
type service struct {
	name  string
	addr  string
	serve func(net.Listener) error
}

// listen opens the listeners of all services, then serves each.
func (n *Node) listen(services []service) error {
	proxies, err := n.cfg.Proxy.Prefixes()
	if err != nil {
		return err
	}
	trusted, err := n.cfg.Inbound.TrustedPrefixes()
	if err != nil {
		return err
	}
	var opened []net.Listener
	var ports []*mailPort
	for _, s := range services {
		port, err := openMailPort(s.name, func() (net.Listener, error) { return listenAddr(s.addr, time.Duration(n.cfg.KeepAlive.TCP)) })
		if err != nil {
			for _, o := range opened {
				o.Close()
			}
			return fmt.Errorf("%s: %w", s.name, err)
		}
		var l net.Listener = port
		if s.name != "lmtp" { // LMTP has only trusted clients
			l = proxyproto.Listen(l, proxyproto.Config{From: proxies, Logger: n.log})
		}
		if s.name == "smtp" {
			l = &sourceListener{Listener: l, sources: &n.sources, log: n.log, proxies: proxies, trusted: trusted}
		}
		opened, ports = append(opened, l), append(ports, port)
	}
	if !n.cfg.StaleReads {
		n.bg.Go(func() { n.ports.follow(n.ctx, n.log, ports, n.confirmMajority) })
	}
	for i, s := range services {
		l := opened[i]
		n.bg.Go(func() {
			err := s.serve(l)
			if errors.Is(err, smtp.ErrClosed) || errors.Is(err, imap.ErrClosed) {
				return // drained
			}
			if err != nil && n.ctx.Err() == nil {
				n.end(fmt.Errorf("%s on %s: %w", s.name, s.addr, err))
			}
		})
	}
	return nil
}

// listenAddr listens on host:port or unix:/path. A TCP connection is probed after
// keepAlive of silence; Go's default of 15 s would keep a phone's radio awake.
func listenAddr(a string, keepAlive time.Duration) (net.Listener, error) {
	if p, ok := strings.CutPrefix(a, "unix:"); ok {
		if c, err := net.DialTimeout("unix", p, time.Second); err == nil {
			c.Close()
			return nil, fmt.Errorf("%s is in use", p)
		}
		if err := os.Remove(p); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		l, err := net.Listen("unix", p)
		if err != nil {
			return nil, err
		}
		// The MTA runs as another user. As on a TCP port, any client may deliver; the
		// permissions of the socket's directory control access.
		if err := os.Chmod(p, 0o666); err != nil {
			return nil, errors.Join(err, l.Close())
		}
		return l, nil
	}
	lc := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: keepAlive, Interval: 30 * time.Second, Count: 4}}
	return lc.Listen(context.Background(), "tcp", a)
}
