package group

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// Raft assumes that a member never forgets what it has acknowledged. A data directory restored from
// a copy breaks that assumption. This file ensures that a rolled-back member does not vote (G13).
// See "A data directory from the past" in docs/design/raft-guards.md.

var (
	errForked  = errors.New("the two nodes have committed different histories")
	errAbstain = errors.New("vote withheld: the candidate may lack committed entries")
)

// histories holds this member's lineage and what the other members have reported.
type histories struct {
	// polled is set once the reachable members were asked after the start.
	polled atomic.Bool

	mu     sync.Mutex
	own    lineage // last is not maintained
	copied bool    // Options.Copied, until the member has caught up
	heard  map[raft.ServerID]logEnds
	// announced holds the highest durable notice that each node has given an earlier run of
	// this member.
	announced map[cluster.NodeID]position
}

func (m *histories) recordAnnounced(from cluster.NodeID, p position) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.announced[from].before(p) {
		m.announced[from] = p
	}
}

// logEnds are the tip and the last position of a member's newest lineage.
type logEnds struct{ tip, last position }

// ackOf returns the record of a member, or nil. mu is held.
func (m *histories) ackOf(id raft.ServerID) *ack {
	for i := range m.own.acks {
		if m.own.acks[i].server == id {
			return &m.own.acks[i]
		}
	}
	return nil
}

// recordAcknowledged records that a committed index is durable in a member's log.
func (m *histories) recordAcknowledged(id raft.ServerID, index uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if a := m.ackOf(id); a != nil {
		a.index = max(a.index, index)
	} else if len(m.own.acks) < maxAcks {
		m.own.acks = append(m.own.acks, ack{server: id, index: index})
	}
}

// hasForked reports whether a member has committed a different history.
func (m *histories) hasForked(id raft.ServerID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	a := m.ackOf(id)
	return a != nil && a.forked
}

// recordApplied records the entries that the state has applied directly after prev.
func (m *histories) recordApplied(prev position, entries []cluster.Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range entries {
		next := position{entries[i].Term, entries[i].Index}
		// Entries up to the tip are being replayed after a restart.
		if next.term != prev.term && m.own.tip.before(next) {
			kept := m.own.links[max(0, len(m.own.links)+1-maxLinks):]
			m.own.links = append(kept, link{prev, next, entries[i].Time})
		}
		prev = next
	}
	if m.own.tip.before(prev) {
		m.own.tip = prev
	}
}

// wouldOverwrite reports whether an append would replace a committed entry.
func (m *histories) wouldOverwrite(entries []*raft.Log) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range entries {
		if e.Index > m.own.tip.index {
			break
		}
		if m.own.provesCommitted(func(p position) bool { return e.Index <= p.index && e.Term > p.term }) {
			return true
		}
	}
	return false
}

// retainMembers forgets servers that are no longer members.
func (m *histories) retainMembers(servers []raft.Server) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.own.acks = slices.DeleteFunc(m.own.acks, func(a ack) bool {
		if slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == a.server }) {
			return false
		}
		delete(m.heard, a.server)
		delete(m.announced, nodeOf(a.server))
		return true
	})
}

// Past describes the signs that a member's data was restored from an older copy.
type Past struct {
	// RolledBack means that another member proved that this one lost acknowledged entries.
	// Copied is Options.Copied. Both end when this member has caught up.
	RolledBack, Copied bool
	// Forked lists the members that have committed a different history.
	Forked []cluster.NodeID
}

func (m *histories) past() Past {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := Past{RolledBack: m.own.rolledBack, Copied: m.copied}
	for _, a := range m.own.acks {
		if a.forked {
			p.Forked = append(p.Forked, nodeOf(a.server))
		}
	}
	return p
}

// loadLineage reads this member's lineage from the log file.
func (g *Group) loadLineage() (err error) {
	m := &g.histories
	if b := g.store.Lineage(); b != nil {
		m.own, err = decodeLineage(b)
		if err != nil {
			return fmt.Errorf("group %s: %w", g.o.Group, err)
		}
	}
	m.own.server = g.self
	m.copied = g.o.Copied
	m.heard = map[raft.ServerID]logEnds{}
	m.announced = map[cluster.NodeID]position{}
	index, term := g.o.Machine.Applied()
	m.recordApplied(position{term, index}, nil)
	return nil
}

func (g *Group) saveLineage() error { return g.store.SetLineage(g.histories.encode(position{})) }

func (m *histories) encode(last position) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.own
	l.last = last
	return l.encode()
}

// runningRaft returns the raft instance, or the reason why there is none.
func (g *Group) runningRaft() (*raft.Raft, error) {
	if err := g.stopReason(); err != nil {
		return nil, err
	}
	if r := g.raft.Load(); r != nil {
		return r, nil
	}
	return nil, fmt.Errorf("group %s is restarting: %w", g.o.Group, cluster.ErrUnavailable)
}

