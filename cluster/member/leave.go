package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
)

// Reports asks every member what it hosts; those that do not answer within a
// second are missing.
func (m *Manager) Reports(ctx context.Context) map[cluster.NodeID]NodeReport {
	nodes, err := m.Store.Nodes()
	if err != nil {
		m.Log.Warn("could not read the list of nodes", "err", err)
		return nil
	}
	return m.collectReports(ctx, nodes)
}

func (m *Manager) collectReports(ctx context.Context, nodes []Node) map[cluster.NodeID]NodeReport {
	type answer struct {
		id cluster.NodeID
		r  NodeReport
		ok bool
	}
	ch := make(chan answer, len(nodes))
	for _, n := range nodes {
		go func() {
			cctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
			defer cancel()
			a := answer{id: n.ID}
			sent, wall := time.Now(), m.now()
			a.ok = m.callNode(cctx, n.ID, "report", nil, &a.r) == nil
			a.r.took = time.Since(sent)
			a.r.ClockOffset = clockOffset(a.r.Time, wall, a.r.took)
			ch <- a
		}()
	}
	out := map[cluster.NodeID]NodeReport{}
	for range nodes {
		if a := <-ch; a.ok {
			out[a.id] = a.r
		}
	}
	return out
}

// leaveTimeout bounds a leave from the moment at which it no longer waits for a successor.
const leaveTimeout = time.Minute

// Leave takes this node out of its cluster, and returns what the rest survives. It first waits, for as
// long as ctx lasts, for a successor that is still copying. Then it drains, gives its leadership away,
// serves each group until that has committed its removal, and leaves the member store. The node must stop
// afterwards and never start again on this data.
func (m *Manager) Leave(ctx context.Context, accepted []string) (Outlook, error) {
	if syncErr := m.Store.Sync(ctx); syncErr != nil {
		// An earlier leave request may have committed although its reply was lost. The
		// node is then in no group and cannot read the directory, and there is no risk to
		// check.
		if !m.hasLeftAllGroups(ctx, m.Self) {
			return Outlook{}, syncErr
		}
		if err := m.Host.Drain(ctx); err != nil {
			return Outlook{}, fmt.Errorf("drain: %w", err)
		}
	} else if err := m.beginLeave(ctx, accepted); err != nil {
		return Outlook{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if err := m.pollUntil(ctx, func() bool { return m.hasLeftAllGroups(ctx, m.Self) }); err != nil {
		return Outlook{}, fmt.Errorf("this node has not left all groups yet; keep it running, and run the command again: %w", err)
	}
	s, err := m.surveyGroups(ctx)
	if err != nil {
		return Outlook{}, err
	}
	return s.predictOutlook(m.Self), m.finishLeave(ctx)
}

// beginLeave marks this node as leaving, once the cluster can spare it.
func (m *Manager) beginLeave(ctx context.Context, accepted []string) error {
	if _, err := m.Lookup(m.Self.String()); errors.Is(err, ErrNoNode) {
		return ErrRemoved
	}
	s, err := m.awaitSuccessors(ctx)
	if err != nil {
		return err
	}
	if err := s.checkRemovalRisk(m.Self, accepted); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if err := m.Host.Drain(ctx); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	if err := m.changeNode(ctx, m.Self, func(n *Node) { n.Leaving = true }); err != nil {
		return fmt.Errorf("%w; this node no longer accepts clients and may be leaving: run the command again", err)
	}
	// Another may have begun to leave since the check above. Now each of them
	// sees the other.
	s, err = m.surveyGroups(ctx)
	if err != nil {
		return err
	}
	if err := s.checkRemovalRisk(m.Self, accepted); err != nil {
		undoErr := m.changeNode(ctx, m.Self, func(n *Node) { n.Leaving = false })
		return errors.Join(fmt.Errorf("%w; this node stays, restart it to serve clients again", err), undoErr)
	}
	m.Kick()
	return nil
}

// finishLeave is the last step of leaving: no group counts this node any more.
func (m *Manager) finishLeave(ctx context.Context) error {
	// Removed is recorded first: a node that dies between the two refuses to
	// start and is evicted by the others.
	if err := m.Local.Update(func(i *Identity) { i.Removed = true }); err != nil {
		return err
	}
	var last error
	err := m.pollUntil(ctx, func() bool {
		last = m.requestRemoval(ctx)
		return last == nil
	})
	if err != nil {
		return fmt.Errorf("this node has left all groups, but no member confirmed its removal; "+
			"if altmail cluster status on another node still lists it, evict it there: %w", errors.Join(err, last))
	}
	return nil
}

// requestRemoval has another member remove this node from the member store, because a node in no
// group can propose nothing itself. If the reply to an earlier request was lost, the members refuse
// this node. Only a majority of refusals proves that, because a single member may be lagging or
// may have been removed itself.
func (m *Manager) requestRemoval(ctx context.Context) error {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	staying := slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.ID == m.Self || n.Leaving })
	last := cluster.ErrUnavailable
	refusals := 0
	for _, n := range staying {
		cctx, cancel := context.WithTimeout(ctx, stepTimeout)
		_, last = m.Peers.Call(cctx, n.ID, cluster.MethodMember, []byte(`{"op":"goodbye"}`))
		cancel()
		if errors.Is(last, cluster.ErrNotMember) {
			refusals++
		}
		if last == nil || refusals > len(staying)/2 {
			return nil
		}
	}
	return last
}

