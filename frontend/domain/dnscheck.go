package domain

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/domain/zone"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// resultsRecord names the record that holds checkResults.
const resultsRecord = "dns/results"

// maxWrong bounds the customers in checkResults, which must fit in a record.
const maxWrong = 2000

// maxRecords bounds checkResults.Records.
const maxRecords = 20

// checkResults is the result of the last checks. The JSON names are frozen.
type checkResults struct {
	Wrong []string `json:"wrong,omitempty"` // domains, sorted
	// Verified is the provider's domain once a check has found it correct.
	Verified string `json:"verified,omitempty"`
	// Records are the provider's wrong records as "TYPE NAME", sorted. Each has its own line in
	// cluster status, so that a lasting fault hides no new one.
	Records []string `json:"records,omitempty"`
}

type verdict uint8

const (
	correct verdict = iota
	unsure          // only faults that often end by themselves
	wrong
)

// judgeResult returns what a result means for cluster status. A cluster without a provider's
// domain may have zones that were arranged by hand, or domains that receive their mail
// elsewhere. There only the SPF record of a domain that uses the cluster counts.
func judgeResult(r zone.Result, provider string) (v verdict) {
	for _, f := range r.Findings {
		switch {
		case f.Optional:
		case f.Transient && (provider != "" || f.Name == r.Domain):
			v = unsure
		case provider != "" || (f.SPF && r.InUse):
			return wrong
		}
	}
	return v
}

// resolveDoubt counts a failure of DNS as a fault if the provider's zone has never been correct.
func (s *Service) resolveDoubt(v verdict, domain string) (verdict, error) {
	if v != unsure || domain != s.DescribeProvider().Domain {
		return v, nil
	}
	r, err := lookup.ReadRecord[checkResults](s.Lookup, resultsRecord)
	if err != nil {
		return v, err
	}
	if r.Verified != domain {
		v = wrong
	}
	return v, nil
}

// applyResult notes the result of one domain's check.
func (r *checkResults) applyResult(domain, provider string, isWrong bool, findings []zone.Finding) {
	i, found := slices.BinarySearch(r.Wrong, domain)
	switch {
	case found && !isWrong:
		r.Wrong = slices.Delete(r.Wrong, i, i+1)
	case !found && isWrong && (len(r.Wrong) < maxWrong || domain == provider):
		r.Wrong = slices.Insert(r.Wrong, i, domain)
	}
	if domain != provider {
		return
	}
	if !isWrong {
		r.Verified = domain
		r.Records = nil
		return
	}
	var records []string
	for _, f := range findings {
		if f.Transient { // it may hide a known fault
			records = append(records, r.Records...)
		} else if !f.Optional {
			records = append(records, f.Type+" "+f.Name)
		}
	}
	slices.Sort(records)
	r.Records = slices.Compact(records)
	if len(r.Records) > maxRecords || (r.Verified != domain && slices.Contains(r.Records, "MX "+domain)) {
		r.Records = nil // one line for a zone that is gone, or not published yet
	}
}

func (s *Service) storeResult(ctx context.Context, domain string, isWrong bool, findings []zone.Finding) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// The faults of a domain that a customer has added go to that customer.
	isOperators, err := s.Lookup.IsOperatorDomain(domain)
	if err != nil {
		return err
	}
	isWrong = isWrong && isOperators
	provider := s.DescribeProvider().Domain
	r, err := lookup.ReadRecord[checkResults](s.Lookup, resultsRecord)
	if err != nil {
		return err
	}
	before := formatJSON(r)
	r.applyResult(domain, provider, isWrong, findings)
	if formatJSON(r) == before {
		return nil
	}
	return commit.ChangeRecord(ctx, s.Commit, resultsRecord, func(r *checkResults) error {
		r.applyResult(domain, provider, isWrong, findings)
		return nil
	})
}

