package server

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/metrics"
	"altmail.se/altmail/frontend/imap"
	"altmail.se/altmail/frontend/managesieve"
	"altmail.se/altmail/frontend/pop3"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/frontend/web"
	"altmail.se/altmail/mailstore"
)

// logins has the parts that all protocols share to admit clients and to log them in.
type logins struct {
	gate        *admission.Gate
	auth        *auth.Authenticator
	sharer      *auth.Sharer
	sasl        *sasl.Options
	throttle    *auth.Throttle
	trusted     auth.TrustedServers
	loginCounts auth.LoginCounts
	mailLog     *maillog.Log
	// indexKey is the cluster's key for pseudonyms and other keyed hashes.
	indexKey []byte

	conns         *session.Registry // of this node
	clients       *session.Cluster  // the connections of all nodes
	sessionLogins *session.Logins
}

// protocols has the servers that clients connect to.
type protocols struct {
	listeners []listener
	ports     session.Ports
	sources   smtp.Sources
	mailTLS   *tls.Config
	mx, lmtp  *smtp.Server
	imap      *imap.Server
	pop3      *pop3.Server
	web       *web.Server
}

// createLogins creates the limits on connections, the check of passwords and the mail log.
func (n *Node) createLogins(mailLog io.Writer) error {
	key, ok := n.ring.IndexKey()
	if !ok {
		return errors.New("the keyring has no index key")
	}
	n.indexKey = key[:]
	var err error
	n.auth, err = auth.New(n.lookup, runtime.GOMAXPROCS(0), n.commit.UpgradeCredential, n.log)
	if err != nil {
		return err
	}
	n.auth.ExpectsLeader = n.hearsMajority
	n.auth.WantsScram = func() bool { return n.currentConfig().Login.OfferSCRAM }
	n.sharer = n.auth.NewSharer(n.port, n.node, isPeerAbsent)
	fakeSecret := sha256.Sum256(append([]byte("altmail unknown logins"), n.indexKey...))
	n.sasl = &sasl.Options{Auth: n.auth, FakeSecret: fakeSecret}
	n.throttle = auth.NewSharedThrottle(n.indexKey, n.port, n.node)
	n.throttle.Lookup = n.lookup
	n.settings.Follow(func(cfg *config.Config) error {
		networks, err := cfg.Login.TrustedPrefixes()
		if err != nil {
			return err
		}
		n.trusted.SetNetworks(networks)
		return nil
	})
	n.gate = admission.New(admission.Config{
		Ports:           "the mail and web ports",
		Log:             n.log,
		Limits:          n.readConnectionLimits,
		IsTrustedServer: n.trusted.Contains,
		Advice:          "block it in the firewall, or raise limits.connections_per_ip if these are customers (altmail config set)",
	})
	n.mailLog = maillog.New(mailLog, maillog.Addresses(n.currentConfig().Log.Addresses), n.indexKey)
	n.settings.Follow(func(cfg *config.Config) error {
		n.mailLog.SetMode(maillog.Addresses(cfg.Log.Addresses))
		return nil
	})
	return nil
}

// loginTimeout bounds the opening of an account after its password was checked.
const loginTimeout = 5 * time.Second

// createSessions creates the registry of connections, which also divides the CPU time, and the
// login procedure of IMAP, POP3 and ManageSieve.
func (n *Node) createSessions() error {
	n.mailTLS = n.cert.TLSConfig()
	n.conns = session.New(n.currentConfig().Limits.SessionsPerAccount, n.log)
	n.feed.Observe(n.conns.Fair.RecordChange)
	n.settings.Follow(func(cfg *config.Config) error {
		n.conns.SetAccountLimit(cfg.Limits.SessionsPerAccount)
		return nil
	})
	n.sessionLogins = &session.Logins{
		Lookup:      n.lookup,
		Auth:        n.auth,
		FakeSecret:  n.sasl.FakeSecret,
		Confirmer:   n.auth,
		Throttle:    n.throttle,
		Servers:     &n.trusted,
		MailLog:     n.mailLog,
		Counts:      &n.loginCounts,
		Certificate: n.cert.FindLeaf,
		Timeout:     loginTimeout,
		Brand:       n.describeBrand,
	}
	n.clients = session.NewCluster(session.ClusterConfig{
		Self:   n.port.Self(),
		Server: n.conns,
		Auth:   n.auth,
		Peers:  n.port,
		Groups: n.node,
	})
	return nil
}

