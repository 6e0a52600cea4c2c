package smtpclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"mime"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"altmail.se/altmail/frontend/dns"
)

const (
	maxPolicyBytes = 64 << 10 // RFC 8461 section 3.3
	maxPatternText = 8 << 10  // of all mx lines, which the cluster stores
	maxPolicyAge   = 31557600 * time.Second
	minPolicyAge   = time.Minute // bounds the rate of fetches
	fetchTimeout   = 20 * time.Second
	fetchPause     = 5 * time.Minute // after a failure
	refreshBefore  = 12 * time.Hour  // so that an attacker cannot wait for the expiry
	refreshPause   = time.Hour
)

// Policy is an MTA-STS policy (RFC 8461).
type Policy struct {
	ID      string
	Mode    string // "enforce", "testing" or "none"
	MX      []string
	Expires time.Time
}

// PolicyCache shares policies between nodes. Without it, an attacker could downgrade a node
// that has never met the domain. Get is called for most messages and must be cheap.
type PolicyCache interface {
	Get(domain string) (Policy, bool)
	Put(ctx context.Context, domain string, p Policy) error
}

// knownPolicy is this node's memory of a domain.
type knownPolicy struct {
	policy   Policy
	unshared bool // the shared cache does not have it

	triedID string // the last fetch
	triedAt time.Time
	err     error
}

func (p Policy) matches(host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(p.MX, func(pattern string) bool {
		suffix, wildcard := strings.CutPrefix(pattern, "*.")
		return pattern == host || (wildcard && suffix == parent)
	})
}

func (p Policy) lines() []string {
	lines := []string{"version: STSv1", "mode: " + p.Mode}
	for _, pattern := range p.MX {
		lines = append(lines, "mx: "+pattern)
	}
	return lines
}

// cachedPolicy returns the unexpired policy of a domain, or the zero Policy.
func (c *Client) cachedPolicy(domain, id string) (Policy, knownPolicy) {
	known, _ := c.policies.get(domain)
	p := known.policy
	now := time.Now()
	if !now.Before(p.Expires) {
		p = Policy{}
	}
	isFresh := p.ID == id && p.Expires.Sub(now) > refreshBefore
	isCurrent := p.Mode != "" && (known.unshared || isFresh)
	if isCurrent || c.cfg.Policies == nil {
		return p, known
	}
	shared, ok := c.cfg.Policies.Get(domain)
	if !ok || !now.Before(shared.Expires) {
		return p, known
	}
	if p.ID != id || shared.Expires.After(p.Expires) {
		return shared, known
	}
	return p, known
}

// lookUpPolicy returns the policy that applies to a domain, or the zero Policy. A cached policy
// holds when DNS or HTTPS fails. An error means that a newer policy may exist.
func (c *Client) lookUpPolicy(ctx context.Context, domain string) (Policy, error) {
	txt, _, err := c.cfg.Resolver.TXT(ctx, "_mta-sts."+domain)
	if errors.Is(err, dns.ErrNoDomain) {
		err = nil
	}
	id := policyID(txt)
	p, known := c.cachedPolicy(domain, id)
	since := time.Since(known.triedAt)
	switch {
	case id == "":
		return p, err
	case p.ID == id && (time.Until(p.Expires) > refreshBefore || since < refreshPause):
		return p, nil
	case known.triedID == id && known.err != nil && since < fetchPause:
		return p, known.err
	}
	flight := c.fetches.DoChan(domain, func() (any, error) { return c.refreshPolicy(domain, id) })
	select {
	case <-ctx.Done():
		return p, ctx.Err()
	case got := <-flight:
		if got.Err != nil {
			return p, got.Err
		}
		return got.Val.(Policy), nil
	}
}

// refreshPolicy fetches a policy and stores the result.
func (c *Client) refreshPolicy(domain, id string) (Policy, error) {
	ctx, cancel := context.WithTimeout(c.ctx, fetchTimeout)
	defer cancel()
	old, known := c.cachedPolicy(domain, id)
	p, resultType, err := c.fetchPolicy(ctx, domain)
	known.triedID = id
	known.triedAt = time.Now()
	known.err = err
	if err != nil {
		if old.Mode != "none" && c.ctx.Err() == nil { // RFC 8461 section 6
			c.recordTLSSession(TLSSession{Domain: domain, PolicyType: "sts", Failure: resultType})
		}
		c.rememberPolicy(domain, known)
		return Policy{}, err
	}

	p.ID = id
	known.policy = p
	known.unshared = false
	if c.cfg.Policies != nil {
		if err := c.cfg.Policies.Put(ctx, domain, p); err != nil {
			known.unshared = true
			c.cfg.Log.Warn("could not share an MTA-STS policy with the other nodes", "err", err)
		}
	}
	c.rememberPolicy(domain, known)
	return p, nil
}

