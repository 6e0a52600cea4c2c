package zone

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/mailstore/address"
)

// selectTexts returns the TXT records that are meant to have a version, such as "v=spf1".
func selectTexts(records []wire.RR, version string) []wire.RR {
	return slices.DeleteFunc(slices.Clone(records), func(rr wire.RR) bool {
		text := strings.ToLower(strings.Join(strings.Fields(formatValue(rr)), ""))
		return rr.Header().Rrtype != wire.TypeTXT || !strings.Contains(text, strings.ToLower(version))
	})
}

// checkText checks an SPF, DKIM, DMARC, MTA-STS or TLS-RPT record.
func (v *view) checkText(want Record) {
	version := want.Value[:strings.IndexAny(want.Value, "; ")] // such as "v=spf1"
	all, alias := v.resolve(want.Name, wire.TypeTXT)
	found := v.selectCandidates(want.Name, version, all)
	if len(found) == 0 {
		isInherited := version == "v=DMARC1" && v.inheritsDMARC()
		if !isInherited {
			v.reportMissing(want)
		}
		return
	}

	f := Finding{Name: want.Name, Type: "TXT", Remove: listLines(found...), Optional: want.Need == Tolerated}
	repaired := want
	server := v.server // the lookups of judgeSPF change it
	switch {
	case version == "v=spf1":
		f.SPF = want.Name == v.zone.Domain
		f.Problem, repaired.Value, f.Optional = v.judgeSPF(want, listValues(found))
	case len(found) > 1:
		protocol := strings.TrimRight(strings.TrimPrefix(version, "v="), "v1") // "v=STSv1" gives "STS"
		f.Problem = fmt.Sprintf("there are %d %s records, and there must be one", len(found), protocol)
		isSound := func(rr wire.RR) bool { return judgeTags(want.Value, formatValue(rr)) == "" }
		if i := slices.IndexFunc(found, isSound); i >= 0 {
			f.Remove = slices.Delete(f.Remove, i, i+1) // this one stays, so nothing is added
			v.report(f)
			return
		}
	default:
		f.Problem = judgeTags(want.Value, formatValue(found[0]))
	}
	if f.Problem == "" {
		return
	}

	if version == "v=DMARC1" {
		repaired.Value = keepPolicy(want.Value, formatValue(found[0]))
	}
	f.Add = []string{repaired.String()}
	if alias != nil {
		f.Remove = listLines(alias)
	}
	v.server = server
	v.report(f)
}

// selectCandidates returns those of a name's TXT records that were meant to be the record of a
// version, whether they are sound or not.
func (v *view) selectCandidates(name, version string, all []wire.RR) []wire.RR {
	withVersion := selectTexts(all, version)
	if version == "v=spf1" { // only SPF shares its name with other records
		return withVersion
	}
	if len(withVersion) > 0 && version != "v=DKIM1" { // a DKIM key may omit its version
		return withVersion
	}
	if len(all) > 0 && v.isWildcard(name, v.get(name, wire.TypeTXT)) {
		return nil
	}
	return all
}

// inheritsDMARC reports whether the domain is a subdomain whose organisation has a DMARC policy
// (RFC 7489 section 6.6.3).
func (v *view) inheritsDMARC() bool {
	organization := address.FindOrganization(v.zone.Domain)
	if organization == v.zone.Domain {
		return false
	}
	records, _ := v.resolve("_dmarc."+organization, wire.TypeTXT)
	return len(selectTexts(records, "v=DMARC1")) == 1
}

var policyTag = regexp.MustCompile(`\b(s?p *= *(none|quarantine|reject)|(adkim|aspf) *= *[rs]|pct *= *(100|\d\d?))\b`)

// keepPolicy gives a DMARC record the valid tags of a faulty one, so that the repair keeps
// the owner's policy.
func keepPolicy(record, faulty string) string {
	tags, _, _ := parseTags(record)
	for _, tag := range policyTag.FindAllString(strings.ToLower(faulty), -1) {
		name, value, _ := strings.Cut(strings.ReplaceAll(tag, " ", ""), "=")
		tags[name] = value
	}
	var kept []string
	for _, name := range []string{"v", "p", "sp", "adkim", "aspf", "pct", "rua"} {
		if tags[name] != "" {
			kept = append(kept, name+"="+tags[name])
		}
	}
	return strings.Join(kept, "; ")
}