// createIMAP creates the IMAP server.
func (n *Node) createIMAP() error {
	fixed := imap.Config{
		Lookup: n.lookup,
		Commit: n.commit,
		Feed:   n.feed,
		Conns:  n.conns,
		Logins: n.sessionLogins,
		TLS:    n.mailTLS,
		Logger: n.log,
	}
	n.imap = imap.New(addIMAPSettings(fixed, n.currentConfig()))
	n.settings.Follow(func(cfg *config.Config) error {
		n.imap.Reconfigure(addIMAPSettings(fixed, cfg))
		return nil
	})
	return nil
}

// createListeners creates the remaining servers, and lists all in n.listeners.
func (n *Node) createListeners() error {
	if err := n.addSMTPListeners(); err != nil {
		return err
	}
	n.addIMAPListeners()
	n.addPOP3Listeners()
	n.addManageSieveListener()
	n.addWebListeners()
	return nil
}

// smtpService is a section of the configuration that an SMTP server serves.
type smtpService struct {
	name        string
	addrs       []string
	role        smtp.Role
	implicitTLS bool
}

func (n *Node) addSMTPListeners() error {
	memory := membudget.NewBudget(n.cfg.Limits.ScaleMemoryInFlight(), n.log.With("service", "smtp"))
	outbound := &smtp.Outbound{Lookup: n.lookup, Commit: n.commit, Runner: n.sender.runner, Relays: n.sender.relays, Keys: n.sender.keys}
	for _, service := range []smtpService{
		{name: "smtp", addrs: n.cfg.SMTP.Listen, role: smtp.MX},
		{name: "submission", addrs: n.cfg.Submission.Listen, role: smtp.Submission},
		{name: "submissions", addrs: n.cfg.Submissions.Listen, role: smtp.Submission, implicitTLS: true},
		{name: "lmtp", addrs: n.cfg.LMTP.Listen, role: smtp.LMTP},
	} {
		s, err := n.newSMTPServer(service, memory, outbound)
		if err != nil {
			return fmt.Errorf("create the %s server: %w", service.name, err)
		}
		switch service.role {
		case smtp.MX:
			n.mx = s
		case smtp.LMTP:
			n.lmtp = s
		}
		row := listener{
			name:     service.name,
			addrs:    service.addrs,
			serve:    s.Serve,
			shutdown: s.Shutdown,
			metrics:  func(out metrics.Sink) { out.ReportSMTP(service.name, s) },
		}
		if !service.implicitTLS {
			row.refusal = smtp.FormatRefusal
		}
		n.listeners = append(n.listeners, row)
	}
	return nil
}

// newSMTPServer returns a server that follows the settings.
func (n *Node) newSMTPServer(service smtpService, memory *membudget.Budget, outbound *smtp.Outbound) (*smtp.Server, error) {
	fixed := smtp.Config{
		Brand:      n.describeBrand,
		Role:       service.role,
		Implicit:   service.implicitTLS,
		Hostname:   n.cfg.Host(),
		Directory:  n.newSMTPDirectory(),
		Deliverer:  n.commit,
		Log:        n.log,
		TLS:        n.mailTLS,
		Memory:     memory,
		Trace:      n.trace,
		MailLog:    n.mailLog,
		Outbound:   outbound,
		Sieve:      n.sender.sieve,
		Fair:       n.conns.Fair,
		Lookup:     n.lookup,
		MemberHost: n.isMemberHost,
	}
	switch service.role {
	case smtp.Submission:
		fixed.Auth = n.sasl
		fixed.StillValid = n.auth.StillValid
		fixed.Throttle = n.throttle
		fixed.Servers = &n.trusted
		fixed.Logins = &n.loginCounts
	case smtp.LMTP:
		fixed.TLS = nil
	}
	s, err := smtp.New(fixed)
	if err != nil {
		return nil, err
	}
	n.settings.Follow(func(cfg *config.Config) error {
		c, err := n.addSMTPSettings(fixed, cfg)
		if err != nil {
			return err
		}
		return s.Reconfigure(c)
	})
	return s, nil
}

func (n *Node) newSMTPDirectory() smtp.Directory {
	return smtp.NewDirectory(n.lookup, n.cfg.Host(), smtp.DirectoryHooks{
		OnOverQuota: func(id mailstore.AccountID) { n.sweeper.NoteOverQuota(id) },
	})
}

func (n *Node) addIMAPListeners() {
	n.listeners = append(n.listeners, listener{
		name:    "imap",
		addrs:   n.cfg.IMAP.Listen,
		serve:   func(l net.Listener) error { return n.imap.Serve(l, false) },
		refusal: imap.FormatRefusal,
		metrics: func(out metrics.Sink) { out.ReportIMAP(n.imap) },
	}, listener{
		name:  "imaps",
		addrs: n.cfg.IMAPS.Listen,
		serve: func(l net.Listener) error { return n.imap.Serve(l, true) },
	})
}

