package mailauth

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"time"

	"blitiri.com.ar/go/spf"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/mailstore/address"
)

// Bounds on the answers of one evaluation. The library bounds the queries (RFC 7208 section 4.6.4).
const (
	maxSPFRecord = 8 << 10 // bytes
	maxSPFTerm   = 512     // bytes; the library parses macros in quadratic time
	maxAddresses = 256     // of one host and family
)

// standIn replaces the sender's local part and greeting in a control evaluation.
const standIn = "unknown"

// senderMacro matches the macros whose value the sender chooses freely (RFC 7208 section 7.2).
var senderMacro = regexp.MustCompile(`%\{[slhSLH]`)

// splitSender returns the MAIL FROM identity (RFC 7208 section 2.4). A malformed domain is empty.
func splitSender(e Envelope) (local, domain string) {
	local, domain = "postmaster", e.Helo
	if before, after, found := address.Cut(e.From); found {
		domain = after
		// The library would take the text after the first "@" for the domain.
		if !strings.Contains(before, "@") {
			local = before
		}
	}
	return local, cleanDomain(domain)
}

// checkSPF checks an identity from splitSender.
//
// With "ptr" or a macro, a record lets the sender choose names that are looked up, and so make the
// evaluation fail or use up its time. Such an evaluation has a control, which uses nothing that the
// sender chose. The result is temporary only if the control does not refuse the client either.
func (c *Checker) checkSPF(ctx context.Context, e Envelope, local, domain string) Status {
	if !strings.Contains(domain, ".") { // RFC 7208 section 4.3
		return None
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	control := &spfControl{
		resolver: &spfResolver{dns: c.cfg.DNS, client: e.Client},
		domain:   domain,
		delay:    c.cfg.Timeout / 4,
		needed:   make(chan struct{}),
		status:   TempError,
	}
	resolver := &spfResolver{
		dns:          c.cfg.DNS,
		client:       e.Client,
		startControl: sync.OnceFunc(func() { control.start(ctx) }),
	}
	status := evaluateSPF(ctx, resolver, cleanDomain(e.Helo), local+"@"+domain)
	if status != TempError {
		cancel()
		control.running.Wait()
		return status
	}

	status = control.awaitStatus()
	if status == Pass && resolver.hasMacro {
		return TempError // the domain may allow the stand-in, and not the sender
	}
	return status
}

// spfControl is a second evaluation, with standIn in place of all that the sender chose.
type spfControl struct {
	resolver *spfResolver
	domain   string
	delay    time.Duration // the head start of the real evaluation
	needed   chan struct{} // closed when the real evaluation has failed
	running  boundary.Group
	status   Status // TempError unless the control has run
}

// start runs the control in the background, once it is needed or the delay is over. The usual
// evaluation ends before that, and so causes no further query.
func (c *spfControl) start(ctx context.Context) {
	c.running.Go(func() {
		select {
		case <-ctx.Done():
			return
		case <-c.needed:
		case <-time.After(c.delay):
		}
		c.status = evaluateSPF(ctx, c.resolver, standIn, standIn+"@"+c.domain)
	})
}

// awaitStatus ends the delay and waits for the result. It returns TempError if start was not called.
func (c *spfControl) awaitStatus() Status {
	close(c.needed)
	c.running.Wait()
	return c.status
}

func evaluateSPF(ctx context.Context, r *spfResolver, helo, sender string) Status {
	// The error only explains the result, and accompanies a pass as well.
	result, _ := spf.CheckHostWithSender(r.client.AsSlice(), helo, sender, spf.WithContext(ctx), spf.WithResolver(r))
	return Status(result)
}

// spfResolver gives the SPF library the answers and errors of package net, for one evaluation.
type spfResolver struct {
	dns    *dns.Resolver
	client netip.Addr
	// startControl is called before the sender can influence a lookup. It is nil in the control.
	startControl func()
	hasMacro     bool // a record has matched senderMacro
}

func netError(err error) error {
	if err == nil {
		return nil
	}
	return &net.DNSError{Err: err.Error(), IsNotFound: !lookupFailed(err), IsTemporary: lookupFailed(err)}
}

func (r *spfResolver) LookupTXT(ctx context.Context, name string) ([]string, error) {
	txt, _, err := r.dns.TXT(ctx, name)
	for _, record := range txt {
		if len(record) < 6 || !strings.EqualFold(record[:6], "v=spf1") {
			continue
		}
		if isTooLong(record) {
			return nil, errors.New("the SPF record or one of its terms is too long")
		}
		if r.startControl != nil && senderMacro.MatchString(record) {
			r.hasMacro = true
			r.startControl()
		}
	}
	return txt, netError(err)
}

func isTooLong(record string) bool {
	for term := range strings.SplitSeq(record, " ") {
		if len(term) > maxSPFTerm {
			return true
		}
	}
	return len(record) > maxSPFRecord
}

func (r *spfResolver) LookupMX(ctx context.Context, name string) (out []*net.MX, err error) {
	hosts, _, err := r.dns.MX(ctx, name)
	for _, mx := range hosts {
		out = append(out, &net.MX{Host: mx.Host, Pref: mx.Preference})
	}
	return out, netError(err)
}

// LookupIPAddr returns IPv4 addresses for every client, because "exists" needs them.
func (r *spfResolver) LookupIPAddr(ctx context.Context, host string) (out []net.IPAddr, err error) {
	addrs, _, err := r.dns.Family(ctx, host, false)
	addrs = addrs[:min(len(addrs), maxAddresses)]
	if r.client.Is6() && err == nil {
		v4 := addrs
		addrs, _, err = r.dns.Family(ctx, host, true)
		addrs = append(addrs[:min(len(addrs), maxAddresses)], v4...)
	}
	for _, addr := range addrs {
		out = append(out, net.IPAddr{IP: addr.AsSlice()})
	}
	return out, netError(err)
}

func (r *spfResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	if r.startControl == nil {
		return nil, netError(errors.New("the control does not ask the client's reverse zone"))
	}
	r.startControl()
	names, _, err := r.dns.PTR(ctx, addr)
	return names, netError(err)
}
