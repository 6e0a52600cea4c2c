package body

import (
	"context"
	"fmt"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

const (
	// maxArrivingBytes and maxArriving bound the incomplete bodies from one peer.
	maxArrivingBytes = MaxBody + 16<<20
	maxArriving      = 2048
	// arrivalPatience is how long a push may be silent before its body is pulled.
	arrivalPatience = 2 * time.Second
)

// arrivals assembles the large bodies that are being pushed to this node. It is safe for concurrent use.
type arrivals struct {
	mu      sync.Mutex
	senders map[cluster.NodeID]*sender
}

// sender holds the incomplete bodies from one peer.
type sender struct {
	bodies map[bodyKey]*arrival
	bytes  int
}

// arrival is one incomplete body.
type arrival struct {
	data     []byte // nil while it waits for memory
	received []bool // by piece
	missing  int    // bytes
	heard    time.Time
	expiry   *time.Timer
}

func (b *arrival) isWhole() bool { return b.data != nil && b.missing == 0 }

// servePiece takes a piece of a body. It answers the last one when the body is durable here.
func (s *Store) servePiece(ctx context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	p, err := parsePiece(req)
	if err != nil {
		return nil, err
	}
	g, err := s.ensureGroup(p.group)
	if err != nil {
		return nil, err
	}
	state := g.storePiece(ctx, from, p)
	return append(appendReport(nil, s.space.ownReport()), state), nil
}

// storePiece returns the state of a body after one more piece.
func (g *group) storePiece(ctx context.Context, from cluster.NodeID, p piece) byte {
	arriving := &g.s.net.arriving
	key := bodyKey{p.group, p.id}
	if g.has(p.id) {
		arriving.discardBody(from, key)
		return stDurable
	}
	whole, state := arriving.addPiece(from, p)
	if state == stPartial && g.back.isQueued(p.id) {
		g.s.stats.pulledBytes.Add(uint64(len(p.data))) // the push does the backfill's work, whose rate the status shows
	}
	if whole == nil {
		return state
	}
	defer arriving.discardBody(from, key)
	g.s.stats.pushReceived.Add(1)
	return pushState(g.putMany(ctx, []pushItem{{p.id, whole}})[0])
}

// addPiece returns the body if the piece completes it. The caller must then discard it. Otherwise it
// returns the state for the answer.
func (a *arrivals) addPiece(from cluster.NodeID, p piece) (whole []byte, state byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.senders[from]
	if s == nil {
		s = &sender{bodies: map[bodyKey]*arrival{}}
		a.senders[from] = s
	}
	key := bodyKey{p.group, p.id}
	b := s.bodies[key]
	if b == nil {
		if len(s.bodies) >= maxArriving {
			return nil, stFailed
		}
		b = &arrival{expiry: time.AfterFunc(callTimeout, func() { a.discardBody(from, key) })}
		s.bodies[key] = b
	}
	if b.isWhole() {
		return nil, stPartial // another call is storing it
	}
	b.heard = time.Now()
	b.expiry.Reset(callTimeout)
	if b.data == nil {
		if s.bytes+p.size > maxArrivingBytes {
			return nil, s.chooseRefusal()
		}
		s.bytes += p.size
		b.data = make([]byte, p.size)
		b.received = make([]bool, p.size/pieceSize+1)
		b.missing = p.size
	}
	if len(b.data) != p.size {
		return nil, stBadHash
	}
	if len(p.data) > 0 && !b.received[p.offset/pieceSize] {
		b.received[p.offset/pieceSize] = true
		b.missing -= copy(b.data[p.offset:], p.data)
	}
	if !b.isWhole() {
		return nil, stPartial
	}
	b.expiry.Stop()
	return b.data, stPartial
}

// chooseRefusal returns the state for a body without memory. It may wait unless the disk hangs.
func (s *sender) chooseRefusal() byte {
	for _, b := range s.bodies {
		if b.isWhole() && time.Since(b.heard) > callTimeout {
			return stFailed
		}
	}
	return stLater
}

// discardBody frees the memory of a body, if it has any.
func (a *arrivals) discardBody(from cluster.NodeID, key bodyKey) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.senders[from]
	if s == nil || s.bodies[key] == nil {
		return
	}
	s.bodies[key].expiry.Stop()
	s.bytes -= len(s.bodies[key].data)
	delete(s.bodies, key)
	if len(s.bodies) == 0 {
		delete(a.senders, from)
	}
}

// isArriving reports whether a push of a body makes progress. A pull would then carry it a second time.
func (g *group) isArriving(id cluster.BodyID) bool {
	a := &g.s.net.arriving
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range a.senders {
		if b := s.bodies[bodyKey{g.id, id}]; b != nil && time.Since(b.heard) < arrivalPatience {
			return true
		}
	}
	return false
}

// awaitArrival waits as long as a body is arriving.
func (g *group) awaitArrival(ctx context.Context, id cluster.BodyID) error {
	for g.isArriving(id) {
		cluster.ReportProgress(ctx)
		if !cluster.Sleep(ctx, pullBackoffMin) {
			return fmt.Errorf("reading from a member: %w", ctx.Err())
		}
	}
	return nil
}
