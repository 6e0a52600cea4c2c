package server

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/admission"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/maillog"
	"altmail.se/altmail/frontend/managesieve"
	"altmail.se/altmail/frontend/pop3"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/session/proxyproto"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp"
)

// listener is a mail service: a section of the configuration with its server. Start,
// drain and the metrics range over Node.listeners, so a new service is one more row.
type listener struct {
	name  string
	addrs []string
	serve func(net.Listener) error
	// refusal is admission.Service.FormatRefusal.
	refusal func(why error) string
	// Each is nil if another row does it for this one too.
	shutdown func(context.Context) error
	metrics  func(gaugeFunc, countFunc)
}

// addSMTPSettings completes the configuration of an SMTP server with the settings that can change.
func (n *Node) addSMTPSettings(c smtp.Config, cfg *config.Config) (smtp.Config, error) {
	l, in := cfg.Limits, cfg.Inbound
	c.InsecureAuth, c.MaxMessage, c.MaxRecipients, c.MaxConnsPerAccount = l.AllowPlaintext, int64(l.MessageSize), l.Recipients, l.SessionsPerAccount
	c.ServiceName = cfg.ServiceName()
	checker, judge := n.policy.checker.Load(), n.junk.judge.Load()
	var err error
	switch c.Role {
	case smtp.MX:
		c.Rates = smtp.Rates{Recipients: in.RecipientsPerMinute, Bytes: int64(in.BytesPerMinute), Unknown: in.UnknownRecipients}
		c.Rates.Exempt, err = in.ExemptPrefixes()
		if c.Policy, c.Junk = checker, judge; checker != nil && in.DMARCReports {
			c.Observe = n.policy.reports.Observe
		}
	case smtp.Submission:
		if j := cfg.Junk; j.Outgoing && (j.Rspamd != "" || len(j.Milters) > 0) {
			c.Junk = judge
		}
		if checker != nil && cfg.Junk.Builtin {
			c.Authors = &smtp.AuthorCheck{Disowns: checker.DisownsAuthor, JunkMailbox: judge.Mailbox}
		}
	}
	return c, err
}

// addIMAPSettings completes the configuration of the IMAP server with the settings that can change.
func addIMAPSettings(c imap.Config, cfg *config.Config) imap.Config {
	l := cfg.Limits
	c.AllowPlaintext, c.StaleReads, c.SharingDomains = l.AllowPlaintext, cfg.StaleReads, l.SharingDomains
	c.Limits = imap.Limits{
		StillHere:             time.Duration(cfg.KeepAlive.StillHere),
		ConnectionsPerAccount: l.SessionsPerAccount,
		MessagesPerCommand:    l.MessagesPerCommand, MessageSize: int64(l.MessageSize), AppendMemory: int64(l.MemoryInFlight),
	}
	return c
}

// minStrangers is how many connections without a login a node takes at least. docs/capacity.md
// states their memory.
const minStrangers = 4000

