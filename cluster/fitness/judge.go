package fitness

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
)

// window says which rounds are compared. The comparison favors the node in question: its worst rounds
// are forgiven, and those of the others are not.
type window struct {
	rounds   int
	forgiven int
	// factor is how many times the delay under another leader a node's delay must exceed. Load that
	// reaches all nodes thus raises the limit.
	factor time.Duration
	margin time.Duration // a difference up to this does not matter
}

var (
	// shortWindow finds a node that has stopped, in about 3 s.
	shortWindow = window{rounds: 4, forgiven: 3, factor: 4, margin: time.Second}
	// longWindow finds one that is slow, or that stops again and again, within 10 s.
	longWindow = window{rounds: keptRounds, forgiven: 5, factor: 4, margin: 50 * time.Millisecond}
	// recoveryWindow replaces longWindow for a node that was too slow, so that noise does not end that.
	recoveryWindow = window{rounds: keptRounds, forgiven: 5, factor: 2, margin: 25 * time.Millisecond}
	// strictWindow forgives nothing. It only keeps further groups away from a node.
	strictWindow = window{rounds: keptRounds, factor: 4, margin: 50 * time.Millisecond}
)

// estimateLow returns the mean of a series without its worst rounds.
func (w window) estimateLow(s series) time.Duration {
	sorted := make(series, w.rounds)
	copy(sorted, s)
	slices.Sort(sorted)
	return computeMean(sorted[:w.rounds-w.forgiven])
}

// estimateHigh returns the mean of a series, or a failure if that is its newest result.
func (w window) estimateHigh(s series) time.Duration {
	if len(s) == 0 || s[0] >= failed {
		return failed.toDuration()
	}
	return computeMean(s[:min(len(s), w.rounds)])
}

func computeMean(s series) time.Duration {
	var sum time.Duration
	for _, value := range s {
		sum += value.toDuration()
	}
	return sum / time.Duration(len(s))
}

// comparison judges nodes by the recent reports, within one window.
type comparison struct {
	window
	voters  []cluster.NodeID
	reports map[cluster.NodeID]*report
	// trustsUnknown counts nodes and links without a report as fast. Otherwise they count as failed.
	trustsUnknown bool
	// isOverloaded is Verdict.Overloaded.
	isOverloaded bool
}

// withWindow returns the same comparison for another window.
func (c comparison) withWindow(w window) *comparison {
	c.window = w
	return &c
}

// estimateWork returns the low estimate of a node's own steps. Under overload, every node stalls for some
// seconds now and then, for example while it compacts its log. So only a steady delay counts then.
func (c *comparison) estimateWork(id cluster.NodeID) time.Duration {
	r := c.reports[id]
	switch {
	case r == nil:
		return 0
	case c.isOverloaded:
		return slices.Min(r.findSlowestSteps()).toDuration()
	}
	return c.estimateLow(r.findSlowestSteps())
}

// findLink returns the link between two nodes. A commit needs both directions, so each round has the
// longer delay of the two ends. It has no rounds if neither end reports any.
func (c *comparison) findLink(a, b cluster.NodeID) link {
	var there, back link
	if r := c.reports[a]; r != nil {
		there = r.Links[b]
	}
	if r := c.reports[b]; r != nil {
		back = r.Links[a]
	}
	return link{Distance: max(there.Distance, back.Distance), Delays: mergeSlowest(there.Delays, back.Delays)}
}

// route is the low estimate of a link.
type route struct {
	delay, distance time.Duration
	hasFailures     bool
	isLateNow       bool // in the last few rounds
}

// listRoutes returns the routes from a node to the others of some nodes, fastest first.
func (c *comparison) listRoutes(from cluster.NodeID, nodes []cluster.NodeID) (routes []route) {
	for _, to := range removeNode(nodes, from) {
		l := c.findLink(from, to)
		routes = append(routes, route{
			delay:       c.estimateLow(l.Delays),
			distance:    l.Distance.toDuration(),
			hasFailures: slices.Contains(l.Delays, failed),
			isLateNow:   shortWindow.estimateHigh(l.Delays) > recoveryWindow.margin,
		})
	}
	slices.SortFunc(routes, func(a, b route) int { return cmp.Compare(a.delay, b.delay) })
	return routes
}

