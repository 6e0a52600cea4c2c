// Package session keeps the client connections of IMAP, POP3 and ManageSieve: it accepts
// them, applies their limits, logs users in, and ends them for an operator or a shutdown.
//
// The protocols share one Registry, so a limit counts the connections of all, and a
// changed password ends all. Cluster lists and closes the connections of all nodes.
//
// The packages below it serve every protocol: auth checks passwords and limits failed
// logins, sasl has the mechanisms, proxyproto reads a load balancer's header, fairshare
// divides a node's time among accounts, and membudget bounds the memory of uploads.
package session

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"altmail.se/altmail/cluster/boundary"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/mailstore"
)

// ErrClosed is returned by Serve after Shutdown.
var ErrClosed = errors.New("server closed")

// Reasons to refuse or end a connection.
var (
	ErrShutdown = errors.New("server is shutting down")
	ErrKicked   = errors.New("ended by an operator")
	ErrFull     = errors.New("too many connections")
	ErrCrowded  = errors.New("too many connections from one address without a login")
)

// Limits bound the connections of a Registry.
type Limits struct {
	Connections int
	PerAccount  int
	// PerIP limits connections without a login from one IPv4 address or IPv6 /64.
	// Loopback is exempt.
	PerIP int
}

// Registry holds the connections of any number of listeners.
type Registry struct {
	// Fair divides the node's time among the accounts.
	Fair *fairshare.Scheduler

	log     *slog.Logger
	closing chan struct{}
	done    sync.WaitGroup
	kicks   atomic.Uint64 // calls of Kick

	mu        sync.Mutex
	limits    Limits
	closed    bool
	listeners map[net.Listener]struct{}
	conns     map[uint64]*Conn
	places    map[netip.Addr]int // connections before login
	accounts  map[mailstore.AccountID]int
	lastID    uint64
}

// New returns an empty Registry.
func New(limits Limits, log *slog.Logger) *Registry {
	r := &Registry{
		limits: limits, log: log, closing: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[uint64]*Conn{},
		places: map[netip.Addr]int{}, accounts: map[mailstore.AccountID]int{},
	}
	r.Fair = fairshare.New(runtime.GOMAXPROCS(0), r.closing, log)
	return r
}

// SetLimits replaces the limits. It ends no connection.
func (r *Registry) SetLimits(limits Limits) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.limits = limits
}

// Counters holds a protocol's counts since the start, except for Open.
type Counters struct {
	Open               atomic.Int64  // connections now
	Accepted, Rejected atomic.Uint64 // connections within and over the limits
	FailedHandshakes   atomic.Uint64
	Logins, BadLogins  atomic.Uint64
}

// Protocol handles the connections of one listener.
type Protocol struct {
	Name     string
	Counters *Counters // nil for none
	// Run serves a connection on a goroutine of its own. The Registry closes it afterwards,
	// also after a panic. It sends no last line then, which could become part of a message.
	Run func(*Conn)
	// Refusal returns the last line for a connection that is refused with ErrShutdown,
	// ErrFull or ErrCrowded, or "" for none.
	Refusal func(why error) string
}

// Serve accepts connections until the listener fails or Shutdown is called, after which
// it returns ErrClosed.
func (r *Registry) Serve(l net.Listener, p Protocol) error {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return ErrClosed
	}
	r.listeners[l] = struct{}{}
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.listeners, l)
		r.mu.Unlock()
	}()
	wait := time.Duration(0)
	for {
		raw, err := l.Accept()
		if err == nil {
			wait = 0
			r.startConn(raw, p)
			continue
		}
		select {
		case <-r.closing:
			return ErrClosed
		default:
		}
		if !errors.Is(err, syscall.EMFILE) && !errors.Is(err, syscall.ENFILE) && !errors.Is(err, syscall.ECONNABORTED) {
			return fmt.Errorf("%s: accept: %w", p.Name, err)
		}
		// Out of file descriptors: others have to end first.
		wait = min(max(2*wait, 5*time.Millisecond), time.Second)
		r.log.Warn(p.Name+": cannot accept", "err", err)
		select {
		case <-time.After(wait):
		case <-r.closing:
			return ErrClosed
		}
	}
}

func (r *Registry) startConn(raw net.Conn, p Protocol) {
	c := &Conn{Raw: raw, r: r, protocol: p.Name, counters: cmp.Or(p.Counters, new(Counters)), born: time.Now()}
	if a, ok := auth.Origin(raw.RemoteAddr()); ok && !a.IsLoopback() {
		c.place = a
	}
	if why := r.add(c); why != nil {
		c.counters.Rejected.Add(1)
		// Best effort: do not wait for a client that is not reading.
		if line := p.Refusal(why); line != "" && raw.SetWriteDeadline(time.Now().Add(10*time.Millisecond)) == nil {
			if _, err := raw.Write([]byte(line)); err != nil {
				r.log.Debug(p.Name+": refusal", "err", err)
			}
		}
		c.close()
		return
	}
	go func() {
		defer r.done.Done()
		defer c.abortConn()
		defer r.remove(c)
		c.counters.Accepted.Add(1)
		c.counters.Open.Add(1)
		defer c.counters.Open.Add(-1)
		boundary.Contain(boundary.Part(p.Name), func() { p.Run(c) })
	}()
}