// readConnectionLimits returns the limits of the mail and web ports. Clients leave a quarter of the
// file descriptors to the stores, the other nodes and outgoing mail.
func (n *Node) readConnectionLimits() admission.Limits {
	perAddress := n.currentConfig().Limits.ConnectionsPerIP
	return admission.Limits{
		Connections: admission.ReadDescriptorLimit() / 4 * 3,
		Strangers:   max(minStrangers, 5*perAddress),
		PerAddress:  perAddress,
	}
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

// openFrontends creates the servers of the mail protocols and lists them in n.listeners.
func (n *Node) openFrontends(mailLog io.Writer) error {
	if err := n.openCertificates(); err != nil {
		return err
	}
	n.gate = admission.New(admission.Config{
		Ports: "the mail and web ports", Log: n.log, Limits: n.readConnectionLimits,
		Advice: "block it in the firewall, or raise limits.connections_per_ip if these are customers (altmail config set)",
	})
	tlsConfig := n.cert.TLSConfig()
	index, ok := n.ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	n.mailLog = maillog.New(mailLog, maillog.Addresses(n.currentConfig().Log.Addresses), index[:])
	saslOptions := &sasl.Options{Auth: n.auth, FakeSecret: sha256.Sum256(append([]byte("altmail unknown logins"), index[:]...))}
	n.throttle = auth.NewSharedThrottle(index[:], n.port, func() []cluster.NodeID { return n.otherMembers(cluster.Directory) })
	n.warnings = append(n.warnings, n.gate.ListWarnings, func() []string { return n.port.Gate().ListWarnings() }, n.throttle.ListWarnings)
	memory := membudget.NewBudget(int64(n.cfg.Limits.MemoryInFlight), n.log.With("service", "smtp"))
	imapConfig := imap.Config{
		Lookup: n.lookup, Commit: n.commit, Feed: n.feed, Auth: n.auth, Confirm: n.auth.Confirm, FakeSecret: saslOptions.FakeSecret,
		Certificate: n.cert.FindLeaf, Throttle: n.throttle, MailLog: n.mailLog,
		TLS: tlsConfig, Logger: n.log,
	}
	n.imap = imap.New(addIMAPSettings(imapConfig, n.currentConfig()))
	n.settings.Follow(func(cfg *config.Config) error {
		n.imap.Reconfigure(addIMAPSettings(imapConfig, cfg))
		n.mailLog.SetMode(maillog.Addresses(cfg.Log.Addresses))
		return nil
	})
	outbound, err := n.openSender()
	if err != nil {
		return err
	}
	n.openPolicy()
	n.openJunk(index[:])
	for _, r := range []struct {
		name     string
		addrs    []string
		role     smtp.Role
		implicit bool
	}{
		{"smtp", n.cfg.SMTP.Listen, smtp.MX, false},
		{"submission", n.cfg.Submission.Listen, smtp.Submission, false},
		{"submissions", n.cfg.Submissions.Listen, smtp.Submission, true},
		{"lmtp", n.cfg.LMTP.Listen, smtp.LMTP, false},
	} {
		c := smtp.Config{
			Role: r.role, Implicit: r.implicit, Hostname: n.cfg.Host(), Directory: smtp.NewDirectory(n.lookup, n.cfg.Host(), n.lookup.HasDomain), Deliverer: n.commit,
			Log: n.log, TLS: tlsConfig, Memory: memory, Trace: n.trace,
			MailLog: n.mailLog, Outbound: outbound, Sieve: n.sender.sieve, Fair: n.imap.Fair,
			Reserve: n.commit.CheckReserve, LocalDomain: n.lookup.LocalDomain, MemberHost: n.memberHost(),
		}
		if r.role == smtp.Submission {
			c.Auth, c.StillValid, c.Throttle, c.Logins = saslOptions, n.auth.StillValid, n.throttle, &n.logins
		}
		if r.role == smtp.LMTP {
			c.TLS = nil
		}
		s, err := smtp.New(c)
		if err != nil {
			return err
		}
		n.settings.Follow(func(cfg *config.Config) error {
			c, err := n.addSMTPSettings(c, cfg)
			if err != nil {
				return err
			}
			return s.Reconfigure(c)
		})
		switch r.role {
		case smtp.MX:
			n.mx = s
		case smtp.LMTP:
			n.lmtp = s
		}
		row := listener{name: r.name, addrs: r.addrs, serve: s.Serve, shutdown: s.Shutdown, metrics: smtpMetrics(r.name, s)}
		if !r.implicit {
			row.refusal = smtp.FormatRefusal
		}
		n.listeners = append(n.listeners, row)
	}
	n.imap.Logins.Counts = &n.logins
	// POP3 and ManageSieve connections are in the registry of the IMAP server, whose Shutdown ends them.
	allowPlaintext := func() bool { return n.currentConfig().Limits.AllowPlaintext }
	n.pop3 = pop3.New(pop3.Config{Conns: n.imap.Registry, Logins: n.imap.Logins, Commit: n.commit, TLS: tlsConfig, AllowPlaintext: allowPlaintext, Logger: n.log})
	sieve := managesieve.New(managesieve.Config{
		Conns: n.imap.Registry, Logins: n.imap.Logins, Commit: n.commit,
		TLS: n.cert.TLSConfig(), AllowPlaintext: allowPlaintext, Logger: n.log,
	})
	n.listeners = append(n.listeners,
		listener{"imap", n.cfg.IMAP.Listen, func(l net.Listener) error { return n.imap.Serve(l, false) }, imap.FormatRefusal, n.imap.Shutdown, imapMetrics(n.imap)},
		listener{"imaps", n.cfg.IMAPS.Listen, func(l net.Listener) error { return n.imap.Serve(l, true) }, nil, nil, nil},
		listener{"pop3", n.cfg.POP3.Listen, func(l net.Listener) error { return n.pop3.Serve(l, false) }, n.pop3.FormatRefusal, nil, sessionMetrics("POP3", &n.pop3.Counters)},
		listener{"pop3s", n.cfg.POP3S.Listen, func(l net.Listener) error { return n.pop3.Serve(l, true) }, nil, nil, nil},
		listener{"managesieve", n.cfg.ManageSieve.Listen, sieve.Serve, managesieve.FormatRefusal, nil, sessionMetrics("ManageSieve", &sieve.Counters)},
	)
	n.listeners = append(n.listeners, n.openWeb()...)
	return nil
}

// drain says goodbye to clients and takes no new ones.
func (n *Node) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	var wg sync.WaitGroup
	for _, l := range n.listeners {
		if l.shutdown == nil {
			continue
		}
		wg.Go(func() {
			if err := l.shutdown(ctx); err != nil {
				n.log.Info(l.name+" clients were cut off", "err", err)
			}
		})
	}
	wg.Wait()
	n.sender.stop()
	n.flushTrace(ctx)
	n.mailLog.Flush()
	return nil
}

