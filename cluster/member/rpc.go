package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
)

// Membership calls are few and small, so they are JSON: an object with the
// name of the operation and its argument, answered by the operation's value.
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
	// Process is a random value that changes with every start.
	Process string `json:"process,omitempty"`
	// Degraded lists the node's problems outside its groups.
	Degraded []string `json:"degraded,omitempty"`
	// Warnings lists what needs the operator but does not keep the node from leading.
	Warnings []string `json:"warnings,omitempty"`
	Public   Public   `json:"public,omitzero"`
	// Settings describes the settings that the node applies.
	Settings Settings `json:"settings,omitzero"`
	// Unreachable lists the members that have not answered this node for some seconds.
	Unreachable []cluster.NodeID `json:"unreachable,omitempty"`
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

func (r NodeReport) group(g cluster.GroupID) (GroupReport, bool) {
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
		Public:  m.Public,
	}
	r.Groups, r.Time = m.groupReports(), m.now().UTC()
	if ids := m.unreachable.Load(); ids != nil {
		r.Unreachable = *ids
	}
	if own := m.ownRoundTrips.Load(); own != nil {
		r.RoundTrips = *own
	}
	if m.Degraded != nil {
		r.Degraded = m.Degraded()
	}
	if m.Settings != nil {
		r.Settings = m.Settings()
	}
	if m.Warnings != nil {
		r.Warnings = m.Warnings()
	}
	if _, warning := m.Clones(); warning != "" {
		r.Degraded = append(r.Degraded, warning)
	}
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

// serveCall answers membership calls of other members.
func (m *Manager) serveCall(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	var r request
	if err := json.Unmarshal(req, &r); err != nil {
		return nil, fmt.Errorf("bad request: %w", err)
	}
	var out any
	switch r.Op {
	case "report":
		out = m.Report()
	case "listed":
		var id cluster.NodeID
		if err := json.Unmarshal(r.Arg, &id); err != nil {
			return nil, err
		}
		ok, err := m.isListed(ctx, id)
		if err != nil {
			return nil, err
		}
		out = ok
	case "clone":
		var process string
		if err := json.Unmarshal(r.Arg, &process); err != nil {
			return nil, err
		}
		out = m.isClone(ctx, from, process)
	case "transfer":
		var a transferArg
		if err := json.Unmarshal(r.Arg, &a); err != nil {
			return nil, err
		}
		g, ok := m.Host.Replica(a.Group)
		if !ok || !g.IsLeader() {
			return nil, cluster.ErrRefused
		}
		if err := g.Transfer(ctx, a.To); err != nil {
			return nil, err
		}
	case "hold":
		var groups []cluster.GroupID
		if err := json.Unmarshal(r.Arg, &groups); err != nil {
			return nil, err
		}
		m.pinLeaders(groups)
	case "digests":
		var id cluster.GroupID
		if err := json.Unmarshal(r.Arg, &id); err != nil {
			return nil, err
		}
		g, ok := m.Host.Replica(id)
		if !ok || !g.IsLeader() {
			return nil, cluster.ErrRefused
		}
		d, err := g.CheckDigests(ctx)
		if err != nil {
			return nil, err
		}
		out = d
	case "confirm-time":
		var id cluster.GroupID
		if err := json.Unmarshal(r.Arg, &id); err != nil {
			return nil, err
		}
		g, ok := m.Host.Replica(id)
		if !ok || !g.IsLeader() {
			return nil, cluster.ErrRefused
		}
		if err := g.ConfirmTime(ctx); err != nil {
			return nil, err
		}
	case "counts":
		var a countsArg
		if err := json.Unmarshal(r.Arg, &a); err != nil {
			return nil, err
		}
		g, ok := m.Host.Replica(a.Group)
		if !ok || !g.IsLeader() {
			return nil, cluster.ErrRefused
		}
		servers, err := g.Servers()
		if err != nil {
			return nil, err
		}
		out = slices.ContainsFunc(servers, func(s Server) bool { return s.Node == a.Node })
	case "moved":
		var addr string
		if err := json.Unmarshal(r.Arg, &addr); err != nil {
			return nil, err
		}
		if err := m.recordNewAddress(ctx, from, addr); err != nil {
			return nil, err
		}
	case "goodbye":
		// A node may request its own removal only if it is marked as leaving.
		nodes, err := m.Store.Nodes()
		if err != nil {
			return nil, err
		}
		if n, ok := findNode(nodes, from); !ok || !n.Leaving {
			return nil, cluster.ErrRefused
		}
		if err := m.Store.RemoveNode(ctx, from, false); err != nil {
			return nil, err
		}
		m.Kick()
	default:
		return nil, errors.New("unknown operation")
	}
	return json.Marshal(out)
}

type transferArg struct {
	Group cluster.GroupID `json:"group"`
	To    cluster.NodeID  `json:"to"`
}
