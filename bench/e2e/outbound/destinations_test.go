//go:build e2e

package outbound

import (
	"flag"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// takeover is the time after which other nodes may try a due entry.
const takeover = 10 * time.Second

var late = flag.Duration("late", takeover+2*time.Second, "time until the slow destination answers the final dot")

// deferral checks the queue and the delay notice while a destination defers, and the
// delivery afterwards.
func deferral(t *testing.T, p *provider) {
	const reply = "451 4.3.0 the disk is being replaced"
	var open atomic.Bool
	d := p.destination(t, func(_ *Session, verb, _ string) string {
		if verb == "RCPT" && !open.Load() {
			return reply
		}
		return ""
	})
	u := p.user(t)
	id := u.send("deferred", "bo@"+d.domain)
	if e := u.deferred(reply); !strings.HasPrefix(e.ID, id+"-") || e.Recipients[0].Reply != reply {
		t.Errorf("got %+v, want id %s and reply %q", e, id, reply)
	}
	contains(t, u.notice(delayed), "bo@"+d.domain, reply, "Will-Retry-Until: ")
	tries := d.Count("RCPT")
	until(t, "another try", func() bool { return d.Count("RCPT") > tries })
	open.Store(true)
	u.delivered(d, 1)
	u.notice(delayed) // still only one
}

func expiry(t *testing.T, w *world) {
	const reply = "452 4.2.2 the mailbox is full"
	d := w.destination(t, func(_ *Session, verb, _ string) string {
		if verb == "RCPT" {
			return reply
		}
		return ""
	})
	u := w.start(t, 1, "delay_notice = '2s'\nlifetime = '5s'").user(t)
	u.send("expires", "bo@"+d.domain)
	u.finished()
	contains(t, u.notice(failed), "Return-Path: <>", "bo@"+d.domain, reply, "Subject: expires")
	d.arrived(t, 0)
}

// greylisting defers the first two tries of each client address. A retry by another node
// would start again, and is correct only if the first node has stalled.
func greylisting(t *testing.T, p *provider) {
	var mu sync.Mutex
	u, tries := p.user(t), map[string]int{}
	last, lastAt := sources["node1"], time.Now()
	d := p.destination(t, func(s *Session, verb, _ string) string {
		if verb != "RCPT" {
			return ""
		}
		mu.Lock()
		defer mu.Unlock()
		if s.Client != last && time.Since(lastAt) < takeover {
			t.Errorf("%s took the turn of %s", s.Client, last)
		}
		last, lastAt = s.Client, time.Now()
		if tries[s.Client]++; tries[s.Client] <= 2 {
			return "450 4.2.0 Greylisted, please try again later"
		}
		return ""
	})
	u.send("greylisted", "bo@"+d.domain)
	u.delivered(d, 1)
}

// timeoutAtDot never answers the first final dot. The sender cannot know the outcome, so it
// must send the same bytes again.
func timeoutAtDot(t *testing.T, w *world) {
	var first atomic.Pointer[Mail]
	d := w.destination(t, func(s *Session, verb, _ string) string {
		if m := s.Mail; verb == "." && first.CompareAndSwap(nil, &m) {
			return Silence
		}
		return ""
	})
	u := w.start(t, 1, "reply_timeout = '10s'").user(t)
	u.send("unanswered", "bo@"+d.domain)
	if again := u.delivered(d, 1)[0].Data; again != first.Load().Data {
		t.Errorf("the copies differ:\n%s\n%s", first.Load().Data, again)
	}
}

func lateReply(t *testing.T, p *provider) {
	d := p.destination(t, func(_ *Session, verb, _ string) string {
		if verb == "." {
			select {
			case <-time.After(*late):
			case <-t.Context().Done():
			}
		}
		return ""
	})
	u := p.user(t)
	u.send("slow", "bo@"+d.domain)
	u.delivered(d, 1)
	if n := d.Count("."); n != 1 {
		t.Errorf("got %d final dots", n)
	}
}

// tenPerConnection allows one connection at a time and drops it after ten messages. The
// messages are delayed and then sent together, so that the connection is reused.
func tenPerConnection(t *testing.T, p *provider) {
	var drops atomic.Int32
	var current atomic.Pointer[Session]
	d := p.destination(t, func(s *Session, verb, _ string) string {
		switch old := current.Load(); {
		case verb == "CONNECT" && (old != nil && !ended(old) || !current.CompareAndSwap(old, s)):
			return "421 4.7.0 too many connections"
		case verb == "." && s.Accepted == 9:
			s.HangUp = true
			drops.Add(1)
		}
		return ""
	})
	u := p.user(t)
	p.cli(t, "account", "sending", u.Address, "--delay", "10m")
	sent := 0
	// On a busy machine a connection may end before its tenth message.
	until(t, "a connection with ten messages", func() bool {
		session := u.login()
		for range 15 {
			session.want("250", session.settled(u.Address, letter(u.Address, fmt.Sprintf("number %d.", sent)), "bo@"+d.domain))
			sent++
		}
		p.cli(t, "queue", "try", "--account", u.Address)
		u.delivered(d, sent)
		return drops.Load() > 0
	})
	for i := range sent {
		if !slices.ContainsFunc(d.Accepted(), func(m Mail) bool { return strings.Contains(m.Data, fmt.Sprintf("number %d.", i)) }) {
			t.Errorf("message %d is missing", i)
		}
	}
}

func ended(s *Session) bool {
	select {
	case <-s.Ended:
		return true
	default:
		return false
	}
}

func oneOfThreeRefused(t *testing.T, p *provider) {
	const reply = "550 5.1.1 nobody has this name"
	d := p.destination(t, func(_ *Session, verb, to string) string {
		if verb == "RCPT" && strings.HasPrefix(to, "gone@") {
			return reply
		}
		return ""
	})
	u := p.user(t)
	u.send("three", "anna@"+d.domain, "gone@"+d.domain, "bo@"+d.domain)
	u.finished()
	if to := d.arrived(t, 1)[0].To; !slices.Equal(slices.Sorted(slices.Values(to)), []string{"anna@" + d.domain, "bo@" + d.domain}) {
		t.Errorf("delivered to %v", to)
	}
	bounce := u.notice(failed)
	contains(t, bounce, "Return-Path: <>", "Auto-Submitted: ", "report-type=delivery-status", "gone@"+d.domain, "Status: 5.1.1", reply, "Subject: three")
	if n := strings.Count(bounce, "Final-Recipient:"); n != 1 {
		t.Errorf("the bounce names %d recipients:\n%s", n, bounce)
	}
}

// closingInTheMiddle answers the second of three recipients with 421 once.
func closingInTheMiddle(t *testing.T, p *provider) {
	var closed atomic.Bool
	d := p.destination(t, func(s *Session, verb, _ string) string {
		if verb == "RCPT" && len(s.To) == 1 && closed.CompareAndSwap(false, true) {
			return "421 4.3.2 shutting down"
		}
		return ""
	})
	u := p.user(t)
	u.send("interrupted", "anna@"+d.domain, "bo@"+d.domain, "cecilia@"+d.domain)
	if to := u.delivered(d, 1)[0].To; len(to) != 3 || !closed.Load() {
		t.Errorf("delivered to %v; 421 sent: %t", to, closed.Load())
	}
}

// nullMX has an SMTP server at the domain's own address, which the sender must not use
// (RFC 7505 section 3).
func nullMX(t *testing.T, p *provider) {
	d := p.newDomain()
	d.MX = StartMX(t, net.JoinHostPort(d.ip, p.smtpPort), nil, nil)
	p.publish("%[1]s MX 0 .\n%[1]s A %s", d.domain, d.ip)
	u := p.user(t)
	u.send("null", "bo@"+d.domain)
	u.finished()
	contains(t, u.notice(failed), "Status: 5.1.10")
	if n := d.Count("CONNECT"); n > 0 {
		t.Errorf("got %d connections", n)
	}
}

// nextNode lets only node3 reach the MX host. The others resolve it to a closed port.
func nextNode(t *testing.T, p *provider) {
	d := p.newDomain()
	d.MX = StartMX(t, net.JoinHostPort(d.ip, p.smtpPort), nil, nil)
	closed := *d
	closed.ip = p.newDomain().ip
	p.resolvers["node1"].Add(closed.records())
	p.resolvers["node2"].Add(closed.records())
	p.resolvers["node3"].Add(d.records())
	u := p.user(t)
	u.send("passed on", "bo@"+d.domain)
	if m := u.delivered(d, 1)[0]; m.Client != sources["node3"] || m.Hello != "node3."+home {
		t.Errorf("sent by %s as %s", m.Client, m.Hello)
	} else {
		p.verify(t, m, home)
	}
}
