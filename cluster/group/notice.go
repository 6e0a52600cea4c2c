package group

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// An idle follower would learn of a commit only with the next append, or after up to
// two commit timeouts. The leader therefore pushes the same commit notice that replies
// to forwards and read indexes carry.
const (
	// noticeLinger delays a push. With back-to-back writes, the next append carries the
	// commit index by then and no push is needed.
	noticeLinger = time.Millisecond
	// noticePatience is the delay while an append is in flight or imminent. The notice
	// is useless until that append is stored, or the next append carries it. The delay
	// is bounded because the gate or a slow disk may hold an append for long.
	noticePatience = 5 * time.Millisecond
)

// notices tracks the commit index that this leader has sent to each member.
type notices struct {
	wake chan struct{} // capacity 1

	mu    sync.Mutex
	peers map[cluster.NodeID]*noticeState
}

// noticeState is the notice state of one member.
type noticeState struct {
	index     uint64 // highest commit index sent to it
	announced uint64 // highest durable notice sent to it
	matched   uint64 // end of the last append that it accepted
	up        bool   // the newest append, heartbeat or notice to it was answered
	appending bool   // an append is under way
	calling   bool   // a notice is under way
}

// wakePusher makes the pusher look at the applied index again.
func (n *notices) wakePusher() {
	select {
	case n.wake <- struct{}{}:
	default: // already signaled
	}
}

// peerState returns the notice state of a member. mu is held.
func (n *notices) peerState(id cluster.NodeID) *noticeState {
	p := n.peers[id]
	if p == nil {
		p = new(noticeState)
		n.peers[id] = p
	}
	return p
}

// recordCarried records that another message carried a commit index to a member. It ignores
// members that have not been sent an append yet.
func (n *notices) recordCarried(id cluster.NodeID, index uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p := n.peers[id]; p != nil {
		p.index = max(p.index, index)
	}
}

// recordAnnounced records a durable notice. The member commits by itself what it has of those
// entries.
func (n *notices) recordAnnounced(id cluster.NodeID, index uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p := n.peers[id]; p != nil {
		p.announced = index
		p.index = max(p.index, min(p.announced, p.matched))
	}
}

// recordAppendStart notes that an append is about to be sent.
func (n *notices) recordAppendStart(id cluster.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peerState(id).appending = true
}

// recordAppendResult records the result of an append, and whether the follower accepted it.
// now is the current index.
func (n *notices) recordAppendResult(id cluster.NodeID, taken bool, req *raft.AppendEntriesRequest, now uint64) {
	n.mu.Lock()
	p := n.peerState(id)
	p.appending = false
	p.up = taken
	if taken {
		p.matched = provenMatchIndex(req)
		p.index = max(p.index, conveyedCommitIndex(req), min(p.announced, p.matched))
	}
	behind := taken && p.index < now
	n.mu.Unlock()
	if behind {
		n.wakePusher()
	}
}

// recordHeartbeat records the result of a heartbeat. A member that answers gets a notice if it
// lacks one. A member that does not may be restarting, and then forgets the commit
// index. now is the current index.
func (n *notices) recordHeartbeat(id cluster.NodeID, answered bool, now uint64) {
	n.mu.Lock()
	p := n.peerState(id)
	p.up = answered
	if !answered {
		p.index, p.announced = 0, 0
	}
	behind := answered && p.index < now
	n.mu.Unlock()
	if behind {
		n.wakePusher()
	}
}

// conveyedCommitIndex returns the commit index that an append conveys, capped at the last entry it
// matches (G9).
func conveyedCommitIndex(req *raft.AppendEntriesRequest) uint64 {
	return min(req.LeaderCommitIndex, provenMatchIndex(req))
}

// provenMatchIndex returns the index up to which a log that accepts req matches the leader's.
func provenMatchIndex(req *raft.AppendEntriesRequest) uint64 {
	if k := len(req.Entries); k > 0 {
		return req.Entries[k-1].Index
	}
	return req.PrevLogEntry
}

// isHeartbeat reports whether req is a heartbeat. Raft sends these in parallel with
// appends, without log position or commit index.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
}