// hasLeftAllGroups reports whether every group has committed a configuration without a node.
func (m *Manager) hasLeftAllGroups(ctx context.Context, id cluster.NodeID) bool {
	reports := m.Reports(ctx)
	return m.hasLeftGroup(ctx, id, cluster.Directory, reports) && m.hasLeftMailGroups(ctx, id, reports)
}

// hasLeftMailGroups is hasLeftAllGroups without the directory. It includes the groups that are forming.
func (m *Manager) hasLeftMailGroups(ctx context.Context, id cluster.NodeID, reports map[cluster.NodeID]NodeReport) bool {
	// In this order, a group that becomes ready meanwhile is in both lists.
	forming, formingErr := m.Store.FormingGroups()
	groups, err := m.Store.Groups()
	if err := errors.Join(formingErr, err); err != nil {
		m.Log.Warn("could not read the list of groups", "err", err)
		return false
	}
	for _, g := range slices.AppendSeq(groups, maps.Keys(forming)) {
		if !m.hasLeftGroup(ctx, id, g, reports) {
			return false
		}
	}
	return true
}

// hasLeftGroup reports whether a group has a leader, and no node that claims to lead it counts a node.
func (m *Manager) hasLeftGroup(
	ctx context.Context, id cluster.NodeID, g cluster.GroupID, reports map[cluster.NodeID]NodeReport,
) (hasLeft bool) {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	for leader, report := range reports {
		if gr, _ := report.FindGroup(g); !gr.Leads || leader == id {
			continue
		}
		var isCounted bool
		if err := m.callNode(ctx, leader, "counts", countsArg{g, id}, &isCounted); err != nil || isCounted {
			return false
		}
		hasLeft = true
	}
	return hasLeft
}

type countsArg struct {
	Group cluster.GroupID `json:"group"`
	Node  cluster.NodeID  `json:"node"`
}

// pollUntil waits until cond holds, asking it a few times a second, within ctx.
func (m *Manager) pollUntil(ctx context.Context, cond func() bool) error {
	t := time.NewTicker(tick / 5)
	defer t.Stop()
	for !cond() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
	return nil
}

// minPrefix is how many digits of an id name a node.
const minPrefix = 6

// Lookup finds a member by its id, its name, or the beginning of its id if that
// fits one node only.
func (m *Manager) Lookup(nameOrID string) (Node, error) {
	nodes, err := m.Store.Nodes()
	if err != nil {
		return Node{}, err
	}
	matchers := []func(Node) bool{
		func(n Node) bool { return n.ID.String() == nameOrID },
		func(n Node) bool { return n.Name == nameOrID },
		func(n Node) bool { return len(nameOrID) >= minPrefix && strings.HasPrefix(n.ID.String(), nameOrID) },
	}
	for _, fits := range matchers {
		var found []Node
		for _, n := range nodes {
			if fits(n) {
				found = append(found, n)
			}
		}
		switch {
		case len(found) == 1:
			return found[0], nil
		case len(found) > 1:
			return Node{}, fmt.Errorf("%w: %s matches more than one node; use the name or the full id", ErrNoNode, nameOrID)
		}
	}
	return Node{}, fmt.Errorf("%w: %s; altmail cluster status lists the names", ErrNoNode, nameOrID)
}

