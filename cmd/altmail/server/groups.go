package server

import (
	"context"
	"fmt"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
	"altmail.se/altmail/cluster/node"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/server/skipped"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// createGroups creates the host of the replicated groups. It starts none of them.
func (n *Node) createGroups() error {
	var err error
	n.brake, err = skipped.Open(n.cfg.DataDir, n.settings)
	if err != nil {
		return fmt.Errorf("read the notes of skipped entries: %w", err)
	}
	n.node = node.New(node.Config{
		Dir:     n.cfg.DataDir,
		Local:   n.local,
		Peers:   n.port,
		Layer:   n.port.RaftLayer,
		Space:   n.space,
		Full:    n.bodies.Full,
		Gate:    n.bodies,
		Keys:    n.ring.Logs(),
		Tuning:  groupTuning(n.cfg),
		Journal: n.journal,
		Machine: n.openMachine,
		Forming: n.listFormingGroups,
		Started: n.onGroupStarted,
		Fatal:   n.die,
		Alarm:   n.damage.HandleAlarm,
		Drain:   n.drainGradually,
		Cut:     n.port.Disconnect,
		Log:     n.log,
		Wall:    n.clock.now,
		Admit:   n.brake.AdmitCommand,
	})
	// Both use the stores, so they are closed before those.
	n.closers = append(n.closers, n.port.Close, n.node.Close)
	return nil
}

// startDirectory starts the directory group. The mail groups follow in Start.
func (n *Node) startDirectory() error { return n.node.EnsureGroup(cluster.Directory) }

// openMachine opens a group's state. With reset, it discards the state first.
func (n *Node) openMachine(g cluster.GroupID, reset bool) (cluster.Machine, error) {
	if reset {
		if err := n.db.Drop(g); err != nil {
			return nil, err
		}
	}
	if g == cluster.Directory {
		dir := n.states.Directory()
		if err := dir.Open(n.db); err != nil {
			return nil, err
		}
		dir.OnChange = func(uint64) { n.onDirectoryChange() }
		return dir, nil
	}
	m, err := state.Open(n.db, g)
	if err != nil {
		return nil, err
	}
	m.OnEvents = n.onMailEvents
	m.OnQueue = n.sender.runner.Changed
	m.OnDead = func(g cluster.GroupID, ids []mailstore.BodyID) {
		index, _ := m.Applied()
		n.bodies.Dead(g, index, ids...)
	}
	n.states.Add(m)
	return m, nil
}

// onMailEvents publishes the events of a mail group. An event with Reset means that a state was
// installed.
func (n *Node) onMailEvents(events []mailstore.Event) {
	// Drop what was cached from the old state before readers look for changes.
	for _, e := range events {
		if e.Reset {
			n.lookup.Reset()
			n.sender.runner.Reset(e.Group)
		}
	}
	n.feed.Publish(events)
	for _, e := range events {
		if e.Reset {
			n.reconcileBodies(e.Group)
		}
	}
}

// onDirectoryChange wakes the parts that follow the directory. None of these calls blocks.
func (n *Node) onDirectoryChange() {
	n.members.Kick()
	n.keys.Kick()
	n.sender.runner.RoutesChanged()
	n.settings.Kick()
	n.acme.Notify()
	n.sweeper.NoteChange()
	n.dnsCheck.Notify()
	n.offload.Kick()
}

// onGroupStarted is called when a group has started. Open has pinned the bodies of unapplied
// entries, so reconciling is safe.
func (n *Node) onGroupStarted(g cluster.Group) { n.reconcileBodies(g.ID()) }

// reconcileBodies compares a group's bodies with its state in the background and fetches the
// missing ones. The node is not complete until they have arrived.
func (n *Node) reconcileBodies(g cluster.GroupID) {
	n.bg.Go(func() {
		if err := n.bodies.Reconcile(n.ctx, g, n.states.Live(g)); err != nil && n.ctx.Err() == nil {
			n.log.Error("could not check for missing message bodies", "group", g, "err", err)
		}
	})
}

// verifyState recomputes a group's digest, and replaces a state that does not match.
func (n *Node) verifyState(ctx context.Context, g cluster.GroupID) error {
	_, err := n.node.ScrubState(ctx, g, nil)
	return err
}

// groupTuning derives the groups' settings from the configuration.
func groupTuning(cfg *config.Config) group.Tuning {
	keep := uint64(cfg.Store.LogEntries)
	return group.Tuning{
		EraseWithin:       time.Duration(cfg.Store.EraseWithin),
		TrailingMax:       keep,
		SnapshotThreshold: max(keep/10, 32),
		Upkeep:            min(10*time.Second, time.Duration(cfg.Store.EraseWithin)/32),
	}
}

// listOthers and listVoters let the body store ask n.node, which is created after it.
func (n *Node) listOthers(g cluster.GroupID) []cluster.NodeID { return n.node.Others(g) }

func (n *Node) listVoters(g cluster.GroupID) cluster.Voters { return n.node.Voters(g) }

// isSick reports whether a majority finds a node much slower than the others, or silent.
func (n *Node) isSick(id cluster.NodeID) bool { return n.node.Verdict().Sick[id] != "" }

// listFormingGroups returns the groups that are being added. If the directory is unreadable,
// they count as ready; apply still gives them no account.
func (n *Node) listFormingGroups() []cluster.GroupID {
	groups, err := n.states.ListForming()
	if err != nil {
		n.log.Error("could not read the list of groups", "err", err)
	}
	return groups
}

func (n *Node) leadsDirectory() bool { return cluster.LeadsDirectory(n.node) }
