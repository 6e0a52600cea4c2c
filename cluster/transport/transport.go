package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/crypto/pki"
)

// Call returns these errors. It also returns those of package cluster that
// the other node's handler returned, as a RemoteError.
var (
	// ErrNotSent means that the request was never given to the network, so nothing
	// happened and it may be sent again.
	ErrNotSent = errors.New("call not sent")
	// ErrUnknown means that the request may have been executed; no answer came.
	ErrUnknown = errors.New("no answer, outcome unknown")
	// ErrNoMethod means that the node has no handler for the method; nothing happened.
	ErrNoMethod = cluster.ErrNoMethod
)

// These are the times of the protocol.
const (
	handshakeTimeout = 5 * time.Second
	pingInterval     = 3 * time.Second
	// idlePings is how many pings a server misses before it gives up.
	idlePings   = 5
	dialTimeout = 3 * time.Second
	joinTimeout = 2 * time.Minute
	// lingerTimeout is how long Shutdown waits for clients to hang up.
	lingerTimeout = time.Second
	backoffMin    = 20 * time.Millisecond
	backoffMax    = time.Second
)

// These are the limits on connections that others open to us.
const (
	maxConns        = 4096
	maxConnsPerPeer = 1024
	// Strangers are handshakes and joins. They get at most a sixteenth of the descriptors.
	maxStrangers           = 1024
	maxStrangersPerAddress = 128
)

// Resolver finds the address (host:port) of a node.
type Resolver interface {
	Addr(id cluster.NodeID) (string, error)
}

// JoinHandler serves the connection of a joining node, within two minutes. The
// exporter binds proofs to this connection (pki.ExporterLabel). The connection is
// closed when the handler returns.
type JoinHandler func(ctx context.Context, conn net.Conn, exporter []byte)

// Config is what a Transport needs. All functions are called from many
// goroutines.
type Config struct {
	Self      cluster.NodeID
	ClusterID string // the cluster incarnation; peers of another are refused
	// Certificate returns the node's certificate chain (node, CA, proofs of
	// succession) and key; asked at each handshake, so that a renewed one is used at once.
	Certificate func() (*tls.Certificate, error)
	// CAs are those whose signature is accepted.
	CAs      []*x509.Certificate
	Resolver Resolver
	// Contacts are the last good addresses, as Locator.Save got them before the restart.
	Contacts []cluster.Contact
	// Admit returns an error unless the node is a current member and spki
	// (SubjectPublicKeyInfo) is its registered public key. Both sides of every
	// connection call it.
	Admit func(id cluster.NodeID, spki []byte) error
	// Superseded, if set, is called when a peer proves that a later incarnation of this
	// cluster has taken over. This node must then stop serving.
	Superseded func(clusterID string)
	// Join serves joining nodes; nil refuses them.
	Join JoinHandler
	// Guests are the protocols for clients that are not members.
	Guests []*Guest
	Log    *slog.Logger

	// dial opens a TCP connection. Only tests set it.
	dial func(ctx context.Context, addr string) (net.Conn, error)

	ping time.Duration // pingInterval, except in tests
}

// Transport is this node's port. It implements cluster.Peers. All methods are
// safe for concurrent use.
type Transport struct {
	cfg    Config
	log    *limitedLog
	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	handlers atomic.Pointer[map[cluster.Method]cluster.Handler]

	mu        sync.Mutex
	closed    bool
	listeners map[net.Listener]struct{}
	conns     map[*secureConn]bool // value: accepted (not dialed)
	servers   map[*serverConn]struct{}
	groups    map[cluster.GroupID]*raftLayer
	peers     map[cluster.NodeID]*peer

	gate     *admission.Gate
	members  memberAddresses
	contacts *contactBook
	guests   atomic.Int64 // connections now
	draining atomic.Bool
	running  running // handlers

	accepted, refused atomic.Uint64
}

var _ cluster.Peers = (*Transport)(nil)

