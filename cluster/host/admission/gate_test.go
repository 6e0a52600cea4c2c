package admission

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// port is a listener behind a gate. Its protocol reads and ignores all input.
type port struct {
	net.Listener
	t        *testing.T
	gate     *Gate
	limits   Limits
	arrivals chan arrival
	admitted chan *Conn
	log      bytes.Buffer // slog serializes the writes
}

type arrival struct {
	conn net.Conn
	err  error
}

func (p *port) Accept() (net.Conn, error) {
	a, ok := <-p.arrivals
	if !ok {
		return nil, net.ErrClosed
	}
	return a.conn, a.err
}

const peer = "203.0.113.200"

// runPort runs a test with a port, on a simulated clock.
func runPort(t *testing.T, limits Limits, test func(*testing.T, *port)) {
	synctest.Test(t, func(t *testing.T) {
		p := &port{t: t, limits: limits, arrivals: make(chan arrival), admitted: make(chan *Conn, 1)}
		p.gate = New(Config{
			Limits: func() Limits { return p.limits }, Log: slog.New(slog.NewTextHandler(&p.log, nil)),
			IsPeer:          func(a netip.Addr) bool { return a.String() == peer },
			IsTrustedServer: netip.MustParsePrefix("198.18.80.1/32").Contains,
		})
		go p.serve()
		defer close(p.arrivals)
		test(t, p)
	})
}

func (p *port) serve() {
	l := p.gate.Listen(p, Service{FormatRefusal: error.Error})
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		p.admitted <- Find(c)
		go func() {
			defer c.Close()
			io.Copy(io.Discard, c) //nolint:errcheck // the connection ends in any case
		}()
	}
}

type addressedConn struct {
	net.Conn
	from string
}

func (c addressedConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from)} }

// client is the far end of a connection.
type client struct {
	net.Conn
	admitted *Conn // nil if it was refused
	goodbye  atomic.Pointer[string]
}

func (c *client) isOpen() bool {
	synctest.Wait()
	return c.goodbye.Load() == nil
}

func (c *client) send(t *testing.T, n int) {
	t.Helper()
	if _, err := c.Write(make([]byte, n)); err != nil {
		t.Fatal(err)
	}
}

func (p *port) connect(from string) *client {
	near, far := net.Pipe()
	c := &client{Conn: far}
	p.t.Cleanup(func() { far.Close() })
	go func() {
		text, _ := io.ReadAll(far)
		c.goodbye.Store(new(string(text)))
	}()
	p.arrivals <- arrival{conn: addressedConn{near, from}}
	synctest.Wait()
	select {
	case c.admitted = <-p.admitted:
	default:
	}
	return c
}

// crowd opens n connections from addresses that a format makes of the numbers below sources.
func (p *port) crowd(n int, format string, sources int) (all []*client) {
	for i := range n {
		all = append(all, p.connect(fmt.Sprintf(format, i%sources+1)))
	}
	return all
}

func countOpen(all []*client) (n int) {
	for _, c := range all {
		if c.isOpen() {
			n++
		}
	}
	return n
}

var usual = Limits{Connections: 1000, Strangers: 400, PerAddress: 50}

func TestStrangersAreCountedByNetwork(t *testing.T) {
	for _, c := range []struct {
		format        string
		sources, want int
		limit         Limit
	}{
		{"192.0.2.%d", 1, 50, LimitAddress},
		{"2001:db8::%x", 500, 50, LimitAddress},
		{"192.0.2.%d", 200, 100, LimitNetwork},
		{"::ffff:192.0.2.%d", 200, 100, LimitNetwork},
		{"2001:db8:0:%x::1", 500, 100, LimitNetwork},
		{"2001:db8:%x::1", 500, 400, LimitStrangers},
		{"127.0.0.%d", 1, 400, LimitStrangers},
		{"198.18.80.%d", 1, 400, LimitStrangers}, // a trusted server
	} {
		runPort(t, usual, func(t *testing.T, p *port) {
			customer := p.connect("198.51.100.1")
			if n := countOpen(p.crowd(500, c.format, c.sources)); n != min(c.want, usual.Strangers-1) {
				t.Errorf("%s: %d connections are kept, want %d", c.format, n, c.want)
			}
			if !customer.isOpen() || !p.connect("198.51.100.2").isOpen() {
				t.Errorf("%s: a customer is not served", c.format)
			}
			warnings := p.gate.ListWarnings()
			if len(warnings) != 1 || strings.Count(p.log.String(), "\n") != 1 || !strings.Contains(p.log.String(), "limit="+c.limit.String()) {
				t.Errorf("%s: warnings %q, log %q", c.format, warnings, p.log.String())
			}
			time.Sleep(warnFor)
			if warnings := p.gate.ListWarnings(); len(warnings) != 0 {
				t.Errorf("%s: the warnings %q last", c.format, warnings)
			}
		})
	}
}

