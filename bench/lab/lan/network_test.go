//go:build linux

package lan

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"altmail.se/altmail/cluster/testkit"
)

// need opens a network; only a machine that can't have one skips.
func need(t *testing.T) *Network {
	t.Helper()
	n, err := Open(7, slog.New(slog.NewTextHandler(t.Output(), nil)))
	if errors.Is(err, os.ErrPermission) || errors.Is(err, os.ErrNotExist) {
		t.Skipf("no root or no TUN: %v", err)
	}
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

func host(t *testing.T, n *Network, name string) *Host {
	t.Helper()
	h, err := n.AddHost(name)
	testkit.NoError(t, err)
	return h
}

// listen opens a listener inside a host.
func listen(t *testing.T, h *Host) net.Listener {
	t.Helper()
	var l net.Listener
	testkit.NoError(t, h.runInNamespace(func() error {
		var err error
		l, err = net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(netip.AddrPortFrom(h.Addr, 0)))
		return err
	}))
	t.Cleanup(func() { l.Close() })
	return l
}

// echo answers every connection with what it sends.
func echo(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			if _, err := io.Copy(c, c); err != nil {
				return
			}
		}()
	}
}

// ping sends a line and waits for it.
func ping(c net.Conn, within time.Duration) (time.Duration, error) {
	begin := time.Now()
	if err := c.SetDeadline(begin.Add(within)); err != nil {
		return 0, err
	}
	if _, err := c.Write([]byte("ping")); err != nil {
		return 0, err
	}
	var b [4]byte
	_, err := io.ReadFull(c, b[:])
	return time.Since(begin), err
}

func TestWires(t *testing.T) {
	n := need(t)
	a := host(t, n, "a")
	l := listen(t, a)
	go echo(l)
	c, err := net.DialTimeout("tcp", l.Addr().String(), 5*time.Second)
	testkit.NoError(t, err)
	defer c.Close()
	if _, err := ping(c, 5*time.Second); err != nil {
		t.Fatal(err)
	}
	n.Set(n.Here(), a, Rule{Delay: 20 * time.Millisecond})
	n.Set(a, n.Here(), Rule{Delay: 30 * time.Millisecond})
	if d, err := ping(c, 5*time.Second); err != nil || d < 50*time.Millisecond {
		t.Errorf("there and back took %s, %v; want at least 50 ms", d, err)
	}
	for _, cut := range [][2]*Host{{n.Here(), a}, {a, n.Here()}} {
		n.Set(cut[0], cut[1], Rule{Cut: true})
		if _, err := ping(c, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("cut %s to %s: %v", cut[0].Name, cut[1].Name, err)
		}
		n.Set(cut[0], cut[1], Rule{})
		// TCP retransmits the lost data.
		var b [4]byte
		testkit.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
		if _, err := io.ReadFull(c, b[:]); err != nil {
			t.Errorf("healed: %v", err)
		}
	}
	hurt := Rule{Delay: 2 * time.Millisecond, Jitter: time.Millisecond, Loss: 0.02, Duplicate: 0.02, Reorder: 0.05}
	n.Set(n.Here(), a, hurt)
	n.Set(a, n.Here(), hurt)
	sent := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	go func() {
		if _, err := c.Write(sent); err != nil {
			t.Error(err)
		}
	}()
	got := make([]byte, len(sent))
	testkit.NoError(t, c.SetDeadline(time.Now().Add(2*time.Minute)))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("through loss, doubles and disorder: %v", err)
	}
	if n.Stats().Dropped == 0 {
		t.Error("nothing was lost")
	}
}

func TestLinks(t *testing.T) {
	n := need(t)
	a, b := host(t, n, "a"), host(t, n, "b")
	n.Set(b, a, Rule{Delay: time.Second})
	a.SetLink(Link{In: Rule{Delay: time.Second, MaxSize: 100}, Out: Rule{Cut: true}})
	in := n.combineRules(b, a)
	if in != (Rule{Delay: 2 * time.Second, MaxSize: 100}) || !n.combineRules(a, b).Cut {
		t.Errorf("in: %s; out: %s", in, n.combineRules(a, b))
	}
	if in.blocks(make([]byte, 100)) || !in.blocks(make([]byte, 101)) {
		t.Error("the limit is not at 100 bytes")
	}
	l := listen(t, a)
	go echo(l)
	c, err := net.DialTimeout("tcp", l.Addr().String(), time.Minute)
	if err != nil {
		t.Fatalf("the faults affect a client: %v", err)
	}
	defer c.Close()
	a.SetLink(Link{In: Rule{Cut: true}, Clients: true})
	if _, err := ping(c, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a ping of a silent host: %v", err)
	}
}