// pushCommits sends commit notices until the group closes.
func (g *Group) pushCommits() {
	t := time.NewTimer(time.Hour)
	defer t.Stop()
	pause := func(d time.Duration) bool {
		t.Reset(d)
		select {
		case <-t.C:
			return true
		case <-g.ctx.Done():
			return false
		}
	}
	for {
		select {
		case <-g.notices.wake:
		case <-g.ctx.Done():
			return
		}
		// Notices include commits made during the wait, but the wait ends once the members
		// know of target.
		target := g.appliedIndex()
		if g.o.test.quiet || g.leadingTerm() == 0 {
			continue
		}
		if !pause(noticeLinger) {
			continue
		}
		skipped := g.pushNotices(target, false)
		if skipped && pause(noticePatience-noticeLinger) {
			g.pushNotices(target, true)
		}
	}
}

// pushNotices sends a notice to each member that does not know of target. Unless force is set,
// it skips members with an append in flight or imminent, and reports whether it
// skipped any.
func (g *Group) pushNotices(target uint64, force bool) (skipped bool) {
	r := g.raft.Load()
	term := g.leadingTerm()
	index, appliedTerm := g.applied.get()
	if r == nil || term == 0 || appliedTerm != term {
		return false // an entry of an older term proves nothing; wait for the epoch entry
	}
	n := &g.notices
	servers := r.GetConfiguration().Configuration().Servers
	busy := g.store.Busy() > 0 || g.inflight.hasPending()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range servers {
		node := nodeOf(s.ID)
		if s.ID == g.self || node.IsZero() {
			continue
		}
		p := n.peerState(node)
		switch {
		case !p.up || p.calling || p.index >= target:
			// The member is unreachable, up to date, or rechecked when its call ends.
		case !force && (busy || p.appending):
			skipped = true
		default:
			p.calling = true
			g.spawn(func() { g.sendNotice(node, p, term, index) })
		}
	}
	if len(n.peers) >= len(servers) {
		n.pruneMembers(servers)
	}
	return skipped
}

// pruneMembers forgets former members. mu is held.
func (n *notices) pruneMembers(servers []raft.Server) {
	for id := range n.peers {
		if _, ok := findNode(raft.Configuration{Servers: servers}, id); !ok {
			delete(n.peers, id)
		}
	}
}

// sendNotice sends one notice. The member replies after its raft has processed it, so a
// slow member gets fewer notices.
func (g *Group) sendNotice(to cluster.NodeID, p *noticeState, term, index uint64) {
	g.stats.notices.Add(1)
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.CallWait)
	defer cancel()
	req := appendNotice(nil, commitNotice{leader: g.self, term: term, index: index})
	_, err := g.o.Router.call(ctx, g.o.Group, to, cluster.MethodNotice, req)
	n := &g.notices
	n.mu.Lock()
	defer n.mu.Unlock()
	p.calling = false
	if err != nil {
		// The next append or heartbeat that it answers enables notices again.
		p.up = false
		g.stats.noticesLost.Add(1)
		g.o.Log.Debug("commit notice not taken", "node", to, "err", err)
		return
	}
	p.index = max(p.index, index)
	if g.appliedIndex() > index {
		n.wakePusher()
	}
}

// handleNotice processes a commit notice from the leader.
func (g *Group) handleNotice(_ context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	n, err := decodeNotice(req)
	if err != nil {
		return nil, err
	}
	if nodeOf(n.leader) != from {
		return nil, fmt.Errorf("%w: a notice in another node's name", errWire)
	}
	if err := g.stopReason(); err != nil {
		return nil, err
	}
	g.trans.passCommitNotice(n)
	return []byte{wireVersion}, nil
}

const noticeSize = 1 + 8 + 8

func appendNotice(b []byte, n commitNotice) []byte {
	b = append(b, wireVersion)
	b = binary.BigEndian.AppendUint64(b, n.term)
	b = binary.BigEndian.AppendUint64(b, n.index)
	return append(b, n.leader...)
}

func decodeNotice(b []byte) (commitNotice, error) {
	if len(b) < noticeSize || b[0] != wireVersion {
		return commitNotice{}, fmt.Errorf("%w: notice", errWire)
	}
	n := commitNotice{term: binary.BigEndian.Uint64(b[1:]), index: binary.BigEndian.Uint64(b[9:])}
	node, inc, err := ParseServer(string(b[noticeSize:]))
	if err != nil {
		return commitNotice{}, fmt.Errorf("%w: notice", errWire)
	}
	n.leader = raft.ServerID(ServerName(node, inc))
	if string(n.leader) != string(b[noticeSize:]) {
		return commitNotice{}, fmt.Errorf("%w: notice", errWire)
	}
	return n, nil
}
