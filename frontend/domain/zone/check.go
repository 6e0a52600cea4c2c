package zone

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	wire "github.com/miekg/dns"
)

const checkTimeout = 40 * time.Second

// maxNameLength bounds a DNS name without its final dot (RFC 1035 section 2.3.4).
const maxNameLength = 253

// maxSharedTTL is the longest TTL of the mail host that causes no finding, in seconds. Some
// hosters allow no less.
const maxSharedTTL = 3600

// Finding is a fault in DNS, with the lines of a zone file that repair it.
type Finding struct {
	Name, Type, Problem string
	Remove, Add         []string
	// Optional is set if mail works without the change.
	Optional bool
	// Transient is set for faults that often end by themselves, such as a failed lookup.
	Transient bool
	SPF       bool // it concerns the domain's own SPF record
}

// Result is the result of a check.
type Result struct {
	Domain   string
	Findings []Finding
	Notes    []string
	// InUse is set if the domain's MX or SPF record names a node.
	InUse bool
}

// isSame reports whether two findings describe the same fault.
func (f Finding) isSame(other Finding) bool {
	return f.Name == other.Name && f.Type == other.Type && f.Problem == other.Problem
}

// view checks a zone against one server of each authority.
type view struct {
	*session
	cluster  *Cluster
	zone     *Zone
	index    int
	server   string // the one that answered last
	err      error  // of the lookups for the current record
	findings []Finding
	servers  []string // for each finding
	inUse    bool
}

// Check compares a zone with all its authoritative servers, by meaning and not by text.
func (c Client) Check(ctx context.Context, cluster *Cluster, z *Zone) Result {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	s := c.newSession(ctx)

	views := checkViews(s, cluster, z)
	out := Result{Domain: z.Domain, Findings: mergeFindings(views)}
	out.InUse = slices.ContainsFunc(views, func(v *view) bool { return v.inUse })
	out.addLameServers(s.findAuthority(z.Domain))
	for _, gap := range z.Gaps {
		out.Findings = append(out.Findings, Finding{Name: z.Domain, Type: "TXT", Problem: gap, SPF: !cluster.Relayed})
	}
	return out
}

// checkViews checks a zone once for each server. View i uses the reply of the i-th server to each
// question. Only the lookups show how many servers there are.
func checkViews(s *session, cluster *Cluster, z *Zone) []*view {
	var views []*view
	servers := 1
	for len(views) < servers {
		v := &view{session: s, cluster: cluster, zone: z, index: len(views)}
		v.checkZone()
		views = append(views, v)
		for _, replies := range s.replies {
			servers = max(servers, len(replies))
		}
	}
	return views
}

// mergeFindings returns each finding of the views once. A finding that some view lacks is marked
// as a disagreement between the name servers.
func mergeFindings(views []*view) []Finding {
	var merged []Finding
	for _, v := range views {
		for _, f := range v.findings {
			if !slices.ContainsFunc(merged, f.isSame) {
				merged = append(merged, f)
			}
		}
	}
	for i, f := range merged {
		servers := listServersWith(views, f)
		if len(servers) == len(views) {
			continue
		}
		names := strings.Join(slices.Compact(servers), ", ")
		merged[i].Problem = fmt.Sprintf("the name servers disagree; at %s: %s", names, f.Problem)
		merged[i].Transient = true
	}
	return merged
}

// listServersWith returns one server for each view that has a finding, in ascending order.
func listServersWith(views []*view, f Finding) []string {
	var servers []string
	for _, v := range views {
		if i := slices.IndexFunc(v.findings, f.isSame); i >= 0 {
			servers = append(servers, v.servers[i])
		}
	}
	slices.Sort(servers)
	return servers
}

// addLameServers adds a finding for each name server of the zone that does not answer. If none
// answers, it adds only a note, because a firewall may keep this node from all but its resolver.
func (r *Result) addLameServers(a *authority) {
	if len(a.servers) == 0 && len(a.lame) > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf(
			"%s: the answers come from the resolver's cache and may be old, because %s",
			r.Domain, strings.Join(a.lame, " and ")))
		return
	}
	if parentOf(a.apex) == "" {
		return
	}
	for _, problem := range a.lame {
		r.Findings = append(r.Findings, Finding{
			Name:      a.apex,
			Type:      "NS",
			Problem:   problem + "; repair it, or remove its NS record here and at the registrar",
			Transient: true,
		})
	}
}

// forkView returns a view for lookups that only explain a finding. They may fail, and they do
// not change the server that the finding names.
func (v *view) forkView() *view {
	return &view{session: v.session, cluster: v.cluster, zone: v.zone, index: v.index}
}

// report adds a new finding, unless it rests on a failed lookup.
func (v *view) report(f Finding) {
	if v.err != nil || slices.ContainsFunc(v.findings, f.isSame) {
		return
	}
	v.findings = append(v.findings, f)
	v.servers = append(v.servers, v.server)
}

// run reports a failed lookup in place of what check would conclude from it.
func (v *view) run(name, kind string, need Need, check func()) {
	check()
	if err := v.err; err != nil {
		v.err = nil
		v.report(Finding{
			Name:      name,
			Type:      kind,
			Problem:   "the lookup failed: " + describeFailure(err),
			Transient: true,
			Optional:  need != Required,
		})
	}
}

// describeFailure omits the ports of a network error, which differ for each question.
func describeFailure(err error) string {
	text := err.Error()
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}

