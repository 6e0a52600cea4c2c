// Package pop3 serves INBOX by POP3 (RFC 1939), with CAPA, pipelining and response codes
// (RFC 2449, RFC 3206), STLS (RFC 2595) and SASL (RFC 5034).
//
// It shares its connection limits, logins and shutdown with IMAP through package session. A
// login takes a read index and fixes the list of messages. No lock is taken and no flag is
// set. Only QUIT deletes, and its +OK means that the deletion is committed (P1).
package pop3

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/membudget"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// Config is what a server needs.
type Config struct {
	// Conns holds the connections. Its Shutdown ends the server.
	Conns  *session.Registry
	Logins *session.Logins
	Commit *commit.Writer
	TLS    *tls.Config
	// AllowPlaintext reports whether clients may log in without TLS.
	AllowPlaintext func() bool
	Logger         *slog.Logger
}

const (
	loginTime     = 5 * time.Minute  // from the connection to the login
	idleTime      = 10 * time.Minute // between commands after login (RFC 1939 section 3)
	stepTime      = time.Minute      // for one write, and between commands before login
	maxBadLogins  = 3
	maxBadPreAuth = 5  // malformed commands in a row before login
	maxBad        = 50 // and afterwards

	maxLine    = 16 << 10  // bytes of a command or a SASL response
	maxSkipped = 1 << 20   // bytes of a longer line after which the connection ends
	writeSize  = 64 << 10  // bytes that are collected for one write
	listMemory = 256 << 20 // bytes of the message lists of all sessions
)

// Server serves POP3 on any number of listeners.
type Server struct {
	Counters session.Counters

	cfg    Config
	memory *membudget.Budget
	// waiting is the account whose login an unfinished import has last refused.
	waiting atomic.Pointer[lookup.Account]
}

// New returns a server.
func New(cfg Config) *Server {
	return &Server{cfg: cfg, memory: membudget.NewBudget(ram.Scale[int64](listMemory), slog.New(slog.DiscardHandler))}
}

// Serve accepts connections until the listener fails, or returns session.ErrClosed after a
// shutdown. With implicitTLS, they begin with a TLS handshake (RFC 8314).
func (srv *Server) Serve(l net.Listener, implicitTLS bool) error {
	return srv.cfg.Conns.Serve(l, session.Protocol{
		Name:     "pop3",
		Counters: &srv.Counters,
		Run: func(c *session.Conn) {
			s := &clientSession{
				Server:   srv,
				link:     c,
				conn:     c.Raw,
				r:        bufio.NewReaderSize(c.Raw, maxLine),
				loginDue: time.Now().Add(loginTime),
			}
			defer s.closeMaildrop()
			if err := s.serveCommands(implicitTLS); err != nil {
				srv.cfg.Logger.Debug("pop3: connection ended", "err", err)
			}
		},
		Refusal: func(why error) string {
			if implicitTLS {
				return ""
			}
			return srv.FormatRefusal(why)
		},
	})
}

// FormatRefusal returns the line that turns a client away; see admission.Service.
func (srv *Server) FormatRefusal(why error) string {
	return "-ERR " + srv.findRefusal(why).text + "\r\n"
}

// clientSession is one connection.
type clientSession struct {
	*Server
	link   *session.Conn
	conn   net.Conn  // link.Raw, or tls
	tls    *tls.Conn // nil before the handshake
	r      *bufio.Reader
	out    []byte // responses that are not sent yet
	writes int    // to conn

	loginDue  time.Time
	user      string    // of the USER command
	drop      *maildrop // nil before login, as is budget
	budget    *fairshare.Client
	meter     fairshare.Meter
	bad       int // malformed commands in a row
	badLogins int
	done      bool // the response to this command is the last
}

// serveCommand reads one command and executes it.
func (s *clientSession) serveCommand() error {
	line, err := s.readLine()
	if err != nil {
		return err
	}
	return s.executeCommand(line)
}

