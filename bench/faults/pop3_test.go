//go:build e2e

package faults

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/bench/lab"
	"altmail.se/altmail/bench/lab/client"
	"altmail.se/altmail/cluster/testkit"
)

// largeSize exceeds what the sockets between a node and a client can hold, in bytes.
const largeSize = 8 << 20

// TestPOP3Kill kills the node that serves a POP3 session, the leader, or the node that is
// both, at each step of the session, while mail arrives. Every login is compared with a model.
func TestPOP3Kill(t *testing.T) {
	c := start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	t.Logf("seed %d", *seed)
	m := &maildrop{
		T: t, ctx: ctx, c: c, h: NewHistory(), rng: rand.New(rand.NewPCG(*seed, 1)),
		names: map[string]string{}, uidls: map[string]string{}, deleted: map[string]bool{},
	}
	group, err := c.AccountGroup(ctx, c.Nodes[0], c.Account.Address)
	testkit.NoError(t, err)
	testkit.NoError(t, m.deliver(c.Nodes[0], largeSize))

	for _, step := range []struct {
		name string
		play func(s *pop3Session, victim *lab.Node)
	}{
		{"during RETR", m.killInRETR},
		{"between DELE and QUIT", m.killBeforeQUIT},
		{"during QUIT", m.killInQUIT},
		{"after the answer to QUIT", m.killAfterQUIT},
	} {
		for _, role := range []string{"serving follower", "serving leader", "other leader"} {
			testkit.NoError(t, c.WaitHealthy(ctx, c.Nodes[0], 3))
			m.fillMailbox()
			m.endWithoutKill()
			var leader *lab.Node
			m.retry("finding the leader", func() (err error) {
				leader, err = c.Leader(ctx, c.Nodes[0], group)
				return err
			})
			follower := c.Nodes[(slices.Index(c.Nodes, leader)+1+m.rng.IntN(2))%3]
			server, victim := leader, leader
			switch role {
			case "serving follower":
				server, victim = follower, follower
			case "other leader":
				server = follower
			}
			t.Logf("killing %s (%s) %s", victim.Name, role, step.name)
			s := m.login(server)
			stop := m.startDeliveries()
			step.play(s, victim)
			s.Close()
			m.verifyRunningNodes()
			stop()
			testkit.NoError(t, c.Serve(ctx, victim))
			m.login(victim).Close()
		}
	}
	for _, n := range c.Nodes {
		s := m.login(n)
		for i := range s.names {
			testkit.NoError(t, m.retrieve(s, i, func() {}))
		}
		s.Close()
	}
	testkit.NoError(t, c.Compare(ctx, c.Nodes[0]))
	testkit.NoError(t, c.Check(ctx))
}

// maildrop is the model of an INBOX. Messages are known by their names in the History.
type maildrop struct {
	*testing.T
	ctx context.Context
	c   *lab.Cluster
	h   *History
	rng *rand.Rand

	names, uidls map[string]string // by UIDL and by name, of all that was ever listed
	deleted      map[string]bool
	// inDoubt has the messages of each QUIT without +OK. It may still take effect later.
	inDoubt [][]string
}

// retry repeats a step that may fail during an election.
func (m *maildrop) retry(what string, step func() error) {
	m.Helper()
	ctx, cancel := context.WithTimeout(m.ctx, time.Minute)
	defer cancel()
	var last error
	if m.c.Wait(ctx, func() (bool, error) { last = step(); return last == nil, nil }) != nil {
		m.Fatalf("%s: %v", what, last)
	}
}

func (m *maildrop) deliver(n *lab.Node, size int) error {
	name, raw := m.h.New("INBOX", size)
	outcome, err := Deliver(n.SMTP, m.c.Account.Address, raw)
	m.h.Done(name, outcome)
	return err
}

// fillMailbox delivers more messages than a round deletes.
func (m *maildrop) fillMailbox() {
	for i := range 10 {
		m.retry("delivery", func() error { return m.deliver(m.c.Nodes[i%3], 300+m.rng.IntN(100_000)) })
	}
}

