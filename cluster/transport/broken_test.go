package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/testkit"
)

// cable relays bytes between a dialer and an address. It can be cut silently, like a
// dead link or a stopped machine.
type cable struct {
	ln    net.Listener
	dead  atomic.Bool
	pause atomic.Int64 // nanoseconds after each piece
	wg    sync.WaitGroup
	mu    sync.Mutex
	ends  []net.Conn
}

func newCable(t testing.TB, to string) *cable {
	c := &cable{ln: testkit.Must(net.Listen("tcp", "127.0.0.1:0"))}
	c.wg.Go(func() {
		for {
			in, err := c.ln.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", to)
			if err != nil {
				in.Close()
				continue
			}
			c.mu.Lock()
			c.ends = append(c.ends, in, out)
			c.mu.Unlock()
			c.wg.Go(func() { c.carry(in, out) })
			c.wg.Go(func() { c.carry(out, in) })
		}
	})
	t.Cleanup(func() {
		c.ln.Close()
		c.mu.Lock()
		for _, e := range c.ends {
			e.Close()
		}
		c.mu.Unlock()
		c.wg.Wait()
	})
	return c
}

// carry copies until an end closes; what comes while the cable is dead is
// lost.
func (c *cable) carry(from, to net.Conn) {
	b := make([]byte, 64<<10)
	for {
		n, err := from.Read(b)
		if err != nil {
			to.Close()
			return
		}
		if c.dead.Load() {
			continue
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
		time.Sleep(time.Duration(c.pause.Load())) // this is the line being slow
	}
}

// TestHalfOpen: a connection whose other side has fallen silent is given up
// on both sides, and the calls on it end.
func TestHalfOpen(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	w := newWorld(t)
	a, b := w.pairPinging(200 * time.Millisecond)
	line := newCable(t, b.addr)
	w.setAddr(b.id, line.ln.Addr().String())
	begun := make(chan struct{})
	b.Handle(cluster.MethodForward, func(ctx context.Context, _ cluster.NodeID, _ []byte) ([]byte, error) {
		close(begun)
		<-ctx.Done()
		return nil, ctx.Err()
	})
	lost := make(chan error, 1)
	go func() {
		_, err := a.Call(t.Context(), b.id, cluster.MethodForward)
		lost <- err
	}()
	<-begun
	line.dead.Store(true)
	begin := time.Now()
	select {
	case err := <-lost:
		if !errors.Is(err, ErrUnknown) {
			t.Errorf("call on a dead line: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("a call on a dead line does not end")
	}
	t.Logf("noticed after %v", time.Since(begin))
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := a.Call(ctx, b.id, cluster.MethodPing); !errors.Is(err, ErrNotSent) {
		t.Errorf("call over a dead line: %v", err)
	}
	line.dead.Store(false)
	testkit.WaitUntil(t, time.Minute, "the line is used again", func() bool {
		_, err := a.Call(t.Context(), b.id, cluster.MethodPing)
		return err == nil
	})
}

// TestSlowLine: a large frame takes many pings' time, but it moves, so the
// line is not taken for dead by either side.
func TestSlowLine(t *testing.T) {
	testkit.MarkSlow(t)
	t.Parallel()
	w := newWorld(t)
	// An interval that a busy machine does not sleep through.
	const every = time.Second
	a, b := w.pairPinging(every)
	line := newCable(t, b.addr)
	line.pause.Store(int64(8 * time.Millisecond))
	w.setAddr(b.id, line.ln.Addr().String())
	b.Handle(cluster.MethodBodyPush, func(context.Context, cluster.NodeID, []byte) ([]byte, error) { return nil, nil })
	begin := time.Now()
	testkit.Must(a.Call(t.Context(), b.id, cluster.MethodBodyPush, make([]byte, 40<<20)))
	if d := time.Since(begin); d < 4*every {
		t.Errorf("the line was not slow: %v", d)
	}
}

// TestLeavingDuringAnswer: a caller whose time is over does not wait for the rest
// of a large answer, and the connection goes on behind it.
func TestLeavingDuringAnswer(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.pair()
	line := newCable(t, b.addr)
	line.pause.Store(int64(20 * time.Millisecond))
	w.setAddr(b.id, line.ln.Addr().String())
	b.Handle(cluster.MethodBodyFetch, func(context.Context, cluster.NodeID, []byte) ([]byte, error) {
		return make([]byte, 32<<20), nil // ten seconds
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	begin := time.Now()
	_, err := a.Call(ctx, b.id, cluster.MethodBodyFetch)
	if !errors.Is(err, ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("call with a second's time: %v", err)
	}
	if d := time.Since(begin); d > 5*time.Second {
		t.Errorf("it took %v", d)
	}
	line.pause.Store(0)
	b.Handle(cluster.MethodBodyFetch, echo)
	if got := testkit.Must(a.Call(t.Context(), b.id, cluster.MethodBodyFetch, []byte("next"))); string(got) != "next" {
		t.Errorf("the next call got %d bytes", len(got))
	}
}

// TestLeavingFreesMemory: the caller of a stuck write gets its memory back.
func TestLeavingFreesMemory(t *testing.T) {
	w := newWorld(t)
	a, b := w.pair()
	line := newCable(t, b.addr)
	w.setAddr(b.id, line.ln.Addr().String())
	b.Handle(cluster.MethodBodyPush, echo)
	testkit.Must(a.Call(t.Context(), b.id, cluster.MethodBodyPush, nil))
	// Nobody takes the bytes any more, so the write gets stuck.
	line.mu.Lock()
	for _, e := range line.ends {
		testkit.NoError(t, e.(*net.TCPConn).SetReadBuffer(4096))
	}
	line.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	body := make([]byte, MaxBulkFrame)
	_, err := a.Call(ctx, b.id, cluster.MethodBodyPush, body)
	if err == nil {
		t.Skip("the machine moved 64 MiB in 50 ms")
	}
	if errors.Is(err, ErrNotSent) == errors.Is(err, ErrUnknown) {
		t.Fatalf("unclassified: %v", err)
	}
	clear(body) // -race detects a write that still reads it
	testkit.WaitUntil(t, time.Minute, "the lane works again", func() bool {
		_, err := a.Call(t.Context(), b.id, cluster.MethodBodyPush, []byte("x"))
		return err == nil
	})
}

// TestBadClient: a member that breaks the protocol loses its connection, not
// more.
func TestBadClient(t *testing.T) {
	w := newWorld(t)
	a, b := w.pair()
	block := make(chan struct{})
	defer close(block)
	b.Handle(cluster.MethodForward, func(context.Context, cluster.NodeID, []byte) ([]byte, error) { <-block; return nil, nil })
	dial := func() net.Conn { return testkit.Must(a.dial(t.Context(), b.id, alpnRPC)) }
	frame := func(h header, p []byte) []byte { h.size = uint32(len(p)); return append(h.append(nil), p...) }
	first := frame(header{kind: kindHello}, hello{version: 1}.payload())
	req := func(id uint64, size int) []byte {
		return frame(header{kind: kindRequest, method: cluster.MethodForward, id: id}, make([]byte, size))
	}
	for name, send := range map[string][][]byte{
		"no hello":       {req(1, 1)},
		"second hello":   {first, first},
		"id used twice":  {first, req(1, 1), req(1, 1)},
		"response":       {first, frame(header{kind: kindResponse, method: 1, id: 1}, nil)},
		"too many bytes": {first, req(1, MaxFrame), req(2, MaxFrame), req(3, MaxFrame), req(4, MaxFrame), req(5, 100_000)},
		"nonsense":       {first, []byte(strings.Repeat("x", 40))},
	} {
		c := dial()
		for _, p := range send {
			if _, err := c.Write(p); err != nil {
				break // cut already
			}
		}
		testkit.NoError(t, c.SetReadDeadline(time.Now().Add(5*time.Second)))
		_, err := io.Copy(io.Discard, c)
		var ne net.Error
		if errors.As(err, &ne) && ne.Timeout() {
			t.Errorf("%s: the connection lives on", name)
		}
		a.closeRegistered(c.(*secureConn))
	}
	testkit.Must(a.Call(t.Context(), b.id, cluster.MethodPing))
	testkit.WaitUntil(t, time.Minute, "it is logged", func() bool { return strings.Contains(w.log.String(), "protocol between nodes violated") })
}

// TestTooManyHandshakes: silent connections cannot exhaust memory.
func TestTooManyHandshakes(t *testing.T) {
	w := newWorld(t)
	a := w.start(w.config(1))
	var conns []net.Conn
	for range readLimits().Strangers + 10 {
		c := testkit.Must(net.Dial("tcp", a.addr))
		conns = append(conns, c)
	}
	testkit.WaitUntil(t, time.Minute, "the rest is refused", func() bool { return a.gate.Stats().Hits[admission.LimitStrangers] >= 10 })
	for _, c := range conns {
		c.Close()
	}
	b := w.start(w.config(2))
	testkit.WaitUntil(t, time.Minute, "members get in again", func() bool {
		_, err := b.Call(t.Context(), a.id, cluster.MethodPing)
		return err == nil
	})
}

// TestRenewal: a renewed certificate is used at the next handshake.
func TestRenewal(t *testing.T) {
	w := newWorld(t)
	b := w.start(w.config(2))
	cfg := w.config(1)
	first := testkit.Must(cfg.Certificate())
	var asked atomic.Int64
	cfg.Certificate = func() (*tls.Certificate, error) { asked.Add(1); return first, nil }
	a := w.start(cfg)
	testkit.Must(a.Call(t.Context(), b.id, cluster.MethodPing))
	before := asked.Load()
	a.Disconnect(b.id)
	testkit.WaitUntil(t, time.Minute, "a new connection", func() bool {
		_, err := a.Call(t.Context(), b.id, cluster.MethodPing)
		return err == nil
	})
	if asked.Load() <= before {
		t.Error("the certificate was not asked for again")
	}
}

// TestBacklog: a client that asks for much and takes nothing does not make
// the server gather all the answers.
func TestBacklog(t *testing.T) {
	w := newWorld(t)
	a, b := w.pair()
	const size = 4 << 20
	// The first handlers run together, and their answers exceed backlogMax and the
	// sockets' buffers.
	const first = 4 * backlogMax / size
	var served atomic.Int64
	together := make(chan struct{})
	b.Handle(cluster.MethodBodyFetch, func(context.Context, cluster.NodeID, []byte) ([]byte, error) {
		if served.Add(1) == first {
			close(together)
		}
		<-together
		return make([]byte, size), nil
	})
	c := testkit.Must(a.dial(t.Context(), b.id, alpnRPC))
	h := hello{version: 1, lane: laneFetch}.payload()
	testkit.Must(c.Write(append((&header{kind: kindHello, size: uint32(len(h))}).append(nil), h...)))
	calls := laneLimits[laneFetch].calls
	for id := range calls {
		if id == first { // one handler may be stuck in its own write
			testkit.WaitUntil(t, time.Minute, "the first answers are queued", func() bool { return served.Load() == first && b.Stats().Serving <= 1 })
		}
		testkit.Must(c.Write((&header{kind: kindRequest, method: cluster.MethodBodyFetch, id: uint64(id + 1)}).append(nil)))
	}
	testkit.WaitUntil(t, time.Minute, "the other requests are read", func() bool { return b.Stats().Serving >= int64(calls-first) || served.Load() > first })
	if n := served.Load(); n > first {
		t.Errorf("%d answers of %d MiB were gathered for a client that takes none", n, size>>20)
	}
	testkit.Must(io.CopyN(io.Discard, c, int64(calls)*size))
	testkit.WaitUntil(t, time.Minute, "all are served in the end", func() bool { return served.Load() == int64(calls) })
	a.closeRegistered(c)
}
