package session

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"time"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/message/brand"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// Throttle slows down guessing (auth.Throttle).
type Throttle interface {
	// Try runs check when the attempt is allowed, and records its result.
	Try(ctx context.Context, remote net.Addr, credentials sasl.Credentials, check auth.Check) error
}

// Logins logs users in.
type Logins struct {
	Lookup *lookup.Reader
	Auth   sasl.Authenticator
	// FakeSecret derives the SCRAM salts of unknown users (sasl.Options).
	FakeSecret [32]byte
	// Confirmer, if set, rechecks a login once Kick can find its connection.
	Confirmer *auth.Authenticator
	Throttle  Throttle             // nil for none
	Servers   *auth.TrustedServers // nil for none
	MailLog   *maillog.Log         // nil for none
	Counts    *auth.LoginCounts    // nil for none
	// Certificate, if set, returns the certificate served for a name, for channel binding
	// before TLS 1.3.
	Certificate func(serverName string) *x509.Certificate
	// Timeout bounds the opening of the account after the exchange. Auth bounds its own waits.
	Timeout time.Duration
	// Brand supplies the provider's links for the refusal of an unpaid, suspended or closed account.
	Brand brand.Source
}

// SASL returns the mechanisms for a connection; c is nil without TLS.
func (l *Logins) SASL(c *tls.Conn) *sasl.Options {
	o := &sasl.Options{Auth: l.Auth, FakeSecret: l.FakeSecret}
	if c == nil {
		return o
	}
	st := c.ConnectionState()
	var served *x509.Certificate
	if l.Certificate != nil {
		served = l.Certificate(st.ServerName)
	}
	// Offer -PLUS only if a channel binding is available.
	if served != nil || st.Version >= tls.VersionTLS13 {
		o.Binding = sasl.TLSBinding(st, served)
	}
	return o
}

// Dialogue is a protocol's part of one login.
type Dialogue struct {
	Exchange *sasl.Exchange
	Initial  []byte // nil for no initial response
	// Ask sends a challenge and returns the response. Run returns its error unchanged.
	Ask func(challenge []byte) ([]byte, error)
	// Open, if set, is called before the connection counts as logged in.
	Open func(*lookup.Account) error
}

// Run runs an exchange to its end and writes its result to the mail log. After a
// success, the connection counts against the account. An account with too many
// connections gets mailstore.ErrLimit.
func (l *Logins) Run(c *Conn, d Dialogue) (*lookup.Account, error) {
	msg := d.Initial
	for {
		last := lastMessage{c.r.kicks.Load(), l.Lookup.Now()}
		challenge, done, err := l.stepExchange(c, d.Exchange, msg)
		if err != nil {
			l.recordResult(c, d, err)
			return nil, c.avoidRefusal(err)
		}
		if done {
			a, err := l.admitAccount(c, d, last)
			l.recordResult(c, d, err)
			return a, err
		}
		msg, err = d.Ask(challenge)
		if err != nil {
			return nil, err
		}
	}
}

// avoidRefusal ends the connection of a login that failed for lack of time, and returns the error for
// the protocol. Clients show any refusal as a failed login, but connect again after a hang-up.
func (c *Conn) avoidRefusal(err error) error {
	if why := c.Ending(); why != nil && errors.Is(err, context.Canceled) {
		return why
	}
	if errors.Is(err, auth.ErrBusy) {
		c.abortConn()
	}
	return err
}

// recordResult counts and logs an exchange that has ended with err, which is nil for a login.
func (l *Logins) recordResult(c *Conn, d Dialogue, err error) {
	switch {
	case err == nil:
		c.counters.Logins.Add(1)
	case errors.Is(err, sasl.ErrCredentials):
		c.counters.BadLogins.Add(1)
	}
	id, _ := d.Exchange.Identity()
	remote := l.findRemote(c)
	l.Counts.Add(c.protocol, remote, id, err)
	auth.LogLogin(l.MailLog, c.protocol, remote, d.Exchange.User(), id, err)
	if err == nil && c.Visitor.IsValid() {
		l.Servers.RecordVisit(c.Raw.RemoteAddr())
	}
}