// serveCommands answers commands until the connection ends.
func (s *clientSession) serveCommands(implicitTLS bool) error {
	if implicitTLS {
		if err := s.shakeHands(); err != nil {
			return err
		}
	}
	s.writeLine("+OK altmail ready")
	for !s.done {
		err := s.serveCommand()
		if broken, ok := errors.AsType[connError](err); ok {
			return broken.error
		}
		if err != nil {
			s.writeError(err)
		}
	}
	s.link.Part()
	if err := s.flushOutput(); err != nil {
		return err
	}
	if s.tls == nil {
		return nil
	}
	return s.tls.CloseWrite()
}

// connError ends the connection without a response.
type connError struct{ error }

func (s *clientSession) shakeHands() error {
	c, err := s.link.StartTLS(s.cfg.TLS)
	if err != nil {
		return connError{err}
	}
	// RFC 2595 section 4: forget all that the client has sent so far, even if it is unread.
	s.conn = c
	s.tls = c
	s.user = ""
	s.r.Reset(c)
	return nil
}

func (s *clientSession) writeLine(format string, args ...any) {
	s.out = append(fmt.Appendf(s.out, format, args...), "\r\n"...)
}

// flushOutput sends the collected responses. The wait for the client is not charged to it.
func (s *clientSession) flushOutput() error {
	if len(s.out) == 0 {
		return nil
	}
	s.meter.Pay()
	s.budget.Work(s.link.Context, time.Duration(len(s.out))*time.Nanosecond)
	defer s.meter.Skip()
	out := s.out
	s.out = s.out[:0]
	s.writes++
	if err := s.conn.SetWriteDeadline(time.Now().Add(stepTime)); err != nil {
		return connError{err}
	}
	if _, err := s.conn.Write(out); err != nil {
		return connError{err}
	}
	return nil
}

func (s *clientSession) flushIfFull() error {
	if len(s.out) < writeSize {
		return nil
	}
	return s.flushOutput()
}

// peekInput returns the bytes that were received but not yet consumed.
func (s *clientSession) peekInput() []byte {
	input, _ := s.r.Peek(s.r.Buffered()) // cannot fail
	return input
}

// receiveLine reads up to the next line end, and sends the collected responses before it waits.
// It also returns how many bytes of an overlong line it has skipped. It reads nothing if the
// connection is ending.
func (s *clientSession) receiveLine() (line []byte, skipped int, err error) {
	waits := bytes.IndexByte(s.peekInput(), '\n') < 0
	if waits && s.drop != nil {
		clear(s.drop.ahead)
	}
	if waits || len(s.out) >= writeSize {
		if err := s.flushOutput(); err != nil {
			return nil, 0, err
		}
	}
	if waits {
		defer s.meter.Skip()
		due := time.Now().Add(idleTime)
		if s.drop == nil {
			due = time.Now().Add(min(stepTime, time.Until(s.loginDue)))
		}
		if err := s.conn.SetReadDeadline(due); err != nil {
			return nil, 0, err
		}
	}
	if s.link.Ending() != nil {
		return nil, 0, nil
	}
	s.link.Idle.Store(waits)
	defer s.link.Idle.Store(false)
	line, err = s.r.ReadSlice('\n')
	for errors.Is(err, bufio.ErrBufferFull) && skipped < maxSkipped {
		_, err = s.r.ReadSlice('\n')
		skipped += maxLine
	}
	return line, skipped, err
}

// readLine returns the next command or SASL response without its line end. The responses to
// pipelined commands are sent together. A line that the client did not finish is never returned.
func (s *clientSession) readLine() (string, error) {
	line, skipped, err := s.receiveLine()
	if why := s.link.Ending(); why != nil {
		return "", why
	}
	switch {
	case errors.Is(err, bufio.ErrBufferFull):
		return "", refusal{"Command too long", final}
	case err != nil: // also a timeout gets no response (RFC 1939 section 3)
		return "", connError{err}
	case skipped > 0:
		return "", refusal{"Command too long", malformed}
	}
	return string(bytes.TrimSuffix(line[:len(line)-1], []byte("\r"))), nil
}
