package mailauth

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore/address"
)

// maxDestinations limits the traffic that a domain can direct at others.
const maxDestinations = 3

// Record is a DMARC policy record (RFC 9989 section 4.7), with its defaults filled in.
type Record struct {
	Domain string // where it was found
	// The actions for the domain itself (p), for its subdomains (sp) and for subdomains
	// that do not exist (np).
	Policy, Subdomains, Missing Action
	StrictDKIM, StrictSPF       bool
	Testing                     bool
	// ReportTo lists the mail addresses for aggregate reports. See Destinations.
	ReportTo []string

	psd  string // y: a public suffix; n: an organisational domain
	void bool   // an action is invalid and no reports are wanted, so DMARC does not apply
}

// parseRecord returns nil if txt is not a DMARC record. It ignores unknown tags and
// malformed parts.
func parseRecord(txt string) *Record {
	version, rest, _ := strings.Cut(txt, ";")
	name, value, _ := strings.Cut(version, "=")
	if !strings.EqualFold(strings.Trim(name, " \t"), "v") || strings.Trim(value, " \t") != "DMARC1" {
		return nil
	}
	tag := map[string]string{}
	for part := range strings.SplitSeq(rest, ";") {
		if name, value, ok := strings.Cut(part, "="); ok {
			name = strings.ToLower(strings.TrimSpace(name))
			tag[name] = cmp.Or(tag[name], strings.TrimSpace(value))
		}
	}
	word := func(name string) string { return strings.ToLower(tag[name]) }
	r := &Record{
		StrictDKIM: word("adkim") == "s",
		StrictSPF:  word("aspf") == "s",
		psd:        word("psd"),
		// RFC 9989 has no pct, but many domains in a trial still publish only pct=0.
		Testing:  word("t") == "y" || tag["pct"] == "0",
		ReportTo: parseAddresses(tag["rua"]),
	}
	r.Policy = cmp.Or(Action(word("p")), Deliver)
	r.Subdomains = cmp.Or(Action(word("sp")), r.Policy)
	r.Missing = cmp.Or(Action(word("np")), r.Subdomains)
	for _, a := range [...]Action{r.Policy, r.Subdomains, r.Missing} {
		if a != Deliver && a != Quarantine && a != Reject { // section 4.10.1
			r.Policy = Deliver
			r.Subdomains = Deliver
			r.Missing = Deliver
			r.void = len(r.ReportTo) == 0
		}
	}
	return r
}

var localPart = regexp.MustCompile("^[A-Za-z0-9.!#$&'*+/=?^_`{|}~-]{1,64}$")

// parseAddresses returns the first usable addresses in a list of URIs.
func parseAddresses(list string) (to []string) {
	for uri := range strings.SplitSeq(list, ",") {
		scheme, rest, _ := strings.Cut(strings.TrimSpace(uri), ":")
		if i := strings.IndexAny(rest, "!?"); i >= 0 {
			rest = rest[:i] // the size limit of RFC 7489, or header fields
		}
		addr, err := url.PathUnescape(rest)
		if err != nil {
			continue
		}
		local, domain, _ := address.Split(addr)
		domain = cleanDomain(domain)
		if domain == "" || !strings.EqualFold(scheme, "mailto") || !localPart.MatchString(local) {
			continue
		}
		addr = local + "@" + domain
		if len(to) < maxDestinations && !slices.Contains(to, addr) {
			to = append(to, addr)
		}
	}
	return to
}
