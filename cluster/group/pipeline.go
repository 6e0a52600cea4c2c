package group

import (
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// Raft waits for one append before it sends the next (G2). For a distant member, the transport
// therefore sends new entries ahead, on a connection of its own, and answers raft's appends from
// the acknowledgements. After any failure that connection is closed, and raft's append goes out as
// usual. See "Appends are sent ahead" in docs/design/raft-guards.md.

// pipelineDepth is the capacity of raft's pipelined connection. It is above the number of
// rounds that a window runs.
const pipelineDepth = 64

// pipelines holds this leader's round trips and pipelines, by member.
type pipelines struct {
	// net has its own connections, so that a pipeline never takes the heartbeats' one.
	net *raft.NetworkTransport
	// majorityTrip is the round trip in which the leader reaches a majority, in nanoseconds.
	majorityTrip atomic.Int64

	mu    sync.Mutex
	trips map[raft.ServerID]*cluster.RecentMin
	open  map[raft.ServerID]*pipeline
}

// pipeline sends the entries of one term to one member.
type pipeline struct {
	t      *transport
	id     raft.ServerID
	header raft.AppendEntriesRequest // what all appends of the term have in common
	trip   atomic.Int64              // nanoseconds
	window cluster.Window
	closed chan struct{}

	// sending has capacity 1, and keeps the appends in order. Its holder may wait for other members,
	// so a mutex would stop the clock of testing/synctest.
	sending chan struct{}

	mu   sync.Mutex
	conn raft.AppendPipeline // nil while it is dialed
	// last is the newest entry that was sent; 0 until raft has found where the logs match.
	last     position
	flying   int           // bytes that are sent and not acknowledged
	acked    uint64        // the member has the log up to here
	reported uint64        // raft knows that up to here
	progress chan struct{} // capacity 1; signals that acked has grown
}

// dialOnly is a stream layer that accepts nothing, and ends with stop.
type dialOnly struct {
	raft.StreamLayer
	stop <-chan struct{}
}

func (d dialOnly) Accept() (net.Conn, error) {
	<-d.stop
	return nil, net.ErrClosed
}

func (dialOnly) Close() error { return nil }

// recordRoundTrip takes the result of a heartbeat. It opens a pipeline to a distant member and
// closes that of a near or silent one.
func (t *transport) recordRoundTrip(
	id raft.ServerID, heartbeat *raft.AppendEntriesRequest, took time.Duration, err error,
) {
	r := t.g.leaderIn(heartbeat.Term)
	if r == nil {
		return
	}
	conf := r.GetConfiguration().Configuration()
	ps := &t.pipelines
	ps.mu.Lock()
	defer ps.mu.Unlock()
	trip := ps.recordTrip(id, took)
	if err != nil {
		delete(ps.trips, id) // a silent member does not count towards the majority
	}
	ps.forgetFormerMembers(conf)
	ps.majorityTrip.Store(int64(ps.findMajorityTrip(conf)))

	p := ps.open[id]
	needsPipeline := err == nil && trip >= cluster.OverlapFrom
	switch {
	case needsPipeline && p == nil:
		t.openPipeline(id, heartbeat, trip)
	case needsPipeline:
		p.trip.Store(int64(trip))
	case p != nil:
		p.close()
	}
}

// recordTrip notes a round trip to a member, and returns the shortest recent one. mu is held.
func (ps *pipelines) recordTrip(id raft.ServerID, took time.Duration) time.Duration {
	if ps.trips[id] == nil {
		ps.trips[id] = new(cluster.RecentMin)
	}
	ps.trips[id].Record(took)
	shortest, _ := ps.trips[id].Get()
	return shortest
}

// forgetFormerMembers drops the round trips of nodes that have left the group. mu is held.
func (ps *pipelines) forgetFormerMembers(conf raft.Configuration) {
	for id := range ps.trips {
		if _, isMember := findNode(conf, nodeOf(id)); !isMember {
			delete(ps.trips, id)
		}
	}
}

// openPipeline starts a pipeline to a member for the term of a heartbeat. t.pipelines.mu is held.
func (t *transport) openPipeline(id raft.ServerID, heartbeat *raft.AppendEntriesRequest, trip time.Duration) {
	p := &pipeline{t: t, id: id, header: *heartbeat, closed: make(chan struct{}), progress: make(chan struct{}, 1)}
	p.sending = make(chan struct{}, 1)
	p.trip.Store(int64(trip))
	p.window = cluster.Window{
		Size:      1,
		Round:     p.runRound,
		Go:        p.spawn,
		RoundTrip: func() time.Duration { return time.Duration(p.trip.Load()) },
	}
	t.pipelines.open[id] = p
	t.spawn(p.keepOpen)
}

// findMajorityTrip returns the round trip within which a majority of the voters answers, or 0 if too
// few answer. mu is held.
func (ps *pipelines) findMajorityTrip(conf raft.Configuration) time.Duration {
	trips := []time.Duration{0} // the leader
	for id, m := range ps.trips {
		d, _ := m.Get()
		if hasVote(conf, id) {
			trips = append(trips, d)
		}
	}
	slices.Sort(trips)
	if i := countVoters(conf) / 2; i < len(trips) {
		return trips[i]
	}
	return 0
}

// wakeAll reports new entries in the log.
func (ps *pipelines) wakeAll() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.open {
		p.window.Wake()
	}
}

