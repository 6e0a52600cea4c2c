// Package dns asks a recursive resolver for the records that mail needs.
//
// Package net cannot do this: it hides the AD bit, has no TLSA lookup and returns the same
// error for a missing name and a missing record.
//
// Every lookup returns the records, whether DNSSEC validated the answer, and an error.
// No records and no error means that the name exists without records of that type.
// ErrNoDomain means that the name does not exist. Any other error is temporary.
// Names are ASCII; returned names are lower case and have no final dot.
package dns

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	wire "github.com/miekg/dns"
)

// ErrNoDomain reports NXDOMAIN. The lookup's secure result is valid with this error.
var ErrNoDomain = errors.New("the domain does not exist")

// MX is a mail exchanger. The Host of a null MX (RFC 7505) is empty.
type MX struct {
	Host       string
	Preference uint16
}

// TLSA is a certificate association (RFC 6698 section 2.1).
type TLSA struct {
	Usage, Selector, Matching uint8
	Data                      []byte
}

// MX returns the mail exchangers of a domain, sorted by preference and then by name.
func (r *Resolver) MX(ctx context.Context, name string) (hosts []MX, secure bool, err error) {
	a, err := r.lookup(ctx, name, wire.TypeMX)
	for _, rr := range a.records {
		if mx, ok := rr.(*wire.MX); ok {
			hosts = append(hosts, MX{plainName(mx.Mx), mx.Preference})
		}
	}
	slices.SortFunc(hosts, func(a, b MX) int {
		return cmp.Or(cmp.Compare(a.Preference, b.Preference), cmp.Compare(a.Host, b.Host))
	})
	return hosts, a.secure, err
}

// Addrs returns the IPv4 and then the IPv6 addresses of a host. If one family has
// addresses, it ignores a failed lookup of the other.
func (r *Resolver) Addrs(ctx context.Context, name string) (addrs []netip.Addr, secure bool, err error) {
	v4, secure4, err4 := r.Family(ctx, name, false)
	if errors.Is(err4, ErrNoDomain) && secure4 {
		return nil, true, err4 // DNSSEC proves that there is no IPv6 address either
	}
	v6, secure6, err6 := r.Family(ctx, name, true)
	switch {
	case err4 == nil && err6 == nil:
		return append(v4, v6...), secure4 && secure6, nil
	case err4 == nil && len(v4) > 0:
		return v4, secure4, nil
	case err6 == nil && len(v6) > 0:
		return v6, secure6, nil
	}

	// There is no address, and at least one lookup has failed.
	if err4 == nil {
		return nil, secure6, err6
	}
	if errors.Is(err4, ErrNoDomain) && err6 != nil {
		// Some load balancers answer NXDOMAIN for any type that a name lacks (RFC 4074
		// section 4.2), so a temporary error counts more.
		return nil, false, err6
	}
	return nil, false, err4
}

// Alias returns the name at the end of a host's CNAME chain, or "" if the host is no alias.
// secure refers to the host's own CNAME record only (RFC 7672 section 2.2.2).
func (r *Resolver) Alias(ctx context.Context, name string) (target string, secure bool, err error) {
	a, err := r.lookup(ctx, name, wire.TypeA)
	if err != nil { // as in Addrs
		a, err = r.lookup(ctx, name, wire.TypeAAAA)
	}
	if err != nil || a.target == "" || a.secure {
		return a.target, a.secure, err
	}
	first, err := r.lookup(ctx, name, wire.TypeCNAME)
	return a.target, first.secure, err
}

// TXT returns one string for each TXT record: the concatenation of its parts.
func (r *Resolver) TXT(ctx context.Context, name string) (txt []string, secure bool, err error) {
	a, err := r.lookup(ctx, name, wire.TypeTXT)
	for _, rr := range a.records {
		if t, ok := rr.(*wire.TXT); ok {
			txt = append(txt, unescapeZoneText(strings.Join(t.Txt, "")))
		}
	}
	return txt, a.secure, err
}

// TLSA returns the TLSA records of a full name such as _25._tcp.mx.example.net.
func (r *Resolver) TLSA(ctx context.Context, name string) (records []TLSA, secure bool, err error) {
	a, err := r.lookup(ctx, name, wire.TypeTLSA)
	for _, rr := range a.records {
		if t, ok := rr.(*wire.TLSA); ok {
			data, err := hex.DecodeString(t.Certificate)
			if err != nil {
				return nil, false, err
			}
			records = append(records, TLSA{t.Usage, t.Selector, t.MatchingType, data})
		}
	}
	return records, a.secure, err
}

// PTR returns the host names of an IP address, which is given as text.
func (r *Resolver) PTR(ctx context.Context, address string) (names []string, secure bool, err error) {
	name, err := wire.ReverseAddr(address)
	if err != nil {
		return nil, false, err
	}
	a, err := r.lookup(ctx, name, wire.TypePTR)
	for _, rr := range a.records {
		if p, ok := rr.(*wire.PTR); ok {
			names = append(names, plainName(p.Ptr))
		}
	}
	return names, a.secure, err
}

// Validates reports whether the resolver is on loopback and validates the signed root zone.
func (r *Resolver) Validates(ctx context.Context) (bool, error) {
	a, err := r.lookup(ctx, ".", wire.TypeNS)
	if errors.Is(err, ErrNoDomain) {
		err = nil
	}
	return a.secure, err
}

func plainName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// unescapeZoneText reverses the zone file escapes (\X and \DDD) that miekg/dns puts into TXT strings.
func unescapeZoneText(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var out []byte
	for i := 0; i < len(s); i++ {
		c := s[i]
		if c == '\\' && i+1 < len(s) {
			i++
			c = s[i]
			if i+3 <= len(s) {
				if n, err := strconv.ParseUint(s[i:i+3], 10, 8); err == nil {
					c = byte(n)
					i += 2
				}
			}
		}
		out = append(out, c)
	}
	return string(out)
}
