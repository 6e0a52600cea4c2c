// Package session keeps the client connections of IMAP, POP3 and ManageSieve: it takes
// them from package admission, logs users in, and ends them for an operator or a shutdown.
//
// The protocols share one Registry, so a limit counts the connections of all, and a
// changed password ends all. Cluster lists and closes the connections of all nodes.
// Ports closes the listeners of all protocols while the node has no majority.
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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/mailstore"
)

// ErrClosed is returned by Serve after Shutdown.
var ErrClosed = errors.New("server closed")

// Reasons to refuse or end a connection.
var (
	ErrShutdown = errors.New("server is shutting down")
	ErrKicked   = errors.New("ended by an operator")
)

// Registry holds the connections of any number of listeners.
type Registry struct {
	// Fair divides the node's time among the accounts.
	Fair *fairshare.Scheduler

	log       *slog.Logger
	closing   chan struct{}
	closeOnce sync.Once
	done      sync.WaitGroup
	kicks     atomic.Uint64 // calls of Kick

	mu         sync.Mutex
	perAccount int // the most connections of one account
	closed     bool
	listeners  map[net.Listener]struct{}
	conns      map[uint64]*Conn
	accounts   map[mailstore.AccountID]int
	lastID     uint64
}

// New returns an empty Registry that allows each account perAccount connections.
func New(perAccount int, log *slog.Logger) *Registry {
	r := &Registry{
		perAccount: perAccount,
		log:        log,
		closing:    make(chan struct{}),
		listeners:  map[net.Listener]struct{}{},
		conns:      map[uint64]*Conn{},
		accounts:   map[mailstore.AccountID]int{},
	}
	r.Fair = fairshare.New(fairshare.LocalMachine(), r.closing, log)
	return r
}

// SetAccountLimit replaces the limit of connections per account. It ends no connection.
func (r *Registry) SetAccountLimit(perAccount int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.perAccount = perAccount
}

// Counters holds a protocol's counts since the start, except for Open.
type Counters struct {
	Open              atomic.Int64  // connections now
	Accepted          atomic.Uint64 // connections
	FailedHandshakes  atomic.Uint64
	Logins, BadLogins atomic.Uint64
}

// Protocol handles the connections of one listener.
type Protocol struct {
	Name     string
	Counters *Counters // nil for none
	// Run serves a connection on a goroutine of its own. The Registry closes it afterwards,
	// also after a panic. It sends no last line then, which could become part of a message.
	Run func(*Conn)
	// Refusal returns the last line for a connection that is refused with ErrShutdown, or
	// "" for none.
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
	for {
		raw, err := l.Accept()
		if err != nil {
			if r.IsClosed() {
				return ErrClosed
			}
			return fmt.Errorf("%s: accept: %w", p.Name, err)
		}
		r.startConn(raw, p)
	}
}

func (r *Registry) startConn(raw net.Conn, p Protocol) {
	c := &Conn{
		Raw:      raw,
		admitted: admission.Find(raw),
		r:        r,
		protocol: p.Name,
		counters: cmp.Or(p.Counters, new(Counters)),
		born:     time.Now(),
	}
	if why := r.add(c); why != nil {
		r.writeRefusal(raw, p, why)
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

// writeRefusal sends the protocol's last line to a refused connection. It does not wait for a
// client that is not reading.
func (r *Registry) writeRefusal(raw net.Conn, p Protocol, why error) {
	line := p.Refusal(why)
	if line == "" {
		return
	}
	if err := raw.SetWriteDeadline(time.Now().Add(10 * time.Millisecond)); err != nil {
		return
	}
	if _, err := raw.Write([]byte(line)); err != nil {
		r.log.Debug(p.Name+": refusal", "err", err)
	}
}

func (r *Registry) add(c *Conn) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return ErrShutdown
	}
	r.lastID++
	c.id = r.lastID
	c.Context, c.cancel = context.WithCancel(c.admitted.Context())
	r.conns[c.id] = c
	r.done.Add(1)
	return nil
}

func (r *Registry) remove(c *Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.setAccount(0)
	delete(r.conns, c.id)
}

// Closing is closed when Shutdown begins.
func (r *Registry) Closing() <-chan struct{} { return r.closing }

// Shutdown closes the listeners, wakes all connections and waits for them to end. When
// ctx is done first, it cuts them off and returns its error.
func (r *Registry) Shutdown(ctx context.Context) error {
	r.closeListeners()
	r.closeOnce.Do(func() { close(r.closing) })
	r.mu.Lock()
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

// ListIdentities returns who is logged in, once for each connection. The caller must not modify them.
func (r *Registry) ListIdentities() (out []*sasl.Identity) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		if id := c.identity.Load(); id != nil && c.account != 0 {
			out = append(out, id)
		}
	}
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
	// Visitor is the address for which the client says that it logs in, if any. Logins believes
	// only a trusted server. Only the protocol's goroutine may use it.
	Visitor netip.Addr

	admitted *admission.Conn
	r        *Registry
	protocol string
	counters *Counters
	id       uint64
	born     time.Time
	cancel   context.CancelFunc
	kicked   atomic.Bool
	released atomic.Bool                   // by askToLeave
	identity atomic.Pointer[sasl.Identity] // nil before a login

	account mailstore.AccountID // 0 before login; guarded by Registry.mu
}

// setAccount changes the account that the connection counts against. It is called with the lock held.
func (c *Conn) setAccount(account mailstore.AccountID) {
	accounts := c.r.accounts
	if c.account != 0 {
		accounts[c.account]--
		if accounts[c.account] == 0 {
			delete(accounts, c.account)
		}
	}
	c.account = account
	if account != 0 {
		accounts[account]++
	}
}

// countAgainstAccount counts the connection against an account, if that has room.
func (c *Conn) countAgainstAccount(a mailstore.AccountID) bool {
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	if c.r.accounts[a] >= c.r.perAccount {
		return false
	}
	c.setAccount(a)
	return true
}

// StartTLS runs the server's side of a TLS handshake, within admission.HandshakeTime.
func (c *Conn) StartTLS(cfg *tls.Config) (*tls.Conn, error) {
	conn := tls.Server(c.Raw, cfg)
	ctx, cancel := context.WithTimeout(c.Context, admission.HandshakeTime)
	defer cancel()
	err := conn.HandshakeContext(ctx)
	c.TLS.Store(err == nil)
	if err != nil {
		c.counters.FailedHandshakes.Add(1)
	}
	return conn, err
}

// Logout counts the connection as one without a login again.
func (c *Conn) Logout() {
	c.Part()
	c.Visitor = netip.Addr{}
	c.admitted.RecordLogout()
}

// Part frees the connection's slot for its account. Call it before the last response is sent,
// so that the client can log in again at once.
func (c *Conn) Part() {
	c.r.mu.Lock()
	defer c.r.mu.Unlock()
	c.setAccount(0)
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
	if c.released.Load() {
		return ErrShutdown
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

// info describes the connection. The caller holds Registry.mu.
func (c *Conn) info() Info {
	return Info{
		ID:      c.id,
		Account: c.account,
		Remote:  c.Raw.RemoteAddr().String(),
		Since:   c.born,
		TLS:     c.TLS.Load(),
		Idle:    c.Idle.Load(),
	}
}