// findPipeline returns the pipeline to a member in term, or nil.
func (ps *pipelines) findPipeline(id raft.ServerID, term uint64) *pipeline {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.open[id]; p != nil && p.header.Term == term {
		return p
	}
	return nil
}

// keepOpen holds the connection until the pipeline fails or the leadership ends.
func (p *pipeline) keepOpen() {
	g, ps := p.t.g, &p.t.pipelines
	defer func() {
		p.close()
		ps.mu.Lock()
		defer ps.mu.Unlock()
		delete(ps.open, p.id)
	}()
	conn, err := ps.net.AppendEntriesPipeline(p.id, raft.ServerAddress(p.id))
	if err != nil {
		g.o.Log.Debug("could not open a pipeline", "member", p.id, "err", err)
		return
	}
	defer conn.Close() // it cannot fail
	p.mu.Lock()
	p.conn = conn
	p.mu.Unlock()
	for {
		changed := g.leaderChanged()
		if g.leaderIn(p.header.Term) == nil {
			return
		}
		select {
		case <-changed:
		case <-p.closed:
			return
		case <-g.ctx.Done():
			return
		}
	}
}

func (p *pipeline) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isClosed() {
		close(p.closed)
	}
}

func (p *pipeline) isClosed() bool {
	select {
	case <-p.closed:
		return true
	default:
		return false
	}
}

// spawn starts f unless the pipeline is closed. Until then keepOpen runs, so the transport
// still waits for its goroutines.
func (p *pipeline) spawn(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isClosed() {
		return false
	}
	p.t.spawn(f)
	return true
}

// recordAppend takes the result of an append that went out as usual. The pipeline begins
// after the first one that the member accepts, and ends with one that it does not.
func (p *pipeline) recordAppend(req *raft.AppendEntriesRequest, taken bool) {
	if !taken {
		p.close()
		return
	}
	match := position{req.PrevLogTerm, req.PrevLogEntry}
	if k := len(req.Entries); k > 0 {
		match = position{req.Entries[k-1].Term, req.Entries[k-1].Index}
	}
	p.mu.Lock()
	begins := p.conn != nil && p.last.index == 0
	if begins {
		p.last = match
		p.acked = match.index
		p.reported = match.index
	}
	p.mu.Unlock()
	if begins {
		p.window.Wake()
	}
}

// awaitAcknowledged waits until the member has the first entry of raft's request, and cuts the
// request to the entries that it has. It returns false if the request must be sent as usual.
func (p *pipeline) awaitAcknowledged(req *raft.AppendEntriesRequest) bool {
	if len(req.Entries) == 0 {
		return false
	}
	for !p.isClosed() {
		switch p.cutToAcknowledged(req) {
		case requestAcknowledged:
			return true
		case requestTooEarly:
			return false
		case requestOutOfStep:
			p.close()
			return false
		case requestPending:
			select {
			case <-p.progress:
			case <-p.closed:
			}
		}
	}
	return false
}

// requestState says how a request of raft relates to what the pipeline has sent.
type requestState int

const (
	requestTooEarly     requestState = iota // the pipeline has not begun
	requestOutOfStep                        // raft has started over, for example because the member was added again
	requestPending                          // the member has acknowledged none of its entries yet
	requestAcknowledged                     // the member has at least its first entry
)

