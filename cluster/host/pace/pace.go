// Package pace keeps bulk transfers from filling the queues of this host's link.
//
// TCP sends until a queue overflows, and everything else then waits in that queue: Raft, the probes of
// package fitness, and other users. This package watches the round trip that the kernel measures on each
// busy connection. While that is longer than usual, it has the kernel send more slowly, or offer the other
// side a smaller window. It never blocks a read or a write. See docs/design/bulk.md.
package pace

import (
	"cmp"
	"net"
	"sync/atomic"
	"syscall"

	"altmail.se/altmail/cluster/host/condition"
)

// Direction says which way the bytes of a Flow go.
type Direction int

// These are the directions, as this host sees them.
const (
	Out Direction = iota
	In
)

// watchEvery is the number of bytes after which a flow is watched again.
const watchEvery = 256 << 10

// host has the two directions of the link that all connections of the process share.
var host [2]link

// Flow is one direction of a connection that may carry bulk. It needs no closing. A nil Flow does nothing.
type Flow struct {
	socket    socket
	direction Direction
	bytes     atomic.Int64
}

// NewFlow returns the flow of a connection. It returns nil if that is no TCP connection to another host.
func NewFlow(c net.Conn, d Direction) *Flow {
	remote, isTCP := c.RemoteAddr().(*net.TCPAddr)
	conn, hasSocket := c.(syscall.Conn)
	if !isTCP || !hasSocket || remote.IP.IsLoopback() {
		return nil
	}
	return &Flow{socket: kernelSocket{conn, d}, direction: d}
}

// RecordBytes reports bytes that were read or are about to be written. It is safe for concurrent use.
func (f *Flow) RecordBytes(n int) {
	if f == nil || f.bytes.Add(int64(n)) < watchEvery {
		return
	}
	f.bytes.Store(0)
	host[f.direction].watchFlow(f)
}

// WrapConn returns a connection that is paced in both directions, or c itself if NewFlow refuses it.
func WrapConn(c net.Conn) net.Conn {
	tcp, isTCP := c.(tcpConn)
	out := NewFlow(c, Out)
	if !isTCP || out == nil {
		return c
	}
	return &conn{tcpConn: tcp, in: NewFlow(c, In), out: out}
}

// tcpConn has the methods of net.TCPConn that the protocols use.
type tcpConn interface {
	net.Conn
	syscall.Conn
	CloseWrite() error
}

type conn struct {
	tcpConn
	in, out *Flow
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.tcpConn.Read(p)
	c.in.RecordBytes(n)
	return n, err
}

func (c *conn) Write(p []byte) (int, error) {
	c.out.RecordBytes(len(p))
	return c.tcpConn.Write(p)
}

// WrapListener returns a listener that passes its connections through WrapConn.
func WrapListener(l net.Listener) net.Listener { return listener{l} }

type listener struct{ net.Listener }

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return WrapConn(c), nil
}

var unpaced = condition.Define(condition.Kind{
	Code:     "transfers_unpaced",
	Severity: condition.Note,
	Meaning:  "A node's system cannot slow down large transfers, so they can delay other users.",
	Remedy:   "Turn on fair queueing for its link, or replace it by a Linux host with `altmail setup --join`.",
})

// ListNotes returns a line for cluster status if the kernel did not pace the last transfer.
func ListNotes() []condition.Condition {
	err := cmp.Or(host[Out].getRefusal(), host[In].getRefusal())
	if err == nil {
		return nil
	}
	text := "it cannot slow down large transfers (" + err.Error() + "); turn on fair queueing for its link"
	return []condition.Condition{unpaced.New("", "%s", text)}
}

// kernelSocket is one direction of a TCP socket.
type kernelSocket struct {
	conn      syscall.Conn
	direction Direction
}
