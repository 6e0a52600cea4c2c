package remote

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/cluster/host/pace"
	"altmail.se/altmail/frontend/migrate"
)

// idleTime is how long the server may be silent. Servers can take minutes to index a
// large mailbox.
const idleTime = 5 * time.Minute

// errDropped means that a connection ended in the middle of a command.
var errDropped = errors.New("the connection was lost")

// refusal is a tagged NO or BAD.
type refusal struct{ text string }

func (r refusal) Error() string { return fmt.Sprintf("the server answered %.200q", r.text) }

func isRefusal(err error) bool { return errors.As(err, new(refusal)) }

// idleConn fails a read or write that makes no progress.
type idleConn struct{ net.Conn }

func (c idleConn) Read(b []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(idleTime)); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

func (c idleConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(idleTime)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// session is one authenticated connection.
type session struct {
	conn     net.Conn // below TLS
	r        *bufio.Reader
	w        io.Writer
	limits   *Limits
	tag      int
	greeting string
	caps     value
	selected bool
	closed   bool
}

func connect(ctx context.Context, cfg *Config) (*session, error) {
	return openSession(ctx, cfg, func(s *session) error { return s.start(ctx, cfg) })
}

// openSession connects and calls start, which ctx can interrupt.
func openSession(ctx context.Context, cfg *Config, start func(*session) error) (*session, error) {
	dial := cfg.Dial
	if dial == nil {
		dialer := net.Dialer{Timeout: 30 * time.Second, KeepAlive: 30 * time.Second}
		dial = dialer.DialContext
	}
	conn, err := dial(ctx, "tcp", cfg.Address)
	if err != nil {
		return nil, markUnreachable(ctx, err)
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	s := &session{conn: idleConn{pace.WrapConn(conn)}, limits: cmp.Or(cfg.Limits, defaultLimits)}
	s.switchConn(s.conn)
	if cfg.TLS != None && cfg.TLS != StartTLS {
		s.switchConn(tls.Client(s.conn, cfg.Certificates))
	}
	if err := start(s); err != nil {
		s.close()
		return nil, markUnreachable(ctx, err)
	}
	return s, nil
}

// markUnreachable adds migrate.ErrUnreachable to err. If ctx has ended, it returns that error instead.
func markUnreachable(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w: %w", migrate.ErrUnreachable, err)
}

func (s *session) close() {
	s.closed = true
	s.conn.Close()
}

// switchConn discards buffered input, so that nothing sent before STARTTLS is trusted after it.
func (s *session) switchConn(c net.Conn) { s.r, s.w = bufio.NewReaderSize(c, 64<<10), c }

func (s *session) start(ctx context.Context, cfg *Config) error {
	greeting, err := readResponse(s.r, s.limits)
	if err != nil {
		return err
	}
	s.greeting = greeting.line
	if greeting.status != "OK" {
		return refusal{greeting.line}
	}
	if cfg.TLS == StartTLS {
		if err := s.runCommand(ctx, nil, "STARTTLS"); err != nil {
			return err
		}
		s.switchConn(tls.Client(s.conn, cfg.Certificates))
	}
	if cfg.OAuth2 {
		token := fmt.Appendf(nil, "user=%s\x01auth=Bearer %s\x01\x01", cfg.User, cfg.Password)
		// After a failure the server sends a second challenge and expects an empty line.
		err = s.sendLines(ctx, nil, []string{"AUTHENTICATE XOAUTH2", base64.StdEncoding.EncodeToString(token), ""})
	} else {
		err = s.runCommand(ctx, nil, "LOGIN ? ?", cfg.User, string(cfg.Password))
	}
	if isRefusal(err) {
		return LoginError{err}
	} else if err != nil {
		return err
	}
	return s.runCommand(ctx, func(r response) error {
		if r.data.at(0).is("CAPABILITY") {
			s.caps = value{list: slices.DeleteFunc(r.data.list, func(v value) bool { return v.isString || v.list != nil })}
		}
		return nil
	}, "CAPABILITY")
}

func (s *session) hasCapability(capability string) bool {
	_, ok := s.caps.get(capability)
	return ok
}

// isCyrus recognises Cyrus by its greeting or, if that is hidden, by the order of its rights.
func (s *session) isCyrus() bool {
	return strings.Contains(s.greeting, " Cyrus ") || s.hasCapability("RIGHTS=kxten")
}

var quoter = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// runCommand runs a command in which each "?" stands for a string. It calls fn for each
// untagged response.
func (s *session) runCommand(ctx context.Context, fn func(response) error, command string, args ...string) error {
	parts := strings.Split(command, "?")
	lines := []string{parts[0]}
	for i, arg := range args {
		last := &lines[len(lines)-1]
		if strings.ContainsFunc(arg, func(r rune) bool { return r < ' ' || r > '~' }) {
			*last += fmt.Sprintf("{%d}", len(arg))
			lines = append(lines, arg+parts[i+1])
		} else {
			*last += `"` + quoter.Replace(arg) + `"` + parts[i+1]
		}
	}
	return s.sendLines(ctx, fn, lines)
}

// sendLines sends the first line, and one more for each continuation request. Any error
// but a refusal closes the session.
func (s *session) sendLines(ctx context.Context, fn func(response) error, lines []string) error {
	stop := context.AfterFunc(ctx, func() { s.conn.Close() })
	defer stop()
	s.tag++
	tag := fmt.Sprint("a", s.tag)
	bye := ""
	drop := func(cause error) error {
		s.close()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return fmt.Errorf("%w%s: %w", errDropped, bye, cause)
	}

	if _, err := io.WriteString(s.w, tag+" "+lines[0]+"\r\n"); err != nil {
		return drop(err)
	}
	for ctx.Err() == nil {
		r, err := readResponse(s.r, s.limits)
		if err != nil {
			return drop(err)
		}
		switch {
		case r.tag == tag && r.status == "OK":
			return nil
		case r.tag == tag:
			return refusal{r.line}
		case r.tag == "+" && len(lines) > 1:
			lines = lines[1:]
			if _, err := io.WriteString(s.w, lines[0]+"\r\n"); err != nil {
				return drop(err)
			}
		case r.status == "BYE":
			bye = fmt.Sprintf(" after %.200q", r.line)
		case r.tag == "*" && fn != nil:
			if err := fn(r); err != nil {
				s.close()
				return err
			}
		}
	}
	return drop(ctx.Err())
}
