package mailauth

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/frontend/message"
)

// Bounds on a From field. One that is malformed and exceeds its bounds is quarantined.
const (
	maxFrom = 16 << 10 // bytes

	maxMalformed = 2 << 10 // bytes; a longer encoded word is not decoded
	maxNamed     = 32      // results of message.NamedDomains
	maxSuspects  = 8       // different domains, at up to nine queries each
)

// authorDomain returns the domain of the From field (RFC 9989 section 5.3.1). If the field is no
// valid mailbox list, such as "From: MAILER-DAEMON", it returns the field's value instead.
func authorDomain(raw []byte) (domain string, malformed []byte, bad bool) {
	var from []byte
	fields := 0
	for f := range message.Fields(raw) {
		if name, value := fieldName(f); bytes.EqualFold(name, []byte("from")) {
			from = bytes.TrimRight(value, "\r\n")
			fields++
		}
	}
	if fields != 1 || len(from) > maxFrom {
		return "", nil, true
	}
	if !message.IsMailboxList(from) {
		return "", from, false
	}
	for _, a := range message.ParseAddresses(from) {
		d := cleanDomain(string(a.Host))
		if d == "" {
			return "", from, false
		}
		if domain != "" && d != domain {
			return "", nil, true
		}
		domain = d
	}
	return domain, nil, false
}

// listSuspects returns the domains that a malformed From field names, and whether the
// bounds left room for all of them.
func listSuspects(from []byte) (domains []string, all bool) {
	named := 0
	for name := range message.NamedDomains(from) {
		d := findValidSuffix(name)
		fresh := d != "" && !slices.Contains(domains, d)
		named++
		if named > maxNamed || (fresh && len(domains) == maxSuspects) {
			return domains, false
		}
		if fresh {
			domains = append(domains, d)
		}
	}
	return domains, len(from) <= maxMalformed
}

// findValidSuffix returns the longest valid domain that a name equals or lies below, or "".
// A reader sees that domain even if a label in front of it is invalid.
func findValidSuffix(name string) string {
	labels := strings.Split(name, ".")
	domain := ""
	// The tree walk reads no more than eight labels (RFC 9989 section 4.10).
	for i := len(labels) - 1; i >= max(0, len(labels)-8); i-- {
		if d := cleanDomain(strings.Join(labels[i:], ".")); d != "" {
			domain = d
		}
	}
	return cmp.Or(cleanDomain(name), domain)
}

// judgeMalformed returns the result for a malformed From field, and the domain whose policy
// decided it. A mail client may show any domain in the field, so none is authenticated and
// the strictest policy applies. The result has no Record, so it enters no report.
func judgeMalformed(ctx context.Context, resolver *dns.Resolver, from []byte) (domain string, verdict DMARC) {
	domains, all := listSuspects(from)
	results := make([]Result, len(domains))
	var wg boundary.Group
	for i, name := range domains {
		wg.Go(func() {
			found := discoverPolicy(ctx, resolver, name)
			found.evaluateDMARC(&results[i])
		})
	}
	wg.Wait()
	verdict = DMARC{Status: PermError}
	if !all {
		verdict = DMARC{Status: Fail, Disposition: Quarantine}
	}
	for i := range results {
		r := results[i].DMARC
		isStrictest := r.Disposition == Reject || (r.Disposition == Quarantine && verdict.Disposition != Reject)
		switch {
		case isStrictest:
			domain = domains[i]
			verdict = DMARC{Status: Fail, Disposition: r.Disposition}
		case r.Status == TempError && verdict.Status != Fail:
			verdict.Status = TempError
		}
	}
	return domain, verdict
}
