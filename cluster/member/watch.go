package member

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/condition"
)

// ErrClone stops a process whose node is already running elsewhere.
var ErrClone = errors.New("this node is already running elsewhere, so this data directory is a clone: to add a node, empty the directory and run altmail cluster join")

const (
	outageGrace  = 3 * time.Second // an election or a restart is not an outage
	outageRepeat = time.Minute
	cloneShown   = 10 * time.Minute // how long the status reports a clone
)

// outage is a period in which a member is missing or a group has no leader.
type outage struct {
	since      time.Time
	leaderless bool
	logged     time.Time // zero if the current condition was not logged yet
	reported   bool      // its end must be logged
}

// observations is what watchMembers remembers between two polls.
type observations struct {
	outage
	silentSince  map[cluster.NodeID]time.Time
	polls        map[cluster.NodeID][]poll // within roundTripWindow
	clocksLogged time.Time                 // zero while the clocks are right
}

// watchMembers logs outages and stops a clone. It runs beside run, which can block for
// a long time without a majority.
func (m *Manager) watchMembers(ctx context.Context) {
	var o observations
	var rest []GroupReport // this node's groups when the cluster was found at rest
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-due:
		case <-cluster.Tick(tick):
			if rest != nil && slices.Equal(rest, m.groupReports()) {
				continue
			}
		}
		rest = m.logOutages(ctx, &o)
		due = nil
		if rest != nil {
			due = cluster.Tick(restTick)
		}
		wasResting := m.resting.Swap(rest != nil)
		if wasResting && rest == nil {
			m.Kick()
		}
	}
}

// isAtRest reports whether a member runs the same groups as this node and has nothing to
// catch up on.
func isAtRest(own []GroupReport, r NodeReport) bool {
	if len(r.Groups) != len(own) {
		return false
	}
	for _, g := range own {
		theirs, ok := r.FindGroup(g.Group)
		if !ok || !theirs.Complete || theirs.Alarm != "" {
			return false
		}
		if theirs.Leader != g.Leader || theirs.Applied != g.Applied {
			return false
		}
	}
	return true
}

// logOutages polls the members and logs outages. If the cluster is at rest, it returns the
// reports of this node's groups.
func (m *Manager) logOutages(ctx context.Context, o *observations) (rest []GroupReport) {
	rest = m.groupReports()
	leaderless := false
	for _, r := range m.Host.ReadyReplicas() {
		if _, led := r.Leader(); !led {
			leaderless = true
		}
	}
	// Leaders never connect to a clone.
	if leaderless && m.stopIfClone(ctx) {
		return nil
	}
	var silent []cluster.NodeID
	peers := m.Local.Identity().Peers
	reports := m.collectReports(ctx, peers)
	for _, n := range peers {
		r, ok := reports[n.ID]
		if !ok {
			silent = append(silent, n.ID)
		}
		if leaderless || !ok || n.Leaving || !isAtRest(rest, r) {
			rest = nil
		}
	}
	if !m.noteRoundTrips(o, reports) {
		rest = nil
	}
	now := m.now()
	m.noteSilent(o, silent, now)
	m.noteClocks(o, reports, now)
	if ctx.Err() == nil {
		m.noteOutage(o, leaderless, silent, now)
	}
	return rest
}

// noteOutage records whether there is an outage. It logs one that lasts, and its end.
func (m *Manager) noteOutage(o *observations, leaderless bool, silent []cluster.NodeID, now time.Time) {
	switch {
	case !leaderless && len(silent) == 0:
		if o.reported {
			m.Log.Info("outage over: all nodes answer and every group has a leader")
		}
		o.outage = outage{}
	case o.since.IsZero() || o.leaderless != leaderless:
		o.outage = outage{since: now, leaderless: leaderless, reported: o.reported}
	case now.Sub(o.since) >= outageGrace && now.Sub(o.logged) >= outageRepeat:
		o.logged = now
		o.reported = true
		log := m.Log.With("missing", strings.Join(m.Local.Names(silent), ","), "since", o.since.Format(time.RFC3339))
		switch {
		case !leaderless:
			log.Warn("not all nodes answer; mail is still accepted")
		case len(silent) > 0:
			log.Error("no majority: mail and changes are refused")
		default:
			log.Error("no leader reaches this node: mail and changes are refused here; check cluster.advertise, the firewall and altmail cluster status", "advertise", m.Address)
		}
	}
}

// noteSilent records for how long members have been silent.
func (m *Manager) noteSilent(o *observations, silent []cluster.NodeID, now time.Time) {
	since := map[cluster.NodeID]time.Time{}
	silences := map[cluster.NodeID]time.Duration{}
	for _, id := range silent {
		since[id] = cmp.Or(o.silentSince[id], now)
		silences[id] = now.Sub(since[id])
	}
	o.silentSince = since
	m.silences.Store(&silences)
}

// listSilent returns the members that have answered no poll for at least some time.
func (m *Manager) listSilent(least time.Duration) (ids []cluster.NodeID) {
	silences := m.silences.Load()
	if silences == nil {
		return nil
	}
	for id, silence := range *silences {
		if silence >= least {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b cluster.NodeID) int { return slices.Compare(a[:], b[:]) })
	return ids
}

// OneWayProblems returns a line for cluster status for each node that answers here but
// not to another node.
func OneWayProblems(reports map[cluster.NodeID]NodeReport) (lines []condition.Condition) {
	for _, caller := range reports {
		for _, id := range caller.Unreachable {
			if callee, answers := reports[id]; answers {
				c := linkFails.New(callee.Name, "%s cannot reach the cluster port of %s: "+
					"check the firewalls, the route and cluster.advertise (altmail config check)", caller.Name, callee.Name)
				lines = append(lines, c.WithNode(caller.Name))
			}
		}
	}
	slices.SortFunc(lines, condition.Compare)
	return lines
}

// stopIfClone asks the other members whether they reach a different process
// under this node's id. If one does, it stops this process and returns true.
func (m *Manager) stopIfClone(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*cluster.CallTimeout) // the handler calls in turn
	defer cancel()
	peers := m.Local.Identity().Peers
	answers := make(chan bool, len(peers))
	for _, n := range peers {
		go func() {
			if n.ID == m.Self {
				answers <- false
				return
			}
			var clone bool
			err := m.callNode(ctx, n.ID, "clone", m.process, &clone)
			answers <- err == nil && clone
		}()
	}
	clone := false
	for range peers {
		if <-answers {
			clone = true
		}
	}
	if clone {
		m.Cloned()
	}
	return clone
}

// isClone reports whether a process other than the caller answers at the
// caller's registered address.
func (m *Manager) isClone(ctx context.Context, from cluster.NodeID, process string) bool {
	ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
	defer cancel()
	var r NodeReport
	if err := m.callNode(ctx, from, "report", nil, &r); err != nil {
		return false
	}
	if r.Process == process {
		return false
	}
	m.Log.Error("refused a clone of a running node: find the copy of its data directory and empty it", "node", r.Name)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clones++
	m.cloneName = r.Name
	m.cloneSeen = m.now()
	return true
}

// Clones returns how often this node has refused a clone, and a condition for the
// operator if it did so recently.
func (m *Manager) Clones() (count uint64, recent []condition.Condition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.clones > 0 && m.now().Sub(m.cloneSeen) < cloneShown {
		recent = append(recent, cloneRefused.New(m.cloneName,
			"a clone of %s was started at %s and refused: find the copy of its data directory and empty it. "+
				"To make that host a node, then run there: altmail cluster join",
			m.cloneName, m.cloneSeen.Format(time.RFC3339)))
	}
	return m.clones, recent
}
