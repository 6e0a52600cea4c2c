package proxyproto

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"altmail.se/altmail/cluster/host/boundary"
)

// Listener accepts connections from clients and proxies. A proxy must send a header
// first; Accept then returns the connection with the client's address. A header from
// any other peer is just bad input.
type Listener struct {
	net.Listener
	cfg   Config
	ready chan accepted
	done  chan struct{}
	once  sync.Once

	mu      sync.Mutex
	reading map[net.Conn]struct{} // connections whose header is being read
}

// Config identifies the trusted proxies.
type Config struct {
	From    []netip.Prefix // the proxies
	Timeout time.Duration  // how long a header may take. Default: 5 s.
	Logger  *slog.Logger   // nil for none
}

// maxReading bounds the headers that are waited for at a time.
const maxReading = 4096

type accepted struct {
	conn net.Conn
	err  error
}

// Listen wraps a listener. Without proxies it is returned as it is.
func Listen(l net.Listener, cfg Config) net.Listener {
	if len(cfg.From) == 0 {
		return l
	}
	if cfg.Timeout == 0 {
		cfg.Timeout = 5 * time.Second
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	p := &Listener{
		Listener: l,
		cfg:      cfg,
		ready:    make(chan accepted),
		done:     make(chan struct{}),
		reading:  map[net.Conn]struct{}{},
	}
	go p.acceptLoop()
	return p
}

// Accept returns the next connection of a client.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case a := <-l.ready:
		return a.conn, a.err
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close ends the listener, and the connections that have no client yet.
func (l *Listener) Close() error {
	err := error(net.ErrClosed)
	l.once.Do(func() {
		close(l.done)
		err = l.Listener.Close()
		l.mu.Lock()
		defer l.mu.Unlock()
		for c := range l.reading {
			l.dropConn(c)
		}
	})
	return err
}

func (l *Listener) dropConn(c net.Conn) {
	if err := c.Close(); err != nil {
		l.cfg.Logger.Debug("proxyproto: close", "err", err)
	}
}

// acceptLoop accepts connections in the background, so a slow header delays no other client.
func (l *Listener) acceptLoop() {
	for {
		c, err := l.Listener.Accept()
		switch {
		case err != nil:
			if !l.passToAccept(accepted{err: err}) {
				return
			}
		case !l.isProxy(c.RemoteAddr()):
			l.passToAccept(accepted{conn: c})
		case l.trackConn(c):
			go l.prepareConn(c)
		default:
			l.dropConn(c)
		}
	}
}

// passToAccept hands a connection to Accept; it reports false after Close.
func (l *Listener) passToAccept(a accepted) bool {
	select {
	case l.ready <- a:
		return true
	case <-l.done:
		if a.conn != nil {
			l.dropConn(a.conn)
		}
		return false
	}
}

func (l *Listener) isProxy(a net.Addr) bool {
	t, ok := a.(*net.TCPAddr)
	if !ok {
		return false
	}
	ip := t.AddrPort().Addr().Unmap().WithZone("")
	return slices.ContainsFunc(l.cfg.From, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// trackConn makes a connection known to Close.
func (l *Listener) trackConn(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-l.done:
		return false
	default:
	}
	if len(l.reading) >= maxReading {
		return false
	}
	l.reading[c] = struct{}{}
	return true
}

// prepareConn reads the header of one connection.
func (l *Listener) prepareConn(c net.Conn) {
	var client *net.TCPAddr
	var ahead []byte
	err := boundary.Run(boundary.Proxy, func() (err error) {
		client, ahead, err = l.readHeader(c)
		return err
	})
	l.mu.Lock()
	delete(l.reading, c)
	l.mu.Unlock()
	if err != nil {
		l.cfg.Logger.Info("proxyproto: connection of a proxy without a header is refused",
			"proxy", c.RemoteAddr().String(), "err", err)
		l.dropConn(c)
		return
	}
	proxied := &conn{c, c.RemoteAddr(), ahead}
	if client != nil {
		proxied.client = client
	}
	l.passToAccept(accepted{conn: proxied})
}

func (l *Listener) readHeader(c net.Conn) (client *net.TCPAddr, ahead []byte, err error) {
	if err := c.SetReadDeadline(time.Now().Add(l.cfg.Timeout)); err != nil {
		return nil, nil, err
	}
	client, ahead, err = readHeader(c)
	if err != nil {
		return nil, nil, err
	}
	return client, ahead, c.SetReadDeadline(time.Time{})
}

// conn is a connection through a proxy.
type conn struct {
	net.Conn
	client net.Addr
	ahead  []byte // read together with the header
}

// Read returns the bytes that follow the header.
func (c *conn) Read(b []byte) (int, error) {
	if len(c.ahead) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.ahead)
	c.ahead = c.ahead[n:]
	return n, nil
}

// SyscallConn implements syscall.Conn for the connection to the proxy.
func (c *conn) SyscallConn() (syscall.RawConn, error) {
	if under, ok := c.Conn.(syscall.Conn); ok {
		return under.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

// RemoteAddr returns the client's address.
func (c *conn) RemoteAddr() net.Addr { return c.client }