// parseTags parses a list of tags (RFC 6376 section 3.2). It drops white space in values.
func parseTags(text string) (tags map[string]string, first string, err error) {
	tags = map[string]string{}
	for tag := range strings.SplitSeq(strings.ReplaceAll(text, `\009`, " "), ";") {
		if strings.TrimSpace(tag) == "" {
			continue
		}
		name, value, ok := strings.Cut(tag, "=")
		name = strings.ToLower(strings.TrimSpace(name))
		if _, twice := tags[name]; !ok || twice || name == "" || strings.ContainsAny(name, ` "\`) {
			return nil, "", fmt.Errorf("the record is malformed at %.30q", strings.TrimSpace(tag))
		}
		tags[name] = strings.Join(strings.Fields(value), "")
		if first == "" {
			first = name
		}
	}
	return tags, first, nil
}

// judgeTags returns what is wrong with a DKIM, DMARC, MTA-STS or TLS-RPT record, or "".
func judgeTags(wanted, text string) string {
	want, _, _ := parseTags(wanted)
	got, first, err := parseTags(text)
	if err != nil {
		return err.Error()
	}
	version := want["v"]
	_, hasVersion := got["v"]
	mayOmitVersion := version == "DKIM1" && !hasVersion
	if !mayOmitVersion && (first != "v" || got["v"] != version) {
		return "the record must begin with v=" + version
	}
	switch version {
	case "DKIM1":
		return judgeDKIM(want, got)
	case "DMARC1":
		return judgeDMARC(got)
	case "STSv1":
		if got["id"] != want["id"] {
			return "the id is not that of the current MTA-STS policy, so senders keep an old one"
		}
	case "TLSRPTv1":
		if got["rua"] == "" || hasBadURI(got["rua"], "mailto", "https") {
			return "an address for reports must have the form rua=mailto:ADDRESS"
		}
	}
	return ""
}

// hasBadValue reports whether a tag is present, but lists none of the given values.
func hasBadValue(tags map[string]string, tag string, values ...string) bool {
	list, present := tags[tag]
	if !present {
		return false
	}
	for value := range strings.SplitSeq(strings.ToLower(list), ":") {
		if slices.Contains(values, value) {
			return false
		}
	}
	return true
}

// hasBadURI reports whether a list has a URI of another scheme, or a mailto URI without an address.
func hasBadURI(list string, schemes ...string) bool {
	if list == "" {
		return false
	}
	for uri := range strings.SplitSeq(strings.ToLower(list), ",") {
		scheme, rest, _ := strings.Cut(uri, ":")
		if !slices.Contains(schemes, scheme) || (scheme == "mailto" && !strings.Contains(rest, "@")) {
			return true
		}
	}
	return false
}

func judgeDKIM(want, got map[string]string) string {
	switch {
	case got["p"] == "":
		return "the DKIM key is empty, which revokes it"
	case got["p"] != want["p"] && strings.HasPrefix(want["p"], got["p"]):
		return "the DKIM key is truncated"
	case got["p"] != want["p"]:
		return "this is not our DKIM key"
	case hasBadValue(got, "k", want["k"]) || (got["k"] == "" && want["k"] != "rsa"):
		return "the DKIM key needs k=" + want["k"]
	case hasBadValue(got, "h", "sha256") || hasBadValue(got, "s", "*", "email"):
		return "the tag h or s excludes our signatures"
	case slices.Contains(strings.Split(got["t"], ":"), "y"):
		return "with t=y, receivers treat our mail as unsigned (RFC 6376 section 3.6.1)"
	}
	return ""
}

func judgeDMARC(got map[string]string) string {
	policies := []string{"none", "quarantine", "reject"}
	percent, err := strconv.ParseUint(got["pct"], 10, 8)
	hasBadPercent := got["pct"] != "" && (err != nil || percent > 100)
	switch {
	case got["p"] == "" || hasBadValue(got, "p", policies...) || hasBadValue(got, "sp", policies...):
		return "the DMARC policy must be none, quarantine or reject"
	case hasBadValue(got, "adkim", "r", "s") || hasBadValue(got, "aspf", "r", "s") || hasBadPercent:
		return "adkim, aspf or pct has an invalid value"
	case hasBadURI(got["rua"], "mailto") || hasBadURI(got["ruf"], "mailto"):
		return "an address for reports must have the form mailto:ADDRESS"
	}
	return ""
}
