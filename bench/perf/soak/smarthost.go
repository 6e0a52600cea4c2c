package soak

import (
	"io"
	"log"
	"net"
	"sync"

	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/lab/client"
)

// smarthost takes the cluster's mail for the outside. It is its own smtp.Session, because a
// connection needs no state.
type smarthost struct {
	addr     string
	server   *smtp.Server
	subjects sync.Map // has the subject of each message that has arrived as a key
}

func startSmarthost() (*smarthost, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &smarthost{addr: listener.Addr().String()}
	s.server = smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return s, nil }))
	s.server.ErrorLog = log.New(io.Discard, "", 0) // each killed node breaks its connections
	// If Serve fails, mail stops arriving and the test fails for that reason.
	go s.server.Serve(listener)
	return s, nil
}

func (s *smarthost) Reset()                               {}
func (s *smarthost) Logout() error                        { return nil }
func (s *smarthost) Mail(string, *smtp.MailOptions) error { return nil }
func (s *smarthost) Rcpt(string, *smtp.RcptOptions) error { return nil }

func (s *smarthost) Data(r io.Reader) error {
	raw, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	s.subjects.Store(client.Header(raw, "Subject"), true)
	return nil
}

func (s *smarthost) hasReceived(subject string) bool {
	_, ok := s.subjects.Load(subject)
	return ok
}