func (c *Client) rememberPolicy(domain string, known knownPolicy) {
	c.policies.put(domain, known, max(time.Until(known.policy.Expires), refreshPause))
}

// dialPolicyHost connects to the first address that answers. Each address gets a share of the
// time, so a dead family does not hide the policy.
func (c *Client) dialPolicyHost(ctx context.Context, addrs []netip.Addr) (net.Conn, error) {
	lastErr := errors.New("the policy host has no permitted address")
	interleaveFamilies(addrs)
	for _, addr := range addrs[:min(len(addrs), maxAddresses)] {
		share, cancel := context.WithTimeout(ctx, fetchTimeout/4)
		conn, err := c.dial(share, uint16(c.cfg.PolicyPort), addr)
		cancel()
		if err == nil {
			return conn, nil
		}
		lastErr = err
	}
	return nil, lastErr
}

// fetchPolicy gets a policy by HTTPS. With an error it returns the result type for TLS reports.
func (c *Client) fetchPolicy(ctx context.Context, domain string) (Policy, string, error) {
	const failed = "sts-policy-fetch-error"
	host := "mta-sts." + domain
	addrs, _, err := c.cfg.Resolver.Addrs(ctx, host)
	if err != nil {
		return Policy{}, failed, err
	}
	addrs = slices.DeleteFunc(addrs, c.Forbidden)
	// A bare Transport follows no redirect, and this one uses no proxy.
	transport := &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return c.dialPolicyHost(ctx, addrs)
		},
		TLSClientConfig:        &tls.Config{RootCAs: c.cfg.Roots},
		TLSHandshakeTimeout:    fetchTimeout,
		DisableKeepAlives:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: maxPolicyBytes,
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+host+"/.well-known/mta-sts.txt", nil)
	if err != nil {
		return Policy{}, failed, err
	}
	response, err := transport.RoundTrip(request)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return Policy{}, "sts-webpki-invalid", err
	}
	if err != nil {
		return Policy{}, failed, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return Policy{}, failed, fmt.Errorf("the policy host answered %d", response.StatusCode)
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, maxPolicyBytes+1))
	if err != nil {
		return Policy{}, failed, err
	}
	if kind, _, _ := mime.ParseMediaType(response.Header.Get("Content-Type")); kind != "text/plain" {
		return Policy{}, "sts-policy-invalid", errors.New("the policy is not text/plain")
	}
	p, err := parsePolicy(string(text), time.Now())
	if err != nil {
		return Policy{}, "sts-policy-invalid", err
	}
	return p, "", nil
}

var idField = regexp.MustCompile(`;[ \t]*id=([0-9A-Za-z]{1,32})[ \t]*(;|$)`)

// policyID returns the id in the only MTA-STS record, or "" (RFC 8461 section 3.1).
func policyID(txt []string) string {
	txt = slices.DeleteFunc(txt, func(s string) bool {
		version, _, _ := strings.Cut(s, ";")
		return strings.TrimRight(version, " \t") != "v=STSv1"
	})
	if len(txt) == 1 {
		if m := idField.FindStringSubmatch(txt[0]); m != nil {
			return m[1]
		}
	}
	return ""
}

// parsePolicy reads a policy file (RFC 8461 section 3.2). It ignores unknown lines, and
// repetitions of all fields but mx.
func parsePolicy(text string, now time.Time) (Policy, error) {
	if len(text) > maxPolicyBytes {
		return Policy{}, errors.New("the policy is too large")
	}
	var p Policy
	fields := map[string]string{}
	patternText := 0
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		if key == "mx" {
			// A malformed pattern matches no host; it does not void the other patterns.
			pattern := strings.ToLower(strings.TrimSuffix(value, "."))
			if hostName(strings.TrimPrefix(pattern, "*.")) {
				p.MX = append(p.MX, strings.Clone(pattern))
				patternText += len(line)
			}
		} else if _, repeated := fields[key]; !repeated {
			fields[key] = value
		}
	}
	p.Mode = strings.Clone(fields["mode"])
	seconds, err := strconv.ParseUint(fields["max_age"], 10, 34)
	switch {
	case fields["version"] != "STSv1":
		return Policy{}, errors.New("the policy's version is not STSv1")
	case p.Mode != "enforce" && p.Mode != "testing" && p.Mode != "none":
		return Policy{}, errors.New("the policy has no valid mode")
	case err != nil:
		return Policy{}, errors.New("the policy has no valid max_age")
	case len(p.MX) == 0 && p.Mode != "none":
		return Policy{}, errors.New("the policy has no valid mx")
	case patternText > maxPatternText:
		return Policy{}, errors.New("the policy has too many mx lines")
	}
	age := time.Duration(min(seconds, uint64(maxPolicyAge/time.Second))) * time.Second
	p.Expires = now.Add(max(age, minPolicyAge))
	return p, nil
}
