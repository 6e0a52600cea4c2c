package zone

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"blitiri.com.ar/go/spf"
	wire "github.com/miekg/dns"
)

// limitAdvice explains the limits of RFC 7208 section 4.6.4 to the operator.
var limitAdvice = map[error]string{
	spf.ErrLookupLimitReached:     "SPF needs more than 10 DNS lookups, so receivers ignore it; remove other senders or list their addresses",
	spf.ErrVoidLookupLimitReached: "SPF refers to more than 2 names without an address before it allows ours, so receivers ignore it",
	spf.ErrTooManyMXRecords:       "SPF refers to a name with more than 10 MX records before it allows ours, so receivers ignore it",
}

// evaluateSPF returns the result of check_host (RFC 7208 section 4) for an address, if a name has the
// given record. The zero address stands for a stranger. The error says why receivers would ignore the record.
func (v *view) evaluateSPF(name, text string, addr netip.Addr) (spf.Result, error) {
	r := &spfResolver{view: v, top: name, topText: text, addr: addr}
	client := net.IPv6unspecified
	if addr.IsValid() {
		client = addr.AsSlice()
	}
	result, err := spf.CheckHostWithSender(client, name, "", spf.WithResolver(r))
	switch {
	case result != spf.PermError:
		return result, nil // the error only names the term that has matched
	case r.fault != nil:
		return result, r.fault
	case limitAdvice[err] != "":
		return result, errors.New(limitAdvice[err])
	}
	return result, fmt.Errorf("SPF is invalid, so receivers ignore it: %w", err)
}

// spfResolver answers the SPF library in one evaluation. Unlike a receiver, it asks the zone's own
// servers, and trusts the provider's record, which has its own check.
type spfResolver struct {
	*view
	top     string // the name whose record is checked
	topText string // that record, until the library has fetched it
	addr    netip.Addr
	fault   error // of LookupTXT
}

// unmatchedHost has an address that no client has.
const unmatchedHost = "unmatched.invalid"

// LookupTXT returns a name's only SPF record. Our parser reads it first, because the library neither
// names an invalid term nor finds one after the match.
func (r *spfResolver) LookupTXT(_ context.Context, name string) ([]string, error) {
	terms, err := r.fetchTerms(plainName(name))
	if err != nil {
		r.fault = err
		return nil, err
	}
	fields := []string{"v=spf1"}
	for _, t := range terms {
		fields = append(fields, r.rewriteTerm(t))
	}
	return []string{strings.Join(fields, " ")}, nil
}

func (r *spfResolver) fetchTerms(name string) ([]term, error) {
	if text := r.topText; text != "" {
		r.topText = ""
		return parseSPF(name, text)
	}
	if c := r.cluster; c.Provider != "" && name == c.spfName() && name != r.top {
		if r.addr.IsValid() {
			return parseSPF(name, "v=spf1 +all")
		}
		return parseSPF(name, "v=spf1 ~all")
	}
	found := selectTexts(r.fetchRecords(name, wire.TypeTXT), "v=spf1")
	if len(found) != 1 {
		return nil, fmt.Errorf("SPF refers to %s, which has %d SPF records", name, len(found))
	}
	return parseSPF(name, formatValue(found[0]))
}

// rewriteTerm returns a term as the library gets it. Terms that depend on the message or on reverse DNS
// cost a lookup and match nothing. A stranger matches only "all", so every lookup is counted.
func (r *spfResolver) rewriteTerm(t term) string {
	isStranger := !r.addr.IsValid()
	switch {
	case t.name == "all":
		return string(t.qualifier) + "all"
	case t.name == "exists", t.name == "ptr", strings.Contains(t.domain, "%"):
		return "a:" + unmatchedHost
	case isStranger && (t.name == "a" || t.name == "mx"):
		return "a:" + unmatchedHost
	case isStranger && t.network.IsValid():
		return ""
	}
	return t.text
}

// LookupMX returns the mail exchangers of a name.
func (r *spfResolver) LookupMX(_ context.Context, name string) (hosts []*net.MX, err error) {
	for _, value := range listValues(r.fetchRecords(plainName(name), wire.TypeMX)) {
		host, _ := splitTarget(value)
		hosts = append(hosts, &net.MX{Host: host})
	}
	return hosts, nil
}

// LookupIPAddr returns a host's addresses in the family of the client.
func (r *spfResolver) LookupIPAddr(_ context.Context, host string) (addrs []net.IPAddr, err error) {
	if host == unmatchedHost {
		return []net.IPAddr{{}}, nil
	}
	for _, text := range listValues(r.fetchRecords(plainName(host), wire.StringToType[addressType(r.addr)])) {
		addrs = append(addrs, net.IPAddr{IP: net.ParseIP(text)})
	}
	return addrs, nil
}

// LookupAddr completes spf.DNSResolver. rewriteTerm removes the terms that would call it.
func (*spfResolver) LookupAddr(context.Context, string) ([]string, error) {
	return nil, errors.ErrUnsupported
}

// fetchRecords returns the records of a name. The view keeps the error of a failed lookup.
func (r *spfResolver) fetchRecords(name string, kind uint16) []wire.RR {
	if _, ok := wire.IsDomainName(name); !ok || isWithin(name, r.zone.Domain) {
		records, _ := r.resolve(name, kind)
		return records
	}
	reply := r.askResolver(question{name, kind})
	if reply.err != nil {
		r.err = reply.err
		return nil
	}
	return slices.DeleteFunc(slices.Clone(reply.Answer), func(rr wire.RR) bool { return rr.Header().Rrtype != kind })
}