func (r *Registry) add(c *Conn) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
		return ErrShutdown
	case len(r.conns) >= r.limits.Connections:
		return ErrFull
	case c.place.IsValid() && r.places[c.place] >= r.limits.PerIP:
		return ErrCrowded
	}
	r.lastID++
	c.id = r.lastID
	c.Context, c.cancel = context.WithCancel(context.Background())
	r.conns[c.id] = c
	c.updateCounts(0, true)
	r.done.Add(1)
	return nil
}

func (r *Registry) remove(c *Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.updateCounts(0, false)
	delete(r.conns, c.id)
}

// Closing is closed when Shutdown begins.
func (r *Registry) Closing() <-chan struct{} { return r.closing }

// Shutdown closes the listeners, wakes all connections and waits for them to end. When
// ctx is done first, it cuts them off and returns its error.
func (r *Registry) Shutdown(ctx context.Context) error {
	r.mu.Lock()
	if !r.closed {
		r.closed = true
		close(r.closing)
	}
	for l := range r.listeners {
		if err := l.Close(); err != nil {
			r.log.Debug("close listener", "err", err)
		}
	}
	for _, c := range r.conns {
		c.interruptRead()
	}
	r.mu.Unlock()
	done := make(chan struct{})
	go func() {
		r.done.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	r.mu.Lock()
	for _, c := range r.conns {
		c.abortConn()
	}
	r.mu.Unlock()
	<-done
	return ctx.Err()
}

// Info describes a connection to an operator.
type Info struct {
	ID      uint64
	Account mailstore.AccountID // 0 before login
	Remote  string
	Since   time.Time
	TLS     bool
	Idle    bool
}

// Sessions lists the connections, oldest first.
func (r *Registry) Sessions() []Info {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]Info, 0, len(r.conns))
	for _, c := range r.conns {
		out = append(out, c.info())
	}
	slices.SortFunc(out, func(a, b Info) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// Kick ends the connections that match and returns how many.
func (r *Registry) Kick(match func(Info) bool) (n int) {
	r.kicks.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		if match(c.info()) {
			c.kicked.Store(true)
			c.interruptRead()
			n++
		}
	}
	return n
}

// Conn is one connection.
type Conn struct {
	Raw net.Conn // the TCP connection
	// Context ends when the connection is cut off.
	Context context.Context
	// TLS and Idle are set by the protocol, for Sessions.
	TLS, Idle atomic.Bool

	r        *Registry
	protocol string
	counters *Counters
	id       uint64
	born     time.Time
	cancel   context.CancelFunc
	kicked   atomic.Bool
	place    netip.Addr // invalid if exempt from Limits.PerIP

	// A connection counts against its place before login and against its account
	// afterwards. Registry.mu guards both fields.
	atPlace bool
	account mailstore.AccountID
}

// updateCounts changes what the connection counts against. It is called with the lock held.
func (c *Conn) updateCounts(account mailstore.AccountID, atPlace bool) {
	change := func(by int) {
		if c.account != 0 {
			addCount(c.r.accounts, c.account, by)
		}
		if c.atPlace && c.place.IsValid() {
			addCount(c.r.places, c.place, by)
		}
	}
	change(-1)
	c.account, c.atPlace = account, atPlace
	change(1)
}

func addCount[K comparable](m map[K]int, k K, by int) {
	if m[k] += by; m[k] == 0 {
		delete(m, k)
	}
}

// countAgainstAccount counts the connection against an account, if that has room.
func (c *Conn) countAgainstAccount(a mailstore.AccountID) bool {
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	if c.r.accounts[a] >= c.r.limits.PerAccount {
		return false
	}
	c.updateCounts(a, false)
	return true
}

// StartTLS runs the server's side of a TLS handshake, for at most five seconds.
func (c *Conn) StartTLS(cfg *tls.Config) (*tls.Conn, error) {
	conn := tls.Server(c.Raw, cfg)
	ctx, cancel := context.WithTimeout(c.Context, 5*time.Second)
	defer cancel()
	err := conn.HandshakeContext(ctx)
	if c.TLS.Store(err == nil); err != nil {
		c.counters.FailedHandshakes.Add(1)
	}
	return conn, err
}

// Logout counts the connection as one without a login again.
func (c *Conn) Logout() {
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	c.updateCounts(0, true)
}

// Part frees the connection's slots for its account and address. Call it before the last
// response is sent, so that the client can log in again at once.
func (c *Conn) Part() {
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	c.updateCounts(0, false)
}

// Ending returns ErrShutdown or ErrKicked if the connection must end, or nil. Call it
// after setting a read deadline: the reason is recorded before a past deadline is set,
// so either this call or the read notices.
func (c *Conn) Ending() error {
	select {
	case <-c.r.closing:
		return ErrShutdown
	default:
	}
	if c.kicked.Load() {
		return ErrKicked
	}
	return nil
}

// interruptRead interrupts a waiting read, so that the protocol calls Ending.
func (c *Conn) interruptRead() {
	if err := c.Raw.SetReadDeadline(time.Unix(1, 0)); err != nil {
		c.abortConn()
	}
}

func (c *Conn) abortConn() {
	c.cancel()
	c.close()
}

func (c *Conn) close() {
	if err := c.Raw.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		c.r.log.Debug(c.protocol+": close", "err", err)
	}
}

// info is called with the lock held.
func (c *Conn) info() Info {
	return Info{ID: c.id, Account: c.account, Remote: c.Raw.RemoteAddr().String(), Since: c.born, TLS: c.TLS.Load(), Idle: c.Idle.Load()}
}