// addPOP3Listeners adds rows without a shutdown: the connections are in the node's registry.
func (n *Node) addPOP3Listeners() {
	n.pop3 = pop3.New(pop3.Config{
		Conns:          n.conns,
		Logins:         n.sessionLogins,
		Commit:         n.commit,
		TLS:            n.mailTLS,
		AllowPlaintext: n.allowsPlaintext,
		Logger:         n.log,
	})
	n.listeners = append(n.listeners, listener{
		name:    "pop3",
		addrs:   n.cfg.POP3.Listen,
		serve:   func(l net.Listener) error { return n.pop3.Serve(l, false) },
		refusal: n.pop3.FormatRefusal,
		metrics: func(out metrics.Sink) { out.ReportSessions("POP3", &n.pop3.Counters) },
	}, listener{
		name:  "pop3s",
		addrs: n.cfg.POP3S.Listen,
		serve: func(l net.Listener) error { return n.pop3.Serve(l, true) },
	})
}

// addManageSieveListener adds a row without a shutdown, like addPOP3Listeners.
func (n *Node) addManageSieveListener() {
	s := managesieve.New(managesieve.Config{
		Conns:          n.conns,
		Logins:         n.sessionLogins,
		Commit:         n.commit,
		TLS:            n.cert.TLSConfig(),
		AllowPlaintext: n.allowsPlaintext,
		Logger:         n.log,
	})
	n.listeners = append(n.listeners, listener{
		name:    "managesieve",
		addrs:   n.cfg.ManageSieve.Listen,
		serve:   s.Serve,
		refusal: managesieve.FormatRefusal,
		metrics: func(out metrics.Sink) { out.ReportSessions("ManageSieve", &s.Counters) },
	})
}

func (n *Node) allowsPlaintext() bool { return n.currentConfig().Limits.AllowPlaintext }

// addSMTPSettings completes the configuration of an SMTP server with the settings that can change.
func (n *Node) addSMTPSettings(c smtp.Config, cfg *config.Config) (smtp.Config, error) {
	c.InsecureAuth = cfg.Limits.AllowPlaintext
	c.MaxMessage = int64(cfg.Limits.MessageSize)
	c.MaxConnsPerAccount = cfg.Limits.SessionsPerAccount
	c.ServiceName = cfg.ServiceName()
	checker := n.policy.checker.Load()
	judge := n.junk.Judge()
	switch c.Role {
	case smtp.MX:
		in := cfg.Inbound
		exempt, err := in.ExemptPrefixes()
		if err != nil {
			return c, err
		}
		c.Rates = smtp.Rates{
			Recipients: in.RecipientsPerMinute,
			Bytes:      int64(in.BytesPerMinute),
			Unknown:    in.UnknownRecipients,
			Exempt:     exempt,
		}
		c.Policy = checker
		c.Junk = judge
		if checker != nil && in.DMARCReports {
			c.Observe = n.policy.reports.Observe
		}
	case smtp.Submission:
		hasFilter := cfg.Junk.Rspamd != "" || len(cfg.Junk.Milters) > 0
		if cfg.Junk.Outgoing && hasFilter {
			c.Junk = judge
		}
		if checker != nil && cfg.Junk.Builtin {
			c.Authors = &smtp.AuthorCheck{Checker: checker, Judge: judge}
		}
	}
	return c, nil
}

// addIMAPSettings completes the configuration of the IMAP server with the settings that can change.
func addIMAPSettings(c imap.Config, cfg *config.Config) imap.Config {
	c.AllowPlaintext = cfg.Limits.AllowPlaintext
	c.StaleReads = cfg.StaleReads
	c.SharingDomains = cfg.Limits.SharingDomains
	c.Limits = imap.Limits{
		StillHere:          time.Duration(cfg.KeepAlive.Interval),
		MessagesPerCommand: cfg.Limits.MessagesPerCommand,
		MessageSize:        int64(cfg.Limits.MessageSize),
		AppendMemory:       cfg.Limits.ScaleMemoryInFlight(),
	}
	return c
}

// isMemberHost reports whether a host name is that of a member. Nodes do not know each other's
// hostname setting, so it accepts a member's advertised host, and its name alone or in this
// node's DNS domain.
func (n *Node) isMemberHost(name string) bool {
	_, domain, _ := strings.Cut(n.cfg.Host(), ".")
	for _, p := range n.local.Identity().Peers {
		if strings.EqualFold(name, p.Name) || strings.EqualFold(name, p.Name+"."+domain) {
			return true
		}
		host, _, err := net.SplitHostPort(p.Address)
		if err == nil && strings.EqualFold(name, host) {
			return true
		}
	}
	return false
}