func (l *Logins) findRemote(c *Conn) net.Addr {
	return l.Servers.FindRemote(c.Raw.RemoteAddr(), c.Visitor)
}

// stepExchange passes a client message to the exchange, through the throttle if the message
// tests a password.
func (l *Logins) stepExchange(c *Conn, x *sasl.Exchange, msg []byte) (challenge []byte, done bool, err error) {
	ctx, cancel := c.admitted.WatchLogin(c.Context)
	defer cancel()
	check := func(rank auth.Rank) (id sasl.Identity, err error) {
		challenge, done, err = x.Next(auth.WithRank(auth.WithProtocol(ctx, c.protocol), rank), msg)
		id, _ = x.Identity()
		return id, err
	}
	credentials, ok := x.ParseCredentials(msg)
	if !ok || l.Throttle == nil {
		_, err = check(auth.Known)
		return challenge, done, err
	}
	// A shutdown ends the wait.
	go func() {
		select {
		case <-c.r.closing:
			cancel()
		case <-ctx.Done():
		}
	}()
	err = l.Throttle.Try(ctx, l.findRemote(c), credentials, check)
	return challenge, done, err
}

// lastMessage records when the last message of an exchange had arrived.
type lastMessage struct {
	kicks uint64 // calls of Registry.Kick until then
	at    lookup.Instant
}

// openAccount opens an account with the rights and the key of a login.
func (l *Logins) openAccount(ctx context.Context, id sasl.Identity) (*lookup.Account, error) {
	a, err := l.Lookup.Open(ctx, id.Account)
	if err != nil {
		return nil, err
	}
	if id.Key != nil {
		a, err = a.With(id.Key)
		if err != nil {
			return nil, err
		}
	}
	if id.App != "" {
		a = a.WithAppPassword()
	}
	return a, nil
}

func (l *Logins) admitAccount(c *Conn, d Dialogue, last lastMessage) (*lookup.Account, error) {
	id, ok := d.Exchange.Identity()
	if !ok {
		return nil, sasl.ErrCredentials
	}
	ctx, cancel := context.WithTimeout(c.Context, l.Timeout)
	defer cancel()
	a, err := l.openAccount(ctx, id)
	if err != nil {
		return nil, err
	}
	if d.Open != nil {
		if err := d.Open(a); err != nil {
			return nil, err
		}
	}
	if !c.countAgainstAccount(id.Account) {
		return nil, mailstore.ErrLimit
	}
	if l.Confirmer != nil {
		// The read index of the password check serves here too, unless a Kick has missed
		// this connection since. The change that caused it may be newer.
		if c.r.kicks.Load() != last.kicks {
			last.at = l.Lookup.Now()
		}
		if err := l.Confirmer.Confirm(ctx, id, last.at); err != nil {
			c.Part()
			return nil, err
		}
	}
	c.admitted.RecordLogin()
	c.identity.Store(&id)
	return a, nil
}

// FormatHelp returns the end of the reply to a command that failed with err (brand.Provider.FormatHelp).
func (l *Logins) FormatHelp(err error) string { return l.Brand.ReadProvider().FormatHelp(err) }

var loginsClosed = condition.Define(condition.Kind{
	Code:        "logins_closed",
	Severity:    condition.Warning,
	Meaning:     "Nobody can log in since a restore or a recovery.",
	Remedy:      "Repeat the changes that it has undone, such as new passwords, then run `altmail cluster open`.",
	Restriction: "logins are closed",
})

// ListWarnings returns a warning while logins are closed.
func (l *Logins) ListWarnings() []condition.Condition {
	err := l.Lookup.CheckLoginsOpen()
	if errors.Is(err, mailstore.ErrLoginsClosed) {
		return []condition.Condition{loginsClosed.New("", "logins are closed since a restore or recovery, so no user can read or send mail; "+
			"repeat the changes that it has undone, then run: altmail cluster open")}
	}
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("logins",
			"could not read whether logins are open: %v; run: altmail check", err)}
	}
	return nil
}