// estimatePair returns the high estimate of the delay with which a leader and a follower store an
// entry. They work in parallel.
func (c *comparison) estimatePair(leader, follower cluster.NodeID) time.Duration {
	delays := c.findLink(leader, follower).Delays
	if !c.trustsUnknown && (c.reports[leader] == nil || len(delays) == 0) {
		return failed.toDuration()
	}
	var network, work time.Duration
	if len(delays) > 0 {
		network = c.estimateHigh(delays)
	}
	for _, id := range []cluster.NodeID{leader, follower} {
		if r := c.reports[id]; r != nil {
			work = max(work, c.estimateHigh(r.findSlowestSteps()))
		}
	}
	return network + work
}

// estimateBestLeader returns the lowest delay with which one of some nodes reaches a number of the
// others.
func (c *comparison) estimateBestLeader(nodes []cluster.NodeID, followers int) time.Duration {
	best := failed.toDuration()
	for _, leader := range nodes {
		var delays []time.Duration
		for _, follower := range removeNode(nodes, leader) {
			delays = append(delays, c.estimatePair(leader, follower))
		}
		slices.Sort(delays)
		best = min(best, delays[followers-1])
	}
	return best
}

// judgeCommit returns what was measured if a node would commit much more slowly than a majority does
// without it, and otherwise "".
func (c *comparison) judgeCommit(id cluster.NodeID) string {
	others := removeNode(c.voters, id)
	followers := len(c.voters) / 2
	if followers == 0 || len(others) <= followers {
		return "" // the others are no majority
	}
	if c.isFullAlone(id, others, followers) {
		return diskIsFull
	}
	toMajority := c.listRoutes(id, others)[followers-1]
	work := c.estimateWork(id)
	best := c.estimateBestLeader(others, followers)
	if work+toMajority.delay <= c.factor*best+c.margin+toMajority.distance {
		return ""
	}

	finding := toMajority.describe("the other nodes")
	// A node that waits for the CPU is also late with its calls.
	if r := c.reports[id]; r != nil && max(work, 4*c.estimateLow(r.CPU)) > toMajority.delay {
		finding = c.describeWork(r)
	}
	if c.trustsUnknown || toMajority.hasFailures {
		return finding
	}
	return fmt.Sprintf("%s, while a commit without it is delayed by %d ms", finding, best.Milliseconds())
}

const diskIsFull = "its disk is full"

// isFullAlone reports whether a node's disk has been full for some rounds, while a majority with space
// can commit. That is better than this node however slow it is.
func (c *comparison) isFullAlone(id cluster.NodeID, others []cluster.NodeID, followers int) bool {
	isFull := func(id cluster.NodeID) bool { return c.reports[id] != nil && c.reports[id].Full }
	if !isFull(id) || shortWindow.estimateLow(c.reports[id].Disk) < fullDelay {
		return false
	}
	withSpace := slices.DeleteFunc(slices.Clone(others), isFull)
	return len(withSpace) > followers && c.estimateBestLeader(withSpace, followers) < failed.toDuration()
}

// judgeReach returns what was measured if a node would serve one of the healthy voters badly, while
// another leader would serve all of them well. Otherwise it returns "".
func (c *comparison) judgeReach(id cluster.NodeID, healthy []cluster.NodeID) string {
	if len(healthy) < 3 {
		return ""
	}
	// The links to a node with packet loss differ by chance, and after an outage they return one by one.
	// So the other leader must have done well for long.
	long := c.withWindow(longWindow)
	best := long.estimateBestLeader(healthy, len(healthy)-1)
	if best > long.margin {
		return ""
	}
	routes := c.listRoutes(id, healthy)
	worst := routes[len(routes)-1]
	if !worst.isLateNow || worst.delay <= c.factor*best+c.margin+worst.distance {
		return ""
	}
	return worst.describe("one other node")
}

