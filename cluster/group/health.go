package group

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// peerReport is a member's status from its latest confirm reply.
type peerReport struct {
	at        time.Time     // when it was asked
	offset    time.Duration // its clock minus ours, about
	server    raft.ServerID
	voter     bool // by its own latest configuration
	complete  bool
	hasSpace  bool
	repairing bool // its state is being repaired
	term      uint64
	last      uint64
	applied   uint64
	durable   uint64

	refusing bool // it leads, but would refuse a proposal with a body
	// took is the duration of the call. roundTrip is the shorter of the last two, because
	// a single call may include a dial or a stall.
	took, roundTrip time.Duration
}

// health holds the status of the other members. The leader polls them regularly;
// followers poll before they trim their logs.
type health struct {
	mu    sync.Mutex
	peers map[cluster.NodeID]*peerReport
	// kept tracks the size of the log that may be retained for them.
	kept logSizes
}

func (h *health) get(n cluster.NodeID) (peerReport, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.peers[n]
	if p == nil {
		return peerReport{}, false
	}
	return *p, true
}

// recordReport keeps a member's report, unless that of a later call has arrived first.
func (h *health) recordReport(node cluster.NodeID, p *peerReport) {
	h.mu.Lock()
	defer h.mu.Unlock()
	old := h.peers[node]
	if old == nil {
		h.peers[node] = p
	} else if old.at.Before(p.at) {
		p.roundTrip = min(p.took, old.took)
		h.peers[node] = p
	}
}

// reportAge is how long a report stays valid.
const reportAge = 30 * time.Second

// hasSpace reports whether new bodies may be accepted: at most a minority of the voters is short of
// disk space (R10). A silent voter does not count as full.
func (h *health) hasSpace(g *Group) bool {
	r := g.raft.Load()
	if r == nil {
		return false
	}
	voters, full := 0, 0
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if s.ID == g.self {
			if !g.o.Gate.HasSpace(g.o.Group) {
				full++
			}
			continue
		}
		p, ok := h.get(nodeOf(s.ID))
		if ok && time.Since(p.at) < reportAge && !p.hasSpace {
			full++
		}
	}
	return full <= (voters-1)/2
}

// voterReports returns the reports of the other voters that were asked since the given
// time, and how many voters, including this one, form a majority.
func (g *Group) voterReports(since time.Time) (reports []peerReport, majority int) {
	r := g.raft.Load()
	if r == nil {
		return nil, math.MaxInt
	}
	conf := r.GetConfiguration().Configuration()
	for _, s := range conf.Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		p, ok := g.health.get(nodeOf(s.ID))
		if ok && p.server == s.ID && !p.at.Before(since) {
			reports = append(reports, p)
		}
	}
	return reports, countVoters(conf)/2 + 1
}

// roundTrip returns the round trip to the farthest member, at most cluster.MaxRoundTrip.
func (h *health) roundTrip() (longest time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.peers {
		if time.Since(p.at) < reportAge {
			longest = max(longest, p.roundTrip)
		}
	}
	return min(longest, cluster.MaxRoundTrip)
}

// These are the flags in a reply to cluster.MethodConfirm.
const (
	flagVoter = 1 << iota
	flagComplete
	flagHasSpace
	flagInTerm
	flagRepairing
	_ // reserved: version 0.1.0 used it
	flagRefusing
)

const reportSize = 1 + 1 + 8*5 // version, flags, and the five numbers of handleConfirm

// askVoter asks one member whether it is a voter in term, and keeps what it reports.
func (g *Group) askVoter(ctx context.Context, s raft.Server, term uint64) bool {
	if g.histories.hasForked(s.ID) {
		return false
	}
	node := nodeOf(s.ID)
	sent := time.Now()
	wall := g.o.Wall()
	req := binary.BigEndian.AppendUint64([]byte{wireVersion}, term)
	resp, err := g.o.Router.call(ctx, g.o.Group, node, cluster.MethodConfirm, req)
	if err != nil || len(resp) < reportSize || resp[0] != wireVersion {
		return false
	}
	took := time.Since(sent)
	flags := resp[1]
	number := func(i int) uint64 { return binary.BigEndian.Uint64(resp[2+8*i:]) }
	theirs := time.UnixMilli(int64(number(4)))
	p := &peerReport{
		at:        sent,
		offset:    theirs.Sub(wall.Add(took / 2)),
		server:    raft.ServerID(resp[reportSize:]),
		voter:     flags&flagVoter != 0,
		complete:  flags&flagComplete != 0,
		hasSpace:  flags&flagHasSpace != 0,
		repairing: flags&flagRepairing != 0,
		term:      number(0),
		last:      number(1),
		applied:   number(2),
		durable:   number(3),
		refusing:  flags&flagRefusing != 0,
		took:      took,
	}
	g.health.recordReport(node, p)
	return p.voter && flags&flagInTerm != 0 && p.term == term && p.server == s.ID
}

// pollMember returns a member's present status, and false if it does not answer.
func (g *Group) pollMember(ctx context.Context, id raft.ServerID) (peerReport, bool) {
	polled := time.Now()
	g.askVoter(ctx, raft.Server{ID: id}, g.term())
	p, ok := g.health.get(nodeOf(id))
	return p, ok && !p.at.Before(polled)
}

// handleConfirm returns this node's status and whether it is in the given term.
func (g *Group) handleConfirm(_ context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	if len(req) != 9 || req[0] != wireVersion {
		return nil, fmt.Errorf("%w: confirm", errWire)
	}
	r, err := g.runningRaft()
	if err != nil {
		return nil, err
	}
	var flags byte
	if hasVote(r.GetConfiguration().Configuration(), g.self) {
		flags |= flagVoter
	}
	if g.isComplete() {
		flags |= flagComplete
	}
	if g.o.Gate.HasSpace(g.o.Group) {
		flags |= flagHasSpace
	}
	if g.fetch.repairing.Load() {
		flags |= flagRepairing
	}
	if g.leadingTerm() != 0 && g.checkAccepting() != nil {
		flags |= flagRefusing
	}
	last := g.store.Durable()
	applied := g.appliedIndex()
	durable := g.o.Machine.Durable()
	// Read the term last, because the confirmation holds as of this read. The term in
	// memory is never below the durable one.
	term := r.CurrentTerm()
	if term == binary.BigEndian.Uint64(req[1:]) {
		flags |= flagInTerm
	}
	b := make([]byte, 0, reportSize+len(g.self))
	b = append(b, wireVersion, flags)
	for _, v := range [...]uint64{term, last, applied, durable, uint64(max(0, g.o.Wall().UnixMilli()))} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	return append(b, g.self...), nil
}

// isComplete reports whether this node has its state and every live body.
func (g *Group) isComplete() bool {
	return !g.fetch.active() && !g.fetch.repairing.Load() && g.o.Gate.Complete(g.o.Group)
}

// pollStatus polls the status of all other members, until all have answered or ctx ends.
func (g *Group) pollStatus(ctx context.Context) {
	r := g.raft.Load()
	if r == nil {
		return
	}
	term := r.CurrentTerm()
	var wg sync.WaitGroup
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.ID == g.self {
			continue
		}
		wg.Go(func() { g.askVoter(ctx, s, term) })
	}
	wg.Wait()
}
