package smtp

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	gosmtp "github.com/emersion/go-smtp"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
)

// ErrClosed is returned by Serve after Shutdown.
var ErrClosed = errors.New("server is shut down")

// Server serves one role on any number of listeners.
type Server struct {
	cfg        atomic.Pointer[Config]
	engine     *gosmtp.Server
	views      *viewListener
	stats      counters
	refreshing atomic.Bool   // see refreshDirectory
	samples    *rate.Limiter // see checkUnconfirmed

	ctx    context.Context // of everything done for clients
	cancel context.CancelFunc

	mu        sync.Mutex
	down      bool
	listeners map[net.Listener]struct{}
	links     map[*link]struct{}
	accounts  map[mailstore.AccountID]int // links with a login
	empty     chan struct{}               // closed when down and no link is left

	wg sync.WaitGroup // accepting, handshakes, the engine
}

type counters struct {
	accepted, handshakes           atomic.Uint64
	authOK, authFailed             atomic.Uint64
	messages, octets               atomic.Uint64
	refused, failed, partial       atomic.Uint64
	slow, limited, delayed, marked atomic.Uint64
	bigHeaders                     atomic.Uint64
}

// Stats holds counts since the start, except for Connections.
type Stats struct {
	Connections       int    // open now
	Accepted          uint64 // connections
	FailedHandshakes  uint64
	Logins, BadLogins uint64
	Messages, Octets  uint64 // stored for one recipient at least
	RefusedRecipients uint64
	FailedMessages    uint64 // stored for none
	PartlyStored      uint64 // stored for some recipients only
	SlowTransfers     uint64 // ended below the minimum rate
	RateLimited       uint64 // recipients and messages deferred by Rates
	DelayedRecipients uint64 // after many unknown ones
	Marked            uint64 // messages from outside with a local From
	BigHeaders        uint64 // messages refused for the size of their header
	Memory            membudget.BudgetStats
}

// New makes a server. Serve starts it.
func New(cfg Config) (*Server, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	s := &Server{
		samples:   rate.NewLimiter(rate.Every(10*time.Second), 20),
		views:     &viewListener{views: make(chan *view), done: make(chan struct{})},
		listeners: map[net.Listener]struct{}{},
		links:     map[*link]struct{}{},
		accounts:  map[mailstore.AccountID]int{},
		empty:     make(chan struct{}),
	}
	s.cfg.Store(&cfg)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	e := gosmtp.NewServer(gosmtp.BackendFunc(s.newSession))
	e.LMTP = cfg.Role == LMTP
	e.Domain = cfg.Hostname
	e.MaxRecipients = math.MaxInt32 // the session counts, and the link announces the real limit
	// The link handles TLS, line limits, sizes and timeouts. The session decides whether
	// plaintext AUTH is allowed.
	e.MaxLineLength = 0
	e.MaxMessageBytes = 0
	e.AllowInsecureAuth = true
	e.EnableSMTPUTF8 = true
	// Only accounts get notices: a notice to a stranger may go to a forged address (P11).
	e.EnableDSN = cfg.Role == Submission && cfg.Outbound != nil
	e.EnableREQUIRETLS = e.EnableDSN // the link announces it
	// BINARYMIME is not announced, because mail clients parse by lines and would damage
	// unencoded content.
	e.ErrorLog = engineLog{cfg.Log}
	s.engine = e
	s.wg.Go(func() {
		if err := e.Serve(s.views); err != nil && !errors.Is(err, net.ErrClosed) {
			cfg.Log.Error("smtp: engine", "err", err)
		}
	})
	return s, nil
}

// Reconfigure replaces the configuration. A transaction keeps the one that it began with.
// Role, Hostname, Outbound and Memory must be those of New.
func (s *Server) Reconfigure(cfg Config) error {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return err
	}
	if old := s.config(); reflect.DeepEqual(old.Rates, cfg.Rates) {
		cfg.limiter = old.limiter
	}
	s.cfg.Store(&cfg)
	return nil
}

func (s *Server) config() *Config { return s.cfg.Load() }

// engineLog receives the engine's reports, and logs them without their addresses.
type engineLog struct{ log *slog.Logger }

// Printf also receives the panics of commands. The engine has recovered from them and answers 421.
func (e engineLog) Printf(format string, v ...any) {
	if strings.HasPrefix(format, "panic serving") {
		boundary.Report(boundary.SMTP, boundary.Describe(v[1]))
		return
	}
	e.log.Error("smtp: engine", "event", format)
}

func (e engineLog) Println(...any) { e.log.Error("smtp: engine") }

// viewListener hands views to the engine.
type viewListener struct {
	views chan *view
	done  chan struct{}
	once  sync.Once
}

func (a *viewListener) Accept() (net.Conn, error) {
	select {
	case v := <-a.views:
		return v, nil
	case <-a.done:
		return nil, net.ErrClosed
	}
}

func (a *viewListener) Close() error {
	a.once.Do(func() { close(a.done) })
	return nil
}

func (a *viewListener) Addr() net.Addr { return &net.UnixAddr{Name: "link", Net: "unix"} }

// passToEngine gives a view to the engine; it reports false after the engine stopped.
func (s *Server) passToEngine(v *view) bool {
	select {
	case s.views.views <- v:
		return true
	case <-s.views.done:
		return false
	}
}

