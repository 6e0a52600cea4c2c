package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/pki"
)

// tick is how often the groups led here are compared with the member store when
// nothing kicks the Manager.
const tick = time.Second

// restTick replaces tick while all members answer and no group changes.
const restTick = 6 * time.Second

// followUp replaces tick for one tick after a change, because a join takes several
// changes in a row.
const followUp = tick / 10

// stepTimeout bounds one membership change.
const stepTimeout = 10 * time.Second

// run repeats runRound until ctx ends.
func (m *Manager) run(ctx context.Context) {
	var warned time.Time
	failed := false
	for {
		every := tick
		if m.resting.Load() && !failed && !m.spread.isHandoverPending(m.now()) {
			every = restTick
		}
		var again <-chan time.Time
		if time.Since(m.changed) < tick {
			again = time.After(followUp)
		}
		select {
		case <-ctx.Done():
			return
		case <-cluster.Tick(every):
		case <-m.kick:
		case <-again:
		}
		err := m.runRound(ctx)
		failed = err != nil
		if failed && ctx.Err() == nil {
			level := slog.LevelDebug
			if time.Since(warned) >= outageRepeat {
				level = slog.LevelWarn
				warned = time.Now()
			}
			m.Log.Log(ctx, level, "could not update the membership; retrying", "err", err)
		}
	}
}

// runRound runs one round of membership work on this node.
func (m *Manager) runRound(ctx context.Context) error {
	if err := m.seedDirectory(ctx); err != nil {
		return err
	}
	nodes, err := m.Store.Nodes()
	if err != nil {
		return err
	}
	groups, err := m.Store.Groups()
	if err != nil {
		return err
	}
	if err := m.saveMembers(nodes, groups); err != nil {
		return err
	}

	known := nodes
	_, listed := findNode(nodes, m.Self)
	if !listed {
		// The directory has not arrived here, is older than this node's
		// joining, or does not list it any more.
		known = m.Local.Identity().Peers
	}
	if m.isRemoved(ctx, known, listed) {
		m.leaveForGood()
		return nil
	}
	// Do this even without the directory, which cannot reach a node at a wrong address.
	addressErr := m.updateOwnAddress(ctx, known)
	if !listed && len(nodes) > 0 {
		return addressErr
	}

	// A step that fails must not hold up the others.
	errs := []error{addressErr}
	for _, g := range groups {
		if err := m.Host.EnsureGroup(g); err != nil {
			errs = append(errs, err)
		}
	}
	errs = append(errs, m.hostFormingGroups(ctx))
	if len(nodes) > 0 {
		m.disconnectRemoved(nodes)
	}
	m.recordNewNodes(nodes)
	errs = append(errs, m.manageLedGroups(ctx, nodes))
	return errors.Join(errs...)
}

