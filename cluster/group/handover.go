package group

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// Raft keeps a leader as long as its own calls are answered. This file makes a leader
// hand over if its followers cannot call it, or if its clock is wrong.

// yieldPolls is how many polls a leader skips after an attempt to hand over. Each attempt
// stalls the group, and the leadership may return.
const yieldPolls = 3

// callback is a follower's test of its way to the leader.
type callback struct {
	mu      sync.Mutex
	running bool
	begun   time.Time
	shutOut uint64 // the term in which the last test failed; 0 if it passed
}

// callBack answers a poll by the leader of term with a call in the other direction, in
// the background. It reports whether the previous call showed the need for another
// leader.
func (g *Group) callBack(leader raft.ServerID, term uint64) (shutOut bool) {
	c := &g.callback
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running && time.Since(c.begun) > g.o.Tuning.Health/8 {
		c.running = true
		c.begun = time.Now()
		go func() {
			failed := g.prefersOtherLeader(leader)
			c.mu.Lock()
			defer c.mu.Unlock()
			c.running = false
			c.shutOut = 0
			if failed {
				c.shutOut = term
			}
		}()
	}
	return c.shutOut == term
}

// prefersOtherLeader reports whether this node can call a majority of the voters, but not
// the leader. It takes less than Tuning.Health, so the next poll gets the result.
func (g *Group) prefersOtherLeader(leader raft.ServerID) bool {
	polled := time.Now()
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait/4)
	defer cancel()
	if _, ok := g.pollMember(ctx, leader); ok {
		return false
	}
	ctx, cancel = context.WithTimeout(g.ctx, g.o.Tuning.CallWait/2)
	defer cancel()
	g.pollStatus(ctx)
	reports, majority := g.voterReports(polled)
	leaderAnswers := slices.ContainsFunc(reports, func(p peerReport) bool { return p.server == leader })
	return len(reports)+1 >= majority && !leaderAnswers
}

// yieldIfUnfit hands over if the voters' reports since polled show that another node
// would lead better. It reports whether it tried.
func (g *Group) yieldIfUnfit(polled time.Time) bool {
	r, term := g.raft.Load(), g.leadingTerm()
	if r == nil || term == 0 {
		return false
	}
	reports, _ := g.voterReports(polled)
	isShutOut := func(p peerReport) bool { return p.shutOut && p.term == term }
	var why AlarmKind
	var heir int // an index into reports; -1 leaves the choice to handOver
	switch {
	case slices.ContainsFunc(reports, isShutOut):
		// A voter that can call this node can also replicate to it.
		why = AlarmPortClosed
		heir = slices.IndexFunc(reports, func(p peerReport) bool { return !isShutOut(p) })
	case !g.clockAgreed(0, polled):
		why = AlarmClock
		heir = slices.IndexFunc(reports, func(p peerReport) bool {
			return g.clockAgreed(p.offset, polled)
		})
		if heir < 0 {
			return false // the right time is unknown, and entry time is safe under any leader
		}
	default:
		return false
	}
	var to cluster.NodeID
	if heir >= 0 {
		to = nodeOf(reports[heir].server)
	}
	g.raiseAlarm(Alarm{Kind: why})
	if err := g.handOver(r, to); err != nil {
		g.o.Log.Warn("could not transfer leadership", "err", err)
	}
	return true
}
