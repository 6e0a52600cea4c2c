package zone

import (
	"context"
	"fmt"
	"net/netip"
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

// findHost returns the host that has an address.
func findHost(hosts []Host, address string) (Host, bool) {
	for _, h := range hosts {
		if slices.ContainsFunc(h.Addrs, func(a netip.Addr) bool { return a.String() == address }) {
			return h, true
		}
	}
	return Host{}, false
}

func (v *view) checkAddresses(q question, want []Record) {
	found, alias := v.resolve(q.name, q.kind)
	if alias != nil && !v.isWildcard(q.name, []wire.RR{alias}) {
		f := Finding{
			Name:    q.name,
			Type:    "CNAME",
			Problem: "the name of a mail server must not be a CNAME (RFC 2181 section 10.3)",
			Remove:  listLines(alias),
		}
		for _, r := range slices.Concat(v.zone.Records, v.zone.Elsewhere) {
			if r.Name == q.name && r.isAddress() {
				f.Add = append(f.Add, r.String())
			}
		}
		v.report(f)
		return
	}
	if alias != nil {
		found = nil
	}
	for _, rr := range found {
		v.checkPublishedAddress(q, rr, want)
	}
	for _, r := range want {
		h, _ := findHost(v.cluster.Hosts, r.Value)
		mayBeOut := h.Down && q.name == v.cluster.MailHost
		if mayBeOut || slices.Contains(listValues(found), r.Value) {
			continue
		}
		v.report(Finding{
			Name:    q.name,
			Type:    wire.TypeToString[q.kind],
			Problem: "the address " + r.Value + " is missing",
			Add:     []string{r.String()},
		})
	}
}

// checkPublishedAddress reports an address record that should be removed or changed.
func (v *view) checkPublishedAddress(q question, rr wire.RR, want []Record) {
	c := v.cluster
	value := formatValue(rr)
	f := Finding{Name: q.name, Type: wire.TypeToString[q.kind], Remove: listLines(rr)}
	i := slices.IndexFunc(want, func(r Record) bool { return r.Value == value })
	isWanted := i >= 0
	isMailHost := q.name == c.MailHost
	host, _ := findHost(c.Hosts, value)
	former, isFormer := findHost(c.Former, value)
	switch {
	case isWanted && isMailHost && host.Down:
		f.Problem = host.Node + " does not answer, so clients wait for " + value +
			"; put the record back when the node returns"
		f.Optional = true
	case isWanted && isMailHost && rr.Header().Ttl > maxSharedTTL:
		f.Problem = "the TTL of " + value + " exceeds an hour, so clients would try a dead node for that long"
		f.Add = []string{want[i].String()}
		f.Optional = true
	case isWanted:
		return
	case isFormer:
		f.Problem = value + " is a former address of " + former.Node
	case isMailHost:
		f.Problem = value + " is not the address of a node"
	default:
		f.Problem = value + " is not an address of this name's node"
	}
	v.report(f)
}

// splitTarget returns the host of an MX or SRV value, and the port of the latter.
func splitTarget(value string) (host, port string) {
	fields := strings.Fields(value)
	if len(fields) == 4 {
		port = fields[2]
	}
	if len(fields) > 0 {
		host = plainName(fields[len(fields)-1])
	}
	return host, port
}

// checkTargets checks MX or SRV records. Their priorities are the operator's choice.
func (v *view) checkTargets(q question, want []Record) {
	found, _ := v.resolve(q.name, q.kind)
	missing := slices.Clone(want)
	var wrong []Finding
	for _, rr := range found {
		host, port := splitTarget(formatValue(rr))
		matches := func(r Record) bool {
			h, p := splitTarget(r.Value)
			return h == host && p == port
		}
		if slices.ContainsFunc(want, matches) {
			missing = slices.DeleteFunc(missing, matches)
			v.inUse = true
			if v.cluster.Provider == "" {
				v.checkExchanger(host)
			}
			continue
		}
		wrong = append(wrong, Finding{
			Name:    q.name,
			Type:    want[0].Type,
			Problem: v.describeWrongTarget(host, port, want[0]),
			Remove:  listLines(rr),
		})
	}

	// A missing record replaces a wrong one, as long as there are wrong ones.
	for i, r := range missing {
		switch {
		case i < len(wrong):
			wrong[i].Add = []string{r.String()}
		case len(found) == 0 && len(want) == 1:
			v.reportMissing(r)
		default:
			v.report(Finding{Name: q.name, Type: r.Type, Problem: r.Value + " is missing", Add: []string{r.String()}})
		}
	}
	for _, f := range wrong {
		v.report(f)
	}
}

// describeWrongTarget says how the host and port of an MX or SRV record differ from the wanted one.
func (v *view) describeWrongTarget(host, port string, want Record) string {
	wantedHost, wantedPort := splitTarget(want.Value)
	if host == wantedHost {
		return "the port is " + port + ", not " + wantedPort
	}
	if strings.HasPrefix(host, wantedHost+".") {
		return "the target was entered without the final dot"
	}
	aliases := v.forkView().get(host, wire.TypeCNAME) // a foreign target need not resolve
	if slices.Contains(listValues(aliases), wantedHost+".") {
		return "the target " + host + ". is a CNAME (RFC 2181 section 10.3)"
	}
	return "the target " + host + ". is wrong"
}

// checkExchanger checks a node's name in a cluster whose zones do not list addresses.
func (v *view) checkExchanger(host string) {
	for _, h := range v.cluster.Hosts {
		if h.Name != host {
			continue
		}
		if alias := v.get(host, wire.TypeCNAME); len(alias) > 0 {
			v.report(Finding{
				Name:    host,
				Type:    "CNAME",
				Problem: "the name of a mail server must not be a CNAME (RFC 2181 section 10.3)",
				Remove:  listLines(alias...),
			})
			continue
		}
		for _, a := range h.Addrs {
			r := Record{Name: host, Type: addressType(a), Value: a.String(), TTL: nodeTTL}
			if !slices.Contains(listValues(v.get(host, wire.StringToType[r.Type])), r.Value) {
				v.report(Finding{
					Name:    host,
					Type:    r.Type,
					Problem: "the address " + r.Value + " is missing",
					Add:     []string{r.String()},
				})
			}
		}
	}
}

// checkAlias checks a CNAME record, and for a host also its CAA records.
func (v *view) checkAlias(want Record) {
	if v.checkAliasTarget(want) && isHostAlias(want) {
		v.checkCAA(want.Name, want.Need)
	}
}

// isHostAlias reports whether a CNAME stands for addresses. The others, such as those under
// _domainkey, stand for TXT records.
func isHostAlias(alias Record) bool { return !strings.Contains(alias.Name, "_") }

// checkAliasTarget returns true if a name has the wanted CNAME, or any records that give the same
// answer. Otherwise it reports a finding, unless a lookup has failed.
func (v *view) checkAliasTarget(want Record) bool {
	found := v.get(want.Name, wire.TypeCNAME)
	if slices.Equal(listValues(found), []string{want.Value}) {
		return true
	}
	kinds := []uint16{wire.TypeTXT}
	if isHostAlias(want) {
		kinds = []uint16{wire.TypeA, wire.TypeAAAA}
	}
	if len(found) == 0 {
		found = v.resolveKinds(want.Name, kinds)
	}
	// A wildcard is recognised by the records of one type.
	if len(found) == 0 || v.isWildcard(want.Name, v.get(want.Name, found[0].Header().Rrtype)) {
		v.reportMissing(want)
		return false
	}

	server := v.server // the next lookups change it
	wantedAnswer := v.resolveKinds(plainName(want.Value), kinds)
	if v.err != nil {
		return false
	}
	answer := v.resolveKinds(want.Name, kinds)
	if len(answer) > 0 && slices.Equal(listValues(answer), listValues(wantedAnswer)) {
		return true
	}
	v.server = server
	v.err = nil // a wrong target need not resolve
	v.reportWrongAlias(want, found)
	return false
}

// resolveKinds returns the records of several types that a name leads to.
func (v *view) resolveKinds(name string, kinds []uint16) (all []wire.RR) {
	for _, kind := range kinds {
		records, _ := v.resolve(name, kind)
		all = append(all, records...)
	}
	return all
}

// reportWrongAlias reports records that a CNAME should replace.
func (v *view) reportWrongAlias(want Record, found []wire.RR) {
	f := Finding{
		Name:    want.Name,
		Type:    "CNAME",
		Problem: "the name does not lead to " + want.Value,
		Remove:  listLines(found...),
		Add:     []string{want.String()},
	}
	if strings.HasPrefix(formatValue(found[0]), want.Value) {
		f.Problem = "the target was entered without the final dot"
	}
	v.report(f)
}
