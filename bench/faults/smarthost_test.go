//go:build e2e

package faults

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/bench/faults/check"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/bench/lab/receiver"
)

// sink is the smarthost of TestOutbound. It records the final dots and its refusals.
type sink struct {
	rec *recorder

	mu       sync.Mutex
	nodes    map[string]string // names by IP address
	dots     []check.Dot
	rejected map[string]bool
}

// dawdle delays a third of the replies, so that faults hit every stage of a transaction.
func dawdle() {
	if rand.N(3) == 0 {
		waitInRound(context.Background(), rand.N(600*time.Millisecond))
	}
}

func delayMail(string) error {
	dawdle()
	return nil
}

var errLater = receiver.Refuse(451, [3]int{4, 3, 0}, "try again later")

func (s *sink) checkRecipient(to string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case strings.HasPrefix(to, "closed."):
		s.rejected[to] = true
		return receiver.Refuse(550, [3]int{5, 2, 1}, "mailbox closed")
	case rand.N(10) == 0:
		return errLater
	}
	return nil
}

var receivedID = regexp.MustCompile(`\sid ([0-9a-fA-F]{12})\b`)

func (s *sink) recordDot(m receiver.Message) error {
	d := check.Dot{
		To:       m.To,
		Begin:    m.LastRcpt.Sub(s.rec.begin),
		At:       s.rec.now(),
		Msg:      client.Header(m.Raw, "Subject"),
		Accepted: rand.N(20) != 0,
		Sum:      fmt.Sprintf("%x", sha256.Sum256(m.Raw)),
	}
	d.Intact = bytes.HasSuffix(m.Raw, outboundBody(d.Msg))
	if id := receivedID.FindSubmatch(m.Raw); id != nil {
		d.QueueID = string(id[1])
	}
	s.mu.Lock()
	d.Node = s.nodes[m.Client.(*net.TCPAddr).IP.String()]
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
