package mailauth

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/dns"
	"altmail.se/altmail/mailstore/address"
)

// maxLabels is the length of the longest parent domain that a tree walk asks for. A walk
// therefore takes at most eight queries (RFC 9989 section 4.10).
const maxLabels = 7

// maxSerialLabels is the length of the longest domain whose tree walk asks for one name at a time.
// With a longer one, a sender could add up the delays of the author's name server.
const maxSerialLabels = 3

// recordsAt returns the DMARC records at a DNS name.
func recordsAt(ctx context.Context, resolver *dns.Resolver, name string) (records []*Record, err error) {
	txt, _, err := resolver.TXT(ctx, name)
	if lookupFailed(err) {
		return nil, err
	}
	for _, s := range txt {
		if r := parseRecord(s); r != nil {
			records = append(records, r)
		}
	}
	return records, nil
}

// recordOf returns the record that a domain itself publishes, or nil. Two records count as none.
func recordOf(ctx context.Context, resolver *dns.Resolver, domain string) (*Record, error) {
	records, err := recordsAt(ctx, resolver, "_dmarc."+domain)
	if len(records) != 1 {
		return nil, err
	}
	records[0].Domain = domain
	return records[0], nil
}

// lastLabels returns the last n labels of a domain.
func lastLabels(domain string, n int) string {
	for i := len(domain) - 1; i >= 0; i-- {
		if domain[i] == '.' {
			n--
			if n == 0 {
				return domain[i+1:]
			}
		}
	}
	return domain
}

func countLabels(domain string) int { return strings.Count(domain, ".") + 1 }

// isWithin reports whether a domain is parent or lies below it.
func isWithin(domain, parent string) bool { return lastLabels(domain, countLabels(parent)) == parent }

// walkDNSTree returns a domain's organisational domain and the records from the domain upwards
// (RFC 9989 section 4.10.2). After an error it returns the records found so far.
func walkDNSTree(ctx context.Context, resolver *dns.Resolver, domain string) (org string, records []*Record, err error) {
	var wg boundary.Group
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var lookups []func() (*Record, error)
	labels := countLabels(domain)
	// The walk starts at the domain itself, and skips parents of more than maxLabels.
	for n := labels; n > 0; n = min(n-1, maxLabels) {
		lookup := sync.OnceValues(func() (*Record, error) { return recordOf(ctx, resolver, lastLabels(domain, n)) })
		if labels > maxSerialLabels {
			wg.Go(func() { _, _ = lookup() }) // the loop below reads the result
		}
		lookups = append(lookups, lookup)
	}
	org = domain
	for _, lookup := range lookups {
		r, err := lookup()
		if err != nil {
			return "", records, err
		}
		if r == nil {
			continue
		}
		org = r.Domain
		records = append(records, r)
		if r.psd == "y" {
			org = lastLabels(domain, countLabels(r.Domain)+1)
		}
		if r.psd == "y" || r.psd == "n" {
			break
		}
	}
	return org, records, nil
}

// discovery is what DNS says about an author domain.
type discovery struct {
	domain string
	org    string  // empty after a DNS failure
	record *Record // nil if there is none, or after a DNS failure
	action Action
	// related holds the results of compareOrganisation.
	related map[string]Status
}

// discoverPolicy finds the policy for an author domain: its own, else that of its organisation,
// else that of its public suffix (RFC 9989 section 4.10.1).
func discoverPolicy(ctx context.Context, resolver *dns.Resolver, domain string) discovery {
	org, records, err := walkDNSTree(ctx, resolver, domain)
	d := discovery{domain: domain, org: org}
	if len(records) > 0 && records[0].Domain == domain {
		d.record = records[0]
		d.action = records[0].Policy
		return d
	}
	if err != nil || len(records) == 0 {
		return d
	}
	d.record = records[len(records)-1]
	if i := slices.IndexFunc(records, func(r *Record) bool { return r.Domain == org }); i >= 0 {
		d.record = records[i]
	}
	d.action = d.record.Subdomains
	if d.record.Missing != d.action {
		if _, _, err := resolver.Family(ctx, domain, false); errors.Is(err, dns.ErrNoDomain) {
			d.action = d.record.Missing
		}
	}
	return d
}

// compareOrganisation returns Pass if a domain belongs to the author's organisation, TempError if
// DNS leaves that open, and otherwise Fail.
func (d *discovery) compareOrganisation(ctx context.Context, resolver *dns.Resolver, domain string) Status {
	switch {
	case domain == d.domain:
		return Pass
	case d.org == "" && lastLabels(domain, 2) == lastLabels(d.domain, 2):
		return TempError
	case d.org == "" || !isWithin(domain, d.org) || d.isSetApart(ctx, resolver, domain):
		return Fail // without a query to the domain, so a forger's name server has no influence
	}
	org, _, err := walkDNSTree(ctx, resolver, domain)
	if err != nil {
		return TempError
	}
	if org != d.org {
		return Fail
	}
	return Pass
}

// isSetApart reports whether a parent of a domain below d.org gives it to another organisation.
// It asks from the top, because the lower name servers may be a forger's.
func (d *discovery) isSetApart(ctx context.Context, resolver *dns.Resolver, domain string) bool {
	if domain != d.org && d.record != nil && d.record.Domain == d.org && d.record.psd == "y" {
		return true
	}
	for n := countLabels(d.org) + 1; n < countLabels(domain) && n <= maxLabels; n++ {
		r, err := recordOf(ctx, resolver, lastLabels(domain, n))
		if err != nil {
			return false // the tree walk meets the same failure, or ends below it
		}
		if r != nil && (r.psd == "y" || r.psd == "n") {
			return true
		}
	}
	return false
}