// New makes a Transport. It listens nowhere until Serve.
func New(cfg Config) (*Transport, error) {
	hasIdentity := !cfg.Self.IsZero() && cfg.ClusterID != "" && cfg.Certificate != nil && cfg.CAs != nil
	if !hasIdentity || cfg.Resolver == nil || cfg.Admit == nil || cfg.Log == nil {
		return nil, errors.New("incomplete transport configuration")
	}
	if cfg.ping == 0 {
		cfg.ping = pingInterval
	}
	if cfg.dial == nil {
		d := &net.Dialer{KeepAliveConfig: keepAlive}
		cfg.dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return d.DialContext(ctx, "tcp", addr)
		}
	}
	t := &Transport{
		cfg:       cfg,
		log:       newLimitedLog(cfg.Log, time.Now),
		listeners: make(map[net.Listener]struct{}),
		conns:     make(map[*secureConn]bool),
		servers:   make(map[*serverConn]struct{}),
		groups:    make(map[cluster.GroupID]*raftLayer),
		contacts:  newContactBook(cfg.Contacts),
		peers:     make(map[cluster.NodeID]*peer),
	}
	t.gate = admission.New(admission.Config{
		Ports:  "the cluster port",
		Advice: "restrict that port to nodes and backup hosts",
		Log:    cfg.Log,
		Limits: readLimits,
		IsPeer: t.members.hasAddress,
	})
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.handlers.Store(&map[cluster.Method]cluster.Handler{cluster.MethodPing: handlePing})
	return t, nil
}

// readLimits returns the limits of strangers. acceptConn bounds the other connections.
func readLimits() admission.Limits {
	return admission.Limits{
		Connections: math.MaxInt,
		PerAddress:  maxStrangersPerAddress,
		Strangers:   min(maxStrangers, admission.ReadDescriptorLimit()/16),
	}
}

// Gate returns the admission of the port, for its warnings and counts.
func (t *Transport) Gate() *admission.Gate { return t.gate }

func handlePing(context.Context, cluster.NodeID, []byte) ([]byte, error) { return nil, nil }

// keepAlive lets the kernel end connections whose other side is gone without
// a word. RPC connections notice sooner, by their own pings.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}

// Listen opens a listener for Serve.
func Listen(ctx context.Context, addr string) (net.Listener, error) {
	lc := net.ListenConfig{KeepAliveConfig: keepAlive}
	ln, err := lc.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen for other nodes: %w", err)
	}
	return ln, nil
}

// Self returns this node's id.
func (t *Transport) Self() cluster.NodeID { return t.cfg.Self }

// Handle registers the handler of a method. Its request bytes are reused
// after it returns; its response belongs to the transport.
func (t *Transport) Handle(m cluster.Method, h cluster.Handler) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := maps.Clone(*t.handlers.Load())
	next[m] = h
	t.handlers.Store(&next)
}

func (t *Transport) handler(m cluster.Method) cluster.Handler { return (*t.handlers.Load())[m] }

// Serve accepts connections until the listener fails or Close, which closes
// it; then it returns cluster.ErrStopped.
func (t *Transport) Serve(ln net.Listener) error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return errors.Join(cluster.ErrStopped, ln.Close())
	}
	t.listeners[ln] = struct{}{}
	t.wg.Add(1)
	t.mu.Unlock()
	defer t.wg.Done()
	admitted := t.gate.Listen(ln, admission.Service{Name: "cluster"})
	for {
		c, err := admitted.Accept()
		if err != nil && t.ctx.Err() != nil {
			return cluster.ErrStopped
		}
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		t.acceptConn(c)
	}
}

// acceptConn takes a new connection unless there are too many.
func (t *Transport) acceptConn(c net.Conn) {
	ip := hostOf(c.RemoteAddr())
	t.mu.Lock()
	full := t.closed || len(t.conns) >= maxConns
	if !full {
		t.wg.Add(1)
	}
	t.mu.Unlock()
	if full {
		t.refused.Add(1)
		t.log.warn("refused a connection: too many are open on the cluster port", "from", ip)
		t.discardConn(c)
		return
	}
	raw := newRawConn(c)
	go func() {
		defer t.wg.Done()
		t.serveConn(raw, ip)
	}()
}

