//go:build linux

package lan

import (
	"container/heap"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// mtu is large, so that a fast wire costs few system calls.
	mtu = 16 << 10
	// maxHosts bounds the table of rules.
	maxHosts = 16
	// maxWaiting bounds the packets under way to one host.
	maxWaiting = 16384
)

// Host is one namespace of a Network.
type Host struct {
	Name string
	Addr netip.Addr

	net   *Network
	index int // 0 is the machine itself
	tun   *os.File
	jobs  chan func()          // for the thread that lives in the namespace
	link  atomic.Pointer[Link] // nil until SetLink
	limit atomic.Pointer[Capacity]
	dev   string // the name of tun

	mu    sync.Mutex
	queue packets       // by time of arrival
	wake  chan struct{} // a packet came to the head of the queue
}

// Network is a set of hosts and the switch between them. Its methods may be
// called at any time from any goroutine.
type Network struct {
	log     *slog.Logger
	seed    uint64
	prefix  netip.Prefix
	rules   [maxHosts][maxHosts]atomic.Pointer[Rule]
	buffers sync.Pool
	done    chan struct{}
	bg      sync.WaitGroup

	mu    sync.Mutex                     // serializes adding hosts and closing
	count int                            // number of hosts
	mtu   uint32                         // of new hosts
	hosts [maxHosts]atomic.Pointer[Host] // the first is the machine itself

	passed, dropped atomic.Int64
}

// Stats counts packets since the Network was opened.
type Stats struct{ Passed, Dropped int64 }

// Open makes a network with the machine itself as its first host, in a /24 of 10/8 that the machine
// does not use. It needs root and /dev/net/tun.
func Open(seed uint64, log *slog.Logger) (*Network, error) {
	taken, err := localPrefixes()
	if err != nil {
		return nil, err
	}
	r := rand.New(rand.NewPCG(seed, uint64(os.Getpid())))
	for range 1000 {
		prefix := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(64 + r.IntN(128)), byte(r.IntN(256)), 0}), 24)
		if slices.ContainsFunc(taken, prefix.Overlaps) {
			continue
		}
		// Another network may have taken the prefix since the list was read. The device is named
		// after the prefix, so the kernel gives it to only one of them.
		n, err := openWithPrefix(prefix, seed, log)
		if !errors.Is(err, unix.EBUSY) {
			return n, err
		}
	}
	return nil, errors.New("no free network in 10/8")
}

// OpenPublic is Open with addresses that altmail takes for public ones. They are for documentation
// (RFC 5737), but a site may still use them, for example for a proxy. So it fails unless the process
// has a network namespace with nothing but loopback.
func OpenPublic(seed uint64, log *slog.Logger) (*Network, error) {
	taken, err := localPrefixes()
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(taken, func(p netip.Prefix) bool { return !p.Addr().IsLoopback() }) {
		return nil, errors.New("public addresses could hide real hosts; run the test in a network namespace of its own")
	}
	return openWithPrefix(netip.MustParsePrefix("203.0.113.0/24"), seed, log)
}

func openWithPrefix(prefix netip.Prefix, seed uint64, log *slog.Logger) (*Network, error) {
	n := &Network{log: log, seed: seed, prefix: prefix, mtu: mtu, done: make(chan struct{})}
	n.buffers.New = func() any { return new(packet) }
	if _, err := n.add("here", false); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// ListAddrs returns the addresses of all present and future hosts.
func (n *Network) ListAddrs() (all []netip.Addr) {
	for a := n.prefix.Addr().Next(); len(all) < maxHosts; a = a.Next() {
		all = append(all, a)
	}
	return all
}

// UseEthernetMTU limits the packets of the hosts that are added later to 1,500 bytes. That costs
// more CPU time, but a lost packet then has its real effect.
func (n *Network) UseEthernetMTU() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mtu = 1500
}

// AddHost creates a namespace with an address and fault-free wires.
func (n *Network) AddHost(name string) (*Host, error) { return n.add(name, true) }

func (n *Network) add(name string, own bool) (*Host, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.count == maxHosts {
		return nil, fmt.Errorf("more than %d hosts", maxHosts)
	}
	i := n.count
	a := n.prefix.Addr().As4()
	a[3] = byte(i + 1)
	h := &Host{Name: name, Addr: netip.AddrFrom4(a), net: n, index: i, wake: make(chan struct{}, 1)}
	h.dev = fmt.Sprintf("lan%d.%d", a[1], a[2])
	h.SetCapacity(Capacity{})
	if err := h.startThread(own); err != nil {
		return nil, errors.Join(err, h.close())
	}
	n.hosts[i].Store(h)
	n.count++
	n.bg.Go(func() { n.forwardPackets(h) })
	n.bg.Go(func() { n.deliverQueued(h) })
	return h, nil
}