// Serve accepts connections until the listener fails or Shutdown is called,
// then returns ErrClosed. It closes the listener.
func (s *Server) Serve(ln net.Listener) error {
	s.mu.Lock()
	if s.down {
		s.mu.Unlock()
		return errors.Join(ErrClosed, ln.Close())
	}
	s.listeners[ln] = struct{}{}
	s.wg.Add(1)
	s.mu.Unlock()
	defer s.wg.Done()
	for {
		nc, err := ln.Accept()
		if err != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.down {
				return ErrClosed
			}
			return err
		}
		s.acceptConn(nc)
	}
}

// FormatRefusal returns the reply that turns a client away; see admission.Service.
func FormatRefusal(why error) string {
	if errors.Is(why, admission.ErrCrowded) {
		return "421 4.7.0 too many connections from your address\r\n"
	}
	return "421 4.3.2 too many connections\r\n"
}

// acceptConn begins to serve a connection, unless the server is shutting down.
func (s *Server) acceptConn(nc net.Conn) {
	l := newLink(s, nc)
	s.mu.Lock()
	down := s.down
	if !down {
		s.links[l] = struct{}{}
		s.wg.Add(1)
	}
	s.mu.Unlock()
	if down {
		rejectConn(nc, "421 4.3.2 shutting down\r\n", s.config().Implicit)
		return
	}
	s.stats.accepted.Add(1)
	go func() {
		defer s.wg.Done()
		if s.config().Implicit {
			err := boundary.Run(boundary.SMTP, l.handshake)
			if err != nil {
				l.close()
				return
			}
		}
		if !s.passToEngine(l.view) {
			l.close()
		}
	}()
}

// rejectConn refuses a connection. It sends the reason if that is possible without
// waiting.
func rejectConn(nc net.Conn, why string, implicit bool) {
	if !implicit && nc.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
		nc.Write([]byte(why)) //nolint:errcheck // the client is turned away in any case
	}
	nc.Close() //nolint:errcheck // nothing was written that must arrive
}

// removeLink is called once for each link that was closed.
func (s *Server) removeLink(l *link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.links, l)
	s.releaseAccount(l)
	s.checkEmpty()
}

// countAgainstAccount counts a link against the account that has logged in, if that has room.
func (s *Server) countAgainstAccount(l *link, id mailstore.AccountID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.releaseAccount(l)
	if _, open := s.links[l]; !open || s.accounts[id] >= s.config().MaxConnsPerAccount {
		return false
	}
	l.account = id
	s.accounts[id]++
	return true
}

// releaseAccount undoes countAgainstAccount. mu is held.
func (s *Server) releaseAccount(l *link) {
	if l.account == 0 {
		return
	}
	s.accounts[l.account]--
	if s.accounts[l.account] == 0 {
		delete(s.accounts, l.account)
	}
	l.account = 0
}

func (s *Server) checkEmpty() {
	if s.down && len(s.links) == 0 {
		select {
		case <-s.empty:
		default:
			close(s.empty)
		}
	}
}

// Shutdown stops accepting connections, lets transfers finish, and closes each
// connection with 421 before its next command. If ctx ends first, it closes the
// remaining connections.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.down = true
	for ln := range s.listeners {
		if err := ln.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			s.config().Log.Warn("smtp: close listener", "err", err)
		}
	}
	for l := range s.links {
		l.drain()
	}
	s.checkEmpty()
	s.mu.Unlock()

	var err error
	select {
	case <-s.empty:
	case <-ctx.Done():
		err = ctx.Err()
		s.cancel()
		s.mu.Lock()
		for l := range s.links {
			if cerr := l.raw.Close(); cerr != nil && !errors.Is(cerr, net.ErrClosed) {
				s.config().Log.Debug("smtp: cut", "err", cerr)
			}
		}
		s.mu.Unlock()
		<-s.empty
	}
	s.cancel()
	closeErr := s.engine.Close()
	// The engine closes only a listener that it has begun to serve.
	s.views.Close() //nolint:errcheck // it cannot fail
	s.wg.Wait()
	if err != nil {
		return err
	}
	if errors.Is(closeErr, gosmtp.ErrServerClosed) {
		return nil
	}
	return closeErr
}

// Stats returns the counts.
func (s *Server) Stats() Stats {
	s.mu.Lock()
	open := len(s.links)
	s.mu.Unlock()
	c := &s.stats
	return Stats{
		Connections:       open,
		Accepted:          c.accepted.Load(),
		FailedHandshakes:  c.handshakes.Load(),
		Logins:            c.authOK.Load(),
		BadLogins:         c.authFailed.Load(),
		Messages:          c.messages.Load(),
		Octets:            c.octets.Load(),
		RefusedRecipients: c.refused.Load(),
		FailedMessages:    c.failed.Load(),
		PartlyStored:      c.partial.Load(),
		SlowTransfers:     c.slow.Load(),
		RateLimited:       c.limited.Load(),
		DelayedRecipients: c.delayed.Load(),
		Marked:            c.marked.Load(),
		BigHeaders:        c.bigHeaders.Load(),
		Memory:            s.config().Memory.Stats(),
	}
}
