package group

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// ErrNotLeader means that a task of the leader was requested on a node that does not lead, or that
// is handing its leadership over. It is a cluster.ErrUnavailable.
var ErrNotLeader = fmt.Errorf("%w: %w", cluster.ErrUnavailable, errNotLeader)

// ErrBehind means that the node has not caught up, or lacks bodies.
var ErrBehind = errors.New("the node has not caught up")

// promoteLag is how many entries a new voter may be behind.
const promoteLag = 1024

// Member is one member of the group.
type Member struct {
	Node        cluster.NodeID
	Incarnation uint32
	Voter       bool
}

// Configuration returns the members as this node knows them.
func (g *Group) Configuration() []Member {
	r := g.raft.Load()
	if r == nil {
		return nil
	}
	var out []Member
	for _, s := range r.GetConfiguration().Configuration().Servers {
		node, inc, err := ParseServer(string(s.ID))
		if err != nil {
			continue // not written by us
		}
		out = append(out, Member{Node: node, Incarnation: inc, Voter: s.Suffrage == raft.Voter})
	}
	return out
}

// Voters returns the voters as this node knows them.
func (g *Group) Voters() (voters cluster.Voters) {
	for _, m := range g.Configuration() {
		switch {
		case !m.Voter:
		case m.Node == g.o.Node:
			voters.HasSelf = true
		default:
			voters.Others = append(voters.Others, m.Node)
		}
	}
	return voters
}

// leaderRaft returns the raft instance if this node leads and may serve.
func (g *Group) leaderRaft() (*raft.Raft, error) {
	if err := g.stopReason(); err != nil {
		return nil, err
	}
	r := g.raft.Load()
	if r == nil || g.leadingTerm() == 0 {
		return nil, ErrNotLeader
	}
	return r, nil
}

// awaitFuture waits for a future within ctx. The change may happen after ctx ends.
func (g *Group) awaitFuture(ctx context.Context, r *raft.Raft, f raft.Future) error {
	ch := make(chan error, 1)
	go func() { ch <- g.awaitApply(r, f) }()
	select {
	case err := <-ch:
		if errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return fmt.Errorf("%w: %w", ErrNotLeader, err)
		}
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", cluster.ErrUnavailable, ctx.Err())
	}
}

func changeTimeout(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(time.Until(d), time.Millisecond)
	}
	return opLimit
}

// AddNonvoter adds a node without a vote. A node never joins as a voter, because raft
// would count its empty log towards the majority at once.
func (g *Group) AddNonvoter(ctx context.Context, node cluster.NodeID, incarnation uint32) error {
	r, err := g.leaderRaft()
	if err != nil {
		return err
	}
	name := ServerName(node, incarnation)
	if s, ok := findNode(r.GetConfiguration().Configuration(), node); ok {
		if string(s.ID) == name {
			return nil
		}
		return fmt.Errorf("%w: the node is a member under another incarnation, remove that first", cluster.ErrRefused)
	}
	return g.awaitFuture(ctx, r, r.AddNonvoter(raft.ServerID(name), raft.ServerAddress(name), 0, changeTimeout(ctx)))
}

// Promote makes a non-voter a voter, if it has caught up and has all bodies.
// risk allows a majority of voters that are not complete.
func (g *Group) Promote(ctx context.Context, node cluster.NodeID, risk bool) error {
	r, err := g.leaderRaft()
	if err != nil {
		return err
	}
	conf := r.GetConfiguration().Configuration()
	s, ok := findNode(conf, node)
	if !ok {
		return cluster.ErrNotMember
	}
	if s.Suffrage == raft.Voter {
		return nil
	}
	g.pollStatusWithin(g.o.Tuning.CallWait) // a silent member must not use up the time of the change
	p, ok := g.health.get(node)
	if !ok || time.Since(p.at) > reportAge || p.server != s.ID {
		return fmt.Errorf("%w: it does not answer", ErrBehind)
	}
	last := r.LastIndex()
	if p.last+promoteLag < last || p.applied+promoteLag < last || p.repairing {
		return fmt.Errorf("%w: at %d of %d", ErrBehind, p.applied, last)
	}
	if !p.complete && !risk {
		return fmt.Errorf("%w: it lacks bodies", ErrBehind)
	}
	next := conf.Clone()
	setSuffrage(&next, s.ID, raft.Voter)
	if err := g.checkCompleteMajority(next, risk); err != nil {
		return err
	}
	return g.awaitFuture(ctx, r, r.AddVoter(s.ID, s.Address, 0, changeTimeout(ctx)))
}

// Remove takes a node out of the group.
func (g *Group) Remove(ctx context.Context, node cluster.NodeID, risk bool) error {
	r, s, err := g.prepareRemoval(node, risk)
	if errors.Is(err, cluster.ErrNotMember) {
		return nil
	}
	if err != nil {
		return err
	}
	return g.awaitFuture(ctx, r, r.RemoveServer(s.ID, 0, changeTimeout(ctx)))
}

// Demote takes the vote from a member, which keeps its replica. It returns cluster.ErrQuorum unless a
// majority of the other voters is complete.
func (g *Group) Demote(ctx context.Context, node cluster.NodeID) error {
	r, s, err := g.prepareRemoval(node, false)
	if err != nil {
		return err
	}
	return g.awaitFuture(ctx, r, r.DemoteVoter(s.ID, 0, changeTimeout(ctx)))
}