// manageLedGroups keeps the groups led here in step with the member store and spread over the
// nodes.
func (m *Manager) manageLedGroups(ctx context.Context, nodes []Node) error {
	var led []Replica
	for _, r := range m.Host.Replicas() {
		if r.IsLeader() {
			led = append(led, r)
		}
	}
	if len(led) == 0 {
		m.spread.endTenures(nil)
		return nil
	}
	reports := m.Reports(ctx)
	errs := []error{m.raiseLevels(ctx, led, nodes, reports), m.recordSites(ctx, nodes, reports)}
	var still []Replica
	for _, r := range led {
		changed, err := m.reconcileGroup(ctx, r, nodes, reports)
		if err != nil {
			errs = append(errs, fmt.Errorf("group %s: %w", r.ID(), err))
		} else if changed {
			m.changed = time.Now()
		} else {
			still = append(still, r)
		}
	}
	m.spread.endTenures(led)
	if err := m.balanceLeaders(ctx, still, nodes, reports); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// seedDirectory writes the first node's initial data to the directory, once the node leads it.
func (m *Manager) seedDirectory(ctx context.Context) error {
	id := m.Local.Identity()
	dir, ok := m.Host.Replica(cluster.Directory)
	if id.Seed == nil || !ok || !dir.IsLeader() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := m.Store.PutCA(ctx, id.Seed.CAKey); err != nil {
		return err
	}
	for _, n := range id.Peers {
		if n.ID == m.Self {
			err := m.Store.PutNode(ctx, n, true)
			if err != nil && !errors.Is(err, ErrNameTaken) { // an earlier attempt may have added it
				return err
			}
		}
	}
	for g := cluster.GroupID(1); g <= cluster.GroupID(id.Seed.MailGroups); g++ {
		if err := m.Store.PutGroup(ctx, g); err != nil {
			return err
		}
	}
	// This node is the only member, so the first requests can use its feature level.
	for g := cluster.Directory; g <= cluster.GroupID(id.Seed.MailGroups); g++ {
		if err := m.Levels.Raise(ctx, g, m.Level); err != nil {
			return fmt.Errorf("raise group %s to feature level %d: %w", g, m.Level, err)
		}
	}
	m.Log.Info("cluster created", "cluster", id.Cluster, "mail_groups", id.Seed.MailGroups)
	return m.Local.Update(func(i *Identity) { i.Seed = nil })
}

// saveMembers keeps the members' addresses and the groups in the keyring, to
// find the others again after any change of address. It also keeps the feature level, which a later
// release checks before it opens the stores.
func (m *Manager) saveMembers(nodes []Node, groups []cluster.GroupID) error {
	if _, self := findNode(nodes, m.Self); !self {
		return nil // the directory has not arrived here, or we are gone
	}
	level := m.Levels.Level(cluster.Directory)
	return m.Local.Update(func(i *Identity) {
		i.Level = max(i.Level, level)
		i.Peers = nodes
		for _, g := range groups {
			if !slices.Contains(i.Groups, g) {
				i.Groups = append(i.Groups, g)
			}
		}
	})
}

// updateOwnAddress updates this node's address in the member store if it has changed. Until then the
// leader may be unable to reach this node, so it asks another member to propose the
// change.
func (m *Manager) updateOwnAddress(ctx context.Context, nodes []Node) error {
	self, ok := findNode(nodes, m.Self)
	if !ok || m.Address == "" || self.Address == m.Address {
		return nil
	}
	if m.stopIfClone(ctx) {
		return nil
	}
	var errs []error
	others := slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.ID == m.Self })
	for _, n := range append(others, self) {
		cctx, cancel := context.WithTimeout(ctx, stepTimeout/5)
		err := m.callNode(cctx, n.ID, "moved", m.Address, nil)
		cancel()
		if err != nil {
			errs = append(errs, err)
			continue
		}
		m.Log.Info("announced this node's new address", "was", self.Address, "is", m.Address)
		return m.Local.Update(func(i *Identity) {
			for k := range i.Peers {
				if i.Peers[k].ID == m.Self {
					i.Peers[k].Address = m.Address
				}
			}
		})
	}
	return fmt.Errorf("could not announce this node's new address: %w", errors.Join(errs...))
}

// recordNewAddress records a member's new address. This node uses it at once, because committing
// the change may need that member's vote.
func (m *Manager) recordNewAddress(ctx context.Context, from cluster.NodeID, addr string) error {
	if err := checkAddress(addr); err != nil {
		return err
	}
	if nodes, err := m.Store.Nodes(); err == nil {
		if n, ok := findNode(nodes, from); ok && n.Address != addr {
			m.mu.Lock()
			m.moves[from] = relocation{n.Address, addr, m.now()}
			m.mu.Unlock()
		}
	}
	return m.changeNode(ctx, from, func(n *Node) { n.Address = addr })
}