// lineageMessage returns this member's lineage for another member.
func (g *Group) lineageMessage() ([]byte, error) {
	r, err := g.runningRaft()
	if err != nil {
		return nil, err
	}
	last, err := g.findLogEnd(r)
	if err != nil {
		return nil, err
	}
	return g.histories.encode(last), nil
}

// findLogEnd returns the position of this member's last entry.
func (g *Group) findLogEnd(r *raft.Raft) (position, error) {
	last := position{index: r.LastIndex()}
	if b := g.base.Load(); b != nil && b.index == last.index {
		last.term = b.term
	} else if last.index > 0 {
		var l raft.Log
		if err := g.store.GetLog(last.index, &l); err != nil {
			return position{}, err
		}
		last.term = l.Term
	}
	return last, nil
}

// compareLineage compares another member's lineage with this member's.
func (g *Group) compareLineage(from cluster.NodeID, msg []byte) error {
	theirs, err := decodeLineage(msg)
	if err != nil {
		return err
	}
	if nodeOf(theirs.server) != from {
		return fmt.Errorf("%w: lineage of another node", errWire)
	}
	r, err := g.runningRaft()
	if err != nil {
		return err
	}
	// Read after the message has arrived, so it covers every acknowledgement in it.
	have := max(r.LastIndex(), g.appliedIndex())
	g.histories.recordAcknowledged(theirs.server, theirs.tip.index)
	if a, ok := g.histories.compareLineage(&theirs, have); ok {
		g.raiseAlarm(a)
	}
	return nil
}

// compareLineage records what theirs proves, given that the local log ends at have. It
// returns an alarm for a new finding.
func (m *histories) compareLineage(theirs *lineage, have uint64) (Alarm, bool) {
	var us ack
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.IndexFunc(theirs.acks, func(a ack) bool { return a.server == m.own.server }); i >= 0 {
		us = theirs.acks[i]
	}
	them := m.ackOf(theirs.server)
	if them == nil || them.forked {
		return Alarm{}, false
	}
	if us.forked || m.own.conflictsWith(theirs) {
		them.forked = true
		delete(m.heard, theirs.server)
		return Alarm{Kind: AlarmForked, Index: m.own.tip.index}, true
	}
	found := us.index > have && !m.own.rolledBack
	if found {
		m.own.rolledBack = true
		clear(m.heard) // a resumed virtual machine remembers old reports
	}
	m.heard[theirs.server] = logEnds{theirs.tip, theirs.last}
	return Alarm{Kind: AlarmRolledBack, Index: us.index}, found
}

// exchangeLineage swaps lineages with a node. Afterwards both have compared them.
func (g *Group) exchangeLineage(node cluster.NodeID) error {
	if g.o.test.noLineage {
		return nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	_, err := g.exchangeReports(ctx, node)
	return err
}

// vettedLayer exchanges lineages before it opens a raft connection. A restart of
// either member needs a new connection, so raft never acts before the comparison.
type vettedLayer struct {
	raft.StreamLayer
	g *Group
}

func (v vettedLayer) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id := raft.ServerID(addr)
	if !v.g.histories.hasForked(id) {
		if err := v.g.exchangeLineage(nodeOf(id)); err != nil {
			return nil, err
		}
	}
	if v.g.histories.hasForked(id) {
		return nil, errForked
	}
	return v.StreamLayer.Dial(addr, timeout)
}

// pollLineages exchanges lineages with all other members and reports whether all answered.
func (g *Group) pollLineages() bool {
	r := g.raft.Load()
	if r == nil {
		return false
	}
	servers := r.GetConfiguration().Configuration().Servers
	g.histories.retainMembers(servers)
	var wg sync.WaitGroup
	var reached, missed atomic.Bool
	for _, s := range servers {
		if s.ID != g.self {
			wg.Go(func() {
				if g.exchangeLineage(nodeOf(s.ID)) == nil {
					reached.Store(true)
				} else {
					missed.Store(true)
				}
			})
		}
	}
	wg.Wait()
	// If no member answered, this node's own network may not be up yet.
	if reached.Load() || len(servers) <= 1 {
		g.histories.polled.Store(true)
	}
	return !missed.Load()
}

// restingPolls is how many polls in a row a member may skip while its lineage stays the
// same.
const restingPolls = 4

