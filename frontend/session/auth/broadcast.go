package auth

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// outcome is the result of a login.
type outcome uint8

const (
	wrong    outcome = 1
	right    outcome = 2
	rightApp outcome = 3 // an app password
)

// event is the result of a login as it is sent to other nodes; see docs/formats/cluster.md.
type event struct {
	client
	how      outcome
	password uint32
}

const (
	// shareWait is how long a failed login waits for the other nodes to know.
	shareWait = 250 * time.Millisecond
	// maxEvents bounds the events in one message, and maxPending the queued events.
	// Further events count only on this node.
	maxEvents  = 1024
	maxPending = 16 << 10

	shareVersion = 2
)

// eventSize is the size of an event in each version of the format.
var eventSize = map[byte]int{1: 1 + 16, 2: 1 + 16 + 8 + 4}

// errEvents means that another node sent a malformed message.
var errEvents = errors.New("malformed message of a throttle")

// sharing sends login outcomes to the other nodes. It collects the next message while
// one is in flight.
type sharing struct {
	peers  cluster.Peers
	others func() []cluster.NodeID

	mu      sync.Mutex
	pending []event
	sent    chan struct{} // closed when pending was sent
	sending bool
}

// queueEvent queues an outcome for the other nodes. The returned channel closes when they
// have it or the wait times out.
func (s *sharing) queueEvent(e event) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sent == nil {
		s.sent = make(chan struct{})
	}
	sent := s.sent
	if len(s.pending) >= maxPending {
		done := make(chan struct{})
		close(done)
		return done
	}
	s.pending = append(s.pending, e)
	if !s.sending {
		s.sending = true
		go s.run()
	}
	return sent
}

// run sends until nothing is pending.
func (s *sharing) run() {
	for {
		s.mu.Lock()
		batch, sent := s.pending, s.sent
		s.pending, s.sent = nil, nil
		if len(batch) == 0 {
			s.sending = false
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
		for len(batch) > 0 {
			n := min(len(batch), maxEvents)
			s.broadcast(batch[:n])
			batch = batch[n:]
		}
		close(sent)
	}
}

// broadcast sends a message to all other nodes. An unreachable node misses it, but an
// isolated node accepts no logins.
func (s *sharing) broadcast(events []event) {
	msg := encodeEvents(shareVersion, events)
	ctx, cancel := context.WithTimeout(context.Background(), shareWait)
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range s.others() {
		wg.Go(func() {
			if _, err := s.peers.Call(ctx, id, cluster.MethodThrottle, msg); err != nil && ctx.Err() == nil {
				// A node of the previous release refuses version 2.
				_, _ = s.peers.Call(ctx, id, cluster.MethodThrottle, encodeEvents(1, events))
			}
		})
	}
	wg.Wait()
}

// receiveEvents receives events from another node.
func (t *Throttle) receiveEvents(_ context.Context, _ cluster.NodeID, req []byte) ([]byte, error) {
	events, err := parseEvents(req)
	if err != nil {
		return nil, err
	}
	for _, e := range events {
		t.recordLocally(e)
	}
	return nil, nil
}

func encodeEvents(version byte, events []event) []byte {
	dst := []byte{version}
	for _, e := range events {
		a := e.source.As16()
		dst = append(append(dst, byte(e.how)), a[:]...)
		if version > 1 {
			dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, e.user), e.password)
		}
	}
	return dst
}

func parseEvents(b []byte) ([]event, error) {
	if len(b) == 0 || eventSize[b[0]] == 0 {
		return nil, fmt.Errorf("%w: version", errEvents)
	}
	version, size := b[0], eventSize[b[0]]
	b = b[1:]
	if len(b)%size != 0 || len(b) > maxEvents*size {
		return nil, fmt.Errorf("%w: %d bytes", errEvents, len(b))
	}
	events := make([]event, 0, len(b)/size)
	for ; len(b) > 0; b = b[size:] {
		e := event{client: client{source: netip.AddrFrom16([16]byte(b[1:17])).Unmap()}, how: outcome(b[0])}
		if version > 1 {
			e.user, e.password = binary.BigEndian.Uint64(b[17:]), binary.BigEndian.Uint32(b[25:])
		}
		if e.how < wrong || e.how > rightApp {
			return nil, fmt.Errorf("%w: outcome", errEvents)
		}
		// A source must be in canonical form, whichever node sent it.
		if p, err := e.source.Prefix(64); e.source.Is6() && (err != nil || p.Addr() != e.source) {
			return nil, fmt.Errorf("%w: place", errEvents)
		}
		events = append(events, e)
	}
	return events, nil
}
