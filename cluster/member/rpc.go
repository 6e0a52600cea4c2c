package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
	"altmail.se/altmail/cluster/host/condition"
)

// request is a membership call. These are few and small, so they are JSON. The answer is the
// operation's value.
type request struct {
	Op  string          `json:"op"`
	Arg json.RawMessage `json:"arg,omitempty"`
}

// NodeReport is a node's report of its own status.
type NodeReport struct {
	Node    cluster.NodeID `json:"node"`
	Name    string         `json:"name"`
	Version string         `json:"version"`
	Level   uint32         `json:"level"`
	Groups  []GroupReport  `json:"groups"`
	// Site is the setting cluster.site.
	Site string `json:"site,omitempty"`
	// Process is a random value that changes with every start.
	Process string `json:"process,omitempty"`
	// Conditions are those of the node outside its groups.
	Conditions []condition.Condition `json:"conditions,omitempty"`
	// Usage is nil if the node has no Gauges.
	Usage *Usage `json:"usage,omitempty"`
	// Copies describes what the node is still copying from the others.
	Copies Copies `json:"copies,omitzero"`
	// Degraded repeats the texts of the problems among Conditions. A leader hands no group to such a node.
	Degraded []string `json:"degraded,omitempty"`
	Public   Public   `json:"public,omitzero"`
	// Settings describes the settings that the node applies.
	Settings Settings `json:"settings,omitzero"`
	// Unreachable lists the members that have not answered this node for some seconds.
	Unreachable []cluster.NodeID `json:"unreachable,omitempty"`
	// Sick and Doubtful are those of the node's fitness.Verdict.
	Sick     fitness.Findings        `json:"sick,omitempty"`
	Doubtful map[cluster.NodeID]bool `json:"doubtful,omitempty"`
	// Time is the node's wall clock.
	Time time.Time `json:"time,omitzero"`
	// ClockOffset is how far that clock is at least ahead of the asking node's.
	ClockOffset time.Duration `json:"-"`
	// RoundTrips holds the node's shortest call to each member within the last 30 s, in
	// nanoseconds.
	RoundTrips map[cluster.NodeID]time.Duration `json:"round_trips,omitempty"`

	took time.Duration // the call that returned this report
}

// Settings describes how a node applies the settings of the cluster.
type Settings struct {
	Version uint64 `json:"version"` // of the settings that it has applied
	// Overrides has the values that its own file sets, by key.
	Overrides map[string]string `json:"overrides,omitempty"`
	// Warnings describe the settings that it cannot apply.
	Warnings []string `json:"warnings,omitempty"`
}

// Public describes how a node appears to servers outside the cluster.
type Public struct {
	Host string `json:"host"` // the name that they connect to
	// Addresses are those of Host; none if the node's configuration does not list them.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	IPv4      Origin       `json:"ipv4"`
	IPv6      Origin       `json:"ipv6"`
}

// Origin is the name and address of a node's outgoing connections in one address family.
type Origin struct {
	Name    string     `json:"name"`
	Address netip.Addr `json:"address,omitzero"` // zero: the system chooses
}

// FindGroup returns the node's report of a group.
func (r NodeReport) FindGroup(g cluster.GroupID) (GroupReport, bool) {
	for _, x := range r.Groups {
		if x.Group == g {
			return x, true
		}
	}
	return GroupReport{}, false
}

// Report says what this node hosts.
func (m *Manager) Report() NodeReport {
	r := NodeReport{
		Node:    m.Self,
		Process: m.process,
		Name:    m.Local.Identity().Name,
		Version: m.Version,
		Level:   m.Level,
		Site:    m.Site,
		Public:  m.Public,
	}
	r.Groups = m.groupReports()
	r.Time = m.now().UTC()
	r.Unreachable = m.listSilent(outageGrace)
	if own := m.ownRoundTrips.Load(); own != nil {
		r.RoundTrips = *own
	}
	verdict := m.Host.Verdict()
	r.Sick = verdict.Sick
	r.Doubtful = verdict.Doubtful
	if m.Gauges != nil {
		usage := m.Gauges.MeasureUsage()
		r.Usage = &usage
		r.Copies = m.copies.measureCopies(r.Groups, m.Gauges)
	}
	if m.Settings != nil {
		r.Settings = m.Settings()
	}
	_, r.Conditions = m.Clones()
	if wait := m.leaveWait.Load(); wait != nil {
		r.Conditions = append(r.Conditions, *wait)
	}
	if m.Conditions != nil {
		r.Conditions = append(r.Conditions, m.Conditions()...)
	}
	r.Degraded = condition.ListTexts(r.Conditions, condition.Problem)
	return r
}

func (m *Manager) groupReports() (reports []GroupReport) {
	for _, g := range m.Host.Replicas() {
		reports = append(reports, g.Report())
	}
	return reports
}

