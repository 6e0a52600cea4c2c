package auth

import (
	"errors"
	"log/slog"
	"maps"
	"net"
	"sync"

	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore"
)

// reasons names the cause of a refused login in the log; the first match counts.
// deploy/fail2ban depends on these words.
var reasons = []struct {
	err  error
	name string
}{
	{errRepeated, "repeated"},
	{passwd.ErrBinding, "channel-binding"},
	{sasl.ErrCredentials, "wrong-password"},
	{ErrThrottled, "throttled"},
	{ErrBusy, "busy"},
	{sasl.ErrMalformed, "malformed"},
	{mailstore.ErrSuspended, "suspended"},
	{mailstore.ErrLoginsClosed, "logins-closed"},
	{mailstore.ErrImporting, "importing"},
	{mailstore.ErrLimit, "too-many-sessions"},
}

// LogLogin writes the mail log line for an attempt that ended with err, which is
// nil for a successful login. The user name, which the client chose, comes last.
func LogLogin(l *maillog.Log, protocol string, remote net.Addr, name string, id sasl.Identity, err error) {
	peer, _ := splitRemote(remote)
	visitor := describeVisitor(remote)
	by := slog.String("protocol", protocol)
	user := l.Address("user", name)
	if err == nil {
		l.Line("login", maillog.Remote(peer), visitor, by, l.Account(id.Account), user)
		return
	}
	reason := nameResult(err)
	l.Refusal("login refused", reason, peer, visitor, by, slog.String("reason", reason), user)
}

// describeVisitor returns the field for a login through a trusted server, or else the empty one. It
// stands between remote and protocol, so that the filter of deploy/fail2ban never bans that server.
func describeVisitor(remote net.Addr) slog.Attr {
	v, ok := remote.(visit)
	if !ok {
		return slog.Attr{}
	}
	if !v.visitor.IsValid() {
		return slog.String("visitor", "unknown")
	}
	return slog.String("visitor", v.visitor.String())
}

func nameResult(err error) string {
	if err == nil {
		return "ok"
	}
	if _, closed := errors.AsType[*mailstore.ClosedError](err); closed {
		return "closed"
	}
	for _, r := range reasons {
		if errors.Is(err, r.err) {
			return r.name
		}
	}
	return "unavailable"
}

// LoginResult names a counter of logins. Result is "ok" or a reason of the mail log.
type LoginResult struct{ Protocol, Result string }

// LoginCounts counts the logins of all protocols. It is safe for concurrent use, and its
// zero value is empty.
type LoginCounts struct {
	// Record, if set, is called for each successful login and must not block.
	Record func(protocol string, remote net.Addr, id sasl.Identity)

	mu     sync.Mutex
	counts map[LoginResult]uint64
}

// Add counts an exchange that ended with err. It does nothing if c is nil.
func (c *LoginCounts) Add(protocol string, remote net.Addr, id sasl.Identity, err error) {
	if c == nil {
		return
	}
	if err == nil && c.Record != nil {
		_, from := splitRemote(remote)
		c.Record(protocol, from, id)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[LoginResult]uint64{}
	}
	c.counts[LoginResult{protocol, nameResult(err)}]++
}

// Counts returns the number of logins with each result.
func (c *LoginCounts) Counts() map[LoginResult]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}