func TestStart(t *testing.T) {
	n := need(t)
	a, b := host(t, n, "a"), host(t, n, "b")
	for _, h := range []*Host{a, b} {
		cmd := exec.Command("cat", "/proc/net/fib_trie")
		var out bytes.Buffer
		cmd.Stdout = &out
		testkit.NoError(t, h.Start(cmd))
		testkit.NoError(t, cmd.Wait())
		for _, other := range []*Host{a, b, n.Here()} {
			if has := strings.Contains(out.String(), other.Addr.String()+"\n"); has != (other == h) {
				t.Errorf("in %s the address of %s is there: %v", h.Name, other.Name, has)
			}
		}
	}
}

func BenchmarkThroughput(b *testing.B) {
	n, err := Open(7, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Skip(err)
	}
	defer n.Close()
	h, err := n.AddHost("a")
	testkit.NoError(b, err)
	for _, r := range []Rule{{}, {Delay: time.Millisecond}} {
		b.Run(r.String(), func(b *testing.B) {
			n.Set(n.Here(), h, r)
			n.Set(h, n.Here(), r)
			var l net.Listener
			testkit.NoError(b, h.runInNamespace(func() error {
				var err error
				l, err = net.Listen("tcp4", netip.AddrPortFrom(h.Addr, 0).String())
				return err
			}))
			defer l.Close()
			done := make(chan error)
			go func() {
				c, err := l.Accept()
				if err == nil {
					_, err = io.Copy(io.Discard, c)
				}
				done <- err
			}()
			c, err := net.Dial("tcp", l.Addr().String())
			testkit.NoError(b, err)
			buf := make([]byte, 1<<20)
			b.SetBytes(1 << 20)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := c.Write(buf); err != nil {
					b.Fatal(err)
				}
			}
			testkit.NoError(b, c.Close())
			testkit.NoError(b, <-done)
		})
	}
}

// A network that another test is opening has its device, but no address yet.
func TestOpenBesideUnfinishedNetwork(t *testing.T) {
	first := need(t)
	err := controlInterface(first.Here().dev, func(fd int, ifr *unix.Ifreq) error {
		if err := ifr.SetInet4Addr(net.IPv4zero.To4()); err != nil {
			return err
		}
		return unix.IoctlIfreq(fd, unix.SIOCSIFADDR, ifr) // removes the address
	})
	testkit.NoError(t, err)
	if second := need(t); second.prefix == first.prefix {
		t.Errorf("both networks have %s", first.prefix)
	}
}

// A route to public addresses would cut the machine off from real hosts that have them.
func TestPublicNetworkNeedsOwnNamespace(t *testing.T) {
	need(t) // the machine now has another network
	n, err := OpenPublic(7, slog.New(slog.DiscardHandler))
	if err == nil {
		t.Fatalf("the network was opened beside another; closing it returns %v", n.Close())
	}
	if !strings.Contains(err.Error(), "network namespace") {
		t.Error(err)
	}
}

// connectHosts returns both ends of a new connection.
func connectHosts(t *testing.T, from, to *Host) (ends [2]net.Conn) {
	t.Helper()
	l := listen(t, to)
	var err error
	ends[0], err = from.Dial(l.Addr().String(), time.Minute)
	testkit.NoError(t, err)
	t.Cleanup(func() { ends[0].Close() })
	ends[1], err = l.Accept()
	testkit.NoError(t, err)
	t.Cleanup(func() { ends[1].Close() })
	return ends
}

// TestCapacityIsShared checks only the least time, so a busy machine cannot fail it.
func TestCapacityIsShared(t *testing.T) {
	const size = 100_000
	n := need(t)
	narrow := host(t, n, "narrow")
	narrow.SetCapacity(Capacity{Rate: 10 * size, Queue: time.Second})
	conns := [][2]net.Conn{connectHosts(t, n.Here(), narrow), connectHosts(t, host(t, n, "peer"), narrow)}
	for sender, direction := range []string{"inward", "outward"} {
		begin := time.Now()
		var transfers errgroup.Group
		for _, ends := range conns {
			transfers.Go(func() error {
				_, err := ends[sender].Write(make([]byte, size))
				return err
			})
			transfers.Go(func() error {
				_, err := io.CopyN(io.Discard, ends[1-sender], size)
				return err
			})
		}
		testkit.NoError(t, transfers.Wait())
		if took := time.Since(begin); took < 200*time.Millisecond {
			t.Errorf("two %s transfers of 100 ms each took %s", direction, took)
		}
	}
}

func TestUseCubic(t *testing.T) {
	n := need(t)
	h := host(t, n, "a")
	err := h.UseCubic()
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip(err)
	}
	testkit.NoError(t, err)
	for _, end := range connectHosts(t, n.Here(), h) {
		f, err := end.(*net.TCPConn).File()
		testkit.NoError(t, err)
		defer f.Close()
		name, err := unix.GetsockoptString(int(f.Fd()), unix.IPPROTO_TCP, unix.TCP_CONGESTION)
		if name != "cubic" {
			t.Errorf("%s uses %q: %v", end.LocalAddr(), name, err)
		}
	}
}
