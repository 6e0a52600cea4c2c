package mailauth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/address"
)

// maxNames bounds the PTR names that are resolved for one address.
const maxNames = 10

// Config configures a Checker.
type Config struct {
	DNS *dns.Resolver
	// Timeout bounds the wait for all DNS answers that one message needs.
	Timeout time.Duration
	// Trusted lists the clients whose mail is not checked.
	Trusted []netip.Prefix
	// Unconfirmed is set if Trusted is only a default, so that its clients may be proxies.
	Unconfirmed bool
	// Log gets warnings. It may be nil.
	Log *slog.Logger
}

// Envelope describes the SMTP transaction of a message.
type Envelope struct {
	Client netip.Addr
	Helo   string
	From   string // empty for the null sender
	// ReceivedBody is the body before its line ends were repaired, or nil. A signer may have
	// hashed either form. The header has one form, so that no repair can add a field unnoticed.
	ReceivedBody []byte
}

// Count names a counter of results.
type Count struct {
	Method string // spf, dkim, dmarc or iprev
	Status Status
}

// Checker checks messages. It is safe for concurrent use.
type Checker struct {
	cfg Config

	mu        sync.Mutex
	counts    map[Count]uint64
	warnUntil time.Time // see ListWarnings
	// overload is the warning about the latest deferred message, and overloadUntil its end.
	overload      string
	overloadUntil time.Time
}

// New returns a Checker.
func New(cfg Config) *Checker { return &Checker{cfg: cfg, counts: map[Count]uint64{}} }

// Check authenticates a message, which must have CRLF line ends and be otherwise as it
// arrived. It returns the zero Result for a trusted client or one without an IP address.
// It does not use raw after it has returned.
func (c *Checker) Check(ctx context.Context, e Envelope, raw []byte) Result {
	e.Client = e.Client.Unmap().WithZone("")
	hasClient := func(p netip.Prefix) bool { return p.Contains(e.Client) }
	if !e.Client.IsValid() || slices.ContainsFunc(c.cfg.Trusted, hasClient) {
		return Result{}
	}
	return c.check(ctx, e, raw)
}

// IsUnconfirmed returns Config.Unconfirmed.
func (c *Checker) IsUnconfirmed() bool { return c.cfg.Unconfirmed }

// CheckUnconfirmed is Check for a client that is trusted only by default. A message that its
// author's domain disowns starts the warning of ListWarnings.
func (c *Checker) CheckUnconfirmed(ctx context.Context, e Envelope, raw []byte) Result {
	e.Client = e.Client.Unmap().WithZone("")
	r := c.check(ctx, e, raw)
	if r.IsDisowned() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !time.Now().Before(c.warnUntil) && c.cfg.Log != nil {
			c.cfg.Log.Warn(unconfirmedWarning)
		}
		c.warnUntil = time.Now().Add(24 * time.Hour)
	}
	return r
}

const unconfirmedWarning = "mail from loopback is trusted by default, but some of it fails DMARC; " +
	"if a proxy hides the senders, set proxy.from and inbound.trusted = [], " +
	"or list the address in inbound.trusted if it is your own relay (altmail config set)"

// recordOverload warns for two minutes that a client's mail was deferred.
func (c *Checker) recordOverload(client netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().Before(c.overloadUntil) {
		return
	}
	c.overload = fmt.Sprintf("a network (such as %s) has reached its limit of unanswered DNS queries, "+
		"and its mail is deferred; check the resolver (dig), or block that network in the firewall",
		admission.FindSite(client))
	c.overloadUntil = time.Now().Add(2 * time.Minute)
	if c.cfg.Log != nil {
		c.cfg.Log.Warn(c.overload)
	}
}

// ListWarnings returns lines for cluster status if CheckUnconfirmed has met a forgery in the last day,
// or if a message was deferred lately.
func (c *Checker) ListWarnings() (lines []condition.Condition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().Before(c.warnUntil) {
		lines = append(lines, loopbackForged.New("", unconfirmedWarning))
	}
	if time.Now().Before(c.overloadUntil) {
		lines = append(lines, dnsOverloaded.New("", "%s", c.overload))
	}
	return lines
}

// IsDisowned reports whether the message fails DMARC and its domain asks for quarantine or reject.
func (r *Result) IsDisowned() bool {
	return r.DMARC.Disposition == Quarantine || r.DMARC.Disposition == Reject
}

