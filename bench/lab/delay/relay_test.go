package delay

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// TestDelay checks when bytes arrive, in virtual time.
func TestDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, caller := net.Pipe()
		target, server := net.Pipe()
		start := time.Now()
		l := link{start, 20 * time.Millisecond, new(atomic.Int64), func() (timer, error) { return runtimeTimer{}, nil }}
		done := make(chan error)
		go func() { done <- l.connect(t.Context(), caller, func() (net.Conn, error) { return target, nil }) }()
		send := func(c net.Conn, text string) {
			if _, err := io.WriteString(c, text); err != nil {
				t.Fatal(err)
			}
		}
		expect := func(c net.Conn, want string, ms time.Duration) {
			t.Helper()
			b := make([]byte, 16)
			n, err := c.Read(b)
			if at := time.Since(start); string(b[:n]) != want || at != ms*time.Millisecond {
				t.Fatalf("%q after %s (%v), want %q after %d ms", b[:n], at, err, want, ms)
			}
		}
		send(client, "hello")
		send(server, "greeting")
		expect(server, "hello", 30)
		// Chunks that are on their way together do not wait for each other.
		send(client, "one")
		<-time.After(3 * time.Millisecond)
		send(client, "two")
		send(client, "three")
		expect(client, "greeting", 40)
		expect(server, "one", 40)
		expect(server, "two", 43)
		expect(server, "three", 43)
		send(server, "bye")
		<-time.After(time.Millisecond)
		server.Close()
		expect(client, "bye", 53)
		expect(client, "", 54)
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// TestPreciseTimer checks that the timer wakes every time, and never early.
func TestPreciseTimer(t *testing.T) {
	timer, err := newPreciseTimer()
	testkit.NoError(t, err)
	defer timer.Close()
	for d := -time.Microsecond; d < 300*time.Microsecond; d += 10 * time.Microsecond {
		at := time.Now().Add(d)
		if err := timer.sleepUntil(at); err != nil || time.Now().Before(at) {
			t.Fatalf("woke early from a sleep of %s: %v", d, err)
		}
	}
}

// startEcho returns the address of a server that returns one stream after its end.
func startEcho(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		if b, err := io.ReadAll(c); err == nil {
			_, _ = c.Write(b) // the client checks what arrives
		}
	}()
	return l.Addr().String()
}

func dialRelay(t *testing.T, rtt func(net.Conn) (time.Duration, error)) (*Relay, *net.TCPConn) {
	r, err := Listen("127.0.0.1:0", startEcho(t), rtt)
	testkit.NoError(t, err)
	c, err := net.Dial("tcp", r.Addr)
	testkit.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return r, c.(*net.TCPConn)
}

// TestRelay sends many chunks over real sockets, and gets them back after a half-close.
func TestRelay(t *testing.T) {
	r, c := dialRelay(t, Fixed(time.Millisecond))
	want := make([]byte, 40*readSize)
	rand.Read(want)
	if _, err := c.Write(want); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, c.CloseWrite())
	if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d of %d bytes, or other bytes: %v", len(got), len(want), err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
}

func TestRefusalIsReported(t *testing.T) {
	r, c := dialRelay(t, func(net.Conn) (time.Duration, error) { return 0, os.ErrPermission })
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("the connection is open")
	}
	if err := r.Close(); !errors.Is(err, os.ErrPermission) {
		t.Errorf("Close: %v", err)
	}
}

// TestCallerArgs also checks that Close ends a connection that is still open.
func TestCallerArgs(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	accepted := make(chan net.Conn)
	r, c := dialRelay(t, func(c net.Conn) (time.Duration, error) {
		accepted <- c
		return 0, nil
	})
	conn := <-accepted
	if args, err := CallerArgs(conn); err != nil || !slices.Equal(args, os.Args) {
		t.Errorf("%q, %v", args, err)
	}
	if err := r.Close(); err != nil {
		t.Error(err)
	}
	c.Close()
	if args, err := CallerArgs(conn); !errors.Is(err, ErrNoCaller) {
		t.Errorf("after the caller has closed: %q, %v", args, err)
	}
}
