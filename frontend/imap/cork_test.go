package imap

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// countingConn counts writes.
type countingConn struct {
	net.Conn
	writes atomic.Int64
}

func (c *countingConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

// A large answer over TLS is a write for each piece, not for each record, and
// what the TLS layer writes by itself meanwhile is in order.
func TestCork(t *testing.T) {
	server, client := testTLS()
	a, b := net.Pipe()
	count := &countingConn{Conn: a}
	under := &cork{Conn: count}
	c, sc := tls.Client(b, client), tls.Server(under, server)
	s := &clientSession{conn: sc, cork: under}
	want := bytes.Repeat([]byte("0123456789abcdef"), outputPiece/16)
	const pieces = 20
	failed := make(chan error, 1)
	go func() {
		if err := sc.Handshake(); err != nil {
			failed <- err
			return
		}
		for range pieces {
			if _, err := s.writeOutput(want); err != nil {
				failed <- err
				return
			}
			if _, err := s.writeOutput([]byte("small")); err != nil {
				failed <- err
				return
			}
		}
		failed <- s.conn.Close()
	}()
	got, err := io.ReadAll(c)
	testkit.NoError(t, err)
	testkit.NoError(t, <-failed)
	if !bytes.Equal(got, bytes.Repeat(append(bytes.Clone(want), "small"...), pieces)) {
		t.Errorf("%d octets came, want %d", len(got), pieces*(len(want)+5))
	}
	// The handshake and the goodbye take a few.
	if n := count.writes.Load(); n > 2*pieces+8 {
		t.Errorf("%d writes for %d pieces", n, 2*pieces)
	}
	if under.corked != nil {
		t.Error("still holding")
	}
}

// A connection that is gone is an error of the piece that could not be sent.
func TestCorkBroken(t *testing.T) {
	a, b := net.Pipe()
	under := &cork{Conn: a}
	testkit.NoError(t, b.Close())
	s := &clientSession{conn: under, cork: under}
	if _, err := s.writeOutput(make([]byte, outputPiece)); err == nil {
		t.Error("written to nobody")
	}
	if _, err := s.writeOutput(make([]byte, 10)); err == nil {
		t.Error("written to nobody")
	}
}
