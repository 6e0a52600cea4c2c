package smtp

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/frontend/mailauth"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/frontend/trace"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Role is the kind of service that a server provides.
type Role uint8

// These are the roles of a server.
const (
	// MX takes mail for local recipients from anybody, without AUTH.
	MX Role = iota
	// Submission takes mail from accounts, which must log in under TLS.
	Submission
	// LMTP takes mail for local recipients from local programs, and answers
	// for each recipient.
	LMTP
)

func (r Role) String() string { return [...]string{"mx", "submission", "lmtp"}[r] }

// ErrNotLocal is returned by a Directory for a domain that is not served here.
var ErrNotLocal = errors.New("domain is not served here")

// Recipient is where mail for an address goes.
type Recipient struct {
	Account mailstore.AccountID
	Group   cluster.GroupID
	Mailbox string // "" is INBOX
	Address string // the account's address that matched, as it was added
	// Members is set for a group address, and no other field is.
	Members *Members
}

// Directory resolves addresses. Its methods are safe for concurrent use and return
// within the context's deadline.
type Directory interface {
	// Route resolves a recipient for a message of size bytes, or 0 if unknown. It returns
	// mailstore.ErrNoAddress only after a linearizable read (H8), ErrNotLocal,
	// mailstore.ErrOverQuota, mailstore.ErrTooBig, or cluster.ErrUnavailable.
	Route(ctx context.Context, local, domain string, size int64) (Recipient, error)
	// Owns reports whether an account may send as an address. It returns
	// mailstore.ErrSuspended for one that may not send at present.
	Owns(ctx context.Context, account mailstore.AccountID, address string) (bool, error)
	// Refresh does in advance what Route and Owns would have to ask other nodes for.
	Refresh(ctx context.Context) error
}

// Deliverer stores messages; *commit.Writer is one. It returns one error for
// each recipient, nil for stored. A context without a deadline gets the
// deliverer's own.
type Deliverer interface {
	Deliver(ctx context.Context, op cluster.OpID, m *commit.Message, to []commit.Recipient) []error
	// CheckReserve may refuse a recipient when disk space is low.
	CheckReserve(ctx context.Context, g cluster.GroupID, id mailstore.AccountID) error
}

// Throttle slows down guessing (auth.Throttle).
type Throttle interface {
	// Try runs check when the attempt is allowed, and records its result.
	Try(ctx context.Context, remote net.Addr, credentials sasl.Credentials, check auth.Check) error
}

// AuthorCheck applies the DMARC policy of an outside author. Both fields are required.
type AuthorCheck struct {
	Checker *mailauth.Checker
	Judge   *junk.Judge // finds the Junk mailbox
}

