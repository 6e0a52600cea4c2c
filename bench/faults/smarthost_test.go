//go:build e2e

package faults

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/emersion/go-smtp"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
)

// sink is the smarthost of TestOutbound. It records the final dots and its refusals.
type sink struct {
	rec *recorder

	mu       sync.Mutex
	nodes    map[string]string // names by IP address
	dots     []check.Dot
	rejected map[string]bool
}

// sinkSession is one connection to the sink.
type sinkSession struct {
	*sink
	dot check.Dot
}

func (s *sink) NewSession(c *smtp.Conn) (smtp.Session, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &sinkSession{s, check.Dot{Node: s.nodes[c.Conn().RemoteAddr().(*net.TCPAddr).IP.String()]}}, nil
}

func (s *sinkSession) Reset()        { s.dot = check.Dot{Node: s.dot.Node} }
func (s *sinkSession) Logout() error { return nil }

// dawdle delays a third of the replies, so that faults hit every stage of a transaction.
func dawdle() {
	if rand.N(3) == 0 {
		waitInRound(context.Background(), rand.N(600*time.Millisecond))
	}
}

func (s *sinkSession) Mail(string, *smtp.MailOptions) error {
	dawdle()
	return nil
}

var errLater = &smtp.SMTPError{Code: 451, EnhancedCode: smtp.EnhancedCode{4, 3, 0}, Message: "try again later"}

func (s *sinkSession) Rcpt(to string, _ *smtp.RcptOptions) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case strings.HasPrefix(to, "closed."):
		s.rejected[to] = true
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 2, 1}, Message: "mailbox closed"}
	case rand.N(10) == 0:
		return errLater
	}
	s.dot.To, s.dot.Begin = append(s.dot.To, to), s.rec.now()
	return nil
}

var receivedID = regexp.MustCompile(`\sid ([0-9a-fA-F]{12})\b`)

func (s *sinkSession) Data(r io.Reader) error {
	raw, err := io.ReadAll(r)
	if err != nil {
		return err // the connection ended before the dot
	}
	d := s.dot
	d.At, d.Msg, d.Accepted = s.rec.now(), client.Header(raw, "Subject"), rand.N(20) != 0
	d.Sum, d.Intact = fmt.Sprintf("%x", sha256.Sum256(raw)), bytes.HasSuffix(raw, outboundBody(d.Msg))
	if m := receivedID.FindSubmatch(raw); m != nil {
		d.QueueID = string(m[1])
	}
	s.mu.Lock()
	s.dots = append(s.dots, d)
	s.mu.Unlock()
	dawdle()
	if !d.Accepted {
		return errLater
	}
	return nil
}

// outboundBody returns the end of the header and the body of a message. It has lines
// that need dot-stuffing.
func outboundBody(name string) []byte {
	return append([]byte("\r\n\r\n.\r\n..\r\n"), client.Octets(name, 3000)...)
}
