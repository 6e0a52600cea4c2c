package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/group"
)

// takeIn starts another node, whose power goes before its k-th operation
// unless k is 0, and has it join.
func (w *world) takeIn(k int) *node {
	if len(w.nodes) == w.plan.nodes+maxJoins {
		return nil
	}
	n, err := w.addNode(len(w.nodes))
	if err == nil {
		n.joining.Store(true)
		n.arm = k
		err = n.start()
	}
	if err != nil {
		w.violation("join: %v", err)
		return nil
	}
	w.bg.Go(func() { w.join(n) })
	return n
}

// join takes a node in, however long that takes.
func (w *world) join(n *node) {
	ok := w.until(2*time.Minute, func() bool {
		l := w.leader(time.Second)
		if l == nil {
			return false
		}
		defer l.leave()
		ctx, cancel := context.WithTimeout(l.ctx, 2*time.Second)
		defer cancel()
		// It asks by itself, once its own group runs.
		p := w.proc(n.i)
		if p == nil || !p.enter() {
			return false
		}
		n.asked.Store(true)
		p.leave()
		err := l.group.AddNonvoter(ctx, n.id, n.disk.inc)
		if err == nil {
			err = l.group.Promote(ctx, n.id, false)
		}
		if err != nil && !errors.Is(err, group.ErrBehind) && !errors.Is(err, cluster.ErrUnavailable) && !errors.Is(err, group.ErrNotLeader) {
			w.note("not joined yet: %v", err)
		}
		return err == nil
	})
	if !ok {
		w.violation("node %d does not become a voter", n.i)
	}
	n.joining.Store(false)
	if p := w.proc(n.i); p != nil {
		p.fresh.Store(false)
	}
}

// leaveFor removes a node from the group; it is gone once that was answered.
func (w *world) leaveFor(n *node, patience time.Duration) {
	out := false
	n.leaving = !w.until(patience, func() bool {
		l := w.leader(time.Second)
		if l == nil {
			return false
		}
		defer l.leave()
		ctx, cancel := context.WithTimeout(l.ctx, 2*time.Second)
		defer cancel()
		members := l.group.Configuration()
		if out = !slices.ContainsFunc(members, func(m group.Member) bool { return m.Node == n.id }); out {
			return true
		}
		if len(l.group.Voters().Others) < 2 {
			return true // it stays: the cluster would be too small
		}
		if l.n == n {
			if err := l.group.TransferLeadership(ctx, cluster.NodeID{}); err != nil {
				w.note("not handed over: %v", err)
			}
			return false
		}
		out = l.group.Remove(ctx, n.id, false) == nil
		return out
	})
	if out {
		n.gone = true
		w.lose(n)
	}
	// If it is leaving still, it may be out or in: that is ended at the end.
}

func (w *world) alive() (ns []*node) {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.gone })
}

// changeVote asks the leader to promote a standby or to demote a follower. It may refuse.
func (w *world) changeVote(e event) {
	l := w.leader(time.Second)
	if l == nil {
		return
	}
	w.votesChanged = true
	if e.what == changeCrash {
		l.n.disk.armCrash(1 + e.k%12)
	}
	ctx, cancel := context.WithTimeout(l.ctx, 2*time.Second)
	defer cancel()
	members := l.group.Configuration()
	standby := slices.IndexFunc(members, func(m group.Member) bool { return !m.Voter })
	followers := l.group.Voters().Others
	if e.what == promote && standby >= 0 {
		w.note("promotion: %v", l.group.Promote(ctx, members[standby].Node, false))
	} else if e.what != promote && len(followers) >= 2 {
		w.note("demotion: %v", l.group.Demote(ctx, followers[e.node%len(followers)]))
	}
	l.leave()
	if e.what == changeCrash {
		w.lose(l.n)
		_ = pause(w.ctx, e.lasts) // the end of the schedule ends the fault as well
		w.restart(l.n)
	}
}
