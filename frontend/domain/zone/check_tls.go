package zone

import (
	"fmt"
	"slices"
	"strings"

	wire "github.com/miekg/dns"
)

// digestSizes has the bytes of a digest by its matching type (RFC 6698 section 2.1.3).
var digestSizes = map[uint8]int{1: 32, 2: 64}

// These are certificate usages of TLSA records (RFC 7218 section 2.1).
const (
	usageTrustAnchor = 2
	usageEndEntity   = 3
)

func (v *view) checkTLSA(name string, want []Record) {
	found, _ := v.resolve(name, wire.TypeTLSA)
	var missing []string
	for _, r := range want {
		if len(found) == 0 {
			v.report(Finding{
				Name:     name,
				Type:     "TLSA",
				Problem:  "the record for the key " + strings.TrimPrefix(r.Value, "3 1 1 ")[:8] + " is missing",
				Add:      []string{r.String()},
				Optional: true,
			})
		} else if !slices.Contains(listValues(found), r.Value) {
			missing = append(missing, r.String())
		}
	}
	complete := len(missing) == 0
	for _, rr := range found {
		t, ok := rr.(*wire.TLSA)
		if !ok {
			continue
		}
		f := Finding{Name: name, Type: "TLSA", Remove: listLines(rr), Add: missing}
		size := digestSizes[t.MatchingType]
		isOurKey := slices.Contains(v.cluster.Keys, strings.ToLower(t.Certificate))
		switch {
		case size != 0 && len(t.Certificate) != 2*size:
			f.Problem = fmt.Sprintf("a digest has %d bytes, not %d", len(t.Certificate)/2, size)
		case len(want) == 0:
			continue
		case isOurKey && strings.HasPrefix(formatValue(rr), "3 1 1 "):
			continue
		case isOurKey:
			f.Problem = "the usage, selector and matching type must be 3 1 1"
			f.Optional = complete
		case t.Usage == usageTrustAnchor && complete: // a trust anchor beside our keys (RFC 7672 section 3.1.2)
			continue
		default:
			f.Problem = fmt.Sprintf("%.8s is not the digest of a key that the nodes serve", t.Certificate)
			f.Optional = complete && t.Usage != usageEndEntity // it may be a stolen key
		}
		v.report(f)
		missing = nil
	}
	if len(missing) > 0 {
		v.report(Finding{
			Name:    name,
			Type:    "TLSA",
			Problem: "a key of the nodes is missing, so senders with DANE may refuse them",
			Add:     missing,
		})
	}
}

// checkServedKeys reports TLSA records that the certificate of a node cannot match. Records of
// other kinds than ours are the operator's own, and may match.
func (v *view) checkServedKeys(name string) {
	found, _ := v.resolve(name, wire.TypeTLSA)
	values := listValues(found)
	if len(found) == 0 || slices.ContainsFunc(values, func(s string) bool { return !strings.HasPrefix(s, "3 1 1 ") }) {
		return
	}
	i := slices.IndexFunc(v.cluster.Served, func(key string) bool { return !slices.Contains(values, "3 1 1 "+key) })
	if i >= 0 {
		v.report(Finding{
			Name:   name,
			Type:   "TLSA",
			Remove: listLines(found...),
			Problem: "no record matches a node's certificate, so senders with DANE refuse it; " +
				"remove them, or add 3 1 1 " + v.cluster.Served[i],
		})
	}
}

// judgeCAA reports whether a set of CAA records names one of the issuers, and whether it restricts
// the issuers at all. It also returns the critical records that an authority may not understand.
func judgeCAA(records []wire.RR, issuers []string) (allowed, restricted bool, critical []wire.RR) {
	const criticalFlag = 128
	for _, rr := range records {
		caa, ok := rr.(*wire.CAA)
		if !ok {
			continue
		}
		switch strings.ToLower(caa.Tag) {
		case "issue":
			restricted = true
			if slices.Contains(issuers, findIssuer(caa)) {
				allowed = true
			}
		case "issuewild", "iodef", "issuemail", "issuevmc":
		default:
			if caa.Flag&criticalFlag != 0 {
				critical = append(critical, rr)
			}
		}
	}
	return allowed, restricted, critical
}

// findIssuer returns the authority that a CAA record names, or "" if it allows no method of
// validation that the nodes can use (RFC 8657 section 4). They cannot answer a challenge in DNS.
func findIssuer(caa *wire.CAA) string {
	issuer, parameters, _ := strings.Cut(strings.ToLower(caa.Value), ";")
	_, methods, hasMethods := strings.Cut(parameters, "validationmethods")
	if hasMethods && !strings.Contains(methods, "http-01") && !strings.Contains(methods, "tls-alpn-01") {
		return ""
	}
	return strings.TrimSpace(issuer)
}

// checkCAA reports whether our authority may issue for a name (RFC 8659 section 3).
func (v *view) checkCAA(name string, need Need) bool {
	issuers := v.cluster.Issuers
	for at := name; len(issuers) > 0 && parentOf(at) != ""; at = parentOf(at) {
		found, _ := v.resolve(at, wire.TypeCAA)
		if len(found) == 0 {
			continue
		}
		allowed, restricted, critical := judgeCAA(found, issuers)
		if len(critical) == 0 && (allowed || !restricted) {
			break
		}
		owner := plainName(found[0].Header().Name)
		f := Finding{
			Name:    name,
			Type:    "CAA",
			Problem: fmt.Sprintf("the CAA records of %s forbid our certificate authority, %s", owner, issuers[0]),
			Remove:  listLines(critical...),
		}
		// A record at our own name overrides those of a parent, and also serves our aliases.
		isAlias := len(v.get(name, wire.TypeCNAME)) > 0
		if isAlias {
			f.Optional = need != Required
			if owner == at {
				owner = v.cluster.MailHost
			}
		} else {
			owner = name
		}
		if !allowed {
			f.Add = []string{Record{Name: owner, Type: "CAA", Value: formatCAA(issuers[0]), TTL: defaultTTL}.String()}
		}
		v.report(f)
		return false
	}
	return true
}
