package publish

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	wire "github.com/miekg/dns"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/dns/update"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/frontend/domain/zone"
)

// addressResults is what the leader has found out about the addresses. The JSON names are frozen.
type addressResults struct {
	Failure string `json:"failure,omitempty"`
	// Published says for the name of each node with addresses whether the primary has it.
	Published map[string]bool `json:"published,omitempty"`
	// Unreached has the names of the nodes whose mail port the others do not reach, sorted.
	Unreached []string `json:"unreached,omitempty"`
	// Reachable is failover.Cluster.Reachable.
	Reachable map[netip.Addr]bool `json:"reachable,omitempty"`
}

// WatchNodes is the step by which every node observes the others, while updates are on.
func (p *Publisher) WatchNodes(ctx context.Context) (job.Result, error) {
	st, err := p.readState()
	if err != nil || !p.isActive(st) {
		return job.Result{}, err
	}
	members, _, err := p.cfg.Domains.ReadNodes()
	if err != nil {
		return job.Result{}, err
	}
	c := failover.Cluster{Addrs: map[string][]netip.Addr{}, Reachable: st.Addresses.Reachable}
	for id, n := range members {
		c.Addrs[id] = n.Addresses
	}
	began := time.Now()
	p.cfg.Observer.Observe(ctx, c)
	p.observed.Send()
	return job.Result{Next: max(failover.Interval-time.Since(began), job.AtOnce)}, nil
}

// Wakeups returns the channel that signals work for AddressWriter.Step.
func (p *Publisher) Wakeups() <-chan struct{} { return p.observed }

// roster has all that the addresses of the mail host are computed from.
type roster struct {
	members map[string]zone.Node // by id
	former  []zone.Node
	failover.Report
}

func (p *Publisher) readRoster() (roster, error) {
	members, former, err := p.cfg.Domains.ReadNodes()
	return roster{members: members, former: former, Report: p.cfg.Observer.ReadReport()}, err
}

// findPublished returns for the id of each member with addresses whether one of them is in addrs.
func (r roster) findPublished(addrs []netip.Addr) map[string]bool {
	published := map[string]bool{}
	for id, n := range r.members {
		for _, a := range n.Addresses {
			published[id] = published[id] || slices.Contains(addrs, a)
		}
	}
	return published
}

// isOwn reports whether the cluster may remove an address: it is that of a member or a former one.
func (r roster) isOwn(addr netip.Addr) bool {
	unlisted := map[string]bool{} // these members may still have their former addresses
	for _, n := range r.members {
		if slices.Contains(n.Addresses, addr) {
			return true
		}
		unlisted[n.Name] = len(n.Addresses) == 0
	}
	return slices.ContainsFunc(r.former, func(n zone.Node) bool {
		return slices.Contains(n.Addresses, addr) && !unlisted[n.Name]
	})
}

// chooseAddresses returns the sorted addresses that the mail host should have instead of present.
func (r roster) chooseAddresses(present []netip.Addr) []netip.Addr {
	published := r.findPublished(present)
	if len(published) == 0 || len(r.Health) == 0 {
		return present
	}
	want := slices.DeleteFunc(slices.Clone(present), r.isOwn)
	for id, isChosen := range failover.ChooseNodes(published, r.Health) {
		if isChosen {
			want = append(want, r.members[id].Addresses...)
		}
	}
	// A sender without IPv6 may bounce mail for an MX host that has no A record (RFC 5321 section 5.1),
	// while it tries again if the host is silent.
	if !slices.ContainsFunc(want, netip.Addr.Is4) {
		for id, n := range r.members {
			if published[id] && slices.ContainsFunc(n.Addresses, netip.Addr.Is4) {
				want = append(want, n.Addresses...)
			}
		}
	}
	slices.SortFunc(want, netip.Addr.Compare)
	return slices.Compact(want)
}

// summarizeProbes returns the new values of addressResults.Reachable and Unreached.
func (r roster) summarizeProbes(before addressResults, present []netip.Addr) (map[netip.Addr]bool, []string) {
	reachable := map[netip.Addr]bool{}
	var unreached []string
	for id, n := range r.members {
		for _, a := range n.Addresses {
			wasReached, isKnown := before.Reachable[a]
			if isKnown || r.Reached[a] || slices.Contains(present, a) {
				reachable[a] = wasReached || r.Reached[a]
			}
		}
		h := r.Health[id]
		isFailing := h.State == failover.Blocked || h.State == failover.Unreached
		if isFailing && (h.For >= failover.LeaveAfter || slices.Contains(before.Unreached, n.Name)) {
			unreached = append(unreached, n.Name)
		}
	}
	slices.Sort(unreached)
	return reachable, unreached
}

// AddressWriter keeps the addresses of the mail host current. It is for the directory's leader.
type AddressWriter struct {
	Publisher *Publisher

	present []netip.Addr // at the primary, at the last comparison that succeeded
	inputs  string       // of the last comparison
	due     time.Time
	failure fault
}