// startThread starts the host's thread, in a new namespace if own is set, and opens the TUN
// device there.
func (h *Host) startThread(own bool) error {
	h.jobs = make(chan func())
	ready := make(chan error)
	go func() {
		// Never unlocked: the thread ends with the goroutine, and the
		// namespace with the last thread or process in it.
		runtime.LockOSThread()
		if own {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				ready <- fmt.Errorf("new network namespace: %w", err)
				return
			}
		}
		ready <- nil
		for job := range h.jobs {
			job()
		}
	}()
	if err := <-ready; err != nil {
		h.jobs = nil
		return err
	}
	return h.runInNamespace(func() error {
		tun, err := openTUN(h.dev)
		if err != nil {
			return err
		}
		h.tun = tun
		if own {
			if err := setLinkUp("lo"); err != nil {
				return err
			}
		}
		return assignAddress(h.dev, h.Addr, h.net.mtu)
	})
}

// runInNamespace runs f in the host's namespace.
func (h *Host) runInNamespace(f func() error) error {
	done := make(chan error)
	h.jobs <- func() { done <- f() }
	return <-done
}

// Dial opens a TCP connection from the host to a numeric address.
func (h *Host) Dial(addr string, timeout time.Duration) (conn net.Conn, err error) {
	err = h.runInNamespace(func() (err error) {
		conn, err = net.DialTimeout("tcp", addr, timeout)
		return err
	})
	return conn, err
}

// Listen listens at a TCP address of the host, which may be on its own loopback interface.
func (h *Host) Listen(addr string) (l net.Listener, err error) {
	err = h.runInNamespace(func() (err error) {
		l, err = net.Listen("tcp", addr)
		return err
	})
	return l, err
}

// Start starts a command inside the host's namespace. The kernel kills it when
// this process ends or the Network is closed, whatever ended it.
func (h *Host) Start(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	// The kernel sends this signal when the forking thread exits.
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return h.runInNamespace(cmd.Start)
}

// Here is the machine itself, from where clients connect.
func (n *Network) Here() *Host { return n.hosts[0].Load() }

// Set sets the rule of the wire from one host to another.
func (n *Network) Set(from, to *Host, r Rule) {
	if r.isPassThrough() {
		n.rules[from.index][to.index].Store(nil)
		return
	}
	n.rules[from.index][to.index].Store(&r)
}

// Rule returns the rule of the wire from one host to another.
func (n *Network) Rule(from, to *Host) Rule {
	if r := n.rules[from.index][to.index].Load(); r != nil {
		return *r
	}
	return Rule{}
}

// SetLink replaces the faults of the host's link. The zero Link has none.
func (h *Host) SetLink(l Link) { h.link.Store(&l) }

// SetCapacity limits the host's link, which its clients and the other hosts share. The queues are in
// the switch, so the host's kernel cannot see them.
func (h *Host) SetCapacity(c Capacity) { h.limit.Store(&c) }

// UseCubic makes CUBIC the congestion control of the host's new connections, and of the machine's
// connections to it. That is Debian's default, and it fills queues. A program may still choose another
// on a connected socket. UseCubic sets routes with the program ip, because a namespace can take only
// those defaults that the machine allows to all users.
func (h *Host) UseCubic() error {
	if err := h.routeWithCubic(h.net.prefix.String()); err != nil {
		return err
	}
	return h.net.Here().routeWithCubic(h.Addr.String())
}

func (h *Host) routeWithCubic(to string) error {
	return h.runInNamespace(func() error {
		out, err := exec.Command("ip", "route", "replace", to, "dev", h.dev, "congctl", "cubic").CombinedOutput()
		if err != nil {
			return fmt.Errorf("choose CUBIC at %s: %w: %s", h.Name, err, out)
		}
		return nil
	})
}

// combineRules returns the rule of a wire with the faults of the links at both ends.
func (n *Network) combineRules(from, to *Host) Rule {
	r := n.Rule(from, to)
	betweenNodes := from != n.Here() && to != n.Here()
	if l := from.link.Load(); l != nil && (betweenNodes || l.Clients) {
		r = r.addFaults(l.Out)
	}
	if l := to.link.Load(); l != nil && (betweenNodes || l.Clients) {
		r = r.addFaults(l.In)
	}
	return r
}

// Stats returns the numbers of forwarded and dropped packets.
func (n *Network) Stats() Stats { return Stats{n.passed.Load(), n.dropped.Load()} }

// Close ends the switch. Namespaces end with the processes in them.
func (n *Network) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	select {
	case <-n.done:
		return nil
	default:
	}
	close(n.done)
	var errs []error
	for i := range n.count {
		errs = append(errs, n.hosts[i].Load().close())
	}
	n.bg.Wait()
	return errors.Join(errs...)
}

func (h *Host) close() error {
	if h.jobs != nil {
		close(h.jobs)
		h.jobs = nil
	}
	if h.tun == nil {
		return nil
	}
	return h.tun.Close()
}

