// Package smtpclient performs one SMTP transaction with a server outside the cluster.
// It finds the server, secures the connection and reports a result for each recipient.
// It has no queue and no schedule. docs/design/sending.md gives the decisions.
package smtpclient

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sync/singleflight"

	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/queue/refusal"
)

// Status is the fate of a recipient after one attempt.
type Status uint8

// The zero Status is Deferred, so a missing result never loses mail.
const (
	Deferred Status = iota
	Delivered
	Failed
)

// Result is the result for one recipient.
type Result struct {
	Status     Status
	Code       string // enhanced status code, "5.1.1"; its class agrees with Status
	Remote     string // host name; "" if no host answered
	Reply      string // the server's reply or our reason: one line of at most 512 bytes
	FromRemote bool   // Reply is an SMTP reply
	Cause      refusal.Cause
	Stage      refusal.Stage // what Reply answers; 0 unless it is an SMTP reply
}

// loopCode is the status of mail whose next hop is this server.
const loopCode = "5.4.6"

// IsLoop reports whether nothing was sent because the domain's MX records name this server.
func (r Result) IsLoop() bool { return r.Code == loopCode && !r.FromRemote }

// Recipient is an envelope recipient with its DSN parameters (RFC 3461).
type Recipient struct {
	Address  string
	Original string // ORCPT, decoded; the address type ("rfc822;") is optional
	Notify   []string
}

// Message is the input of one transaction.
type Message struct {
	From string // empty for the null sender
	To   []Recipient
	Size int64

	EightBit    bool
	UTF8        bool // the header needs SMTPUTF8; Send examines the addresses itself
	RequireTLS  bool // RFC 8689
	TLSOptional bool // the header has TLS-Required: No
	Ret, EnvID  string

	// VerifyOnly ends the transaction after RCPT. An accepted recipient counts as Delivered.
	VerifyOnly bool
	// AllOrNone sends no data if a recipient is refused. The others are then Deferred.
	AllOrNone bool

	// FirstTry defers a refusal by an unnamed policy (5.7.x), so that another address can try.
	FirstTry bool
	// Attempt counts the calls of Send for this message from 1, on all nodes. Each attempt
	// begins with the best host, and the number selects the hosts that follow.
	Attempt uint32

	// Open returns the message without dot-stuffing. Send may call it again for another host.
	Open func() (io.ReadCloser, error)
	// RequestPermit asks for permission to complete the delivery. Send calls it while the end of the
	// body is on its way, and waits for it to return. A final dot goes out only if the last
	// call returned nil, and within a tenth of ReplyTimeout from the start of that call.
	// Send calls it again to renew the permission, but never after an unanswered dot.
	RequestPermit func(context.Context) error
}

// Outcome is the result of Send.
type Outcome struct {
	Results     []Result // one per recipient, in order
	Again       bool     // some recipients are done, and the deferred ones can be tried at once
	Pass        bool     // the trouble concerns this node's address; another node should try
	Down        bool     // no host gave a session, for a reason that holds for all mail with this Key
	Throttled   bool     // the server wants fewer connections
	RateLimited bool     // the server limits all mail from this sender; the destination should pause
	Blocklisted bool     // this node's address was refused, and no host took the mail; implies Pass
	PassedDSN   bool     // the next hop offers DSN and got the parameters
	Unknown     bool     // the final dot was sent and no reply was read
	Security    string   // "dane", "mta-sts", "verified", "opportunistic" or "none"; "" without a session
}

// TLSSession describes one attempt to secure a connection, for TLS reports (RFC 8460).
type TLSSession struct {
	Domain        string
	PolicyType    string // "sts", "tlsa" or "no-policy-found"
	PolicyStrings []string
	MXHost        string
	SendingIP     string
	ReceivingIP   string
	Failure       string // result type of RFC 8460 section 4.3; "" for success
}

// Family holds the settings for IPv4 or IPv6.
type Family struct {
	Source netip.Addr // if it is zero, the system chooses
	Hello  string     // default: Config.Hostname
}

