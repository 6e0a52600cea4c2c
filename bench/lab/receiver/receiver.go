// Package receiver is the SMTP server that takes the mail of a test or a benchmark, as a smarthost,
// an MX host or the server under measurement. It accepts everything that no hook refuses.
package receiver

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"time"

	"github.com/emersion/go-smtp"
)

// Message is a message whose final dot has arrived.
type Message struct {
	Client   net.Addr
	From     string
	To       []string  // the accepted recipients
	LastRcpt time.Time // when the last of them was accepted
	Raw      []byte
}

// Config describes a Server. All fields are optional. Connections call the hooks concurrently. An
// error of a hook refuses the command; see Refuse.
type Config struct {
	// Listener replaces a free port on loopback. Server.Close closes it.
	Listener net.Listener
	LMTP     bool
	StartTLS *tls.Config
	// Log receives the errors of connections, which a killed client causes too.
	Log io.Writer

	OnHello   func()
	OnMail    func(from string) error
	OnRcpt    func(to string) error
	OnMessage func(Message) error
}

// Refuse returns the error with which a hook chooses the reply, such as 550, {5, 1, 1}, "no such user".
func Refuse(code int, status [3]int, text string) error {
	return &smtp.SMTPError{Code: code, EnhancedCode: status, Message: text}
}

// Server is a running receiver.
type Server struct {
	Addr string // host and port

	listener net.Listener
	server   *smtp.Server
	served   chan error
}

// Start starts a Server.
func Start(c Config) (*Server, error) {
	if c.Listener == nil {
		var err error
		c.Listener, err = net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
	}
	s := &Server{Addr: c.Listener.Addr().String(), listener: c.Listener, served: make(chan error, 1)}
	s.server = smtp.NewServer(smtp.BackendFunc(c.beginSession))
	s.server.Domain = "receiver.example"
	s.server.EnableSMTPUTF8 = true
	s.server.LMTP = c.LMTP
	s.server.TLSConfig = c.StartTLS
	s.server.ErrorLog = log.New(cmp.Or(c.Log, io.Discard), "receiver: ", log.LstdFlags)
	go func() { s.served <- s.server.Serve(s.listener) }()
	return s, nil
}

// Close closes the listener and all connections.
func (s *Server) Close() error {
	err := s.server.Close()
	// The library closes the listener only if Serve has begun.
	if closeErr := s.listener.Close(); !errors.Is(closeErr, net.ErrClosed) {
		err = errors.Join(err, closeErr)
	}
	return errors.Join(err, <-s.served)
}

// session implements smtp.Session for one connection.
type session struct {
	config  *Config
	message Message
	buffer  bytes.Buffer // is reused, so that a benchmark spends little time here
}

func (c *Config) beginSession(conn *smtp.Conn) (smtp.Session, error) {
	if c.OnHello != nil {
		c.OnHello()
	}
	return &session{config: c, message: Message{Client: conn.Conn().RemoteAddr()}}, nil
}

func (s *session) Reset() { s.message = Message{Client: s.message.Client} }

func (s *session) Logout() error { return nil }

func (s *session) Mail(from string, _ *smtp.MailOptions) error {
	s.message.From = from
	if s.config.OnMail == nil {
		return nil
	}
	return s.config.OnMail(from)
}

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	if s.config.OnRcpt != nil {
		if err := s.config.OnRcpt(to); err != nil {
			return err
		}
	}
	s.message.To = append(s.message.To, to)
	s.message.LastRcpt = time.Now()
	return nil
}

func (s *session) Data(r io.Reader) error {
	message := s.message // after BDAT, a reset can run beside this call
	s.buffer.Reset()
	if _, err := s.buffer.ReadFrom(r); err != nil {
		return err // the connection has ended before the final dot
	}
	if s.config.OnMessage == nil {
		return nil
	}
	message.Raw = bytes.Clone(s.buffer.Bytes())
	return s.config.OnMessage(message)
}
