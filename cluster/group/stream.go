package group

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// streams is the stream layer under raft's transport. Each connection begins with the
// name of the intended server, so that a node with a new incarnation is not mistaken
// for its old one, which may have voted. streams also tracks open connections, so that
// a shutdown need not wait for call deadlines.
type streams struct {
	raft.StreamLayer
	self string

	mu     sync.Mutex
	conns  map[*trackedConn]struct{}
	closed bool
}

type trackedConn struct {
	net.Conn
	s *streams
	// greet is the part of the name that remains to be read (incoming) or written
	// (outgoing). Each side has one reader and one writer.
	incoming bool
	greet    []byte
}

var errWrongServer = errors.New("a connection for another server")

func newStreams(l raft.StreamLayer, self raft.ServerID) *streams {
	return &streams{StreamLayer: l, self: string(self), conns: make(map[*trackedConn]struct{})}
}

func encodeGreeting(name string) []byte { return append([]byte{byte(len(name))}, name...) }

func (s *streams) trackConn(c net.Conn, incoming bool, name string) (net.Conn, error) {
	t := &trackedConn{Conn: c, s: s, incoming: incoming, greet: encodeGreeting(name)}
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	s.conns[t] = struct{}{}
	s.mu.Unlock()
	return t, nil
}

func (s *streams) Accept() (net.Conn, error) {
	c, err := s.StreamLayer.Accept()
	if err != nil {
		return nil, err
	}
	return s.trackConn(c, true, s.self)
}

// Read checks the name first. A name that differs ends the connection.
func (c *trackedConn) Read(p []byte) (int, error) {
	if c.incoming && c.greet != nil {
		got := make([]byte, len(c.greet))
		if _, err := io.ReadFull(c.Conn, got); err != nil {
			return 0, err
		}
		if string(got) != string(c.greet) {
			return 0, errWrongServer
		}
		c.greet = nil
	}
	return c.Conn.Read(p)
}

// Write sends the name together with the first bytes.
func (c *trackedConn) Write(p []byte) (int, error) {
	if !c.incoming && c.greet != nil {
		n, err := c.Conn.Write(append(c.greet, p...))
		n -= len(c.greet)
		if err != nil {
			return max(n, 0), err
		}
		c.greet = nil
		return n, nil
	}
	return c.Conn.Write(p)
}

func (s *streams) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	c, err := s.StreamLayer.Dial(addr, timeout)
	if err != nil {
		return nil, err
	}
	return s.trackConn(c, false, string(addr))
}

// closeAll closes every open connection. If last is set, it also refuses new ones.
func (s *streams) closeAll(last bool) {
	s.mu.Lock()
	if last {
		s.closed = true
	}
	all := make([]*trackedConn, 0, len(s.conns))
	for c := range s.conns {
		all = append(all, c)
	}
	s.mu.Unlock()
	for _, c := range all {
		c.Close() // the peer sees the end either way
	}
}

func (c *trackedConn) Close() error {
	c.s.mu.Lock()
	delete(c.s.conns, c)
	c.s.mu.Unlock()
	return c.Conn.Close()
}
