package imap

import (
	"crypto/tls"
	"log/slog"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore/change"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Config is what a server needs.
type Config struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
	Feed   *change.Feed
	// Conns and Logins are shared with the other protocols. The Shutdown of Conns sends all clients away.
	Conns  *session.Registry
	Logins *session.Logins
	// TLS is for STARTTLS and for implicit TLS; nil for none.
	TLS *tls.Config
	// AllowPlaintext lets clients log in without TLS. For tests and the demo.
	AllowPlaintext bool
	// StaleReads opens mailboxes read-only when there is no quorum. Otherwise, SELECT needs a read
	// index (H7).
	StaleReads bool
	// SharingDomains are the domains whose users see each other's shared mailboxes
	// without accepting them first.
	SharingDomains []string
	Logger         *slog.Logger
	Limits         Limits
}

// Limits bound what clients may use. A zero value means its default.
type Limits struct {
	// MessagesPerCommand is what MESSAGELIMIT announces (RFC 9738). 0 means no limit.
	MessagesPerCommand int
	// Watched limits the mailboxes that a session is notified of. Default: 5000.
	Watched int
	// Names limits the names of one LIST, including superiors without a mailbox. Default: 100,000.
	Names int
	// MessageSize limits the bytes of a message in APPEND. Default: 64 MiB.
	MessageSize int64
	// AppendMemory limits the bytes of messages being received over all connections.
	// Default: 256 MiB.
	AppendMemory int64

	Handshake  time.Duration // For TLS. Default: 60 s.
	PreAuth    time.Duration // Between two lines before login. Default: 60 s.
	Login      time.Duration // From the connection to the login. Default: 5 min.
	Idle       time.Duration // Between two commands after login. Default: 30 min (RFC 9051 section 5.4).
	Progress   time.Duration // For the next bytes of a command or a response. Default: 60 s.
	StillHere  time.Duration // Between keepalives in IDLE. Default: 12 min.
	InProgress time.Duration // Between progress reports of a long command. Default: 10 s.
	Quorum     time.Duration // For a read index or a change. Default: 5 s.
	BadLogins  int           // Per connection. Default: 3.
	BadPreAuth int           // BAD commands before login. Default: 5.
	Bad        int           // BAD commands in a row after login. Default: 50.
}

func (c *Config) setDefaults() {
	c.Limits.setDefaults()
	if c.TLS != nil {
		// Small first records are for browsers, which show a page while it comes.
		c.TLS = c.TLS.Clone()
		c.TLS.DynamicRecordSizingDisabled = true
	}
}

func (l *Limits) setDefaults() {
	setDefault(&l.Watched, 5000)
	setDefault(&l.Names, 100_000)
	setDefault(&l.MessageSize, 64<<20)
	setDefault(&l.AppendMemory, 256<<20)
	setDefault(&l.Handshake, admission.HandshakeTime)
	setDefault(&l.PreAuth, time.Minute)
	setDefault(&l.Login, 5*time.Minute)
	setDefault(&l.Idle, 30*time.Minute)
	setDefault(&l.Progress, time.Minute)
	setDefault(&l.StillHere, 12*time.Minute)
	setDefault(&l.InProgress, 10*time.Second)
	setDefault(&l.Quorum, 5*time.Second)
	setDefault(&l.BadLogins, 3)
	setDefault(&l.BadPreAuth, 5)
	setDefault(&l.Bad, 50)
	// One message of the greatest size must always fit.
	l.AppendMemory = max(l.AppendMemory, l.MessageSize)
}

func setDefault[T int | int64 | time.Duration](v *T, d T) {
	if *v == 0 {
		*v = d
	}
}