// Evict takes a dead or stolen node out of the cluster: its key is admitted no
// more at once, its connections are cut, and the groups stop counting it.
// It returns the node, and what the rest survives.
func (m *Manager) Evict(ctx context.Context, nameOrID string, stolen bool, accepted []string) (Node, Outlook, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return Node{}, Outlook{}, err
	}
	n, err := m.Lookup(nameOrID)
	if err != nil {
		return Node{}, Outlook{}, err
	}
	if n.ID == m.Self {
		return n, Outlook{}, fmt.Errorf("%w: a node does not evict itself; use leave, or evict it from another node", cluster.ErrRefused)
	}
	s, err := m.surveyGroups(ctx)
	if err != nil {
		return n, Outlook{}, err
	}
	if err := s.checkRemovalRisk(n.ID, accepted); err != nil {
		return n, Outlook{}, err
	}
	uncounted := func() bool {
		for _, r := range m.Host.Replicas() {
			servers, err := r.Servers()
			if err != nil || hasReplica(servers, n.ID) {
				return false
			}
		}
		return m.hasLeftAllGroups(ctx, n.ID)
	}
	if s.isVoteNeeded(n.ID) {
		// Disconnecting it now would break the majority that must commit its removal.
		if err := m.changeNode(ctx, n.ID, func(n *Node) { n.Leaving = true }); err != nil {
			return n, Outlook{}, err
		}
		m.Kick()
		if err := m.pollUntil(ctx, uncounted); err != nil {
			return n, Outlook{}, fmt.Errorf("not evicted yet, a group still needs its vote; give the command again: %w", err)
		}
	}
	if err := m.Store.RemoveNode(ctx, n.ID, stolen); err != nil {
		return n, Outlook{}, err
	}
	m.Kick()
	m.Host.Disconnect(n.ID)
	// Report success only after the leaders have removed it from their groups.
	if err := m.pollUntil(ctx, uncounted); err != nil {
		return n, Outlook{}, fmt.Errorf("evicted, but a group still counts it: %w", err)
	}
	return n, s.predictOutlook(n.ID), nil
}

// Transfer hands leadership of a group (nil: of all) to a node, or, without one,
// to any other (of all groups: those that this node leads). The groups moved
// stay where they are for pinTime, then leadership is spread again.
func (m *Manager) Transfer(ctx context.Context, group *cluster.GroupID, to string) ([]cluster.GroupID, error) {
	var target cluster.NodeID
	if to != "" {
		n, err := m.Lookup(to)
		if err != nil {
			return nil, err
		}
		target = n.ID
	}
	var chosen []cluster.GroupID
	for _, r := range m.Host.ReadyReplicas() {
		if group == nil || r.ID() == *group {
			chosen = append(chosen, r.ID())
		}
	}
	m.pinEverywhere(ctx, chosen)
	var moved []cluster.GroupID
	for _, r := range m.Host.ReadyReplicas() {
		leader, ok := r.Leader()
		switch {
		case group != nil && r.ID() != *group:
			continue
		case !ok:
			return moved, fmt.Errorf("%w: group %s has no leader", cluster.ErrUnavailable, r.ID())
		case leader == target:
			continue
		case group == nil && target.IsZero() && leader != m.Self:
			continue // only the groups led here are to move
		}
		if err := m.callNode(ctx, leader, "transfer", transferArg{r.ID(), target}, nil); err != nil {
			return moved, fmt.Errorf("group %s: %w", r.ID(), err)
		}
		moved = append(moved, r.ID())
	}
	return moved, nil
}

// Digests has every group's leader compare the replicas at one index.
func (m *Manager) Digests(ctx context.Context) ([]DigestReport, error) {
	var out []DigestReport
	for _, r := range m.Host.ReadyReplicas() {
		var d DigestReport
		if err := m.callLeader(ctx, r, "digests", &d); err != nil {
			return out, fmt.Errorf("group %s: %w", r.ID(), err)
		}
		out = append(out, d)
	}
	return out, nil
}