// startDeliveries delivers some messages to every node in the background.
func (m *maildrop) startDeliveries() (wait func()) {
	var wg sync.WaitGroup
	for _, n := range m.c.Nodes {
		wg.Go(func() {
			// The history has the outcome of the delivery that fails.
			for i := 0; i < 8 && m.deliver(n, 2000) == nil; i++ {
			}
		})
	}
	m.Cleanup(wg.Wait)
	return wg.Wait
}

// endWithoutKill plays a session that disconnects after DELE, and one that ends with QUIT.
func (m *maildrop) endWithoutKill() {
	s := m.login(m.c.Nodes[m.rng.IntN(3)])
	m.markMessages(s)
	s.Close()
	m.retry("QUIT", func() error {
		s := m.login(m.c.Nodes[m.rng.IntN(3)])
		defer s.Close()
		return m.quit(s, m.markMessages(s))
	})
}

func (m *maildrop) killInRETR(s *pop3Session, victim *lab.Node) {
	m.markMessages(s)
	err := m.retrieve(s, 0, func() { testkit.NoError(m, victim.Kill()) })
	if (err == nil) == (s.node == victim) {
		m.Fatalf("RETR at %s while %s is killed: %v", s.node.Name, victim.Name, err)
	}
}

func (m *maildrop) killBeforeQUIT(s *pop3Session, victim *lab.Node) {
	marked := m.markMessages(s)
	testkit.NoError(m, victim.Kill())
	if s.node != victim {
		m.Logf("QUIT: %v", m.quit(s, marked))
	}
}

func (m *maildrop) killInQUIT(s *pop3Session, victim *lab.Node) {
	marked := m.markMessages(s)
	// The kill lands before, in or after the commit, which takes a few milliseconds.
	killed := make(chan error)
	time.AfterFunc(time.Duration(m.rng.IntN(2000))*time.Microsecond, func() { killed <- victim.Kill() })
	m.Logf("QUIT: %v", m.quit(s, marked))
	testkit.NoError(m, <-killed)
}

func (m *maildrop) killAfterQUIT(s *pop3Session, victim *lab.Node) {
	testkit.NoError(m, m.quit(s, m.markMessages(s)))
	testkit.NoError(m, victim.Kill())
}

// markMessages sends RETR and DELE for six messages, with a RSET after the second, and
// returns the four that stay marked. It spares the large message.
func (m *maildrop) markMessages(s *pop3Session) (marked []string) {
	m.Helper()
	inDoubt, done := slices.Concat(m.inDoubt...), 0
	for _, i := range m.rng.Perm(len(s.names)) {
		if i == 0 || slices.Contains(inDoubt, s.names[i]) {
			continue
		}
		testkit.NoError(m, m.retrieve(s, i, func() {}))
		testkit.NoError(m, s.Do("DELE %d", i+1))
		marked = append(marked, s.names[i])
		if done++; done == 2 {
			testkit.NoError(m, s.Do("RSET"))
			marked = nil
		} else if done == 6 {
			return marked
		}
	}
	m.Fatalf("only %d messages can be deleted", done)
	return nil
}

func (m *maildrop) quit(s *pop3Session, marked []string) error {
	err := s.Do("QUIT")
	if err != nil {
		m.inDoubt = append(m.inDoubt, marked)
		return err
	}
	for _, name := range marked {
		m.deleted[name] = true
	}
	return nil
}

// retrieve fetches a message and calls begun once it has begun to arrive. What ends with
// the final dot must be the whole message.
func (m *maildrop) retrieve(s *pop3Session, i int, begun func()) error {
	m.Helper()
	testkit.NoError(m, s.Do("RETR %d", i+1))
	begun()
	raw, err := s.ReadText()
	if name, damage := client.Judge(raw, true); err == nil && (name != s.names[i] || damage != "") {
		m.Fatalf("%s: RETR of %s gives %s: %s", s.node.Name, s.names[i], name, damage)
	}
	return err
}