// serveConn does the handshake of an accepted connection and hands it to the
// protocol the peer chose.
func (t *Transport) serveConn(raw *rawConn, ip string) {
	c := raw.Conn
	tc := tls.Server(raw, t.serverConfig())
	stop := context.AfterFunc(t.ctx, func() { t.discardConn(c) })
	defer stop()
	ctx, cancel := context.WithTimeout(t.ctx, handshakeTimeout)
	err := tc.HandshakeContext(ctx)
	cancel()
	if err != nil {
		t.refused.Add(1)
		if t.ctx.Err() == nil {
			t.log.warn("connection refused", "from", ip, "err", err)
		}
		t.discardConn(c)
		return
	}
	state := tc.ConnectionState()
	if state.NegotiatedProtocol == alpnJoin {
		t.serveJoin(tc, raw, ip)
		return
	}
	admission.Find(c).RecordLogin()
	if g := t.findGuest(state.NegotiatedProtocol); g != nil {
		t.serveGuest(g, tc, raw, ip)
		return
	}
	sc, err := t.registerConn(tc, raw, state, true)
	if err != nil {
		t.refused.Add(1)
		t.log.warn("connection refused", "from", ip, "err", err)
		t.discardConn(c)
		return
	}
	t.accepted.Add(1)
	t.members.reserveAddress(route{sc.peer, true}, c.RemoteAddr())
	t.peer(sc.peer).retryNow()
	stop() // registerConn has taken over
	switch state.NegotiatedProtocol {
	case alpnRaft:
		t.serveRaft(sc)
	case alpnRPC:
		t.serveRPC(sc)
	default: // a TLS server accepts clients that offer no ALPN at all
		t.closeRegistered(sc)
	}
}

// registerConn enters an authenticated connection among the live ones.
func (t *Transport) registerConn(
	tc *tls.Conn, raw *rawConn, state tls.ConnectionState, accepted bool,
) (*secureConn, error) {
	id, err := peerID(state)
	if err != nil {
		return nil, err
	}
	sc := &secureConn{Conn: tc, raw: raw, peer: id}
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil, cluster.ErrStopped
	}
	if accepted {
		n := 0
		for c, in := range t.conns {
			if in && c.peer == id {
				n++
			}
		}
		if n >= maxConnsPerPeer {
			t.mu.Unlock()
			return nil, fmt.Errorf("%d connections of node %s", n, id)
		}
	}
	t.conns[sc] = accepted
	t.mu.Unlock()
	// Check again: an eviction since the handshake found no connection to close.
	if err := t.cfg.Admit(id, state.PeerCertificates[0].RawSubjectPublicKeyInfo); err != nil {
		t.unregisterConn(sc)
		return nil, fmt.Errorf("node %s not admitted: %w", id, err)
	}
	return sc, nil
}

func (t *Transport) unregisterConn(sc *secureConn) {
	t.mu.Lock()
	delete(t.conns, sc)
	t.mu.Unlock()
}

// closeRegistered closes a registered connection.
func (t *Transport) closeRegistered(sc *secureConn) {
	t.unregisterConn(sc)
	t.discardConn(sc)
}

// discardConn closes a connection nothing more is expected of.
func (t *Transport) discardConn(c net.Conn) {
	if err := c.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		t.cfg.Log.Debug("close of a connection", "err", err)
	}
}

// Disconnect cuts all live connections with a node, in both directions, as an
// eviction needs. Admit decides whether it may come back.
func (t *Transport) Disconnect(id cluster.NodeID) {
	t.members.releaseAddress(id)
	t.mu.Lock()
	var cut []*secureConn
	for sc := range t.conns {
		if sc.peer == id {
			cut = append(cut, sc)
		}
	}
	t.mu.Unlock()
	for _, sc := range cut {
		t.discardConn(sc)
	}
}