// watchLineage polls the members, ends the restrictions on a member that has
// caught up, and saves the lineage. While the group has a leader, it seldom repeats a
// lineage that all members have. It polls as soon as the leader is lost.
func (g *Group) watchLineage() {
	var known []byte // the lineage that all members have
	skipped := 0
	for {
		var changed <-chan struct{}
		next := g.leaderChanged()
		own, err := g.lineageMessage()
		unchanged := err == nil && bytes.Equal(own, known)
		_, hasLeader := g.Leader()
		if hasLeader && unchanged && skipped < restingPolls {
			skipped++
			changed = next
		} else {
			skipped = 0
			known = nil
			if g.pollLineages() {
				known = own
			}
		}
		pause := g.o.Tuning.Health
		if !g.tryClearSuspicion() || !g.histories.polled.Load() {
			pause = min(pause, g.o.Tuning.Heartbeat/4)
		}
		if g.stopReason() != nil {
			return
		}
		if err := g.saveLineage(); err != nil {
			return // the store reports its failure and stops the group
		}
		select {
		case <-g.ctx.Done():
			return
		case <-cluster.Tick(pause):
		case <-changed:
		}
	}
}

// tryClearSuspicion reports whether this member is free of suspicion. A read index ends
// a suspicion: it proves that the member holds everything committed.
func (g *Group) tryClearSuspicion() bool {
	m := &g.histories
	if p := m.past(); !p.RolledBack && !p.Copied {
		return true
	}
	if _, ok := g.Leader(); !ok {
		return false
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	if g.ReadIndex(ctx) != nil {
		return false
	}
	if g.o.CaughtUp != nil {
		g.o.CaughtUp()
	}
	m.mu.Lock()
	m.own.rolledBack, m.copied = false, false
	m.mu.Unlock()
	g.raiseAlarm(Alarm{Kind: AlarmCaughtUp, Index: g.appliedIndex()})
	return true
}

// mayElect reports whether this member may support a candidate, itself included,
// whose log ends at last. Raft compares last with the local log only. A suspect
// member cannot rely on that log, so it compares with those of all other voters.
func (g *Group) mayElect(last position) bool {
	m := &g.histories
	r := g.raft.Load()
	if r == nil || !m.polled.Load() {
		return false
	}
	servers := r.GetConfiguration().Configuration().Servers
	m.mu.Lock()
	defer m.mu.Unlock()
	suspect := m.own.rolledBack || m.copied
	for _, s := range servers {
		ends, heard := m.heard[s.ID]
		if last.before(ends.tip) || (heard && last.before(m.announced[nodeOf(s.ID)])) {
			return false
		}
		isOtherVoter := s.ID != g.self && s.Suffrage == raft.Voter
		if suspect && isOtherVoter && (!heard || last.before(ends.last)) {
			return false
		}
	}
	return true
}

// screenRequest returns an error for an incoming request that must not reach raft.
func (g *Group) screenRequest(cmd any) error {
	if g.o.test.noLineage {
		return nil
	}
	if h, ok := cmd.(raft.WithRPCHeader); ok && g.histories.hasForked(raft.ServerID(h.GetRPCHeader().ID)) {
		return errForked
	}
	switch req := cmd.(type) {
	case *raft.AppendEntriesRequest:
		if req.Term >= g.term() && g.histories.wouldOverwrite(req.Entries) {
			return errForked
		}
	case *raft.RequestVoteRequest:
		if !g.mayElect(position{req.LastLogTerm, req.LastLogIndex}) {
			return errAbstain
		}
	case *raft.RequestPreVoteRequest:
		if !g.mayElect(position{req.LastLogTerm, req.LastLogIndex}) {
			return errAbstain
		}
	}
	return nil
}

// requestVoteIfEligible sends a request for a vote if this member may lead. It checks again
// afterwards, because opening the connection can reveal a rollback.
func (t *transport) requestVoteIfEligible(last position, send func() error) error {
	if !t.g.mayElect(last) {
		return errAbstain
	}
	if err := send(); err != nil {
		return err
	}
	if !t.g.mayElect(last) {
		return errAbstain
	}
	return nil
}

// RequestVote asks for a vote unless this member may lack committed entries.
func (t *transport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return t.requestVoteIfEligible(position{args.LastLogTerm, args.LastLogIndex}, func() error {
		return t.NetworkTransport.RequestVote(id, target, args, resp)
	})
}

// RequestPreVote is the same for a pre-vote. A member refuses until its own timeout has
// expired, so a refused request is repeated once after that. Otherwise the follower
// with the longest log would lose an election timeout whenever it campaigns first.
func (t *transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if !t.g.mayCampaign(t.g.o.Node) {
		return errUnfit
	}
	ask := func() error {
		return t.requestVoteIfEligible(position{args.LastLogTerm, args.LastLogIndex}, func() error {
			return t.NetworkTransport.RequestPreVote(id, target, args, resp)
		})
	}
	if err := ask(); err != nil {
		return err
	}
	if resp.Granted || resp.Term > args.Term {
		return nil
	}
	select {
	case <-time.After(t.g.o.Tuning.maxJitter()*5/4 + t.g.health.roundTrip()):
	case <-t.g.ctx.Done():
		return nil
	}
	if r := t.g.raft.Load(); r == nil || r.State() != raft.Candidate || r.CurrentTerm() >= args.Term {
		return nil
	}
	return ask()
}