// callNode runs an operation on a node, this one included.
func (m *Manager) callNode(ctx context.Context, to cluster.NodeID, op string, arg, out any) error {
	req := request{Op: op}
	if arg != nil {
		b, err := json.Marshal(arg)
		if err != nil {
			return err
		}
		req.Arg = b
	}
	b, err := json.Marshal(req)
	if err != nil {
		return err
	}
	var resp []byte
	if to == m.Self {
		resp, err = m.serveCall(ctx, m.Self, b)
	} else {
		resp, err = m.Peers.Call(ctx, to, cluster.MethodMember, b)
	}
	if err != nil {
		return err
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(resp, out)
}

// leaderWait is how long callLeader waits for an election or a leadership transfer.
const leaderWait = 3 * time.Second

// callLeader runs an operation on the leader of a group, with the group as its argument. It must be
// safe to repeat the operation, because the leadership can move at any time.
func (m *Manager) callLeader(ctx context.Context, r Replica, op string, out any) error {
	waiting, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	for {
		err := fmt.Errorf("%w: the group has no leader", cluster.ErrUnavailable)
		if leader, ok := r.Leader(); ok {
			err = m.callNode(ctx, leader, op, r.ID(), out)
		}
		if !errors.Is(err, cluster.ErrUnavailable) {
			return err
		}
		select {
		case <-waiting.Done():
			return err
		case <-time.After(tick / 5):
		}
	}
}

// serveCall answers membership calls of other members.
func (m *Manager) serveCall(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	var r request
	if err := json.Unmarshal(req, &r); err != nil {
		return nil, fmt.Errorf("bad request: %w", err)
	}
	out, err := m.runOperation(ctx, from, r)
	if err != nil {
		return nil, err
	}
	return json.Marshal(out)
}

// runOperation runs the operation of a request and returns its value, which may be nil.
func (m *Manager) runOperation(ctx context.Context, from cluster.NodeID, r request) (any, error) {
	switch r.Op {
	case "report":
		return m.Report(), nil
	case "listed":
		var id cluster.NodeID
		if err := json.Unmarshal(r.Arg, &id); err != nil {
			return nil, err
		}
		return m.isListed(ctx, id)
	case "clone":
		var process string
		if err := json.Unmarshal(r.Arg, &process); err != nil {
			return nil, err
		}
		return m.isClone(ctx, from, process), nil
	case "hold":
		var groups []cluster.GroupID
		if err := json.Unmarshal(r.Arg, &groups); err != nil {
			return nil, err
		}
		m.pinLeaders(groups)
		return nil, nil
	case "moved":
		var addr string
		if err := json.Unmarshal(r.Arg, &addr); err != nil {
			return nil, err
		}
		return nil, m.recordNewAddress(ctx, from, addr)
	case "transfer":
		return nil, m.serveTransfer(ctx, r.Arg)
	case "digests":
		return m.serveDigests(ctx, r.Arg)
	case "confirm-time":
		return nil, m.serveConfirmTime(ctx, r.Arg)
	case "counts":
		return m.serveCounts(r.Arg)
	case "state-size":
		return m.serveStateSize(r.Arg)
	case "goodbye":
		return nil, m.serveGoodbye(ctx, from)
	}
	return nil, errors.New("unknown operation")
}

// findLedReplica returns the replica of a group, or cluster.ErrUnavailable unless this node leads it.
func (m *Manager) findLedReplica(g cluster.GroupID) (Replica, error) {
	r, ok := m.Host.Replica(g)
	if !ok || !r.IsLeader() {
		return nil, fmt.Errorf("%w: the leader has changed", cluster.ErrUnavailable)
	}
	return r, nil
}

// serveTransfer hands over a group that this node leads.
func (m *Manager) serveTransfer(ctx context.Context, arg json.RawMessage) error {
	var a transferArg
	if err := json.Unmarshal(arg, &a); err != nil {
		return err
	}
	r, err := m.findLedReplica(a.Group)
	if err != nil {
		return err
	}
	return r.Transfer(ctx, a.To)
}

// serveDigests compares the replicas of a group that this node leads.
func (m *Manager) serveDigests(ctx context.Context, arg json.RawMessage) (DigestReport, error) {
	var g cluster.GroupID
	if err := json.Unmarshal(arg, &g); err != nil {
		return DigestReport{}, err
	}
	r, err := m.findLedReplica(g)
	if err != nil {
		return DigestReport{}, err
	}
	return r.CheckDigests(ctx)
}

// serveConfirmTime confirms the time of a group that this node leads.
func (m *Manager) serveConfirmTime(ctx context.Context, arg json.RawMessage) error {
	var g cluster.GroupID
	if err := json.Unmarshal(arg, &g); err != nil {
		return err
	}
	r, err := m.findLedReplica(g)
	if err != nil {
		return err
	}
	return r.ConfirmTime(ctx)
}

// serveCounts reports whether a group that this node leads has a replica on some node, or may
// have one again because its configuration is not committed.
func (m *Manager) serveCounts(arg json.RawMessage) (bool, error) {
	var a countsArg
	if err := json.Unmarshal(arg, &a); err != nil {
		return false, err
	}
	r, err := m.findLedReplica(a.Group)
	if err != nil {
		return false, err
	}
	servers, err := r.Servers()
	if err != nil {
		return false, err
	}
	return hasReplica(servers, a.Node) || !r.IsConfigurationCommitted(), nil
}

// serveGoodbye removes the calling node from the member store, if it is marked as leaving.
func (m *Manager) serveGoodbye(ctx context.Context, from cluster.NodeID) error {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	if n, ok := findNode(nodes, from); !ok || !n.Leaving {
		return cluster.ErrRefused
	}
	if err := m.Store.RemoveNode(ctx, from, false); err != nil {
		return err
	}
	m.Kick()
	return nil
}

type transferArg struct {
	Group cluster.GroupID `json:"group"`
	To    cluster.NodeID  `json:"to"`
}
