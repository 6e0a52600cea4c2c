package setup

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore/address"
)

const (
	// checkTimeout bounds each check. They run at the same time.
	checkTimeout = 8 * time.Second
	// maxSkew is the difference between clocks that the nodes tolerate.
	maxSkew = 30 * time.Second
)

// blocklists are those that many receivers consult.
var blocklists = []string{"zen.spamhaus.org", "b.barracudacentral.org", "bl.spamcop.net"}

// finding is the result of a check.
type finding struct {
	warning bool
	text    string
	// fatal marks input that cannot be right.
	fatal bool
}

func newPass(format string, a ...any) finding { return finding{text: fmt.Sprintf(format, a...)} }

func newWarning(format string, a ...any) finding {
	return finding{warning: true, text: fmt.Sprintf(format, a...)}
}

// checker examines how the Internet sees a host.
type checker struct {
	cfg      *config.Config
	resolver *dns.Resolver
	now      func() time.Time
}

// checkHost reports the findings of all checks. The operator can correct them later, so they are
// warnings. Only a wrong --acme-directory of a new cluster is an error.
func (s *Setup) checkHost(ctx context.Context, cfg *config.Config) error {
	o := cfg.Outbound
	if o.LoopbackOnly && o.Resolver == "" {
		return nil
	}
	resolver, err := dns.New(o.Resolver)
	if err != nil {
		return err
	}
	c := &checker{cfg: cfg, resolver: resolver, now: time.Now}
	for _, f := range c.runChecks(ctx) {
		switch {
		case f.fatal && !s.hasKeyring():
			return exit.Errorf(exit.Usage, "--acme-directory: %s", f.text)
		case f.warning:
			s.addWarning("%s", f.text)
		default:
			s.reportStep("%s", f.text)
		}
	}
	return context.Cause(ctx)
}

func (c *checker) runChecks(ctx context.Context) []finding {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	checks := []func(context.Context) []finding{c.checkResolver, c.checkPort25, c.checkAuthority}
	addrs, _ := c.cfg.PublicAddrs() // Config.Check has parsed them
	for _, a := range addrs {
		checks = append(checks,
			func(ctx context.Context) []finding { return []finding{c.checkAddress(ctx, a)} },
			func(ctx context.Context) []finding { return c.checkBlocklists(ctx, a) })
	}
	found := make([][]finding, len(checks))
	var wg sync.WaitGroup
	for i, check := range checks {
		wg.Go(func() { found[i] = check(ctx) })
	}
	wg.Wait()
	return slices.Concat(found...)
}

func (c *checker) checkResolver(ctx context.Context) []finding {
	const advice = "run apt install unbound, set outbound.resolver = '" + localResolver +
		"' in the node's file and restart the node"
	validates, err := c.resolver.Validates(ctx)
	switch {
	case err != nil:
		return []finding{newWarning("the DNS resolver does not work (%v); %s", err, advice)}
	case !validates:
		return []finding{newWarning("no resolver on loopback validates DNSSEC, so outgoing mail does not use DANE; %s",
			advice)}
	}
	return []finding{newPass("the resolver validates DNSSEC")}
}

// checkAddress checks an address and its PTR record. The host's name may not be published yet.
func (c *checker) checkAddress(ctx context.Context, a netip.Addr) finding {
	host := c.cfg.Host()
	if isPrivate(a) {
		return newWarning("%s is a private address, which the Internet cannot reach; "+
			"put the public one into addresses in the node's file and restart the node", a)
	}
	names, _, err := c.resolver.PTR(ctx, a.String())
	switch {
	case slices.Contains(names, host):
		return newPass("the PTR record of %s is %s", a, host)
	case err != nil && !errors.Is(err, dns.ErrNoDomain):
		return newWarning("could not look up the PTR record of %s (%v); it must be %s", a, err, host)
	case len(names) > 0:
		return newWarning("the PTR record of %s is %s; ask the address's provider to set it to %s", a, names[0], host)
	}
	return newWarning("%s has no PTR record, so many servers refuse its mail; "+
		"ask the address's provider to set it to %s", a, host)
}

func (c *checker) checkBlocklists(ctx context.Context, a netip.Addr) (found []finding) {
	if isPrivate(a) {
		return nil
	}
	listed := make([]bool, len(blocklists))
	usable := make([]bool, len(blocklists))
	var wg sync.WaitGroup
	for i, zone := range blocklists {
		wg.Go(func() {
			// Every list has this address (RFC 5782 section 5). Many refuse public resolvers.
			testAddress := netip.AddrFrom4([4]byte{127, 0, 0, 2})
			if works, _ := junk.IsListed(ctx, c.resolver, zone, testAddress); !works {
				return
			}
			isListed, err := junk.IsListed(ctx, c.resolver, zone, a)
			listed[i] = isListed
			usable[i] = err == nil
		})
	}
	wg.Wait()
	var clean, silent []string
	for i, zone := range blocklists {
		switch {
		case listed[i]:
			found = append(found, newWarning("%s is on the blocklist %s; "+
				"ask that list to remove it, or the address's provider for another address", a, zone))
		case usable[i]:
			clean = append(clean, zone)
		default:
			silent = append(silent, zone)
		}
	}
	if len(clean) > 0 {
		found = append(found, newPass("%s is not listed at %s", a, strings.Join(clean, ", ")))
	}
	if len(silent) == len(blocklists) {
		found = append(found,
			newWarning("no blocklist answers this resolver; look %s up at their web sites: %s",
				a, strings.Join(silent, ", ")))
	}
	return found
}