func (c *Checker) check(ctx context.Context, e Envelope, raw []byte) Result {
	ctx, charge := dns.WithCharge(ctx, e.Client)
	r := c.runChecks(ctx, e, raw)
	if charge.WasRefused() {
		c.recordOverload(e.Client)
		return Result{Client: e.Client, Deferred: true}
	}
	c.countResult(&r)
	return r
}

// runChecks passes a panic of any check on to its caller. No result would be right: a failure
// could reject genuine mail, and a temporary error could admit a forgery.
func (c *Checker) runChecks(ctx context.Context, e Envelope, raw []byte) Result {
	r := Result{Client: e.Client, DMARC: DMARC{Status: PermError}}
	var malformed []byte
	r.From, malformed, r.BadFrom = authorDomain(raw)
	if r.BadFrom {
		return r
	}
	subject := message.Lookup(raw, "Subject")
	subjectStart := bytes.ToLower(subject[:min(len(subject), 32)])
	r.report = bytes.Contains(subjectStart, []byte("report domain:"))
	m := splitMessage(raw, e.ReceivedBody)
	local, domain := splitSender(e)
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	// No check waits for another one. A forger could otherwise use up the time with a slow
	// name server of his own, and turn a DMARC failure into a temporary error.
	var wg boundary.Group
	defer wg.Wait() // after a panic, too, no check may still use raw
	r.SPF = SPF{Domain: domain, Helo: e.From == ""}
	wg.Go(func() { r.SPF.Status = c.checkSPF(ctx, e, local, domain) })
	wg.Go(func() { r.ReverseDNS = c.checkReverseDNS(ctx, e.Client) })
	r.DKIM = c.startDKIM(ctx, &wg, m)
	if r.From == "" {
		r.From, r.DMARC = judgeMalformed(ctx, c.cfg.DNS, malformed)
		wg.Wait()
		return r
	}
	found := discoverPolicy(ctx, c.cfg.DNS, r.From)
	found.compareDomains(ctx, c.cfg.DNS, &r)
	wg.Wait()
	found.evaluateDMARC(&r)
	return r
}

func (c *Checker) countResult(r *Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[Count{"dmarc", r.DMARC.Status}]++
	if !r.BadFrom {
		c.counts[Count{"spf", r.SPF.Status}]++
		c.counts[Count{"dkim", r.BestDKIM()}]++
		c.counts[Count{"iprev", r.ReverseDNS.Status}]++
	}
}

// Counts returns the number of messages with each result.
func (c *Checker) Counts() map[Count]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

// BestDKIM returns Pass if any signature passed, None for unsigned mail, and otherwise
// the result of the first signature.
func (r *Result) BestDKIM() Status {
	switch {
	case len(r.DKIM) == 0:
		return None
	case slices.ContainsFunc(r.DKIM, func(s Signature) bool { return s.Status == Pass }):
		return Pass
	}
	return r.DKIM[0].Status
}

// cleanDomain returns the lower-case ASCII form of a domain, or "" if it is malformed.
func cleanDomain(name string) string {
	if len(name) > 1024 {
		return ""
	}
	domain, err := address.CleanDomain(name)
	if err != nil {
		return ""
	}
	return domain
}

// fieldName returns the name of a field, even if it is folded before its colon: a client
// that unfolds first accepts such a field.
func fieldName(f message.Field) (name, value []byte) {
	name, value, _ = bytes.Cut(f.Raw, []byte(":"))
	return bytes.TrimRight(name, " \t\r\n"), value
}

// lookupFailed reports whether a lookup gave no answer. A missing name is an answer.
func lookupFailed(err error) bool { return err != nil && !errors.Is(err, dns.ErrNoDomain) }

// checkReverseDNS looks for a PTR name of the client that resolves back to it.
func (c *Checker) checkReverseDNS(ctx context.Context, client netip.Addr) ReverseDNS {
	names, _, err := c.cfg.DNS.PTR(ctx, client.String())
	switch {
	case lookupFailed(err):
		return ReverseDNS{Status: TempError}
	case len(names) == 0:
		return ReverseDNS{Status: PermError}
	}
	status := Fail
	for _, name := range names[:min(len(names), maxNames)] {
		name = cleanDomain(name)
		if name == "" {
			continue
		}
		addrs, _, err := c.cfg.DNS.Family(ctx, name, client.Is6())
		if slices.Contains(addrs, client) {
			return ReverseDNS{Pass, name}
		}
		if lookupFailed(err) {
			status = TempError
		}
	}
	return ReverseDNS{Status: status}
}