// ForgetPrimary is called when this node no longer leads the directory.
func (w *AddressWriter) ForgetPrimary() { *w = AddressWriter{Publisher: w.Publisher} }

// formatInputs returns a text that changes when a comparison is needed before its time.
func (w *AddressWriter) formatInputs(st state, r roster) string {
	reachable, unreached := r.summarizeProbes(st.Addresses, w.present)
	return fmt.Sprint(st.Version, r.chooseAddresses(w.present), r.findPublished(w.present), reachable, unreached)
}

// Step compares the addresses with the primary, if the decision has changed or a comparison is due.
func (w *AddressWriter) Step(ctx context.Context) (job.Result, error) {
	p := w.Publisher
	st, err := p.readState()
	if err != nil || !p.isActive(st) {
		w.ForgetPrimary()
		return job.Result{}, err
	}
	r, err := p.readRoster()
	if err != nil {
		return job.Result{}, err
	}
	if w.formatInputs(st, r) == w.inputs && time.Now().Before(w.due) {
		return job.Result{Idle: true}, nil
	}
	return job.Result{Next: failover.Interval}, w.compareAddresses(ctx) // a backoff would delay a failover
}

// compareAddresses updates the primary and stores the results.
func (w *AddressWriter) compareAddresses(ctx context.Context) error {
	p := w.Publisher
	st, err := p.syncState(ctx)
	if err != nil || !p.isActive(st) {
		return err
	}
	r, err := p.readRoster()
	if err != nil {
		return err
	}
	present, failed := p.writeAddresses(ctx, st, r)
	if errors.Is(failed, errNotWriter) {
		return failed
	}
	results := st.Addresses
	if failed == nil {
		w.present = present
		results.Published = map[string]bool{}
		for id, isPublished := range r.findPublished(present) {
			results.Published[r.members[id].Name] = isPublished
		}
	}
	results.Failure = w.failure.noteProblem(describeError(failed), results.Failure, failureGrace)
	results.Reachable, results.Unreached = r.summarizeProbes(st.Addresses, w.present)
	if err := p.storeResults(ctx, st, func(s *state) { s.Addresses = results }); err != nil {
		return err
	}
	if !maps.Equal(results.Published, st.Addresses.Published) {
		p.cfg.Log.Info("the nodes in DNS have changed", "addresses", present, "out", results.listWithheld())
	}
	w.inputs = w.formatInputs(st, r)
	w.due = time.Now().Add(w.failure.choosePause())
	return job.Tolerate(failed)
}

// writeAddresses changes the A and AAAA records in one update, and returns the resulting addresses.
func (p *Publisher) writeAddresses(ctx context.Context, st state, r roster) ([]netip.Addr, error) {
	sets, err := p.readAddressSets(ctx, st)
	if err != nil {
		return nil, err
	}
	want := r.chooseAddresses(listAddresses(sets))
	var changes []update.Change
	for _, set := range sets {
		c := update.Change{Set: set}
		for _, a := range want {
			if rr := newAddressRecord(set.Name, a, min(findTTL(set), recordTTL)); rr.Header().Rrtype == set.Type {
				c.Want = append(c.Want, rr)
			}
		}
		changes = append(changes, c)
	}
	return want, p.applyChanges(ctx, st, partAddresses, changes)
}

func (p *Publisher) readAddressSets(ctx context.Context, st state) (sets []update.Set, err error) {
	for _, kind := range []uint16{wire.TypeA, wire.TypeAAAA} {
		set, err := p.newPrimary(st).Read(ctx, st.MailHost, kind)
		if err != nil {
			return nil, err
		}
		sets = append(sets, set)
	}
	return sets, nil
}

// listAddresses returns the sorted addresses in sets of A and AAAA records.
func listAddresses(sets []update.Set) (addrs []netip.Addr) {
	for _, set := range sets {
		for _, rr := range set.Records {
			var raw []byte
			switch rr := rr.(type) {
			case *wire.A:
				raw = rr.A.To4()
			case *wire.AAAA:
				raw = rr.AAAA
			}
			if a, ok := netip.AddrFromSlice(raw); ok {
				addrs = append(addrs, a)
			}
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

func newAddressRecord(name string, a netip.Addr, ttl uint32) wire.RR {
	if a.Is4() {
		return &wire.A{Hdr: newHeader(name, wire.TypeA, ttl), A: a.AsSlice()}
	}
	return &wire.AAAA{Hdr: newHeader(name, wire.TypeAAAA, ttl), AAAA: a.AsSlice()}
}

// listWithheld returns the sorted names of the nodes that the primary lacks.
func (r addressResults) listWithheld() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Published)), func(name string) bool { return r.Published[name] })
}

// ListWithheld implements domain.Publisher. While updates fail, a missing node is a fault that the
// operator may repair by hand, so it returns none.
func (p *Publisher) ListWithheld() ([]string, error) {
	st, err := p.readState()
	if err != nil || !p.isActive(st) || st.Addresses.Failure != "" {
		return nil, err
	}
	return st.Addresses.listWithheld(), nil
}
