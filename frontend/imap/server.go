package imap

import (
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore"
)

// ErrClosed is returned by Serve after Shutdown.
var ErrClosed = session.ErrClosed

// Server serves IMAP on any number of listeners.
type Server struct {
	conns  *session.Registry
	logins *session.Logins

	cfg    atomic.Pointer[Config]
	log    *slog.Logger
	memory *membudget.Budget
	// sorting is how many bytes SORT and THREAD may hold.
	sorting *semaphore.Weighted
	// oversize is the budget of clientSession.reserveMemory.
	oversize *semaphore.Weighted
	ahead    ahead

	mu       sync.Mutex
	accounts map[mailstore.AccountID]*usage

	stats counters
}

type counters struct {
	connections, handshakeFailed                 atomic.Uint64
	logins, badLogins                            atomic.Uint64
	commands, bad, no, unavailable, errors, lost atomic.Uint64
	panics                                       atomic.Uint64
	open, idle                                   atomic.Int64
	appended, fetched                            atomic.Uint64
}

// Stats holds counts since the start, except for Open and Idle.
type Stats struct {
	Open, Idle                     int64 // connections now
	Connections, HandshakeFailed   uint64
	Logins, BadLogins              uint64
	Commands, Bad, No, Unavailable uint64 // tagged responses
	Errors                         uint64 // internal ones
	Lost                           uint64 // connections cut in the middle of a response
	Panics                         uint64
	AppendedOctets, SentOctets     uint64
	Delayed                        time.Duration // imposed on accounts over their share
}

// New returns a server. Lookup, Commit, Feed, Conns and Logins have to be set.
func New(cfg Config) *Server {
	cfg.setDefaults()
	s := &Server{
		conns:    cfg.Conns,
		logins:   cfg.Logins,
		log:      cfg.Logger,
		sorting:  semaphore.NewWeighted(ram.Scale[int64](maxSorting)),
		ahead:    newAhead(),
		accounts: map[mailstore.AccountID]*usage{},
		oversize: semaphore.NewWeighted(ram.Scale[int64](maxOversize)),
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.memory = membudget.NewBudget(cfg.Limits.AppendMemory, s.log.With("service", "imap"))
	s.cfg.Store(&cfg)
	return s
}

// Reconfigure replaces AllowPlaintext, StaleReads, SharingDomains and the limits, also for open
// sessions. Limits.AppendMemory and the other fields must be those of New.
func (s *Server) Reconfigure(cfg Config) {
	cfg.setDefaults()
	s.cfg.Store(&cfg)
}

func (s *Server) config() *Config { return s.cfg.Load() }

// AppendMemory returns the state of the memory budget of APPEND.
func (s *Server) AppendMemory() membudget.BudgetStats { return s.memory.Stats() }

// Stats returns the counters.
func (s *Server) Stats() Stats {
	c := &s.stats
	return Stats{
		Open:            c.open.Load(),
		Idle:            c.idle.Load(),
		Connections:     c.connections.Load(),
		HandshakeFailed: c.handshakeFailed.Load(),
		Logins:          c.logins.Load(),
		BadLogins:       c.badLogins.Load(),
		Commands:        c.commands.Load(),
		Bad:             c.bad.Load(),
		No:              c.no.Load(),
		Unavailable:     c.unavailable.Load(),
		Errors:          c.errors.Load(),
		Lost:            c.lost.Load(),
		Panics:          c.panics.Load(),
		AppendedOctets:  c.appended.Load(),
		SentOctets:      c.fetched.Load(),
		Delayed:         s.conns.Fair.Delayed(),
	}
}

// Serve accepts connections until the listener fails or Shutdown is called,
// after which it returns ErrClosed.
func (s *Server) Serve(l net.Listener, implicitTLS bool) error {
	if implicitTLS && s.config().TLS == nil {
		return errors.New("implicit TLS needs a TLS configuration")
	}
	run := func(c *session.Conn) {
		s.stats.connections.Add(1)
		s.stats.open.Add(1)
		sess := newSession(s, c)
		defer s.endSession(sess)
		panicked := boundary.Contain(boundary.IMAP, func() { sess.serve(implicitTLS) })
		if panicked {
			s.stats.panics.Add(1)
		}
	}
	refusal := func(why error) string {
		if implicitTLS {
			return ""
		}
		return FormatRefusal(why)
	}
	return s.conns.Serve(l, session.Protocol{Name: "imap", Run: run, Refusal: refusal})
}

// FormatRefusal returns the line that turns a client away; see admission.Service.
func FormatRefusal(why error) string { return "* BYE " + refusals[why] + "\r\n" }

var refusals = map[error]string{
	session.ErrShutdown:  "[UNAVAILABLE] Server is shutting down, connect again",
	admission.ErrFull:    "[UNAVAILABLE] Too many connections",
	admission.ErrCrowded: "[LIMIT] Too many connections from your address without a login",
}

// endSession releases a session's resources.
func (s *Server) endSession(sess *clientSession) {
	sess.releaseResources()
	s.detachBudgets(sess)
	s.stats.open.Add(-1)
}

// attachBudgets gives a session its account's budgets.
func (s *Server) attachBudgets(sess *clientSession, a mailstore.AccountID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.accounts[a]
	if u == nil {
		u = &usage{oversize: semaphore.NewWeighted(1)}
		s.accounts[a] = u
	}
	u.sessions++
	sess.with = a
	sess.usage = u
	sess.budget = s.conns.Fair.Join(a)
}

// detachBudgets undoes attachBudgets.
func (s *Server) detachBudgets(sess *clientSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := sess.with; a != 0 {
		sess.budget.Leave()
		sess.usage.sessions--
		if sess.usage.sessions == 0 {
			delete(s.accounts, a)
		}
	}
	sess.with = 0
	sess.usage = nil
	sess.budget = nil
}

// SessionInfo describes a connection to an operator.
type SessionInfo = session.Info