// leaveForGood records that this node is no member any more and stops it.
func (m *Manager) leaveForGood() {
	m.mu.Lock()
	again := m.removed
	m.removed = true
	m.mu.Unlock()
	if again {
		return
	}
	if err := m.Local.Update(func(i *Identity) { i.Removed = true }); err != nil {
		m.Log.Error("could not record that this node was removed", "err", err)
	}
	m.Log.Error("this node was removed from its cluster and stops")
	m.Removed()
}

// refusedTimes is the number of consecutive ticks in which a node must be refused
// before it concludes that it was removed. This gives a lagging member time to learn
// of a new node.
const refusedTimes = 5

// isRemoved reports whether this node has been removed. Its own directory is no proof: it
// may predate the join, and a node removed while offline never receives the removal.
// So it asks the others. One member that is in contact with a majority and does not
// list this node is conclusive. Otherwise most members must refuse this node's
// certificate several times in a row while none accepts it, because a single one may
// just be lagging.
func (m *Manager) isRemoved(ctx context.Context, known []Node, listed bool) bool {
	dir, ok := m.Host.Replica(cluster.Directory)
	if !ok {
		return false
	}
	if _, led := dir.Leader(); led && listed {
		m.shutOut = 0
		return false
	}
	var others []Node
	for _, n := range known {
		if n.ID != m.Self {
			others = append(others, n)
		}
	}
	answers := make(chan stance, len(others))
	for _, n := range others {
		go func() { answers <- m.askStance(ctx, n.ID, listed) }()
	}
	count := map[stance]int{}
	for range others {
		count[<-answers]++
	}
	if count[unlists] > 0 {
		return true
	}
	if count[admits] > 0 || count[refuses] < len(others)/2+1 {
		m.shutOut = 0
		return false
	}
	m.shutOut++
	return m.shutOut >= refusedTimes
}

// Greet calls every known member once, with a short timeout. The handshakes reveal,
// before this node serves any client, whether a later incarnation of the cluster has
// taken over. A node that was evicted while it was down also learns that here.
func (m *Manager) Greet(ctx context.Context) {
	var wg sync.WaitGroup
	for _, n := range m.Local.Identity().Peers {
		if n.ID != m.Self {
			wg.Go(func() {
				if m.askStance(ctx, n.ID, true) != refuses {
					return
				}
				id := m.Local.Identity()
				if WasRemoved(ctx, m.Self, pki.Fingerprint(id.CA), id.ListAddresses(n)...) {
					m.leaveForGood()
				}
			})
		}
	}
	wg.Wait()
}

// stance is how another member sees this node.
type stance int

const (
	silent  stance = iota
	refuses        // this node's certificate
	admits
	unlists // a majority confirms that this node is not a member
)

// askStance asks a member how it sees this node. listed says whether the local member store
// has this node.
func (m *Manager) askStance(ctx context.Context, id cluster.NodeID, listed bool) stance {
	call := func(op string, arg, out any) error {
		ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
		defer cancel()
		return m.callNode(ctx, id, op, arg, out)
	}
	err := call("report", nil, nil)
	switch {
	case errors.Is(err, cluster.ErrNotMember):
		return refuses
	case err != nil:
		return silent
	case listed:
		return admits
	}
	var lists bool
	if err := call("listed", m.Self, &lists); err == nil && !lists {
		return unlists
	}
	return admits
}

// disconnectRemoved ends the connections of nodes that left the member store since the last step, or
// while this node was down.
func (m *Manager) disconnectRemoved(nodes []Node) {
	m.mu.Lock()
	var cut []cluster.NodeID
	for id := range m.present {
		if _, ok := findNode(nodes, id); !ok {
			cut = append(cut, id)
			delete(m.present, id)
		}
	}
	for _, n := range nodes {
		if n.ID != m.Self {
			m.present[n.ID] = true
		}
	}
	m.mu.Unlock()
	for _, id := range cut {
		m.Log.Info("node was removed from the cluster", "node", id)
		m.Host.Disconnect(id)
	}
}