// Config says what a Server does. Hostname, Directory and Deliverer are
// required; a zero in any other field is its default.
type Config struct {
	Role      Role
	Hostname  string // in the greeting and in Received
	Directory Directory
	Deliverer Deliverer
	Log       *slog.Logger // default: none

	// Outbound enables mail to other providers. If nil, such recipients are refused.
	Outbound *Outbound
	// Sieve runs the recipients' scripts. It may be nil. It needs Outbound.
	Sieve *delivery.Runner
	// Fair delays the accounts whose scripts or submissions use more than their share of
	// the node. It may be nil.
	Fair *fairshare.Scheduler

	// MailLog gets one line per message and per login. It may be nil.
	MailLog *maillog.Log
	// Trace gets the refusals. It may be nil.
	Trace *trace.Recorder

	// TLS enables STARTTLS, or TLS from the first byte with Implicit.
	TLS      *tls.Config
	Implicit bool
	// Auth is required for Submission. Its Binding is made for each
	// connection.
	Auth *sasl.Options
	// StillValid reports whether an earlier login is still valid; a password change ends it.
	// It is called at the start of a transaction and after its message. If nil, logins stay valid.
	StillValid func(ctx context.Context, id sasl.Identity) (bool, error)
	// Throttle slows down guessing. It may be nil.
	Throttle Throttle
	// Logins counts the results of AUTH. It may be nil.
	Logins *auth.LoginCounts
	// Servers, if set, has the servers that log in for their visitors.
	Servers *auth.TrustedServers
	// InsecureAuth allows AUTH without TLS, for tests and loopback.
	InsecureAuth bool

	// PostmasterDomain completes RCPT TO:<postmaster> (RFC 5321 section
	// 4.5.1). Default: Hostname.
	PostmasterDomain string

	MaxMessage    int64 // bytes, default 50 MiB
	MaxRecipients int   // of one message, default 1000
	// Memory bounds the bytes of messages being taken in. It may be shared by servers.
	// Default: a budget of 256 MiB.
	Memory *membudget.Budget
	// Rates limits each client. Default: no limits.
	Rates Rates
	// Policy authenticates the mail of the MX role. It may be nil.
	Policy *mailauth.Checker
	// Observe gets each message that belongs in a DMARC report, and its treatment. It may be nil.
	Observe func(*mailauth.Result, mailauth.Action)
	// Junk judges each message after Policy. It may be nil.
	Junk *junk.Judge
	// Authors judges submitted mail with an outside author for its local recipients. It may be nil.
	Authors *AuthorCheck
	// ServiceName is the cluster's name in Authentication-Results. Default: Hostname.
	ServiceName string
	// MemberHost reports whether a host name is that of another node. It may be nil.
	MemberHost func(name string) bool
	// Lookup knows which domains are served here. If it is nil, none is.
	Lookup *lookup.Reader

	// MaxConnsPerAccount bounds the connections after AUTH. Default: 256. Package admission
	// bounds the others.
	MaxConnsPerAccount int

	// RouteTimeout bounds each question to the Directory. Default: 5 s.
	RouteTimeout time.Duration
	// CommandTimeout is how long a client may take for its next command
	// (RFC 5321 section 4.5.3.2.7). Default: 5 min.
	CommandTimeout time.Duration
	// DataTimeout is how long a client may send nothing within a message.
	// Default: 3 min.
	DataTimeout time.Duration
	// MinRate is the rate a client must keep up within a message, in bytes per
	// second. It may fall behind by DataTimeout. Default: membudget.MinRate.
	MinRate int64
	// HandshakeTimeout bounds a TLS handshake. Default: 1 min.
	HandshakeTimeout time.Duration
	// WriteTimeout bounds the writing of a batch of replies. Default: 1 min.
	WriteTimeout time.Duration

	// now is the clock of trace headers, for tests.
	now func() time.Time
	// limiter applies Rates.
	limiter *limiter
	// Brand supplies the provider's links for the refusal of an unpaid, suspended or closed account.
	Brand brand.Source
}

func (c Config) withDefaults() (Config, error) {
	switch {
	case c.Hostname == "" || c.Directory == nil || c.Deliverer == nil:
		return Config{}, errors.New("hostname, directory and deliverer are required")
	case c.Role > LMTP:
		return Config{}, fmt.Errorf("unknown role %d", c.Role)
	case c.Role == Submission && (c.Auth == nil || c.Auth.Auth == nil):
		return Config{}, errors.New("submission without an authenticator")
	case c.Role == Submission && c.TLS == nil && !c.InsecureAuth:
		return Config{}, errors.New("submission without TLS")
	case c.Implicit && c.TLS == nil:
		return Config{}, errors.New("implicit TLS without a TLS configuration")
	}
	setDefault(&c.PostmasterDomain, c.Hostname)
	setDefault(&c.ServiceName, c.Hostname)
	setDefault(&c.MaxMessage, 50<<20)
	setDefault(&c.MaxRecipients, 1000)
	setDefault(&c.MaxConnsPerAccount, 256)
	setDefault(&c.RouteTimeout, 5*time.Second)
	setDefault(&c.CommandTimeout, 5*time.Minute)
	setDefault(&c.DataTimeout, 3*time.Minute)
	setDefault(&c.MinRate, membudget.MinRate)
	setDefault(&c.HandshakeTimeout, admission.HandshakeTime)
	setDefault(&c.WriteTimeout, time.Minute)
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if c.Memory == nil {
		c.Memory = membudget.NewBudget(256<<20, c.Log)
	}
	if c.Role == MX && c.TLS != nil {
		// Microsoft's senders are reported to hang up on a ticket in the server's
		// first flight (golang/go issue 70232).
		c.TLS = c.TLS.Clone()
		c.TLS.SessionTicketsDisabled = true
	}
	c.limiter = &limiter{Rates: c.Rates, clients: map[string]usage{}}
	if c.now == nil {
		c.now = time.Now
	}
	return c, nil
}

// isMemberHost reports whether a host name is that of another node.
func (c *Config) isMemberHost(name string) bool { return c.MemberHost != nil && c.MemberHost(name) }

func setDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}
