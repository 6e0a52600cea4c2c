package smtp

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// LMTP answers for each recipient, and a sender that misses one answer sends the
// message again to all.
func TestManyAnswers(t *testing.T) {
	const many = 1000
	w := &world{}
	_, addr := start(t, w, LMTP, func(c *Config) { c.MaxRecipients = many })
	c := dial(t, addr)
	c.talk("S: 220\nC: LHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250")
	tag := strings.Repeat("x", 60)
	for i := range many {
		c.send(fmt.Sprintf("RCPT TO:<anna+%s%d@here.example>\r\n", tag, i))
		c.want("250")
	}
	c.talk("C: DATA\nS: 354\nC: A: b\\n\\n.")
	for i := range many {
		c.want(fmt.Sprintf("250 2.0.0 <anna+%s%d@", tag, i))
	}
	c.talk("C: QUIT\nS: 221")
}

// deaf provides connections that stop accepting writes on demand and signal the first
// attempt.
type deaf struct {
	net.Listener
	gone  *atomic.Bool
	tried chan struct{}
}

type deafConn struct {
	net.Conn
	l deaf
}

func (l deaf) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return deafConn{c, l}, err
}

func (c deafConn) Write(p []byte) (int, error) {
	if !c.l.gone.Load() {
		return c.Conn.Write(p)
	}
	select {
	case c.l.tried <- struct{}{}:
	default:
	}
	return 0, errors.New("connection reset by peer")
}

// Of a client that is gone there may be a piece of a message left to read. That is
// no message.
func TestPieceOfChunk(t *testing.T) {
	w := &world{}
	d := deaf{gone: new(atomic.Bool), tried: make(chan struct{}, 1)}
	s, addr := startOn(t, w, MX, nil, func(l net.Listener) net.Listener { d.Listener = l; return d })
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: MAIL FROM:<a@b>\nS: 250")
	d.gone.Store(true)
	c.send("RCPT TO:<anna@here.example>\r\nBDAT 100 LAST\r\n")
	<-d.tried
	c.send("A: b\r\n\r\nhalf")
	testkit.NoError(t, c.nc.Close())
	testkit.WaitUntil(t, 20*time.Second, "link is forgotten", func() bool { return s.Stats().Connections == 0 })
	if m := w.got(); len(m) != 0 {
		t.Errorf("stored %q", m[0].raw)
	}
}

// LMTP answers the last chunk for each recipient (RFC 2033 section 4.2), whatever
// became of the message.
func TestChunksRefused(t *testing.T) {
	_, addr := start(t, &world{}, LMTP, func(c *Config) { c.MaxMessage = 100000 })
	c := dial(t, addr)
	c.talk("S: 220\nC: LHLO x\nS: 250")
	const tx = "C: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250"
	big := strings.Repeat("0123456789\r\n", 20000)
	c.talk(tx)
	c.send(fmt.Sprintf("BDAT %d LAST\r\n%s", len(big), big))
	c.want("552 5.3.4 <anna", "552 5.3.4 <bo")
	c.talk(tx)
	c.send(fmt.Sprintf("BDAT %d\r\n%sBDAT 2 LAST\r\n\r\n", len(big), big))
	c.want("250", "552 5.3.4 <anna", "552 5.3.4 <bo")
	c.talk("C: NOOP\nS: 250")
}
