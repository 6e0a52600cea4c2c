package mailauth

import (
	"log/slog"
	"strings"
)

// Ran reports whether the message was checked.
func (r *Result) Ran() bool { return r.DMARC.Status != "" }

// Field returns the Authentication-Results field (RFC 8601) of a checked message, without
// its last line end. It quotes nothing from outside except validated domains and base64.
func (r *Result) Field(service string) string {
	var b strings.Builder
	b.Grow(512)
	b.WriteString("Authentication-Results: " + service)
	method := func(name string, status Status) { b.WriteString(";\r\n\t" + name + "=" + string(status)) }
	property := func(before, value, after string) {
		if value != "" {
			b.WriteString(before + value + after)
		}
	}
	method("dmarc", r.DMARC.Status)
	property(" header.from=", r.From, "")
	property(" policy.dmarc=", string(r.DMARC.Disposition), "")
	if r.BadFrom {
		return b.String()
	}
	if len(r.DKIM) == 0 {
		method("dkim", None)
	}
	for _, s := range r.DKIM {
		method("dkim", s.Status)
		property(` reason="`, s.Reason, `"`)
		// OpenDMARC reads only header.d, and other programs only header.i.
		property(" header.d=", s.Domain, "")
		property(" header.i=@", s.Identity, "")
		property("\r\n\t header.s=", s.Selector, "")
		property(` header.b="`, s.Prefix, `"`)
	}
	method("spf", r.SPF.Status)
	if r.SPF.Helo {
		property(" smtp.helo=", r.SPF.Domain, "")
	} else {
		property(" smtp.mailfrom=", r.SPF.Domain, "")
	}
	method("iprev", r.ReverseDNS.Status)
	property(" (", r.ReverseDNS.Name, ")")
	property(` policy.iprev="`, r.Client.String(), `"`)
	return b.String()
}

// Attr returns the results for the mail log. They name no domain.
func (r *Result) Attr() slog.Attr {
	if !r.Ran() || r.BadFrom {
		return slog.Attr{}
	}
	return slog.Group("", "spf", string(r.SPF.Status), "dkim", string(r.BestDKIM()),
		"dmarc", string(r.DMARC.Status), "iprev", string(r.ReverseDNS.Status))
}