// cutToAcknowledged returns the state of a request. If that is requestAcknowledged, it cuts the
// request to the entries that the member has, and counts them as reported to raft.
func (p *pipeline) cutToAcknowledged(req *raft.AppendEntriesRequest) requestState {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.last.index == 0:
		return requestTooEarly
	case req.PrevLogEntry != p.reported:
		return requestOutOfStep
	case p.acked <= p.reported:
		return requestPending
	}
	if unreported := p.acked - p.reported; unreported < uint64(len(req.Entries)) {
		req.Entries = req.Entries[:unreported]
	}
	p.reported = provenMatchIndex(req)
	return requestAcknowledged
}

// runRound sends one append and takes one reply. Replies come in order.
func (p *pipeline) runRound() (answered bool) {
	answered, err := p.exchangeAppend()
	if err != nil {
		p.t.g.o.Log.Debug("pipeline closed", "member", p.id, "err", err)
		p.close()
	}
	return answered
}

// exchangeAppend is runRound without the handling of errors. It returns false if there was
// nothing to send.
func (p *pipeline) exchangeAppend() (answered bool, err error) {
	conn, err := p.sendEntries()
	if err != nil {
		return false, err
	}
	if conn == nil {
		return false, nil
	}
	if err := p.takeReply(conn); err != nil {
		return false, err
	}
	return true, nil
}

// sendEntries sends the next entries of the log. It returns the connection if there were any.
func (p *pipeline) sendEntries() (raft.AppendPipeline, error) {
	g := p.t.g
	p.sending <- struct{}{}
	defer func() { <-p.sending }()
	p.mu.Lock()
	conn := p.conn
	last := p.last
	room := maxAppendBytes - p.flying
	p.mu.Unlock()
	end, err := g.store.LastIndex()
	if err != nil {
		return nil, err
	}
	hasNewEntries := last.index != 0 && last.index < end
	if !hasNewEntries || room <= 0 || p.isClosed() {
		return nil, nil
	}

	req := p.header
	req.PrevLogEntry = last.index
	req.PrevLogTerm = last.term
	size := 0
	for last.index < end && len(req.Entries) < g.o.Tuning.MaxAppend {
		e := new(raft.Log)
		if err := g.store.GetLog(last.index+1, e); err != nil {
			return nil, err
		}
		if size > 0 && size+entrySize(e) > room {
			break
		}
		req.Entries = append(req.Entries, e)
		size += entrySize(e)
		last = position{e.Term, e.Index}
	}
	// The entries and the commit index count only if this node still leads after reading them.
	r := p.t.replicatingRaft(p.id, req.Term)
	if r == nil {
		return nil, errNotLeader
	}
	req.LeaderCommitIndex = r.CommitIndex()
	if err := p.t.prepareAppend(raft.ServerAddress(p.id), &req); err != nil {
		return nil, err
	}
	if g.leaderIn(req.Term) != r {
		return nil, errNotLeader
	}
	p.mu.Lock()
	p.last = last
	p.flying += size
	p.mu.Unlock()
	if _, err := conn.AppendEntries(&req, new(raft.AppendEntriesResponse)); err != nil {
		return nil, err
	}
	if last.index < end {
		p.window.Hurry()
	}
	return conn, nil
}

var errAppendRefused = errors.New("the member has refused an append")

// takeReply waits for the oldest reply that is due.
func (p *pipeline) takeReply(conn raft.AppendPipeline) error {
	var f raft.AppendFuture
	select {
	case f = <-conn.Consumer():
	case <-p.closed:
		return net.ErrClosed
	}
	if err := f.Error(); err != nil {
		return err
	}
	req := f.Request()
	if resp := f.Response(); !resp.Success || resp.Term != req.Term {
		return errAppendRefused
	}
	p.t.recordAppendResult(p.id, req, true)
	p.mu.Lock()
	full := p.flying >= maxAppendBytes
	for _, e := range req.Entries {
		p.flying -= entrySize(e)
	}
	p.acked = max(p.acked, provenMatchIndex(req))
	p.mu.Unlock()
	select {
	case p.progress <- struct{}{}:
	default: // already signaled
	}
	if full {
		p.window.Hurry()
	}
	return nil
}