// Shutdown refuses new requests, waits until those being served are answered
// and the answers have been taken, or ctx ends, and closes.
func (t *Transport) Shutdown(ctx context.Context) error {
	t.draining.Store(true)
	err := t.running.wait(ctx)
	t.mu.Lock()
	servers := make([]*serverConn, 0, len(t.servers))
	for s := range t.servers {
		servers = append(servers, s)
	}
	t.mu.Unlock()
	// Closing a connection with unread bytes would discard responses in flight. Close
	// only the write side and let the client close the rest.
	lingering, cancel := context.WithTimeout(ctx, lingerTimeout)
	defer cancel()
	for _, s := range servers {
		s.closeWrite()
	}
	for _, s := range servers {
		select {
		case <-s.ctx.Done():
		case <-lingering.Done():
		}
	}
	return errors.Join(err, t.Close())
}

// Close ends everything: listeners, connections, calls and the contexts of
// handlers. It returns when all goroutines have ended, so not before every
// handler has returned.
func (t *Transport) Close() error {
	t.draining.Store(true)
	t.mu.Lock()
	t.closed = true
	listeners, conns := t.listeners, t.conns
	t.listeners = nil
	cut := make([]*secureConn, 0, len(conns))
	for sc := range conns {
		cut = append(cut, sc)
	}
	layers := make([]*raftLayer, 0, len(t.groups))
	for _, l := range t.groups {
		layers = append(layers, l)
	}
	t.mu.Unlock()
	t.cancel()
	var errs []error
	for ln := range listeners {
		if err := ln.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, fmt.Errorf("close listener: %w", err))
		}
	}
	for _, l := range layers {
		errs = append(errs, l.Close())
	}
	for _, sc := range cut {
		t.discardConn(sc)
	}
	t.wg.Wait()
	return errors.Join(errs...)
}

// spawn runs f in a goroutine that Close waits for. After Close it returns false.
func (t *Transport) spawn(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Add(1)
	go func() {
		defer t.wg.Done()
		f()
	}()
	return true
}

func (t *Transport) verifyPeer(cs tls.ConnectionState) (*pki.Peer, error) {
	shown := listShownCertificates(cs)
	p, err := pki.VerifyPeer(shown, t.cfg.CAs, t.cfg.ClusterID, time.Now())
	if errors.Is(err, pki.ErrCluster) && t.cfg.Superseded != nil {
		if id, ok := pki.Successor(shown, t.cfg.CAs); ok {
			t.cfg.Superseded(id)
		}
	}
	return p, err
}

func hostOf(a net.Addr) string {
	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	return host
}

// running counts handlers and lets one wait until there are none.
type running struct {
	n    atomic.Int64
	mu   sync.Mutex
	idle chan struct{} // closed when n falls to 0; nil if nobody waits
}

func (r *running) enter() { r.n.Add(1) }

func (r *running) leave() {
	if r.n.Add(-1) != 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.idle != nil && r.n.Load() == 0 {
		close(r.idle)
		r.idle = nil
	}
}

func (r *running) wait(ctx context.Context) error {
	r.mu.Lock()
	if r.n.Load() == 0 {
		r.mu.Unlock()
		return nil
	}
	if r.idle == nil {
		r.idle = make(chan struct{})
	}
	idle := r.idle
	r.mu.Unlock()
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%d requests still being served: %w", r.n.Load(), ctx.Err())
	}
}

// limitedLog writes at most one warning per second, so that unauthenticated clients
// cannot fill the disk.
type limitedLog struct {
	log  *slog.Logger
	now  func() time.Time
	mu   sync.Mutex
	next time.Time
	lost int
}

func newLimitedLog(l *slog.Logger, now func() time.Time) *limitedLog {
	return &limitedLog{log: l, now: now}
}

func (l *limitedLog) warn(msg string, args ...any) {
	l.mu.Lock()
	now := l.now()
	if now.Before(l.next) {
		l.lost++
		l.mu.Unlock()
		return
	}
	l.next = now.Add(time.Second)
	lost := l.lost
	l.lost = 0
	l.mu.Unlock()
	if lost > 0 {
		args = append(args, "suppressed", lost)
	}
	l.log.Warn(msg, args...)
}
