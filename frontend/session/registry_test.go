package session

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/admission/admissiontest"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/testkit"
)

func TestPanicEndsOneConnection(t *testing.T) {
	r := New(10, slog.New(slog.DiscardHandler))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	gate := admissiontest.NewGate(10, 10)
	var counters Counters
	served := make(chan error)
	go func() {
		served <- r.Serve(gate.Listen(l, admission.Service{}), Protocol{Name: "pop3", Counters: &counters, Run: func(*Conn) { panic("odd") }})
	}()
	before := boundary.Count(boundary.POP3)
	const connections = 20 // more than the limit
	for range connections {
		conn, err := net.Dial("tcp", l.Addr().String())
		testkit.NoError(t, err)
		text, err := io.ReadAll(conn)
		if err != nil || len(text) > 0 {
			t.Errorf("got %q, %v", text, err)
		}
		conn.Close()
	}
	counted := boundary.Count(boundary.POP3) - before
	if counted != connections || counters.Open.Load() != 0 {
		t.Errorf("%d panics were counted, and %d connections are open", counted, counters.Open.Load())
	}
	err = errors.Join(r.Shutdown(t.Context()), <-served)
	if !errors.Is(err, ErrClosed) {
		t.Error(err)
	}
}
