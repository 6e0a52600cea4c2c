package queue

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/frontend/queue/smtpclient"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
)

// A server may take minutes to greet. Other nodes must not take the attempt for a dead
// one, because three such takeovers hold the entry.
func TestSlowAttemptIsRenewed(t *testing.T) {
	w := newWorld(t)
	greeted, greet := context.WithCancel(t.Context())
	defer greet()
	w.start(1, func(_ byte, _ *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		<-greeted.Done()
		return deliver()
	}, func(c *Config) { c.ReplyTimeout = time.Second })
	w.sendTo(1, "bo@example.net")
	testkit.WaitUntil(w, 2*time.Minute, "the attempt", func() bool { return w.entries()[0].Sending })
	for range 2 {
		due := w.entries()[0].Due
		w.s.Advance(time.Second)
		testkit.WaitUntil(w, 2*time.Minute, "a renewal", func() bool { return w.entries()[0].Due > due })
	}
	greet()
	w.equal(w.drained(), "1 bo@example.net")
}

// shifting is a client for which hostile.example first names the MX host of example.net.
type shifting struct {
	Client
	lookups atomic.Int32
	later   func() (*smtpclient.Destination, *smtpclient.Result)
}

func (s *shifting) Resolve(ctx context.Context, domain string) (*smtpclient.Destination, *smtpclient.Result) {
	if domain == "hostile.example" && s.lookups.Add(1) > 1 {
		return s.later()
	}
	return s.Client.Resolve(ctx, "example.net")
}

func TestDomainCannotMarkAnotherDestinationDead(t *testing.T) {
	for name, later := range map[string]func() (*smtpclient.Destination, *smtpclient.Result){
		"failing DNS": func() (*smtpclient.Destination, *smtpclient.Result) { return nil, &smtpclient.Result{Code: "4.4.3"} },
		"dead host":   func() (*smtpclient.Destination, *smtpclient.Result) { return &smtpclient.Destination{Key: "dead"}, nil },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
				if m.To[0].Address == "bo@example.net" {
					return deliver()
				}
				o := answer(m, smtpclient.Deferred, "4.4.1")
				o.Down = true
				return o
			}, func(c *Config) { c.Client = &shifting{Client: c.Client, later: later} })
			r := w.runners[0]
			w.sendTo(1, "x@hostile.example")
			testkit.WaitUntil(w, 2*time.Minute, "the failure", func() bool { return r.Stats().Down == 1 })
			w.sendTo(1, "bo@example.net")
			testkit.WaitUntil(w, 2*time.Minute, "other mail", func() bool { return r.Stats().Results[mailstore.Delivered] == 1 })
		})
	}
}

func TestAccountCannotOccupyAllAttempts(t *testing.T) {
	w := newWorld(t)
	var stalled atomic.Int32
	freed, free := context.WithCancel(t.Context())
	defer free()
	w.start(1, func(_ byte, m *smtpclient.Message, deliver func() smtpclient.Outcome) smtpclient.Outcome {
		if strings.HasPrefix(m.To[0].Address, "x@") {
			stalled.Add(1)
			<-freed.Done()
		}
		return deliver()
	}, nil)
	var tarpits []mailstore.Addressee
	for i := range maxAttempts {
		tarpits = append(tarpits, mailstore.Addressee{Address: fmt.Sprintf("x@tarpit%d.example", i)})
	}
	w.send(w.s.Account("eve@example.org", "secret"), 1, "eve@example.org", tarpits...)
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "all attempts that can start", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.dests) == maxAttempts && r.running >= maxAttempts/2 && int(stalled.Load()) == r.running
	})
	w.sendTo(1, "bo@tarpit0.example")
	testkit.WaitUntil(w, 2*time.Minute, "another account's mail", func() bool { return r.Stats().Results[mailstore.Delivered] == 1 })
	free()
	if n := len(w.drained()); n != maxAttempts+1 {
		t.Errorf("%d deliveries", n)
	}
}

// Entries that moved during a DNS outage must not keep its answer.
func TestProbeAfterDNSOutageAsksAgain(t *testing.T) {
	w := newWorld(t)
	var tos []mailstore.Addressee
	for i := range 20 * 50 { // 20 entries
		tos = append(tos, mailstore.Addressee{Address: fmt.Sprintf("u%d@hostile.example", i)})
	}
	w.send(w.anna, 1, "anna@example.org", tos...)
	var repaired atomic.Bool
	w.start(1, accepting, func(c *Config) {
		c.Client = &shifting{Client: c.Client, later: func() (*smtpclient.Destination, *smtpclient.Result) {
			if repaired.Load() {
				return &smtpclient.Destination{Key: "example.net"}, nil
			}
			return nil, &smtpclient.Result{Code: "4.4.3"}
		}}
	})
	r := w.runners[0]
	testkit.WaitUntil(w, 2*time.Minute, "the outage", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		d := r.dests["!hostile.example"]
		if d == nil || d.failures == 0 || r.running > 0 || len(r.domains) > 0 {
			return false
		}
		repaired.Store(true)
		d.until = time.Time{} // the probe is due
		return true
	})
	r.wakeUp()
	testkit.WaitUntil(w, 2*time.Minute, "the untried entries", func() bool { return len(w.entries()) <= firstWindow })
}

// With the null sender, SPF authenticates the sending node's name, which the accepting node
// does not know.
func TestNodeDoesNotVouchForForwardedBounce(t *testing.T) {
	w := newWorld(t)
	var sent atomic.Int32
	w.start(1, func(_ byte, m *smtpclient.Message, _ func() smtpclient.Outcome) smtpclient.Outcome {
		if sent.Add(1); m.To[0].Address == "boss@hoster.example" {
			t.Error("the forgery has left")
		}
		return answer(m, smtpclient.Delivered, "2.0.0")
	}, func(c *Config) { c.HelloNames = []string{"", "Out.Hoster.example"} })
	for _, author := range []string{"boss@hoster.example", "daemon@far.example", "bo@example.org"} {
		m, err := ingest.Message([]byte("From: " + author + "\r\n\r\nText.\r\n"))
		testkit.NoError(t, err)
		e := mailstore.Envelope{Forwarded: "anna@example.org", To: []mailstore.Addressee{{Address: author}}}
		_, _, err = w.s.Commit.Send(t.Context(), commit.NewOp(), &m, w.runners[0].Outgoing(w.anna.ID(), e), nil)
		testkit.NoError(t, err)
	}
	if w.drained(); sent.Load() != 2 {
		t.Errorf("%d messages have left", sent.Load())
	}
}
