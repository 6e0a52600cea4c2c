package grouptest

import (
	"bytes"
	"net"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
)

// NewMemoryNet returns a network whose streams use no sockets, so that it can run in the
// virtual time of testing/synctest.
func NewMemoryNet() *Net {
	n := NewNet()
	n.distances = map[[2]cluster.NodeID]time.Duration{}
	return n
}

// SetDistance sets the round trip between two nodes of a memory network.
func (n *Net) SetDistance(a, b cluster.NodeID, roundTrip time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.distances[pair(a, b)], n.distances[pair(b, a)] = roundTrip, roundTrip
}

// arrival returns when something that is sent now arrives.
func (n *Net) arrival(from, to cluster.NodeID) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(n.distances[pair(from, to)] / 2)
}

func waitUntil(t time.Time) {
	if d := time.Until(t); d > 0 {
		<-time.After(d)
	}
}

func (n *Net) listen() (net.Listener, error) {
	if n.distances == nil {
		return net.Listen("tcp", "127.0.0.1:0")
	}
	return &memoryListener{conns: make(chan net.Conn), closed: make(chan struct{})}, nil
}

func (n *Net) dial(from cluster.NodeID, to *stream, timeout time.Duration) (net.Conn, error) {
	l, ok := to.Listener.(*memoryListener)
	if !ok {
		return net.DialTimeout("tcp", to.Addr().String(), timeout)
	}
	here, there := net.Pipe()
	accepted := n.delayWrites(there, to.x.id, from)
	select {
	case l.conns <- accepted:
		return n.delayWrites(here, from, to.x.id), nil
	case <-l.closed:
		accepted.Close()
		return nil, errCut
	}
}

type memoryListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *memoryListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *memoryListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *memoryListener) Addr() net.Addr { return &net.UnixAddr{Name: "memory"} }

// delayedConn is one end of a stream. Its writes return at once and arrive in order.
type delayedConn struct {
	net.Conn
	arrival func() time.Time
	sent    chan packet
	closed  chan struct{}
	once    sync.Once
}

type packet struct {
	at   time.Time
	data []byte
}

func (n *Net) delayWrites(raw net.Conn, from, to cluster.NodeID) net.Conn {
	c := &delayedConn{
		Conn:    raw,
		arrival: func() time.Time { return n.arrival(from, to) },
		sent:    make(chan packet, 256),
		closed:  make(chan struct{}),
	}
	go func() {
		defer c.Close()
		for {
			select {
			case p := <-c.sent:
				waitUntil(p.at)
				if _, err := raw.Write(p.data); err != nil {
					return
				}
			case <-c.closed:
				return
			}
		}
	}()
	return c
}

func (c *delayedConn) Write(b []byte) (int, error) {
	select {
	case c.sent <- packet{c.arrival(), bytes.Clone(b)}:
		return len(b), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