func (m *maildrop) verifyRunningNodes() {
	m.Helper()
	for _, n := range m.c.Nodes {
		if n.Up() {
			m.login(n).Close()
		}
	}
}

// login opens a session and compares its list with the model.
func (m *maildrop) login(n *lab.Node) (s *pop3Session) {
	m.Helper()
	before := m.copyOutcomes()
	m.retry("login at "+n.Name, func() (err error) {
		s, err = dialPOP3(m.ctx, n, m.c.Account)
		return err
	})
	testkit.NoError(m, s.Do("UIDL"))
	lines, err := s.ReadDotLines()
	testkit.NoError(m, err)
	after, listed := m.copyOutcomes(), map[string]bool{}
	for i, line := range lines {
		uidl, numbered := strings.CutPrefix(line, fmt.Sprint(i+1, " "))
		name := m.readName(s, i, uidl)
		if outcome, sent := after[name]; !numbered || !sent || outcome == Refused || listed[name] {
			m.Fatalf("%s: line %d, %q, is %q, which is unknown, refused or repeated", n.Name, i+1, line, name)
		}
		if m.names[uidl] == "" && m.uidls[name] == "" {
			m.names[uidl], m.uidls[name] = name, uidl
		}
		if m.names[uidl] != name {
			m.Fatalf("%s: %s has the UIDL %s of %q; it had %q", n.Name, name, uidl, m.names[uidl], m.uidls[name])
		}
		listed[name], s.names = true, append(s.names, name)
	}
	m.inDoubt = slices.DeleteFunc(m.inDoubt, func(marked []string) bool {
		if slices.ContainsFunc(marked, func(name string) bool { return listed[name] }) {
			return false // then none of them may be missing
		}
		m.Logf("a QUIT without +OK has deleted %v", marked)
		for _, name := range marked {
			m.deleted[name] = true
		}
		return true
	})
	for _, name := range slices.Sorted(maps.Keys(before)) {
		switch {
		case listed[name] && m.deleted[name]:
			m.Fatalf("%s lists %s, which was deleted", n.Name, name)
		case !listed[name] && !m.deleted[name] && (before[name] == Answered || m.uidls[name] != ""):
			m.Fatalf("%s lacks %s, which was not deleted (in doubt: %v)", n.Name, name, m.inDoubt)
		}
	}
	return s
}

// readName returns the name in a message's header.
func (m *maildrop) readName(s *pop3Session, i int, uidl string) string {
	m.Helper()
	err := s.Do("TOP %d 0", i+1)
	if err != nil && slices.Contains(slices.Concat(m.inDoubt...), m.names[uidl]) {
		return m.names[uidl] // its QUIT has taken effect since this login
	}
	testkit.NoError(m, err)
	header, err := s.ReadText()
	testkit.NoError(m, err)
	return subject(header)
}

func (m *maildrop) copyOutcomes() map[string]Outcome {
	m.h.mu.Lock()
	defer m.h.mu.Unlock()
	out := map[string]Outcome{}
	for name, r := range m.h.msgs {
		out[name] = r.outcome
	}
	return out
}

// pop3Session is a session after its login.
type pop3Session struct {
	*client.POP3
	node  *lab.Node
	names []string // of its messages, in order
}

func dialPOP3(ctx context.Context, n *lab.Node, a lab.Account) (*pop3Session, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", n.POP3S)
	if err != nil {
		return nil, err
	}
	s := &pop3Session{POP3: client.NewPOP3(tls.Client(&deadlineConn{raw}, &tls.Config{InsecureSkipVerify: true})), node: n}
	// A fixed buffer does not grow to hold the large message.
	if err := errors.Join(raw.(*net.TCPConn).SetReadBuffer(256<<10), s.Login(a.Address, a.Password)); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}
