// Package managesieve serves the protocol by which mail clients edit Sieve scripts (RFC
// 5804).
//
// It shares its connection limits, logins and shutdown with IMAP through package session.
// Every command on scripts takes a read index, and OK to a change means that the change is
// committed (P1).
package managesieve

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"time"

	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Config is what a server needs. Only TLS and AllowPlaintext are optional.
type Config struct {
	// Conns holds the connections. Its Shutdown ends the server.
	Conns  *session.Registry
	Logins *session.Logins
	Commit *commit.Writer
	TLS    *tls.Config // for STARTTLS
	// AllowPlaintext, if set, reports whether clients may log in without TLS. For tests.
	AllowPlaintext func() bool
	Logger         *slog.Logger
}

// These limits are the defaults of IMAP.
const (
	loginTime     = 5 * time.Minute  // from the connection to the login
	idleTime      = 30 * time.Minute // between commands after login (RFC 5804 section 1.2)
	stepTime      = time.Minute      // for one command or response, and between commands before login
	maxBadLogins  = 3
	maxBadPreAuth = 5  // malformed commands in a row before login
	maxBad        = 50 // and afterwards
)

// scriptMemory bounds the bytes of large scripts in transfer, over all connections.
const scriptMemory = 16 << 20

// Server serves ManageSieve on any number of listeners.
type Server struct {
	Counters session.Counters

	cfg    Config
	memory *membudget.Budget
}

// New returns a server.
func New(cfg Config) *Server {
	return &Server{cfg: cfg, memory: membudget.NewBudget(scriptMemory, cfg.Logger.With("service", "managesieve"))}
}

// Serve accepts connections until the listener fails, or returns session.ErrClosed after a
// shutdown.
func (srv *Server) Serve(l net.Listener) error {
	return srv.cfg.Conns.Serve(l, session.Protocol{
		Name:     "managesieve",
		Counters: &srv.Counters,
		Run:      srv.serveConn,
		Refusal:  FormatRefusal,
	})
}

// FormatRefusal returns the line that turns a client away; see admission.Service.
func FormatRefusal(why error) string { return errorResponse(why).line() }

// clientSession is one connection.
type clientSession struct {
	*Server
	link *session.Conn
	conn net.Conn  // link.Raw, or tls
	tls  *tls.Conn // nil before STARTTLS
	r    *bufio.Reader
	out  []byte // the response so far

	loginDue  time.Time
	account   *lookup.Account // nil before login, as is budget
	budget    *fairshare.Client
	reserved  int64 // this command's share of Server.memory
	bad       int   // malformed commands in a row
	badLogins int
}

func (srv *Server) serveConn(c *session.Conn) {
	s := &clientSession{
		Server:   srv,
		link:     c,
		conn:     c.Raw,
		r:        bufio.NewReader(c.Raw),
		loginDue: time.Now().Add(loginTime),
	}
	defer func() {
		s.releaseMemory()
		if s.budget != nil {
			s.budget.Leave()
		}
	}()
	if err := s.serve(); err != nil {
		srv.cfg.Logger.Debug("managesieve: connection ended", "err", err)
	}
}

// serve answers commands until the connection ends.
func (s *clientSession) serve() error {
	s.writeCapabilities()
	r := &response{status: "OK", text: "altmail ready"}
	for r != loggedOut && r.status != "BYE" {
		if err := s.sendResponse(r.line()); err != nil {
			return err
		}
		s.releaseMemory()
		var err error
		r, err = s.executeCommand()
		if err != nil {
			if gone, ok := errors.AsType[*connError](err); ok {
				return gone.error
			}
			r = s.replyError(err)
		}
	}
	s.link.Part()
	if err := s.sendResponse(r.line()); err != nil {
		return err
	}
	if s.tls == nil {
		return nil
	}
	return s.tls.CloseWrite()
}

// connError is a failure of the connection, after which nothing can be answered.
type connError struct{ error }

// sendResponse writes the collected response and a last part of it.
func (s *clientSession) sendResponse(last string) error {
	out := append(s.out, last...)
	s.out = nil
	if err := s.conn.SetWriteDeadline(time.Now().Add(stepTime)); err != nil {
		return err
	}
	_, err := s.conn.Write(out)
	return err
}

// awaitCommand waits for the first byte of a command, and then reads the command.
func (s *clientSession) awaitCommand() ([]word, error) {
	if err := s.setReadDeadline(idleTime); err != nil {
		return nil, err
	}
	s.link.Idle.Store(true)
	_, err := s.r.Peek(1)
	s.link.Idle.Store(false)
	if err != nil {
		return nil, err
	}
	// One deadline covers all of it, because a literal holds shared memory.
	if err := s.setReadDeadline(stepTime); err != nil {
		return nil, err
	}
	return s.readCommand()
}

// receiveCommand returns the next command or SASL response. Its error is a response or the
// reason why the connection ends.
func (s *clientSession) receiveCommand() ([]word, error) {
	words, err := s.awaitCommand()
	if err == nil {
		return words, nil
	}
	if _, refused := errors.AsType[*response](err); refused {
		return words, err
	}
	if why := s.link.Ending(); why != nil {
		return nil, why
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, bye("", "Idle for too long")
	}
	return nil, &connError{err}
}

// setReadDeadline sets the deadline for reading.
func (s *clientSession) setReadDeadline(d time.Duration) error {
	now := time.Now()
	if s.account == nil {
		d = min(d, stepTime, s.loginDue.Sub(now))
		if d <= 0 {
			return bye("", "Login took too long")
		}
	}
	if err := s.conn.SetReadDeadline(now.Add(d)); err != nil {
		return err
	}
	return s.link.Ending()
}

func (s *clientSession) sender() membudget.Sender {
	return membudget.Sender{Class: membudget.Any, Account: uint64(s.account.ID())}
}

// reserveMemory charges a large script to the server's memory until the command is answered.
func (s *clientSession) reserveMemory(size uint64) error {
	if !s.memory.Take(s.link.Context, s.sender(), s.reserved, int64(size), s.cfg.Logins.Timeout) {
		return no("TRYLATER", "Too many scripts are being transferred, try again")
	}
	s.reserved += int64(size)
	return nil
}

func (s *clientSession) releaseMemory() {
	if s.reserved > 0 {
		s.memory.Release(s.sender(), s.reserved)
		s.reserved = 0
	}
}

// quorumContext returns the context for a step that needs a majority.
func (s *clientSession) quorumContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.link.Context, s.cfg.Logins.Timeout)
}