// compareDomains fills d.related for the domains of SPF and DKIM. It reads only their names, so
// it need not wait for a check that the sender can delay until the time is over.
func (d *discovery) compareDomains(ctx context.Context, resolver *dns.Resolver, r *Result) {
	var domains []string
	add := func(domain string, strict bool) {
		if !strict && domain != "" && domain != d.domain && !slices.Contains(domains, domain) {
			domains = append(domains, domain)
		}
	}
	add(r.SPF.Domain, d.record != nil && d.record.StrictSPF)
	for i := range r.DKIM {
		add(r.DKIM[i].Domain, d.record != nil && d.record.StrictDKIM)
	}
	results := make([]Status, len(domains))
	var wg boundary.Group
	for i, domain := range domains {
		wg.Go(func() { results[i] = d.compareOrganisation(ctx, resolver, domain) })
	}
	wg.Wait()
	d.related = map[string]Status{}
	for i, domain := range domains {
		d.related[domain] = results[i]
	}
}

// checkAlignment returns Pass if a check authenticates the author domain, TempError if it might
// have done so without a DNS failure, and otherwise Fail.
func (d *discovery) checkAlignment(status Status, domain string, strict bool) Status {
	switch {
	case status != Pass && status != TempError:
		return Fail
	case domain == d.domain:
		return status
	case strict:
		return Fail
	case d.related[domain] == Pass:
		return status
	}
	return cmp.Or(d.related[domain], Fail)
}

// evaluateDMARC sets the DMARC result from those of SPF and DKIM (RFC 9989 section 5.3).
func (d *discovery) evaluateDMARC(r *Result) {
	var record Record
	if d.record != nil {
		record = *d.record
	}
	out := &r.DMARC
	status := d.checkAlignment(r.SPF.Status, r.SPF.Domain, record.StrictSPF)
	out.SPFAligned = status == Pass
	unsure := status == TempError
	for i := range r.DKIM {
		s := &r.DKIM[i]
		status := d.checkAlignment(s.Status, s.Domain, record.StrictDKIM)
		unsure = unsure || status == TempError
		s.aligned = status == Pass
		out.DKIMAligned = out.DKIMAligned || s.aligned
	}
	out.Enforced = d.action == Reject || (d.action == Quarantine && !record.Testing)
	r.Authenticated = out.SPFAligned || out.DKIMAligned
	switch {
	case d.record == nil && d.org == "":
		out.Status = TempError
	case d.record == nil:
		out.Status = None
	case record.void:
		out.Status = PermError
	case r.Authenticated:
		out.Status, out.Record = Pass, d.record
	case unsure:
		out.Status, out.Record = TempError, d.record
	default:
		out.Status = Fail
		out.Record = d.record
		out.Disposition = d.action
		if record.Testing {
			out.Disposition = Deliver
			if d.action == Reject {
				out.Disposition = Quarantine
			}
		}
	}
}

// WantsReport reports whether the message belongs in an aggregate report. A public suffix
// gets no reports about the organisations below it, whose traffic is not its business.
// Reports are left out, or two servers would report to each other forever.
func (r *Result) WantsReport() bool {
	record := r.DMARC.Record
	if record == nil || r.report || len(record.ReportTo) == 0 {
		return false
	}
	return record.psd != "y" || record.Domain == r.From
}

// Destinations returns the current record of a domain, or nil, and the addresses for its
// aggregate reports. An address outside the domain's organisation must consent in DNS, and
// may name other addresses at its own host (RFC 9990 section 4).
func Destinations(ctx context.Context, resolver *dns.Resolver, domain string) (record *Record, to []string, err error) {
	record, err = recordOf(ctx, resolver, domain)
	if record == nil || len(record.ReportTo) == 0 {
		return record, nil, err
	}
	d := discoverPolicy(ctx, resolver, domain)
	for _, address := range record.ReportTo {
		addresses, lookupErr := d.confirmDestination(ctx, resolver, address)
		if lookupErr != nil {
			err = errors.Join(err, lookupErr) // the other addresses may still get reports
			continue
		}
		for _, a := range addresses {
			if len(to) < maxDestinations && !slices.Contains(to, a) {
				to = append(to, a)
			}
		}
	}
	return record, to, err
}

// confirmDestination returns the addresses that get the reports which the domain directs to one
// address. It returns none if the address's host has not consented.
func (d *discovery) confirmDestination(ctx context.Context, resolver *dns.Resolver, addr string) ([]string, error) {
	host := address.FindDomain(addr)
	sameOrganisation := d.compareOrganisation(ctx, resolver, host)
	if sameOrganisation == Pass {
		return []string{addr}, nil
	}

	consent, err := recordsAt(ctx, resolver, d.domain+"._report._dmarc."+host)
	if len(consent) == 0 {
		if sameOrganisation == TempError {
			return nil, errors.Join(err, errors.New("DNS lookup of an organisational domain failed"))
		}
		return nil, err
	}
	replacements := consent[0].ReportTo
	if len(replacements) == 0 {
		return []string{addr}, nil
	}
	if slices.ContainsFunc(replacements, func(a string) bool { return address.FindDomain(a) != host }) {
		return nil, nil
	}
	return replacements, nil
}