// judgeCut returns what was measured if a node hardly reaches one of the served nodes at all, while one of
// the leaders reaches all of them. Otherwise it returns "". It compares only links, so it holds at any load.
func (c *comparison) judgeCut(id cluster.NodeID, leaders, served []cluster.NodeID) string {
	if len(served) < 3 {
		return ""
	}
	best := failed.toDuration()
	for _, leader := range leaders {
		best = min(best, c.estimateWorstLink(leader, served))
	}
	if best > longWindow.margin && c.rounds < keptRounds {
		return "" // loaded links differ by chance for some seconds
	}
	routes := c.listRoutes(id, served)
	worst := routes[len(routes)-1]
	if !worst.isLateNow || worst.delay <= c.factor*best+shortWindow.margin+worst.distance {
		return ""
	}
	return worst.describe("one other node")
}

// estimateWorstLink returns the high estimate of a node's slowest link to some nodes. It is a failure if
// any recent call has failed, because links return one by one after an outage.
func (c *comparison) estimateWorstLink(from cluster.NodeID, nodes []cluster.NodeID) (worst time.Duration) {
	for _, to := range removeNode(nodes, from) {
		delays := c.findLink(from, to).Delays
		if slices.Contains(delays, failed) {
			return failed.toDuration()
		}
		worst = max(worst, longWindow.estimateHigh(delays))
	}
	return worst
}

func (r route) describe(peers string) string {
	if r.hasFailures {
		return fmt.Sprintf("calls between it and %s fail (at least those with full-size packets)", peers)
	}
	return fmt.Sprintf("calls between it and %s take %d ms instead of %d ms",
		peers, (r.distance + r.delay).Milliseconds(), r.distance.Milliseconds())
}

// describeWork names the slowest step on a node.
func (c *comparison) describeWork(r *report) string {
	disk := c.estimateLow(r.Disk)
	apply := c.estimateLow(r.Apply)
	cpu := c.estimateLow(r.CPU)
	// A slow CPU delays the other steps too, and a slow disk delays apply.
	switch {
	case r.Full:
		return diskIsFull
	case 2*cpu >= max(disk, apply):
		return fmt.Sprintf("it waits %d ms for the CPU", cpu.Milliseconds())
	case 2*disk >= apply:
		return fmt.Sprintf("a sync of its disk takes %d ms", disk.Milliseconds())
	}
	return fmt.Sprintf("it takes %d ms to commit and apply a log entry", apply.Milliseconds())
}

// findSlowNodes returns the members that are too slow to lead, with what was measured. before is the
// result of the last round.
func (c *comparison) findSlowNodes(members []cluster.NodeID, before Findings) Findings {
	slow := Findings{}
	judgeNodes := func(nodes []cluster.NodeID, judge func(*comparison, cluster.NodeID) string) {
		for _, id := range nodes {
			if r := c.reports[id]; r != nil && r.Round < freshRounds {
				continue // the other reports may describe the time in which it was down
			}
			short := c.withWindow(shortWindow)
			long := c.withWindow(longWindow)
			if before[id] != "" {
				long.window = recoveryWindow
			}
			if finding := cmp.Or(judge(short, id), judge(long, id)); finding != "" {
				slow[id] = finding
			}
		}
	}
	judgeNodes(members, (*comparison).judgeCommit)
	listHealthy := func(nodes []cluster.NodeID) []cluster.NodeID {
		return slices.DeleteFunc(slices.Clone(nodes), func(id cluster.NodeID) bool {
			return slow[id] != "" || isNewcomer(id, c.reports)
		})
	}
	voters := listHealthy(c.voters)
	served := listHealthy(members)
	judgeNodes(voters, func(c *comparison, id cluster.NodeID) string {
		return cmp.Or(c.judgeReach(id, voters), c.judgeCut(id, voters, voters))
	})
	// Non-voters serve clients too. They only choose among the remaining leaders, so that one is always left.
	leaders := listHealthy(voters)
	judgeNodes(leaders, func(c *comparison, id cluster.NodeID) string { return c.judgeCut(id, leaders, served) })
	return slow
}

// isNewcomer reports whether some node has not yet measured a full series of calls to a node.
func isNewcomer(id cluster.NodeID, reports map[cluster.NodeID]*report) bool {
	for from, r := range reports {
		if from != id && len(r.Links[id].Delays) < keptRounds {
			return true
		}
	}
	return false
}

// removeNode returns a copy of nodes without id.
func removeNode(nodes []cluster.NodeID, id cluster.NodeID) []cluster.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(other cluster.NodeID) bool { return other == id })
}