// serveListeners opens the ports of all listeners, then serves each.
func (n *Node) serveListeners() error {
	proxies, err := n.cfg.Proxy.Prefixes()
	if err != nil {
		return err
	}
	keepAlive := func() time.Duration { return time.Duration(n.currentConfig().KeepAlive.TCP) }
	var ports []*session.Port
	var servers []func()
	for _, s := range n.listeners {
		for _, addr := range s.addrs {
			port, err := session.OpenPort(s.name, func() (net.Listener, error) { return listenAddr(addr, keepAlive) })
			if config.IsWebListener(s.name) && errors.Is(err, syscall.EADDRINUSE) {
				n.log.Error("another program has a web port; serving mail without it", "service", s.name, "err", err)
			} else if err != nil {
				for _, p := range ports {
					p.Close()
				}
				return fmt.Errorf("%s: %w", s.name, err)
			}
			ports = append(ports, port)
			servers = append(servers, func() {
				var l net.Listener = port
				trusted := s.name == "lmtp"
				if !trusted {
					l = proxyproto.Listen(l, proxyproto.Config{From: proxies, Logger: n.log})
				}
				l = n.gate.Listen(l, admission.Service{Name: s.name, FormatRefusal: s.refusal, Trusted: trusted})
				if s.name == "smtp" {
					l = &smtp.SourceListener{Listener: l, Sources: &n.sources, Log: n.log, Proxies: proxies}
				}
				err := s.serve(l)
				drained := errors.Is(err, smtp.ErrClosed) || errors.Is(err, imap.ErrClosed)
				if err != nil && !drained && n.ctx.Err() == nil {
					n.end(fmt.Errorf("%s on %s: %w", s.name, addr, err))
				}
			})
		}
	}
	n.bg.Go(func() { n.ports.WatchMajority(n.ctx, n.log, ports, n.confirmMajority) })
	for _, serve := range servers {
		n.bg.Go(serve)
	}
	return nil
}

// listenAddr listens on host:port or unix:/path. A TCP connection is probed after
// keepAlive of silence; Go's default of 15 s would keep a phone's radio awake.
func listenAddr(a string, keepAlive func() time.Duration) (net.Listener, error) {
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
	lc := net.ListenConfig{KeepAlive: -1}
	l, err := lc.Listen(context.Background(), "tcp", a)
	if err != nil {
		return nil, err
	}
	return keepAliveListener{l, keepAlive}, nil
}

// keepAliveListener gives each TCP connection the current keep_alive.tcp.
type keepAliveListener struct {
	net.Listener
	idle func() time.Duration
}

// Accept implements net.Listener.
func (l keepAliveListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if tcp, ok := c.(*net.TCPConn); ok {
		//nolint:errcheck // as in package net: OpenBSD cannot set the times, and the peer may be gone
		tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: l.idle(), Interval: 30 * time.Second, Count: 4})
	}
	return c, err
}

// confirmMajority takes a read index of the directory and of one mail group. One is enough:
// a group that fails on all nodes must not stop the accounts of the other groups. These
// read indexes also spare clients those of lookup.Reader.Refresh.
func (n *Node) confirmMajority(ctx context.Context) error {
	if n.currentConfig().StaleReads {
		return nil // the ports stay open
	}
	if err := n.lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	var groups []func(context.Context) error
	for _, id := range n.node.Mail() {
		groups = append(groups, func(ctx context.Context) error { return n.lookup.Sync(ctx, id) })
	}
	return session.ConfirmAny(ctx, groups)
}
