package publish

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/domain/failover"
)

// Status describes the updates. It is zero while they are off.
type Status struct {
	Primary    string
	KeyName    string
	IsPaused   bool
	Parts      []Part
	Nodes      []Node // by name
	Conditions []condition.Condition
}

// Part is a kind of records, and the zone in which the cluster publishes them, or "".
type Part struct{ Name, Zone string }

// Node describes one member.
type Node struct {
	Name      string
	Addresses []netip.Addr
	State     failover.State
	// IsPublished is nil until the leader has compared the node's addresses with the primary.
	IsPublished *bool
	// Probed has those of its addresses that a probe has reached, so that their failure counts.
	Probed []netip.Addr
}

// ReadStatus returns the settings, the leader's last results and this node's view of the members.
func (p *Publisher) ReadStatus(ctx context.Context) (Status, error) {
	st, err := p.syncState(ctx)
	if err != nil || !st.Primary.IsValid() {
		return Status{}, err
	}
	r, err := p.readRoster()
	if err != nil {
		return Status{}, err
	}
	out := Status{
		Primary:    st.Primary.String(),
		KeyName:    strings.TrimSuffix(st.Key.Name, "."),
		IsPaused:   !p.isActive(st),
		Conditions: p.ListConditions(),
	}
	if st.NoTLSA {
		delete(st.Zones, partTLSA)
	}
	for _, part := range allParts {
		out.Parts = append(out.Parts, Part{Name: part, Zone: st.Zones[part]})
	}
	for id, member := range r.members {
		n := Node{Name: member.Name, Addresses: member.Addresses, State: r.Health[id].State}
		if isPublished, ok := st.Addresses.Published[n.Name]; ok && !out.IsPaused {
			n.IsPublished = &isPublished
		}
		isUnprobed := func(a netip.Addr) bool { return !st.Addresses.Reachable[a] }
		n.Probed = slices.DeleteFunc(slices.Clone(n.Addresses), isUnprobed)
		out.Nodes = append(out.Nodes, n)
	}
	slices.SortFunc(out.Nodes, func(a, b Node) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

// ListConditions returns the lines of cluster status. It reads this node's state.
func (p *Publisher) ListConditions() []condition.Condition {
	out, err := p.collectConditions()
	if err != nil {
		return []condition.Condition{condition.Unreadable.New("dns-updates",
			"the state of the DNS updates cannot be read; run: altmail check")}
	}
	slices.SortFunc(out, condition.Compare)
	return out
}

func (p *Publisher) collectConditions() (out []condition.Condition, err error) {
	st, err := p.readState()
	if err != nil || !st.Primary.IsValid() {
		return nil, err
	}
	theft, err := p.cfg.Domains.FindTheft()
	if err != nil {
		return nil, err
	}
	if theft > st.Theft {
		out = append(out, keyStolen.New("", "a stolen node had the key for DNS updates, so the thief can redirect your mail; "+
			"replace the key at the primary, then run: altmail domain updates enable --key-file FILE"))
	}
	if why := p.explainPause(st); why != "" {
		return append(out, updatesPaused.New("",
			"DNS is not updated, because %s. To let this cluster write, run: altmail domain updates enable", why)), nil
	}
	if failure := cmp.Or(st.Addresses.Failure, st.Keys.Failure); failure != "" {
		out = append(out, updateFailing.New("",
			"DNS updates fail: %s. Repair the primary, or give another address or key to altmail domain updates enable", failure))
	}
	if st.Keys.Lag != "" {
		out = append(out, secondaryBehind.New("",
			"DNS updates do not reach all name servers: %s. Check NOTIFY and the zone transfers, then run: altmail domain dns --check", st.Keys.Lag))
	}
	members, _, err := p.cfg.Domains.ReadNodes()
	if err != nil {
		return nil, err
	}
	for _, n := range members {
		if len(n.Addresses) == 0 {
			out = append(out, addressesUnknown.New(n.Name,
				"DNS updates leave out %s; set addresses in its file, and run there: systemctl restart altmail", n.Name))
		}
	}
	for _, name := range st.Addresses.Unreached {
		out = append(out, portUnreachable.New(name,
			"%s runs, but the other nodes cannot connect to its public mail port; "+
				"check its firewall and addresses, and see altmail domain updates status", name))
	}
	for _, name := range st.Addresses.listWithheld() {
		out = append(out, nodeWithheld.New(name,
			"%s is out of %s until it has been healthy for %s; see altmail domain updates status", name, st.MailHost, failover.ReturnAfter))
	}
	return out, nil
}