// A stranger behind an office's address cannot keep its places from the customers there.
func TestIdleStrangerMakesRoomAtItsAddress(t *testing.T) {
	runPort(t, usual, func(t *testing.T, p *port) {
		held := p.crowd(usual.PerAddress, "192.0.2.%d", 1)
		if c := p.connect("192.0.2.1"); c.isOpen() || *c.goodbye.Load() != ErrCrowded.Error() || countOpen(held) != len(held) {
			t.Fatal("a burst from one address displaced its own connections")
		}
		time.Sleep(patience)
		// Trickling bytes is no progress, but the data of a message is.
		held[0].admitted.SetTransfer(true)
		for _, c := range held {
			c.send(t, 1)
		}
		customers := p.crowd(usual.PerAddress-1, "192.0.2.%d", 1)
		if countOpen(customers) != len(customers) || countOpen(held) != 1 || !held[0].isOpen() {
			t.Errorf("%d customers and %d strangers are left", countOpen(customers), countOpen(held))
		}
	})
}

func TestLoginsAreNotCountedOrEvicted(t *testing.T) {
	runPort(t, Limits{Connections: 300, Strangers: 400, PerAddress: 50}, func(t *testing.T, p *port) {
		strangers := p.crowd(200, "2001:db8:%x::1", 200)
		var customers []*client
		for range 300 {
			c := p.connect("192.0.2.1")
			c.admitted.RecordLogin()
			customers = append(customers, c)
		}
		if countOpen(customers) != 300 || countOpen(strangers) != 0 || *strangers[0].goodbye.Load() != ErrFull.Error() {
			t.Fatalf("%d customers and %d strangers are left", countOpen(customers), countOpen(strangers))
		}
		if p.connect("198.51.100.1").isOpen() || countOpen(customers) != 300 {
			t.Error("a full node took another connection")
		}
		for _, c := range customers {
			c.admitted.RecordLogout()
		}
		if n := countOpen(customers); n != 50 {
			t.Errorf("%d connections of one address are left without a login", n)
		}
		for _, c := range customers {
			c.Close()
		}
		time.Sleep(sweepEvery)
		p.connect("127.0.0.1")
		if s := p.gate.Stats(); s.Connections != 1 || s.Strangers != 1 || len(p.gate.networks) != int(levels) {
			t.Errorf("%+v, and %d networks", s, len(p.gate.networks))
		}
	})
}

// Among many networks with one connection each, a customer with a few is not the largest holder.
func TestWideFloodEvictsTheOldest(t *testing.T) {
	runPort(t, usual, func(t *testing.T, p *port) {
		member := p.connect(peer)
		p.crowd(400, "2001:%x::1", 400)
		time.Sleep(time.Millisecond)
		customer := p.crowd(5, "192.0.2.%d", 1)
		time.Sleep(time.Millisecond)
		p.crowd(300, "2002:%x::1", 400)
		if countOpen(customer) != 5 || !member.isOpen() {
			t.Errorf("%d connections of the customer are left; the other node has one: %t", countOpen(customer), member.isOpen())
		}
	})
}

func TestInputTakesPlaces(t *testing.T) {
	runPort(t, usual, func(t *testing.T, p *port) {
		all := p.crowd(usual.PerAddress, "192.0.2.%d", 1)
		time.Sleep(patience)
		for _, c := range all {
			if _, err := c.Write(make([]byte, 4*placeBytes)); err != nil && !errors.Is(err, io.ErrClosedPipe) {
				t.Fatal(err)
			}
		}
		if n := countOpen(all); n > usual.PerAddress/5 {
			t.Errorf("%d connections with five places each are kept", n)
		}
		// One connection alone may exceed a low limit.
		p.limits.PerAddress = 1
		alone := p.connect("198.51.100.1")
		if alone.send(t, 4*placeBytes); !alone.isOpen() {
			t.Error("a single connection was closed")
		}
		time.Sleep(maxPause)
	})
}

func TestWorkIsPaced(t *testing.T) {
	const flood = 2 * time.Minute
	for _, c := range []struct {
		format string
		share  float64 // of a core
	}{{"2001:db8::%x", 0.05}, {"2001:db8:0:%x00::1", 0.25}} {
		runPort(t, usual, func(t *testing.T, p *port) {
			// Each connection sends a handshake's worth, and waits until that is served.
			served := 0
			for end := time.Now().Add(flood); time.Now().Before(end) && served < 30_000; served++ {
				conn := p.connect(fmt.Sprintf(c.format, served%40+1))
				conn.send(t, 1000)
				conn.send(t, 1)
				conn.Close()
			}
			used := time.Duration(served) * (handshakeCost + estimateWork(1000) + estimateWork(1))
			if share := used.Seconds() / (flood + burst).Seconds(); share > c.share*1.01 || share < c.share/2 {
				t.Errorf("%s: the flood got %.3f cores", c.format, share)
			}
			neighbor, before := p.connect("2001:db8:0:ff00::1"), time.Now()
			for range 5 {
				neighbor.send(t, 1000)
			}
			if waited := time.Since(before); waited != 0 {
				t.Errorf("%s: a quiet neighbor waited %s", c.format, waited)
			}
			time.Sleep(maxPause)
		})
	}
}