// packet is an IP packet under way.
type packet struct {
	at time.Time
	n  int
	// admitted is set once at includes the wait at the receiver's link.
	admitted bool
	b        [mtu + 64]byte
}

type packets []*packet

func (p packets) Len() int           { return len(p) }
func (p packets) Less(i, j int) bool { return p[i].at.Before(p[j].at) }
func (p packets) Swap(i, j int)      { p[i], p[j] = p[j], p[i] }
func (p *packets) Push(x any)        { *p = append(*p, x.(*packet)) }
func (p *packets) Pop() any {
	old := *p
	x := old[len(old)-1]
	old[len(old)-1] = nil
	*p = old[:len(old)-1]
	return x
}

// forwardPackets forwards the packets that a host sends.
func (n *Network) forwardPackets(h *Host) {
	var uplink bottleneck
	var wires [maxHosts]wire
	for i := range wires {
		wires[i].rng = rand.New(rand.NewPCG(n.seed, uint64(h.index*maxHosts+i)))
	}
	p := n.buffers.Get().(*packet)
	for {
		size, err := h.tun.Read(p.b[:])
		if err != nil {
			if !errors.Is(err, os.ErrClosed) {
				n.log.Error("the switch lost a host", "host", h.Name, "err", err)
			}
			return
		}
		p.n = size
		to := n.destinationHost(p.b[:size])
		if to == nil || to == h {
			continue
		}
		r := n.combineRules(h, to)
		limit := *h.limit.Load()
		if r.isPassThrough() && limit.Rate == 0 && to.limit.Load().Rate == 0 {
			n.write(to, p)
			continue
		}
		sent, ok := uplink.admitPacket(limit, time.Now(), size)
		if !ok {
			n.dropped.Add(1)
			continue
		}
		at, times := wires[to.index].arrivalTime(&r, sent, size)
		if times == 0 || r.blocks(p.b[:size]) {
			n.dropped.Add(1)
			continue
		}
		if times == 2 {
			twin := n.buffers.Get().(*packet)
			twin.n = copy(twin.b[:], p.b[:size])
			twin.at = at[1]
			twin.admitted = false
			n.enqueue(to, twin)
		}
		p.at = at[0]
		p.admitted = false
		n.enqueue(to, p)
		p = n.buffers.Get().(*packet)
	}
}

// destinationHost finds the host an IPv4 packet is for.
func (n *Network) destinationHost(b []byte) *Host {
	if len(b) < 20 || b[0]>>4 != 4 {
		return nil
	}
	p := n.prefix.Addr().As4()
	if b[16] != p[0] || b[17] != p[1] || b[18] != p[2] || b[19] == 0 || int(b[19]) > maxHosts {
		return nil
	}
	return n.hosts[b[19]-1].Load()
}

func (n *Network) write(to *Host, p *packet) {
	// A full device drops the packet, as a switch does. A closed device means shutdown.
	if _, err := to.tun.Write(p.b[:p.n]); err != nil {
		n.dropped.Add(1)
		return
	}
	n.passed.Add(1)
}

func (n *Network) enqueue(to *Host, p *packet) {
	to.mu.Lock()
	if len(to.queue) >= maxWaiting {
		to.mu.Unlock()
		n.dropped.Add(1)
		n.buffers.Put(p)
		return
	}
	heap.Push(&to.queue, p)
	first := to.queue[0] == p
	to.mu.Unlock()
	if first {
		select {
		case to.wake <- struct{}{}:
		default:
		}
	}
}

// deliverQueued writes queued packets to a host when they are due.
func (n *Network) deliverQueued(h *Host) {
	var downlink bottleneck
	t := time.NewTimer(time.Hour)
	defer t.Stop()
	for {
		h.mu.Lock()
		wait := time.Hour
		var p *packet
		if len(h.queue) > 0 {
			wait = time.Until(h.queue[0].at)
			if wait <= 0 {
				p = heap.Pop(&h.queue).(*packet)
			}
		}
		h.mu.Unlock()
		if p != nil {
			n.receivePacket(h, &downlink, p)
			continue
		}
		t.Reset(wait)
		select {
		case <-h.wake:
		case <-t.C:
		case <-n.done:
			return
		}
	}
}

// receivePacket writes a packet that is due to its host, or first lets it wait for the host's link.
func (n *Network) receivePacket(h *Host, downlink *bottleneck, p *packet) {
	limit := *h.limit.Load()
	if p.admitted || limit.Rate == 0 {
		n.write(h, p)
		n.buffers.Put(p)
		return
	}
	p.at, p.admitted = downlink.admitPacket(limit, p.at, p.n)
	if !p.admitted {
		n.dropped.Add(1)
		n.buffers.Put(p)
		return
	}
	n.enqueue(h, p)
}
