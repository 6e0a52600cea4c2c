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

// An operator can accept these risks by name.
const (
	RiskQuorum  = "lose-quorum" // the rest could not commit any more
	RiskCopies  = "lose-copies" // the rest may not hold every body
	RiskOneCopy = "one-copy"    // a single node would hold all mail
)

// checkRemovalRisk refuses to remove a node from groups (nil: all) if the remaining voters would
// lack a reachable quorum, or a majority that holds every body (R12). Voters that are
// already leaving count as gone, so concurrent departures are checked together.
func (m *Manager) checkRemovalRisk(
	ctx context.Context, leaving cluster.NodeID, groups []cluster.GroupID, accepted []string,
) error {
	if groups == nil {
		if err := m.awaitFormingGroups(ctx); err != nil {
			return err
		}
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	reports := m.Reports(ctx)
	for _, r := range m.Host.Replicas() {
		if groups != nil && !slices.Contains(groups, r.ID()) {
			continue
		}
		servers, err := r.Servers()
		if err != nil {
			return err
		}
		rest := countRemainingVoters(r.ID(), servers, leaving, nodes, reports)
		if err := rest.checkMajority(r.ID(), accepted); err != nil {
			return err
		}
		// Only for leave and evict: a replica that is removed from one group returns.
		votes := slices.ContainsFunc(servers, func(s Server) bool { return s.Voter && s.Node == leaving })
		acceptsOneCopy := slices.Contains(accepted, RiskOneCopy) || slices.Contains(accepted, RiskCopies)
		if groups == nil && votes && rest.voters == 1 && !acceptsOneCopy {
			return fmt.Errorf("%w: one node would hold the only copy of all mail, "+
				"and a failure of its disk would lose it. Add a node first, or give --accept-risk=%s",
				cluster.ErrRefused, RiskOneCopy)
		}
	}
	return nil
}

// remainingVoters counts the voters of a group that stay when a node leaves.
type remainingVoters struct {
	voters   int
	up       int // those that answer
	complete int // those that answer and hold every body
}

// checkMajority returns cluster.ErrQuorum if too few of the voters are up or complete, unless the
// operator has accepted that risk.
func (r remainingVoters) checkMajority(g cluster.GroupID, accepted []string) error {
	need := r.voters/2 + 1
	if r.voters == 0 && !slices.Contains(accepted, RiskQuorum) {
		return fmt.Errorf("%w: it is the only voter of group %s", cluster.ErrQuorum, g)
	}
	if r.up < need && !slices.Contains(accepted, RiskQuorum) {
		return fmt.Errorf("%w: group %s would have %d of %d voters running and needs %d "+
			"(--accept-risk=%s to do it anyway)", cluster.ErrQuorum, g, r.up, r.voters, need, RiskQuorum)
	}
	if r.complete < need && !slices.Contains(accepted, RiskCopies) {
		return fmt.Errorf("%w: group %s would have %d of %d voters with every body and needs %d "+
			"(--accept-risk=%s to do it anyway)", cluster.ErrQuorum, g, r.complete, r.voters, need, RiskCopies)
	}
	return nil
}

// countRemainingVoters counts what remains of a group without the leaving node.
func countRemainingVoters(
	g cluster.GroupID, servers []Server, leaving cluster.NodeID, nodes []Node, reports map[cluster.NodeID]NodeReport,
) remainingVoters {
	var rest remainingVoters
	for _, s := range servers {
		if !s.Voter || s.Node == leaving || !isStayingMember(nodes, s.Node) {
			continue
		}
		rest.voters++
		gr, ok := reports[s.Node].FindGroup(g)
		if !ok || gr.ServerID != s.ID {
			continue
		}
		rest.up++
		if gr.Complete {
			rest.complete++
		}
	}
	return rest
}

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

// Leave takes this node out of its cluster: it drains, gives its leadership
// away, waits until no group counts it, and leaves the member store. The node must
// stop afterwards and never start again on this data.
func (m *Manager) Leave(ctx context.Context, accepted []string) error {
	if syncErr := m.Store.Sync(ctx); syncErr != nil {
		// An earlier leave request may have committed although its reply was lost. The
		// node is then in no group and cannot read the directory, and there is no risk to
		// check.
		if !m.isInNoGroup(ctx) {
			return syncErr
		}
		if err := m.Host.Drain(ctx); err != nil {
			return fmt.Errorf("drain: %w", err)
		}
		return m.finishLeave(ctx)
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	self, ok := findNode(nodes, m.Self)
	if !ok {
		return ErrRemoved
	}
	if err := m.checkRemovalRisk(ctx, m.Self, nil, accepted); err != nil {
		return err
	}
	if err := m.Host.Drain(ctx); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	self.Leaving = true
	if err := m.Store.PutNode(ctx, self, false); err != nil {
		return fmt.Errorf("%w; this node no longer accepts clients and may be leaving: run the command again", err)
	}
	// Another may have begun to leave since the check above. Now each of them
	// sees the other.
	if err := m.checkRemovalRisk(ctx, m.Self, nil, accepted); err != nil {
		self.Leaving = false
		undoErr := m.Store.PutNode(ctx, self, false)
		return errors.Join(fmt.Errorf("%w; this node stays, restart it to serve clients again", err), undoErr)
	}
	m.Kick()
	if err := m.pollUntil(ctx, func() bool { return m.isInNoGroup(ctx) }); err != nil {
		return fmt.Errorf("this node has not left all groups yet; run the command again: %w", err)
	}
	return m.finishLeave(ctx)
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

// isInNoGroup asks the leaders of all groups whether they still count this node.
func (m *Manager) isInNoGroup(ctx context.Context) bool {
	reports := m.Reports(ctx)
	groups, err := m.Store.Groups()
	if err != nil {
		return false
	}
	forming, err := m.Store.FormingGroups()
	if err != nil {
		return false
	}
	groups = append(groups, cluster.Directory)
	groups = slices.AppendSeq(groups, maps.Keys(forming))
	for _, g := range groups {
		leaders, counting := 0, 0
		for id, rep := range reports {
			gr, ok := rep.FindGroup(g)
			if !ok || !gr.Leads || id == m.Self {
				continue
			}
			var counted bool
			cctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
			err := m.callNode(cctx, id, "counts", countsArg{g, m.Self}, &counted)
			cancel()
			leaders++
			if err != nil || counted {
				counting++
			}
		}
		if leaders == 0 || counting > 0 {
			return false
		}
	}
	return true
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
func (m *Manager) Evict(ctx context.Context, nameOrID string, stolen bool, accepted []string) (Node, error) {
	if err := m.Store.Sync(ctx); err != nil {
		return Node{}, err
	}
	n, err := m.Lookup(nameOrID)
	if err != nil {
		return Node{}, err
	}
	if n.ID == m.Self {
		return n, fmt.Errorf("%w: a node does not evict itself; use leave, or evict it from another node", cluster.ErrRefused)
	}
	if err := m.checkRemovalRisk(ctx, n.ID, nil, accepted); err != nil {
		return n, err
	}
	uncounted := func() bool {
		for _, r := range m.Host.Replicas() {
			servers, err := r.Servers()
			if err != nil || slices.ContainsFunc(servers, func(s Server) bool { return s.Node == n.ID }) {
				return false
			}
		}
		return true
	}
	needed, err := m.isVoteNeeded(ctx, n.ID)
	if err != nil {
		return n, err
	}
	if needed {
		// Disconnecting it now would break the majority that must commit its removal.
		n.Leaving = true
		if err := m.Store.PutNode(ctx, n, false); err != nil {
			return n, err
		}
		m.Kick()
		if err := m.pollUntil(ctx, uncounted); err != nil {
			return n, fmt.Errorf("not evicted yet, a group still needs its vote; give the command again: %w", err)
		}
	}
	if err := m.Store.RemoveNode(ctx, n.ID, stolen); err != nil {
		return n, err
	}
	m.Kick()
	m.Host.Disconnect(n.ID)
	// Report success only after the leaders have removed it from their groups.
	if err := m.pollUntil(ctx, uncounted); err != nil {
		return n, fmt.Errorf("evicted, but a group still counts it: %w", err)
	}
	return n, nil
}

// isVoteNeeded reports whether a group has a majority only with this node's vote, and
// would have one of its own as soon as it does not count the node any more: one of
// two voters, or of four when another is down.
func (m *Manager) isVoteNeeded(ctx context.Context, id cluster.NodeID) (bool, error) {
	reports := m.Reports(ctx)
	needed := false
	for _, r := range m.Host.Replicas() {
		servers, err := r.Servers()
		if err != nil {
			return false, err
		}
		if !slices.ContainsFunc(servers, func(s Server) bool { return s.Voter && s.Node == id }) {
			continue
		}
		voters, othersUp := countVotersBeside(id, r.ID(), servers, reports)
		majorityWith := voters/2 + 1
		majorityWithout := (voters-1)/2 + 1
		if othersUp < majorityWithout {
			return false, nil // no order of steps keeps a majority; the operator has accepted that
		}
		if othersUp < majorityWith {
			needed = true
		}
	}
	return needed, nil
}

// countVotersBeside returns the number of all voters of a group, and of those that answer from
// other nodes than id.
func countVotersBeside(
	id cluster.NodeID, g cluster.GroupID, servers []Server, reports map[cluster.NodeID]NodeReport,
) (voters, othersUp int) {
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		report, ok := reports[s.Node].FindGroup(g)
		if s.Node != id && ok && report.ServerID == s.ID {
			othersUp++
		}
	}
	return voters, othersUp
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
