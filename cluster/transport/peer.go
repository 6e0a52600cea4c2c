package transport

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
)

// peer holds the connections to another node and their statistics.
type peer struct {
	id    cluster.NodeID
	lanes [2 * lanes]laneConn // the second half is for bulk

	lastContact atomic.Int64 // Unix nanoseconds, 0 for never
	rtt         atomic.Int64 // nanoseconds, of the newest ping
	sent        atomic.Uint64
	failed      atomic.Uint64
}

func (p *peer) recordContact(now time.Time) { p.lastContact.Store(now.UnixNano()) }

func (t *Transport) peer(id cluster.NodeID) *peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[id]
	if p == nil {
		p = &peer{id: id}
		t.peers[id] = p
	}
	return p
}

// retryNow ends the pause between connection attempts: the peer is back.
func (p *peer) retryNow() {
	for i := range p.lanes {
		l := &p.lanes[i]
		l.mu.Lock()
		l.retry = time.Time{}
		l.mu.Unlock()
	}
}

// laneConn keeps one connection to a peer, opened when it is needed.
type laneConn struct {
	mu      sync.Mutex
	conn    *clientConn
	dialing chan struct{} // closed when the attempt under way has ended
	failed  error         // of the last attempt
	retry   time.Time     // earliest time of the next attempt
	backoff time.Duration
}

// laneConn returns the connection of a lane, opening it if necessary. Concurrent callers
// share one attempt. After a failure, calls fail at once until the next attempt is
// due.
func (t *Transport) laneConn(ctx context.Context, p *peer, ln lane) (*clientConn, error) {
	l := &p.lanes[ln]
	if cluster.IsBulk(ctx) {
		l = &p.lanes[lanes+ln]
	}
	resolved := false
	for {
		c, attempt, err := t.findConnOrAttempt(p, l, ln, resolved)
		if err != nil {
			return nil, err
		}
		if c != nil {
			return c, nil
		}
		if attempt == nil {
			// An unknown address starts no backoff. A starting node knows none yet, and its greeting
			// right afterwards must reach the peers, so that it stops if a recovery has replaced its
			// cluster (H18).
			if _, err := t.cfg.Resolver.Addr(p.id); err != nil {
				return nil, fmt.Errorf("address of node %s: %w", p.id, err)
			}
			resolved = true
			continue
		}
		select {
		case <-attempt:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// findConnOrAttempt returns a lane's open connection, or else a channel that is closed when the
// attempt under way has ended. If a new attempt is due, it starts that only with mayDial, and
// otherwise returns neither.
func (t *Transport) findConnOrAttempt(p *peer, l *laneConn, ln lane, mayDial bool) (*clientConn, <-chan struct{}, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != nil && !l.conn.isClosed() {
		return l.conn, nil, nil
	}
	l.conn = nil
	if l.dialing != nil {
		return nil, l.dialing, nil
	}
	if l.failed != nil && time.Now().Before(l.retry) {
		return nil, nil, l.failed
	}
	if !mayDial {
		return nil, nil, nil
	}

	done := make(chan struct{})
	l.dialing = done
	if !t.spawn(func() { t.connectOnce(p, l, ln, done) }) {
		l.dialing = nil
		return nil, nil, cluster.ErrStopped
	}
	return nil, done, nil
}

// connectOnce makes one attempt to connect.
func (t *Transport) connectOnce(p *peer, l *laneConn, ln lane, done chan struct{}) {
	ctx, cancel := context.WithTimeout(t.ctx, dialTimeout)
	c, err := t.newClientConn(ctx, p, ln)
	cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dialing = nil
	l.conn, l.failed = c, err
	if err != nil {
		l.backoff = min(max(2*l.backoff, backoffMin), backoffMax)
		l.retry = time.Now().Add(l.backoff/2 + rand.N(l.backoff/2))
	} else {
		l.backoff = 0
		if l == &p.lanes[lanes+lanePush] {
			c.c.raw.paceWrites()
		}
	}
	close(done)
}

// CheckLanes returns why a connection to a node could not be opened within the last seconds, or nil.
// Calls on its open connections may still succeed, for example if a firewall's table is full.
func (t *Transport) CheckLanes(id cluster.NodeID) error {
	p := t.peer(id)
	for i := range p.lanes {
		l := &p.lanes[i]
		l.mu.Lock()
		failure, retry := l.failed, l.retry
		l.mu.Unlock()
		// If the lane is still needed, its next attempt has ended by then.
		if failure != nil && time.Since(retry) < dialTimeout+backoffMax {
			return failure
		}
	}
	return nil
}

// PeerStats describes the contact with one node.
type PeerStats struct {
	ID cluster.NodeID
	// LastContact is when anything was last heard on an RPC connection; zero
	// for never. While one is open it is a few seconds old at most.
	LastContact time.Time
	RTT         time.Duration // of the newest ping; 0 if there was none
	Connected   bool          // our control connection is open
	Calls       uint64        // made to it
	Failed      uint64        // of those, with any error
}

// Stats describes the port.
type Stats struct {
	Accepted, Refused uint64 // connections others opened
	Open              int    // connections in both directions
	Serving           int64  // handlers running
	Peers             []PeerStats
}

// Stats returns the present numbers.
func (t *Transport) Stats() Stats {
	s := Stats{Accepted: t.accepted.Load(), Refused: t.refused.Load(), Serving: t.running.n.Load()}
	t.mu.Lock()
	s.Open = len(t.conns)
	peers := make([]*peer, 0, len(t.peers))
	for _, p := range t.peers {
		peers = append(peers, p)
	}
	t.mu.Unlock()
	for _, p := range peers {
		s.Peers = append(s.Peers, p.stats())
	}
	return s
}

// Peer returns the numbers of one node.
func (t *Transport) Peer(id cluster.NodeID) PeerStats {
	t.mu.Lock()
	p := t.peers[id]
	t.mu.Unlock()
	if p == nil {
		return PeerStats{ID: id}
	}
	return p.stats()
}

func (p *peer) stats() PeerStats {
	s := PeerStats{ID: p.id, RTT: time.Duration(p.rtt.Load()), Calls: p.sent.Load(), Failed: p.failed.Load()}
	if ns := p.lastContact.Load(); ns != 0 {
		s.LastContact = time.Unix(0, ns)
	}
	l := &p.lanes[laneControl]
	l.mu.Lock()
	s.Connected = l.conn != nil && !l.conn.isClosed()
	l.mu.Unlock()
	return s
}
