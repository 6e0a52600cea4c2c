package mailauth

import (
	"context"
	"errors"
	"net"
	"strings"

	"blitiri.com.ar/go/spf"

	"altmail.se/altmail/frontend/dns"
)

// maxSPFRecord bounds a record, because the library parses macros in quadratic time.
const maxSPFRecord = 8 << 10

// checkSPF checks the MAIL FROM identity (RFC 7208 section 2.4).
func (c *Checker) checkSPF(ctx context.Context, e Envelope) (r SPF) {
	local, domain := "postmaster", e.Helo
	if at := strings.LastIndexByte(e.From, '@'); at >= 0 {
		domain = e.From[at+1:]
		// The library would take the text after the first "@" for the domain.
		if strings.IndexByte(e.From, '@') == at {
			local = e.From[:at]
		}
	}
	r = SPF{Status: None, Domain: cleanDomain(domain), Helo: e.From == ""}
	if strings.Contains(r.Domain, ".") { // RFC 7208 section 4.3
		// The error only explains the result, and accompanies a pass as well.
		result, _ := spf.CheckHostWithSender(e.Client.AsSlice(), cleanDomain(e.Helo), local+"@"+r.Domain,
			spf.WithContext(ctx), spf.WithResolver(spfResolver{c.cfg.DNS, e.Client.Is6()}))
		r.Status = Status(result)
	}
	return r
}

// spfResolver gives the SPF library the answers and errors of package net.
type spfResolver struct {
	dns  *dns.Resolver
	ipv6 bool // the client's family
}

func netError(err error) error {
	if err == nil {
		return nil
	}
	return &net.DNSError{Err: err.Error(), IsNotFound: !lookupFailed(err), IsTemporary: lookupFailed(err)}
}

func (r spfResolver) LookupTXT(ctx context.Context, name string) ([]string, error) {
	txt, _, err := r.dns.TXT(ctx, name)
	for _, record := range txt {
		if len(record) > maxSPFRecord && strings.EqualFold(record[:6], "v=spf1") {
			return nil, errors.New("the SPF record is too long")
		}
	}
	return txt, netError(err)
}

func (r spfResolver) LookupMX(ctx context.Context, name string) (out []*net.MX, err error) {
	hosts, _, err := r.dns.MX(ctx, name)
	for _, mx := range hosts {
		out = append(out, &net.MX{Host: mx.Host, Pref: mx.Preference})
	}
	return out, netError(err)
}

// LookupIPAddr returns IPv4 addresses for every client, because "exists" needs them.
func (r spfResolver) LookupIPAddr(ctx context.Context, host string) (out []net.IPAddr, err error) {
	addrs, _, err := r.dns.Family(ctx, host, false)
	if r.ipv6 && err == nil {
		v4 := addrs
		addrs, _, err = r.dns.Family(ctx, host, true)
		addrs = append(addrs, v4...)
	}
	for _, addr := range addrs {
		out = append(out, net.IPAddr{IP: addr.AsSlice()})
	}
	return out, netError(err)
}

func (r spfResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	names, _, err := r.dns.PTR(ctx, addr)
	return names, netError(err)
}