// get returns the records of a type at a name itself.
func (v *view) get(name string, kind uint16) (records []wire.RR) {
	if _, ok := wire.IsDomainName(name); !ok || len(name) > maxNameLength {
		return nil
	}
	replies := v.askServers(question{name, kind})
	r := replies[v.index%len(replies)]
	v.server = r.server
	if r.err != nil {
		v.err = r.err
		return nil
	}
	return r.selectRecords(name, kind)
}

// resolve is get, but follows aliases. It also returns the first alias.
func (v *view) resolve(name string, kind uint16) (records []wire.RR, alias wire.RR) {
	for range maxAliases {
		records = v.get(name, kind)
		i := slices.IndexFunc(records, func(rr wire.RR) bool { return rr.Header().Rrtype == wire.TypeCNAME })
		if i < 0 {
			return records, alias
		}
		if alias == nil {
			alias = records[i]
		}
		name = plainName(formatValue(records[i]))
	}
	return nil, alias
}

func listValues(records []wire.RR) (values []string) {
	for _, rr := range records {
		values = append(values, formatValue(rr))
	}
	slices.Sort(values)
	return values
}

func listLines(records ...wire.RR) (lines []string) {
	for _, rr := range records {
		lines = append(lines, formatLine(rr))
	}
	return lines
}

// groupRecords returns the questions that check some records, in their order, and the records that
// should answer each.
func groupRecords(all []Record) (order []question, sets map[question][]Record) {
	sets = map[question][]Record{}
	for _, r := range all {
		kinds := []uint16{wire.StringToType[r.Type]}
		if r.Type == "A" || r.Type == "AAAA" { // the other family may have stale records
			kinds = []uint16{wire.TypeA, wire.TypeAAAA}
		}
		for _, kind := range kinds {
			q := question{r.Name, kind}
			if !slices.Contains(order, q) {
				order = append(order, q)
			}
			if wire.TypeToString[kind] == r.Type {
				sets[q] = append(sets[q], r)
			}
		}
	}
	return order, sets
}

func (v *view) checkZone() {
	all := slices.Concat(v.zone.Records, v.zone.Elsewhere)
	order, sets := groupRecords(all)
	for _, q := range order {
		want := sets[q]
		need := Required
		if len(want) > 0 {
			need = want[0].Need
		}
		v.run(q.name, wire.TypeToString[q.kind], need, func() { v.checkSet(q, want) })
	}
	for _, name := range v.zone.Vacant {
		v.checkNoKey(name, Optional, "this DKIM key is no longer in use")
	}
	for _, name := range v.zone.Stolen {
		v.checkNoKey(name, Required, "a stolen node had this DKIM key")
	}
	for _, f := range v.zone.Faults {
		v.report(f)
	}

	c := v.cluster
	if v.zone.Domain != c.Provider {
		return
	}
	if len(c.Keys) == 0 {
		name := "_25._tcp." + c.MailHost
		v.run(name, "TLSA", Optional, func() {
			v.checkTLSA(name, nil)
			v.checkServedKeys(name)
		})
	}
	v.run(c.MailHost, "CAA", Optional, func() { v.checkCAA(c.MailHost, Required) })
	v.checkFormer(all)
	v.checkReverse()
}

// checkSet checks the records of one name and type.
func (v *view) checkSet(q question, want []Record) {
	switch q.kind {
	case wire.TypeA, wire.TypeAAAA:
		v.checkAddresses(q, want)
	case wire.TypeMX, wire.TypeSRV:
		v.checkTargets(q, want)
	case wire.TypeCNAME:
		v.checkAlias(want[0])
	case wire.TypeTXT:
		v.checkText(want[0])
	case wire.TypeTLSA:
		v.checkTLSA(q.name, want)
	case wire.TypeCAA:
		if v.checkCAA(q.name, Required) && len(v.get(q.name, q.kind)) == 0 {
			v.reportMissing(want[0])
		}
	}
}

// checkNoKey reports a problem if a name has a DKIM key.
func (v *view) checkNoKey(name string, need Need, problem string) {
	v.run(name, "TXT", need, func() {
		keys := selectTexts(v.get(name, wire.TypeTXT), "v=DKIM1")
		if len(keys) == 0 {
			return
		}
		v.report(Finding{
			Name:     name,
			Type:     "TXT",
			Problem:  problem,
			Remove:   listLines(keys...),
			Optional: need == Optional,
		})
	})
}

// reportMissing reports a record that is absent, or published under a doubled name.
func (v *view) reportMissing(want Record) {
	if want.Need == Tolerated {
		return
	}
	f := Finding{
		Name:     want.Name,
		Type:     want.Type,
		Problem:  "the record is missing",
		Add:      []string{want.String()},
		Optional: want.Need == Optional,
	}
	fork := v.forkView()
	doubled := want.Name + "." + v.zone.Domain
	found := fork.get(doubled, wire.StringToType[want.Type])
	if len(found) > 0 && !fork.isWildcard(doubled, found) {
		f.Problem = "the record is missing, because its name was entered without the final dot"
		f.Remove = listLines(found...)
	}
	f.SPF = want.Name == v.zone.Domain && want.Type == "TXT"
	v.report(f)
}

// isWildcard reports whether records come from a wildcard, and so were not meant for name.
func (v *view) isWildcard(name string, records []wire.RR) bool {
	if name == v.zone.Domain || len(records) == 0 {
		return false
	}
	wildcard := v.get("no-such-name."+parentOf(name), records[0].Header().Rrtype)
	return slices.Equal(listValues(records), listValues(wildcard))
}