// Config configures a Client. Hostname and Resolver are required.
type Config struct {
	Hostname   string
	Resolver   *dns.Resolver
	Roots      *x509.CertPool // default: the system's
	IPv4, IPv6 Family

	// IsClusterHost reports whether the name in an MX record leads to a node of this cluster. It may be nil.
	IsClusterHost func(name string) bool

	// Smarthost takes all mail, unless its Host is empty.
	Smarthost Relay

	AllowPrivate bool // MX and policy hosts may have loopback or private addresses
	LoopbackOnly bool // MX and policy hosts must have loopback addresses

	Port, PolicyPort int           // default: 25 and 443
	ReplyTimeout     time.Duration // For the reply to the final dot. Default: 10 min.

	Policies PolicyCache      // optional
	Observe  func(TLSSession) // optional; must not block
	Log      *slog.Logger     // optional
}

// Client sends mail. It is safe for concurrent use.
type Client struct {
	cfg       Config
	smarthost *relay // nil if there is none
	limit     timeouts
	pool      pool

	ctx  context.Context // ends at Close
	stop context.CancelFunc

	fetches  singleflight.Group
	policies memo[string, knownPolicy]
	silent   memo[netip.Addr, struct{}] // addresses that recently gave no session or were too slow
	reached  memo[string, struct{}]     // destinations that recently gave one
	refused  memo[string, bool]         // destinations that refused our address; true: the IPv6 one
	routed   memo[Relay, *relay]        // the arguments of UseRelay
	losses   memo[lossKey, loss]
	signs    signs
}

// timeouts are those of RFC 5321 section 4.5.3.2 if dot is 10 minutes.
type timeouts struct {
	connect, command, data, block, dot, permit time.Duration
	// attempt ends an attempt that is not waiting for the reply to a dot. With that wait, an
	// attempt takes less than seven times dot.
	attempt time.Duration
	// A server that spends more than tarpit on RCPT commands gets no further one in the last
	// reserve of the attempt, which is for DATA and the body.
	tarpit, reserve time.Duration
}

func newTimeouts(dot time.Duration) timeouts {
	floor := min(dot, 5*time.Second)
	return timeouts{
		connect: max(dot/20, floor),
		command: max(dot/2, floor),
		data:    max(dot/5, floor),
		block:   max(dot*3/10, floor),
		dot:     dot,
		permit:  dot / 10,
		attempt: dot * 23 / 4,
		tarpit:  dot / 2,
		reserve: dot * 3 / 2,
	}
}

// New returns a client. It makes no connection.
func New(cfg Config) (*Client, error) {
	if cfg.Hostname == "" || cfg.Resolver == nil {
		return nil, errors.New("a host name and a resolver are required")
	}
	for _, f := range []*Family{&cfg.IPv4, &cfg.IPv6} {
		f.Hello = cmp.Or(f.Hello, cfg.Hostname)
		if strings.ContainsFunc(f.Hello, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
			return nil, fmt.Errorf("%q is not a valid name for EHLO", f.Hello)
		}
	}
	cfg.Port = cmp.Or(cfg.Port, 25)
	cfg.PolicyPort = cmp.Or(cfg.PolicyPort, 443)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	c := &Client{cfg: cfg, limit: newTimeouts(cmp.Or(cfg.ReplyTimeout, 10*time.Minute))}
	if cfg.Smarthost.Host != "" {
		var err error
		c.smarthost, err = cfg.Smarthost.parse()
		if err != nil {
			return nil, err
		}
	}
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c, nil
}

// Close ends the idle connections. Calls of Send that are in progress continue.
func (c *Client) Close() {
	c.stop()
	c.pool.close()
}

func (c *Client) addressFamily(addr netip.Addr) Family {
	if addr.Is4() {
		return c.cfg.IPv4
	}
	return c.cfg.IPv6
}

func (c *Client) recordTLSSession(s TLSSession) {
	if c.cfg.Observe != nil && s.PolicyType != "" {
		c.cfg.Observe(s)
	}
}

// localResult returns a result of our own. The class of the code decides the status.
func localResult(code, format string, a ...any) Result {
	r := Result{Code: code, Reply: oneLine(fmt.Sprintf(format, a...))}
	if code[0] == '5' {
		r.Status = Failed
	}
	switch code {
	case "5.1.2", "5.1.3", "5.1.10":
		r.Cause = refusal.UnknownRecipient
	case "5.3.4":
		r.Cause = refusal.Size
	}
	return r
}

// asDeferred returns the result as a temporary failure.
func (r Result) asDeferred() Result {
	r.Status = Deferred
	r.Code = "4" + r.Code[1:]
	return r
}