// prepareRemoval finds the member that is to be removed or demoted, and checks that the group can spare it.
func (g *Group) prepareRemoval(node cluster.NodeID, risk bool) (*raft.Raft, raft.Server, error) {
	r, err := g.leaderRaft()
	if err != nil {
		return nil, raft.Server{}, err
	}
	conf := r.GetConfiguration().Configuration()
	s, ok := findNode(conf, node)
	if !ok {
		return nil, s, cluster.ErrNotMember
	}
	if s.Suffrage == raft.Voter {
		if countVoters(conf) == 1 {
			return nil, s, fmt.Errorf("%w: the last voter", cluster.ErrQuorum)
		}
		g.pollStatusWithin(g.o.Tuning.CallWait)
		next := conf.Clone()
		setSuffrage(&next, s.ID, raft.Nonvoter)
		if err := g.checkCompleteMajority(next, risk); err != nil {
			return nil, s, err
		}
	}
	return r, s, nil
}

func setSuffrage(c *raft.Configuration, id raft.ServerID, to raft.ServerSuffrage) {
	for i := range c.Servers {
		if c.Servers[i].ID == id {
			c.Servers[i].Suffrage = to
		}
	}
}

// checkCompleteMajority refuses a configuration unless a majority of its voters is reachable and
// has every body (R12). Otherwise the next failure could lose bodies. risk overrides the check.
func (g *Group) checkCompleteMajority(c raft.Configuration, risk bool) error {
	voters, complete := 0, 0
	for _, s := range c.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if s.ID == g.self {
			if g.isComplete() {
				complete++
			}
			continue
		}
		p, ok := g.health.get(nodeOf(s.ID))
		isCurrent := ok && time.Since(p.at) < reportAge && p.server == s.ID
		if isCurrent && p.complete {
			complete++
		}
	}
	if complete < voters/2+1 && !risk {
		return fmt.Errorf("%w: only %d of %d voters would hold all mail", cluster.ErrQuorum, complete, voters)
	}
	return nil
}

// TransferLeadership hands the leadership to a node, or, with the zero id, to
// the voter that is most up to date.
func (g *Group) TransferLeadership(ctx context.Context, to cluster.NodeID) error {
	r, err := g.leaderRaft()
	if err != nil {
		return err
	}
	if !to.IsZero() {
		s, ok := findNode(r.GetConfiguration().Configuration(), to)
		switch {
		case !ok:
			return cluster.ErrNotMember
		case s.Suffrage != raft.Voter:
			return fmt.Errorf("%w: that node has no vote", cluster.ErrRefused)
		case s.ID == g.self:
			return nil
		}
		if finding := g.o.Router.Verdict().Sick[to]; finding != "" {
			return fmt.Errorf("%w: that node is too slow to lead: %s", cluster.ErrUnavailable, finding)
		}
	}
	s, err := g.chooseSuccessor(ctx, r, to)
	if err != nil {
		return err
	}
	return g.transferLeadership(r, s, func(f raft.Future) error { return g.awaitFuture(ctx, r, f) })
}

// openTransfers records the targets of unanswered leadership transfers, with the last log
// index at the time. Raft's request to such a member waits behind an append in flight.
// A second request would block raft until that append ends, and forever if it loses
// the leadership in the meantime.
type openTransfers struct {
	mu    sync.Mutex
	until map[raft.ServerID]uint64
}

func (a *openTransfers) isWaitingFor(s raft.ServerID, last uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return last < a.until[s]
}

// transferLeadership gives the leadership to a member that chooseSuccessor has returned.
func (g *Group) transferLeadership(r *raft.Raft, s raft.Server, await func(raft.Future) error) error {
	last := r.LastIndex()
	err := await(r.LeadershipTransferToServer(s.ID, s.Address))
	g.transfers.mu.Lock()
	defer g.transfers.mu.Unlock()
	if err != nil {
		if g.transfers.until == nil {
			g.transfers.until = map[raft.ServerID]uint64{}
		}
		g.transfers.until[s.ID] = last
		return err
	}
	delete(g.transfers.until, s.ID)
	return nil
}

// chooseSuccessor selects the target of a leadership transfer: to, or the most up-to-date voter
// if to is zero. The target must be reachable and fit. Raft refuses all proposals during a
// transfer, and delayAppend can delay an append to an unreachable member for days.
func (g *Group) chooseSuccessor(ctx context.Context, r *raft.Raft, to cluster.NodeID) (heir raft.Server, err error) {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait/2)
	defer cancel()
	g.pollStatus(ctx)
	var most uint64
	for _, s := range r.GetConfiguration().Configuration().Servers {
		node := nodeOf(s.ID)
		if s.Suffrage != raft.Voter || s.ID == g.self {
			continue
		}
		if !to.IsZero() && node != to {
			continue
		}
		p, ok := g.health.get(node)
		hasAnswered := ok && !p.at.Before(start) && p.server == s.ID
		if !hasAnswered || p.repairing || g.isUnfit(node) {
			continue
		}
		if g.trans.reach.whenReachable(s.ID) != nil || g.transfers.isWaitingFor(s.ID, p.last) {
			continue
		}
		if heir.ID == "" || p.last > most {
			heir, most = s, p.last
		}
	}
	if heir.ID == "" {
		return heir, fmt.Errorf("%w: no other voter is ready to lead", cluster.ErrUnavailable)
	}
	return heir, nil
}