// CheckRecords compares a domain's records with its authoritative servers, and updates
// the result in cluster status.
func (s *Service) CheckRecords(ctx context.Context, domain string) (zone.Result, error) {
	z, v, err := s.prepareZone(ctx, domain)
	if err != nil {
		return zone.Result{}, err
	}
	if len(v.client.Resolver.Servers()) == 0 {
		return zone.Result{}, errors.Join(v.failed, mailstore.NewError(mailstore.ErrNotPermitted,
			"this node cannot ask DNS; set outbound.resolver"))
	}
	r := v.client.Check(ctx, &v.Cluster, z)
	r.Notes = append(r.Notes, z.Notes...)
	for _, name := range v.silent {
		r.Notes = append(r.Notes, fmt.Sprintf(
			"! %s has never reported its addresses, so the check omits it; start it", name))
	}
	if err := s.excuseMove(&r); err != nil {
		return r, err
	}
	verdict := judgeResult(r, v.Provider)
	if v.failed != nil {
		verdict = unsure
	}
	verdict, err = s.resolveDoubt(verdict, z.Domain)
	if err != nil {
		return r, err
	}
	if verdict != unsure {
		if err := s.storeResult(ctx, z.Domain, verdict == wrong, r.Findings); err != nil {
			return r, err
		}
	}
	return r, nil
}

// ListWrongDomains returns the domains whose records were wrong at the last check, without
// those that the operator has silenced. It reads this node's state.
func (s *Service) ListWrongDomains() (domains []string, err error) {
	r, err := lookup.ReadRecord[checkResults](s.Lookup, resultsRecord)
	if err != nil {
		return nil, err
	}
	unchecked := s.DNS().Unchecked
	for _, domain := range r.Wrong {
		known, err := s.Lookup.LocalDomain(domain)
		if err != nil {
			return nil, err
		}
		if known && !slices.Contains(unchecked, domain) {
			domains = append(domains, domain)
		}
	}
	return domains, nil
}

// ListDNSWarnings returns the lines of cluster status about DNS: one for each of the
// provider's records, and one for all other domains.
func (s *Service) ListDNSWarnings() (lines []condition.Condition) {
	unreadable := condition.Unreadable.New("dns", "the result of the DNS check cannot be read; run: altmail check")
	domains, err := s.ListWrongDomains()
	if err != nil {
		return []condition.Condition{unreadable}
	}
	r, err := lookup.ReadRecord[checkResults](s.Lookup, resultsRecord)
	if err != nil {
		return []condition.Condition{unreadable}
	}
	provider := s.DescribeProvider().Domain
	if i := slices.Index(domains, provider); i >= 0 {
		if len(r.Records) == 0 {
			r.Records = []string{"DNS " + provider}
		}
		for _, record := range r.Records {
			kind, name, _ := strings.Cut(record, " ")
			lines = append(lines, providerDNSWrong.New(record,
				"the %s records of %s are missing or wrong; "+
					"this prints the lines to change: altmail domain dns --check %s", kind, name, provider))
		}
		domains = slices.Delete(domains, i, i+1)
	}
	what := "customers' domains with missing or wrong DNS records"
	if provider == "" {
		what = "domains whose SPF record in DNS does not fit the nodes"
	}
	if len(domains) > 0 {
		lines = append(lines, customerDNSWrong.New("",
			"%s: %d (such as %s); this prints the lines to change: altmail domain dns --check. "+
				"To silence a domain, list it in provider.unchecked_domains",
			what, len(domains), strings.Join(domains[:min(len(domains), 3)], ", ")))
	}
	return lines
}

// These constants set the pace of the regular check.
const (
	checkTick      = time.Second      // at most one customer in each
	pollMembers    = 6 * time.Second  // unless the directory changes
	maxRetries     = 20               // of a faulty domain in one interval
	checkEvery     = time.Minute      // the provider, and the customers of a small cluster
	timePerDomain  = 10 * time.Second // the interval of customers grows by this for each
	transientLimit = 30 * time.Minute // a fault that lasts longer is not transient
	domainLimit    = 4 * time.Minute  // for the check of one domain
)

// schedule is the leader's memory of one domain.
type schedule struct {
	due       time.Time
	since     time.Time // of the first check in a row that was not correct
	hasFailed bool      // the last check gave no verdict
}