// Lasting connections that keep sending delay a login at their address only a little.
func TestHeavyStrangersAreClosed(t *testing.T) {
	runPort(t, Limits{Connections: 1000, Strangers: 40_000, PerAddress: 10_000}, func(t *testing.T, p *port) {
		var wg sync.WaitGroup
		all := p.crowd(200, "192.0.2.%d", 1)
		for _, c := range all {
			wg.Go(func() {
				for err := error(nil); err == nil; {
					_, err = c.Write(make([]byte, 4000))
				}
			})
		}
		time.Sleep(time.Minute)
		customer, before := p.connect("192.0.2.1"), time.Now()
		customer.send(t, 2000)
		customer.send(t, 100)
		if waited := time.Since(before); waited > 2*maxHeavyPause {
			t.Errorf("a login waited %s", waited)
		}
		for _, c := range all {
			c.Close()
		}
		wg.Wait()
		time.Sleep(maxPause)
	})
}

// net/http keeps reading while it works on a request.
func TestRequestIsNotIdle(t *testing.T) {
	runPort(t, Limits{Connections: 10, Strangers: 40, PerAddress: 1}, func(t *testing.T, p *port) {
		first := p.connect("192.0.2.1")
		first.admitted.RecordRequest()
		time.Sleep(patience)
		if p.connect("192.0.2.1").isOpen() || !first.isOpen() {
			t.Error("a client that waits for its answer was displaced")
		}
	})
}

// Logins and messages cost a network nothing, at any rate.
func TestUsefulWorkIsFree(t *testing.T) {
	for _, record := range []func(*Conn){(*Conn).RecordLogin, (*Conn).RecordMessage} {
		runPort(t, usual, func(t *testing.T, p *port) {
			for range 2000 {
				c := p.connect("192.0.2.1")
				c.send(t, 4000)
				synctest.Wait()
				record(c.admitted)
				c.Close()
			}
			if hits := p.gate.Stats().Hits[LimitCPU]; hits != 0 {
				t.Errorf("%d pauses", hits)
			}
		})
	}
}

func TestNoDescriptors(t *testing.T) {
	runPort(t, usual, func(t *testing.T, p *port) {
		customer, stranger := p.connect("192.0.2.1"), p.connect("198.51.100.1")
		customer.admitted.RecordLogin()
		time.Sleep(patience)
		for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ECONNABORTED, syscall.ENFILE} {
			p.arrivals <- arrival{err: &net.OpError{Op: "accept", Err: errno}}
		}
		if !p.connect("192.0.2.2").isOpen() || !customer.isOpen() || stranger.isOpen() {
			t.Errorf("the customer is served: %t; the stranger: %t", customer.isOpen(), stranger.isOpen())
		}
		if w := p.gate.ListWarnings(); len(w) != 1 || !strings.Contains(w[0].Text, "run out of file descriptors") {
			t.Errorf("warnings: %q", w)
		}
	})
}

func TestCloseAllSaysNothing(t *testing.T) {
	runPort(t, Limits{Connections: 10, Strangers: 40, PerAddress: 10}, func(t *testing.T, p *port) {
		stranger, customer := p.connect("192.0.2.1"), p.connect("192.0.2.2")
		customer.admitted.RecordLogin()
		if first, second := p.gate.CloseAll(), p.gate.CloseAll(); first != 2 || second != 0 {
			t.Errorf("closed %d connections, and then %d", first, second)
		}
		for _, c := range []*client{stranger, customer} {
			if c.isOpen() || *c.goodbye.Load() != "" || c.admitted.Context().Err() == nil {
				t.Errorf("%s is open, or got a last line", c.admitted.ip)
			}
		}
	})
}

// Guessers that wait for a hash must not make newcomers displace each other's handshakes.
func TestQueuedLoginMakesRoom(t *testing.T) {
	runPort(t, Limits{Connections: 100, Strangers: 2, PerAddress: 2}, func(t *testing.T, p *port) {
		guesser := p.connect("192.0.2.1")
		guesser.admitted.RecordRequest()
		_, stop := guesser.admitted.WatchLogin(t.Context())
		defer stop()
		time.Sleep(2 * hangUpEvery)
		newcomers := p.crowd(2, "198.51.%d.1", 2)
		if guesser.isOpen() || countOpen(newcomers) != 2 {
			t.Errorf("%d newcomers are left", countOpen(newcomers))
		}
	})
}
