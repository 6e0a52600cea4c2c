package mailauth

import (
	"context"
	"net/netip"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
)

// DisownsAuthor reports whether the domain in From asks to quarantine or reject a message that
// a user passes on. Only DKIM can authenticate such a message, and no client is trusted.
// It is also true if the client's network has too many unanswered DNS queries.
func (c *Checker) DisownsAuthor(ctx context.Context, client netip.Addr, raw []byte) bool {
	from, malformed, bad := authorDomain(raw)
	if bad {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	ctx, charge := dns.WithCharge(ctx, client)
	r := Result{From: from}
	if from == "" {
		_, r.DMARC = judgeMalformed(ctx, c.cfg.DNS, malformed)
	} else {
		var wg boundary.Group
		defer wg.Wait() // after a panic, too, no check may still use raw
		r.DKIM = c.startDKIM(ctx, &wg, splitMessage(raw, nil))
		found := discoverPolicy(ctx, c.cfg.DNS, from)
		found.compareDomains(ctx, c.cfg.DNS, &r)
		wg.Wait()
		found.evaluateDMARC(&r)
	}
	return r.IsDisowned() || charge.WasRefused()
}
