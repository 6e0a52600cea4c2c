package group

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/fitness"
)

// Raft keeps a leader as long as its heartbeats are answered. This file ensures that an unfit leader
// gives way (G5). It only withholds messages, as a network may, so a wrong verdict loses no data. See
// "Sick nodes" in docs/design/replication.md.

var errUnfit = errors.New("the node is too slow to lead")

// These times are in rounds of Tuning.Probe.
const (
	// graceRounds is how long an unfit leader has to hand over, before it is deposed.
	graceRounds = 2
	// If the fit nodes elect nobody within electionRounds, an unfit one may lead for toleranceRounds.
	// It may be the only one with the newest entries.
	electionRounds  = 8
	toleranceRounds = 50
	// yieldRounds is the pause after an attempt to hand over. Each attempt stalls the group, and the
	// leadership may return.
	yieldRounds = 10
)

// succession is the state of the replacement of an unfit leader.
type succession struct {
	// deposed is the term whose leader neither sends appends nor has them accepted, or 0.
	deposed atomic.Uint64
	// tolerance counts down the rounds in which unfit nodes may lead.
	tolerance atomic.Int32
	// unfit wakes yieldLeadership. It has capacity 1.
	unfit chan handover

	// Only reviewLeader uses these counts of rounds.
	unfitRounds, leaderlessRounds int
}

// handover is a leader's reason to give way in a term.
type handover struct {
	term  uint64
	alarm Alarm
	heir  cluster.NodeID // zero leaves the choice to chooseSuccessor
}

// reviewLeader applies the verdict of one round to the group. It does not block.
func (g *Group) reviewLeader(v *fitness.Verdict) {
	r := g.raft.Load()
	if r == nil {
		return
	}
	s := &g.succession
	term := r.CurrentTerm()
	_, leader := g.leader()
	switch {
	case leader.IsZero() && len(v.Unfit) > 0:
		s.countLeaderlessRound()
	case v.Unfit[leader] != "" && countVoters(r.GetConfiguration().Configuration()) > 2:
		// A node that is elected right after an outage has not measured the others again yet.
		isJustElected := s.tolerance.Load() > toleranceRounds-graceRounds
		if leader == g.o.Node && !isJustElected {
			s.requestHandover(handover{term: term, alarm: Alarm{Kind: AlarmSick, Detail: v.Unfit[leader]}})
		}
		if s.countUnfitRound() && s.deposed.Swap(term) != term {
			g.o.Log.Warn("the leader is sick and has not handed over, so another one is elected",
				"leader", leader, "measured", v.Unfit[leader])
		}
	default:
		s.unfitRounds = 0
		s.leaderlessRounds = 0
		s.tolerance.Store(0)
		s.deposed.Store(0)
	}
}

// countLeaderlessRound counts a round in which unfit nodes are kept from an election.
func (s *succession) countLeaderlessRound() {
	s.unfitRounds = 0
	s.leaderlessRounds++
	if s.leaderlessRounds >= electionRounds {
		s.tolerance.Store(toleranceRounds)
		s.deposed.Store(0)
	}
}

// countUnfitRound counts a round under an unfit leader, and reports whether its time is up.
func (s *succession) countUnfitRound() bool {
	s.leaderlessRounds = 0
	if s.tolerance.Load() > 0 {
		s.tolerance.Add(-1)
		return false
	}
	s.unfitRounds++
	return s.unfitRounds > graceRounds
}

func (s *succession) requestHandover(h handover) {
	select {
	case s.unfit <- h:
	default: // the request is repeated while its reason lasts
	}
}

// isDeposed reports whether the leader of a term must be cut off.
func (g *Group) isDeposed(term uint64) bool { return term != 0 && g.succession.deposed.Load() == term }

// isUnfit reports whether a node should not lead.
func (g *Group) isUnfit(node cluster.NodeID) bool { return g.o.Router.Verdict().Unfit[node] != "" }

// mayCampaign reports whether this node supports a pre-vote for a node, which may be itself.
func (g *Group) mayCampaign(node cluster.NodeID) bool {
	return !g.isUnfit(node) || g.succession.tolerance.Load() > 0
}

// screenUnfit returns an error for a request by which an unfit node would stay or become the leader.
func (g *Group) screenUnfit(cmd any) error {
	switch req := cmd.(type) {
	case *raft.AppendEntriesRequest:
		if g.isDeposed(req.Term) {
			return errUnfit
		}
	case *raft.RequestPreVoteRequest:
		if !g.mayCampaign(nodeOf(raft.ServerID(req.ID))) {
			return errUnfit
		}
	}
	return nil
}

// yieldLeadership makes the requested hand-overs, until the group closes.
func (g *Group) yieldLeadership() {
	var tried time.Time
	for {
		select {
		case <-g.ctx.Done():
			return
		case h := <-g.succession.unfit:
			r := g.leaderIn(h.term)
			if r == nil || time.Since(tried) < yieldRounds*g.o.Tuning.Probe {
				continue
			}
			g.raiseAlarm(h.alarm)
			if err := g.handOver(r, h.heir); err != nil {
				g.o.Log.Warn("could not transfer leadership", "err", err)
			}
			tried = time.Now()
		}
	}
}

// pollFollowers lets a leader poll the members. It requests a hand-over if its clock is wrong, which
// no probe shows.
func (g *Group) pollFollowers() {
	term := g.leadingTerm()
	if term == 0 {
		return
	}
	polled := time.Now()
	g.pollStatusWithin(g.o.Tuning.CallWait)
	if g.isUnfit(g.o.Node) {
		return // reviewLeader names the reason
	}
	if g.clockAgreed(0, polled) {
		return
	}
	reports, _ := g.voterReports(polled)
	heir := slices.IndexFunc(reports, func(p peerReport) bool {
		return g.clockAgreed(p.offset, polled) && !g.isUnfit(nodeOf(p.server))
	})
	if heir < 0 {
		return // the right time is unknown, and entry time is safe under any leader
	}
	g.succession.requestHandover(handover{term: term, alarm: Alarm{Kind: AlarmClock}, heir: nodeOf(reports[heir].server)})
}
