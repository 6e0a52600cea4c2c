//go:build e2e

package clients

import (
	"errors"
	"flag"
	"strings"
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

var testsWaking = flag.Bool("wake", false, "run TestThunderbirdComesBack")

// TestThunderbirdComesBack ends the IDLE of Thunderbird, over TLS, in each way that a node can. It must
// show new mail within 30 seconds, without a click. Thunderbird 153.9 does not after BYE or a plain close.
func TestThunderbirdComesBack(t *testing.T) {
	if !*testsWaking {
		t.Skip("it waits for minutes: .ci/long wake")
	}
	for name, sendAway := range map[string]func(*seat) error{
		"stop": func(s *seat) error { return s.h.Nodes[0].Terminate() },
		"leave": func(s *seat) error {
			_, err := s.h.Pipe(s.ctx, s.h.Nodes[0], "", "cluster", "leave")
			return err
		},
		"no majority": freezeOthersUntilDrop,
	} {
		t.Run(name, func(t *testing.T) {
			cl := client{name: "thunderbird", needs: []string{"thunderbird"}, messages: 2}
			s := open(t, []string{cl.name}).seat(t, cl)
			s.begin()
			_, m := s.startThunderbird()
			m.listInbox()
			s.awaitQuietIdle()
			testkit.NoError(t, sendAway(s))
			gone := time.Now()
			s.deliver("From: a@example.org\r\nSubject: afterwards\r\n\r\nnew\r\n")
			s.until(30*time.Second, "it does not show the new mail", func() bool { return m.inbox().Total > cl.messages })
			t.Logf("it showed new mail %.1f s after it was sent away", time.Since(gone).Seconds())

			s.awaitQuietIdle()
			before := m.inbox().Total
			s.deliver("From: a@example.org\r\nSubject: later\r\n\r\nnew\r\n")
			s.until(30*time.Second, "its push has ended", func() bool { return m.inbox().Total > before })
		})
	}
}

// awaitQuietIdle waits until the client has been silent for five seconds, because a client with work
// left connects again anyway.
func (s *seat) awaitQuietIdle() {
	s.Helper()
	passed, since := s.relay.passed(), time.Now()
	s.until(time.Minute, "it does not begin to idle", func() bool {
		if now := s.relay.passed(); now != passed {
			passed, since = now, time.Now()
		}
		return time.Since(since) >= 5*time.Second
	})
}

// freezeOthersUntilDrop takes the majority from the client's node until that lets its clients go.
func freezeOthersUntilDrop(s *seat) (err error) {
	for _, n := range s.h.Nodes[1:] {
		if err := n.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, n.Signal(syscall.SIGCONT)) }()
	}
	s.until(2*time.Minute, "the node keeps its clients", func() bool {
		return strings.Contains(s.h.Nodes[0].Log(1000), "closed the connections of all clients")
	})
	return nil
}
