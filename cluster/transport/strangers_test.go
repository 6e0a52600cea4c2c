package transport

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/testkit"
)

// connFrom is an idle connection that outlasts the handshake timeout, like one
// that an attacker keeps reopening.
type connFrom struct {
	net.Conn
	ip  net.IP
	end <-chan struct{}
}

func (c connFrom) Read([]byte) (int, error) {
	<-c.end
	return 0, net.ErrClosed
}

func (c connFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: c.ip} }

// flood is a listener with idle connections from many networks.
type flood struct {
	net.Listener
	left int
	end  <-chan struct{}
}

func (f *flood) Accept() (net.Conn, error) {
	if f.left--; f.left < 0 {
		return nil, io.EOF
	}
	c, _ := net.Pipe()
	return connFrom{c, net.IPv4(10, byte(f.left), byte(f.left>>8), 1), f.end}, nil
}

func (f *flood) Close() error { return nil }

func TestHalfOpenConnections(t *testing.T) {
	a, b := newWorld(t).pair()
	limit := readLimits().Strangers
	if err := a.Serve(&flood{left: 2 * limit, end: t.Context().Done()}); err == nil || a.gate.Stats().Strangers > limit {
		t.Fatalf("%+v: %v", a.gate.Stats(), err)
	}
	testkit.WaitUntil(t, time.Minute, "a member connects during the flood", func() bool {
		_, err := b.Call(t.Context(), a.id, cluster.MethodPing)
		return err == nil
	})
	// Both ends have learned the other's address; no flood displaces it now.
	for _, n := range []*testNode{a, b} {
		if !n.members.hasAddress(admission.FindIP(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})) {
			t.Error("a node does not know the address of the other")
		}
	}
}

// Strangers that begin a join and fall silent do not keep out a node that joins.
func TestSilentJoins(t *testing.T) {
	w := newWorld(t)
	cfg := w.config(1)
	var served atomic.Int64
	cfg.Join = func(ctx context.Context, _ net.Conn, _ []byte) {
		served.Add(1)
		<-ctx.Done()
	}
	a := w.start(cfg)
	const joins = 20
	for range joins {
		c := testkit.Must(tls.Dial("tcp", a.addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpnJoin}}))
		defer c.Close()
	}
	testkit.WaitUntil(t, time.Minute, "all are served, as strangers", func() bool { return served.Load() == joins && a.gate.Stats().Strangers == joins })
}

func TestWarningsAreLimited(t *testing.T) {
	var out strings.Builder
	now := time.Now()
	l := newLimitedLog(slog.New(slog.NewTextHandler(&out, nil)), func() time.Time { return now })
	for range 100 {
		l.warn("connection refused")
	}
	now = now.Add(time.Second)
	l.warn("connection refused")
	if text := out.String(); strings.Count(text, "\n") != 2 || !strings.Contains(text, "suppressed=99") {
		t.Error(text)
	}
}