// checkPort25 connects to a mail server of the contact, which the cluster must reach anyway.
func (c *checker) checkPort25(ctx context.Context) []finding {
	o := c.cfg.Outbound
	contact := c.cfg.Provider.Contact
	domain := address.FindDomain(contact)
	switch {
	case o.Smarthost != "":
		return []finding{newPass("outgoing mail takes the smarthost %s", o.Smarthost)}
	case domain == "" || domain == c.cfg.Provider.Domain:
		return []finding{newWarning("without a contact at another provider, nobody hears that the cluster is down, " +
			"and port 25 was not checked; " +
			"run altmail config set provider.contact ADDRESS")}
	}
	addrs := c.findMailServers(ctx, domain)
	if len(addrs) == 0 {
		return []finding{newWarning("DNS shows no mail server for %s, so port 25 was not checked; "+
			"if the address is wrong, run altmail config set provider.contact ADDRESS", contact)}
	}
	results := make(chan error, len(addrs))
	for _, a := range addrs {
		go func() { results <- c.dialSMTP(ctx, a) }()
	}
	var err error
	for range addrs {
		err = <-results
		if err == nil {
			return []finding{newPass("port 25 is open for outgoing mail")}
		}
	}
	return []finding{newWarning("cannot reach a mail server of %s (%v); "+
		"ask your hosting provider to open outgoing port 25, "+
		"or run altmail config set outbound.smarthost HOST:PORT", domain, err)}
}

// findMailServers returns up to two addresses for each of a domain's first three mail servers.
func (c *checker) findMailServers(ctx context.Context, domain string) []netip.Addr {
	hosts, _, err := c.resolver.MX(ctx, domain)
	if err == nil && len(hosts) == 0 {
		hosts = []dns.MX{{Host: domain}} // without an MX record, the domain itself takes the mail
	}
	var addrs []netip.Addr
	for _, mx := range hosts[:min(len(hosts), 3)] {
		found, _, _ := c.resolver.Addrs(ctx, mx.Host) // one host is enough
		addrs = append(addrs, found[:min(len(found), 2)]...)
	}
	return addrs
}

// dialSMTP returns nil if a server sends any SMTP greeting.
func (c *checker) dialSMTP(ctx context.Context, a netip.Addr) error {
	if c.cfg.Outbound.LoopbackOnly && !a.IsLoopback() {
		return errors.New("outbound.loopback_only is set")
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(a.String(), strconv.Itoa(c.cfg.Outbound.Port)))
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	// The first bytes suffice: some servers delay the end of their greeting on purpose.
	var code [3]byte
	if _, err := io.ReadFull(conn, code[:]); err != nil {
		return err
	}
	if _, err := strconv.Atoi(string(code[:])); err != nil {
		return errors.New("the answer is not SMTP")
	}
	return nil
}

// checkAuthority reads the ACME directory (RFC 8555 section 7.1.1), and compares the clock with
// the date of the answer.
func (c *checker) checkAuthority(ctx context.Context) []finding {
	url := c.cfg.ACME.Directory
	if url == "" {
		return []finding{checkClockSync()}
	}
	resp, err := c.fetchURL(ctx, url)
	if err != nil {
		return []finding{
			checkClockSync(), newWarning("cannot reach the certificate authority (%v); the cluster keeps trying", err),
		}
	}
	defer resp.Body.Close()
	clock := c.compareClock(resp)
	var directory struct {
		NewOrder string
		Meta     struct{ TermsOfService string }
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, 64<<10)).Decode(&directory)
	switch {
	case resp.StatusCode >= 500 || resp.StatusCode == http.StatusTooManyRequests:
		return []finding{clock, newWarning("the certificate authority answers %s; the cluster keeps trying", resp.Status)}
	case err != nil || directory.NewOrder == "":
		wrong := newWarning("%s is not an ACME directory; type one such as %s", url, config.LetsEncrypt)
		wrong.fatal = true
		return []finding{clock, wrong}
	case directory.Meta.TermsOfService != "":
		return []finding{
			clock,
			newPass("certificates come from %s, under the terms at %.200q",
				resp.Request.URL.Host, directory.Meta.TermsOfService),
		}
	}
	return []finding{clock, newPass("certificates come from %s", resp.Request.URL.Host)}
}

// compareClock compares the clock with the date of the authority's response, if that has one.
func (c *checker) compareClock(resp *http.Response) finding {
	date, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		return checkClockSync()
	}
	skew := c.now().Sub(date).Round(time.Second).Abs()
	if skew > maxSkew {
		return newWarning("the clock differs by %s from the certificate authority's; run apt install chrony", skew)
	}
	return newPass("the clock agrees with the certificate authority's")
}

func (c *checker) fetchURL(ctx context.Context, url string) (*http.Response, error) {
	roots, err := c.cfg.Outbound.Roots()
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	dialer := &net.Dialer{Resolver: c.resolver.System()}
	transport := &http.Transport{
		DialContext:       dialer.DialContext,
		TLSClientConfig:   &tls.Config{RootCAs: roots},
		DisableKeepAlives: true,
	}
	return (&http.Client{Transport: transport}).Do(req)
}
