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

	shareVersion = 1
	// eventSize is the size of an encoded event in bytes.
	eventSize = 1 + 16 + 8 + 4
)

// errEvents means that another node sent a malformed message.
var errEvents = errors.New("malformed message of a throttle")

// sharing sends login outcomes to the other nodes. It collects the next message while
// one is in flight.
type sharing struct {
	peers  cluster.Peers
	groups cluster.Groups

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
	msg := encodeEvents(events)
	ctx, cancel := context.WithTimeout(context.Background(), shareWait)
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range s.groups.Others(cluster.Directory) {
		wg.Go(func() {
			// A node that misses the events still counts the failures that it sees itself.
			_, _ = s.peers.Call(ctx, id, cluster.MethodThrottle, msg)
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

func encodeEvents(events []event) []byte {
	dst := []byte{shareVersion}
	for _, e := range events {
		source := e.source.As16()
		dst = append(dst, byte(e.how))
		dst = append(dst, source[:]...)
		dst = binary.BigEndian.AppendUint64(dst, e.user)
		dst = binary.BigEndian.AppendUint32(dst, e.password)
	}
	return dst
}

func parseEvents(b []byte) ([]event, error) {
	if len(b) == 0 || b[0] != shareVersion {
		return nil, fmt.Errorf("%w: version", errEvents)
	}
	b = b[1:]
	if len(b)%eventSize != 0 || len(b) > maxEvents*eventSize {
		return nil, fmt.Errorf("%w: %d bytes", errEvents, len(b))
	}
	events := make([]event, 0, len(b)/eventSize)
	for ; len(b) > 0; b = b[eventSize:] {
		e := event{how: outcome(b[0])}
		e.source = netip.AddrFrom16([16]byte(b[1:17])).Unmap()
		e.user = binary.BigEndian.Uint64(b[17:])
		e.password = binary.BigEndian.Uint32(b[25:])
		if e.how < wrong || e.how > rightApp {
			return nil, fmt.Errorf("%w: outcome", errEvents)
		}
		// A source must be in canonical form, whichever node sent it.
		if e.source.Is6() && netip.PrefixFrom(e.source, 64).Masked().Addr() != e.source {
			return nil, fmt.Errorf("%w: place", errEvents)
		}
		events = append(events, e)
	}
	return events, nil
}
