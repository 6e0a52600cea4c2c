package member

import (
	"context"
	"slices"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// These constants time the balancing of leadership. It is deliberately slow: a hand-over stalls a group
// for tens of milliseconds, while imbalance only costs throughput.
const (
	// settle is how long this node must have led a group, and the preferred
	// node been fit, before the group moves.
	settle = 10 * time.Second
	// pace is the least time between two hand-overs by this node, unless it is too far
	// from a majority to lead.
	pace = 5 * time.Second
	// A group whose leadership returns within the time boomerang is held here.
	boomerang = time.Minute
	// pinTime is how long such a group, or one that an operator moved, stays.
	pinTime = 10 * time.Minute
)

// spread records this node's leaderships and hand-overs. One goroutine uses it and
// passes in the time.
type spread struct {
	led   map[cluster.GroupID]tenure
	given map[cluster.GroupID]time.Time // when it was handed over
	until map[cluster.GroupID]time.Time // stays until then
	last  time.Time                     // the newest hand-over of any group
}

// tenure is one term of leading a group.
type tenure struct {
	term   uint64
	target cluster.NodeID // preferred and fit
	fit    time.Time      // since when, in this term
}

// endTenures ends the tenures of groups that are not led any more.
func (s *spread) endTenures(led []Replica) {
	for g := range s.led {
		if !slices.ContainsFunc(led, func(r Replica) bool { return r.ID() == g }) {
			delete(s.led, g)
		}
	}
}

// isHandoverDue records that this node leads the group in term and that target is the preferred
// leader (zero: no change). It reports whether it is time to hand over. far waives the pace.
func (s *spread) isHandoverDue(now time.Time, g cluster.GroupID, term uint64, target cluster.NodeID, far bool) bool {
	t, ok := s.led[g]
	if !ok || t.term != term {
		t = tenure{term: term, fit: now}
		if at, gave := s.given[g]; gave && now.Sub(at) < boomerang {
			s.pinLeader(now, g)
		}
	}
	if t.target != target {
		t.target, t.fit = target, now
	}
	if s.led == nil {
		s.led = map[cluster.GroupID]tenure{}
	}
	s.led[g] = t
	if target.IsZero() || now.Before(s.until[g]) || now.Sub(t.fit) < settle {
		return false
	}
	return far || s.last.IsZero() || now.Sub(s.last) >= pace
}

// isHandoverPending reports whether a hand-over only waits for its time.
func (s *spread) isHandoverPending(now time.Time) bool {
	for g, t := range s.led {
		if !t.target.IsZero() && !now.Before(s.until[g]) {
			return true
		}
	}
	return false
}

// recordHandover notes a hand-over, before its outcome is known.
func (s *spread) recordHandover(now time.Time, g cluster.GroupID) {
	if s.given == nil {
		s.given = map[cluster.GroupID]time.Time{}
	}
	s.given[g] = now
	s.last = now
}

// pinLeader keeps a group here for pinTime.
func (s *spread) pinLeader(now time.Time, g cluster.GroupID) {
	if s.until == nil {
		s.until = map[cluster.GroupID]time.Time{}
	}
	s.until[g] = now.Add(pinTime)
}

// preferredLeader returns the node that should lead a group that self leads, or zero if
// no voter is fit. It takes the healthy voters that are nearest to a majority, sorted by
// id, and of those the one at the group's number or the next. All nodes compute the
// same result independently, and a node's failure moves only its own groups. A
// degraded node leads only if all are degraded: a leader must store each body before
// proposing it, so its full disk would block the group. far reports whether self must
// hand over because of its distance.
func preferredLeader(
	g cluster.GroupID, self cluster.NodeID, servers []Server, nodes []Node,
	reports map[cluster.NodeID]NodeReport, leader GroupReport,
) (preferred cluster.NodeID, far bool) {
	voters := listVoters(servers)
	oneWay := findOneWayNodes(reports) // none of them can lead all nodes
	offsets, _ := clockOffsets(reports)
	var healthy, degraded []cluster.NodeID
	for i := range voters {
		// Each group begins at another voter.
		first := int(uint64(g) % uint64(len(voters)))
		s := voters[(first+i)%len(voters)]
		n, member := findNode(nodes, s.Node)
		gr, answers := reports[s.Node].FindGroup(g)
		stays := member && !n.Leaving
		isCurrent := answers && gr.ServerID == s.ID && hasCaughtUp(gr, leader)
		if !stays || !isCurrent || oneWay[s.Node] {
			continue
		}
		if s.Node != self && reports[self].Doubtful[s.Node] {
			continue // package group decides whether a leader is too slow to stay
		}
		if s.Node != self && isClockOff(reports[s.Node], offsets) {
			// It might hand the group back. A leader checks its own clock in package group.
			continue
		}
		if len(reports[s.Node].Degraded) == 0 {
			healthy = append(healthy, s.Node)
		} else {
			degraded = append(degraded, s.Node)
		}
	}
	if len(healthy) == 0 {
		healthy = degraded
	}
	return chooseNearest(healthy, self, majorityRoundTrips(voters, reports))
}

// listVoters returns the voters among servers, sorted by the id of their node.
func listVoters(servers []Server) []Server {
	var voters []Server
	for _, s := range servers {
		if s.Voter {
			voters = append(voters, s)
		}
	}
	slices.SortFunc(voters, func(a, b Server) int { return slices.Compare(a.Node[:], b.Node[:]) })
	return voters
}

// findOneWayNodes returns both ends of each link on which one node cannot reach another that is
// running.
func findOneWayNodes(reports map[cluster.NodeID]NodeReport) map[cluster.NodeID]bool {
	oneWay := map[cluster.NodeID]bool{}
	for caller, r := range reports {
		for _, callee := range r.Unreachable {
			if _, answers := reports[callee]; answers {
				oneWay[caller], oneWay[callee] = true, true
			}
		}
	}
	return oneWay
}

// balanceLeaders hands over at most one of the groups led here to the node that should
// lead it. The directory has little load, so it moves only because of distance.
func (m *Manager) balanceLeaders(
	ctx context.Context, led []Replica, nodes []Node, reports map[cluster.NodeID]NodeReport,
) error {
	var give Replica
	var to cluster.NodeID
	// Under overload, distances and problems come and go by chance.
	isBusy := m.Host.Verdict().IsBusy()
	message := "handing over leadership to spread it"
	for _, r := range led {
		g := r.ID()
		servers, err := r.Servers()
		if err != nil {
			return err
		}
		here := r.Report()
		target, far := preferredLeader(g, m.Self, servers, nodes, reports, here)
		if target == m.Self || isBusy || (g == cluster.Directory && !far) {
			target = cluster.NodeID{}
		}
		// Call isHandoverDue for every group, so that its records stay current.
		isDue := m.spread.isHandoverDue(m.now(), g, here.Term, target, far)
		if isDue && give == nil && !m.isPinned(g) {
			give, to = r, target
			if far {
				message = "handing over leadership to a node that is nearer to a majority"
			}
		}
	}
	if give == nil {
		return nil
	}
	m.spread.recordHandover(m.now(), give.ID())
	m.Log.Info(message, "group", give.ID(), "to", to)
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := give.Transfer(ctx, to); err != nil {
		// It may not be able to take over; asking each time would only halt
		// the group's writes.
		m.spread.pinLeader(m.now(), give.ID())
		m.Log.Info("could not transfer leadership", "group", give.ID(), "to", to, "err", err)
	}
	return nil
}

// pinLeaders leaves the leadership of groups where an operator puts it.
func (m *Manager) pinLeaders(groups []cluster.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.now()
	for g, until := range m.pinned {
		if !now.Before(until) {
			delete(m.pinned, g)
		}
	}
	for _, g := range groups {
		if _, hosted := m.Host.Replica(g); hosted {
			m.pinned[g] = now.Add(pinTime)
		}
	}
}

func (m *Manager) isPinned(g cluster.GroupID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.now().Before(m.pinned[g])
}

// pinEverywhere sends the hold to all nodes, because any of them may lead next. A
// node that misses it may rebalance early, which is harmless.
func (m *Manager) pinEverywhere(ctx context.Context, groups []cluster.GroupID) {
	nodes, err := m.Store.Nodes()
	if err != nil {
		m.Log.Warn("could not read the list of nodes", "err", err)
		return
	}
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, cluster.CallTimeout)
			defer cancel()
			if err := m.callNode(ctx, n.ID, "hold", groups, nil); err != nil {
				m.Log.Debug("node not told to hold leadership", "node", n.ID, "err", err)
			}
		})
	}
	wg.Wait()
}