// advance applies a verdict. It reports whether the verdict is to be stored: a fault
// counts only when a second check confirms it.
func (p *schedule) advance(v verdict, now time.Time, interval time.Duration) (store bool) {
	if v == correct {
		*p = schedule{due: now.Add(interval)}
		return true
	}
	if p.since.IsZero() {
		p.since = now
	}
	age := now.Sub(p.since)
	p.due = now.Add(min(max(age/10, interval/maxRetries), interval))
	return (v == wrong && age > 0) || age >= transientLimit
}

// Monitor checks the DNS records of all domains. Its steps are for the directory's leader.
type Monitor struct {
	Service *Service

	changes atomic.Uint64
	// Only RecordMembers uses these two.
	seen   uint64 // of changes
	polled time.Time
}

// Notify reports a change of the directory. It does not block.
func (m *Monitor) Notify() { m.changes.Add(1) }

// RecordMembers is the step that keeps the record of the nodes' names and addresses up to date.
func (m *Monitor) RecordMembers(ctx context.Context) (job.Result, error) {
	changes := m.changes.Load()
	if changes == m.seen && time.Since(m.polled) < pollMembers {
		return job.Result{Idle: true}, nil
	}
	m.seen = changes
	m.polled = time.Now()
	return job.Result{}, boundary.Run(boundary.DNSCheck, func() error { return m.Service.storeMembers(ctx) })
}

func (s *Service) storeMembers(ctx context.Context) error {
	members, err := s.Members(ctx)
	if err != nil {
		return err
	}
	known, err := lookup.ReadRecord[knownNodes](s.Lookup, nodesRecord)
	if err != nil {
		return err
	}
	before := formatJSON(known)
	known.update(members)
	if formatJSON(known) == before {
		return nil
	}
	return commit.ChangeRecord(ctx, s.Commit, nodesRecord, func(k *knownNodes) error {
		k.update(members)
		return nil
	})
}

// formatJSON returns a text by which plain values can be compared.
func formatJSON(values ...any) string {
	b, err := json.Marshal(values)
	return fmt.Sprint(string(b), err)
}

// Rota schedules the checks of either the provider's domain or all others, so that a slow customer
// never delays the provider's check.
type Rota struct {
	*Monitor
	Customers bool

	domains          map[string]*schedule
	seen             uint64 // of Monitor.changes
	settings, inputs string
}

// refresh follows the list of domains, and makes all due if their records have changed.
func (r *Rota) refresh(ctx context.Context) error {
	s := r.Service
	p := r.Service.DescribeProvider()
	changes := r.changes.Load()
	settings := formatJSON(p, s.DNS())
	if changes == r.seen && settings == r.settings && r.domains != nil {
		return nil // all other inputs are in the directory
	}
	inputs, err := r.formatInputs(ctx, p.Domain, settings)
	if err != nil {
		return err
	}
	all, err := s.Lookup.ListDomainNames()
	if err != nil {
		return err
	}
	domains := map[string]*schedule{}
	for _, name := range all {
		isCustomer := name != p.Domain
		if isCustomer != r.Customers || slices.Contains(s.DNS().Unchecked, name) {
			continue
		}
		domains[name] = r.domains[name]
		if domains[name] == nil || inputs != r.inputs {
			domains[name] = &schedule{}
		}
	}
	if r.domains == nil {
		spreadChecks(domains, time.Now())
	}
	r.domains = domains
	r.seen = changes
	r.settings = settings
	r.inputs = inputs
	if !r.Customers {
		return nil
	}
	return r.dropStaleResults(ctx, p.Domain)
}

// computeInterval returns the time between two checks of a correct domain, in a rota of the given size.
func computeInterval(domains int) time.Duration {
	return max(checkEvery, time.Duration(domains)*timePerDomain)
}

// spreadChecks lets a new leader go on at the usual pace, because an election changes no record. The
// order is random, so frequent elections keep no domain from its check. A few domains are due at once.
func spreadChecks(domains map[string]*schedule, now time.Time) {
	span := computeInterval(len(domains)) - checkEvery
	if span == 0 {
		return
	}
	for _, plan := range domains {
		plan.due = now.Add(rand.N(span))
	}
}

// formatInputs returns a text that changes whenever the records of the rota's domains do.
func (r *Rota) formatInputs(ctx context.Context, provider, settings string) (string, error) {
	s := r.Service
	inputs := []any{settings}
	if !r.Customers || provider == "" {
		known, err := lookup.ReadRecord[knownNodes](s.Lookup, nodesRecord)
		if err != nil {
			return "", err
		}
		inputs = append(inputs, known)
	}
	if !r.Customers && provider != "" {
		k, err := s.readLocalKeys(provider)
		if err != nil {
			return "", err
		}
		var c Certificates
		if s.Certificates != nil {
			c, err = s.Certificates(ctx)
			if err != nil {
				return "", err
			}
		}
		var keys zone.Zone
		s.addKeys(&keys, k)
		inputs = append(inputs, keys, c)
	}
	return formatJSON(inputs), nil
}

// dropStaleResults forgets the faults of customers' domains that are no longer checked.
func (r *Rota) dropStaleResults(ctx context.Context, provider string) error {
	results, err := lookup.ReadRecord[checkResults](r.Service.Lookup, resultsRecord)
	if err != nil {
		return err
	}
	for _, name := range results.Wrong {
		if r.domains[name] != nil || name == provider {
			continue
		}
		if err := r.Service.storeResult(ctx, name, false, nil); err != nil {
			return err
		}
	}
	return nil
}

// ForgetSchedules is called when this node no longer leads the directory.
func (r *Rota) ForgetSchedules() { r.domains = nil }

// CheckNext is the step that checks the domain that has been due for longest, if there is one.
func (r *Rota) CheckNext(ctx context.Context) (job.Result, error) {
	if err := r.refresh(ctx); err != nil {
		return job.Result{}, err
	}
	result := job.Result{Next: checkTick} // a backoff would delay the other domains
	if len(r.domains) == 0 {
		return result, nil
	}
	domain := slices.MinFunc(slices.Collect(maps.Keys(r.domains)), func(a, b string) int {
		return r.domains[a].due.Compare(r.domains[b].due)
	})
	plan := r.domains[domain]
	domains := job.NewBatch(ctx, "domain", domainLimit)
	if !time.Now().Before(plan.due) {
		plan.due = time.Now().Add(checkEvery) // after an error, the others come first
		plan.hasFailed = !domains.Do(domain, func(ctx context.Context) error {
			return boundary.Run(boundary.DNSCheck, func() error { return r.checkDomain(ctx, domain, plan) })
		})
	}
	// The success of one domain must not hide the failure of another.
	for _, other := range r.domains {
		result.Idle = result.Idle || other.hasFailed
	}
	return result, domains.Err()
}

// checkDomain checks one domain, advances its schedule and stores a confirmed verdict.
func (r *Rota) checkDomain(ctx context.Context, domain string, plan *schedule) error {
	s := r.Service
	interval := computeInterval(len(r.domains))
	k, err := s.readLocalKeys(domain)
	if err != nil {
		return err
	}
	members, err := s.Members(ctx)
	if err != nil {
		return err
	}
	v, err := s.surveyCluster(ctx, members)
	if err != nil {
		return err
	}
	verdict := correct
	var result zone.Result
	switch {
	case len(v.client.Resolver.Servers()) == 0: // DNS is switched off
	case v.failed != nil && (v.Provider == "" || !r.Customers):
		verdict = unsure
	case v.Provider != "" || slices.ContainsFunc(v.Hosts, func(h zone.Host) bool { return len(h.Senders) > 0 }):
		result = v.client.Check(ctx, &v.Cluster, s.buildZone(v, k))
		if err := s.excuseMove(&result); err != nil {
			return err
		}
		verdict = judgeResult(result, v.Provider)
	}
	verdict, err = s.resolveDoubt(verdict, domain)
	if err != nil {
		return err
	}
	isConfirmed := plan.advance(verdict, time.Now(), interval)
	isHarmless := verdict == unsure && v.Provider == ""
	if !isConfirmed || isHarmless || ctx.Err() != nil {
		return nil
	}
	return s.storeResult(ctx, domain, verdict != correct, result.Findings)
}
