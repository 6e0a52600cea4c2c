//go:build e2e

package outbound

import (
	"sync"
	"sync/atomic"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestOutgoing runs all cases. Those of the three nodes end with the loss of the majority.
func TestOutgoing(t *testing.T) {
	w := newWorld(t)
	receivers := startReceivers(t, w)
	alone := map[string]func(*testing.T, *world){"expiry": expiry, "timeout at the dot": timeoutAtDot}
	shared := map[string]func(*testing.T, *provider){
		"signed": signed, "swaks": swaks, "transport security": transportSecurity,
		"deferral": deferral, "greylisting": greylisting, "late reply": lateReply,
		"ten per connection": tenPerConnection, "one of three refused": oneOfThreeRefused,
		"421 in the middle": closingInTheMiddle, "null MX": nullMX, "next node": nextNode,
		"open relay": openRelay, "foreign sender": foreignSender, "daily limit": dailyLimit,
		"undo": undo, "freeze": freeze, "forwarding": forwarding,
	}
	for _, r := range receivers {
		alone[r.name+" as smarthost"] = r.asSmarthost
		shared[r.name+" as MX"] = r.asMX
		shared[r.name+" as route"] = r.asRoute
	}
	var lone sync.WaitGroup
	defer lone.Wait()
	for name, test := range alone {
		lone.Go(func() { run(t, name, func(t *testing.T) { test(t, w) }) })
	}
	p := w.start(t, 3, "delay_notice = '3s'\nnew_recipients_per_day = 20\n")
	var records string
	until(t, "the records of all nodes", func() bool {
		out, code, err := p.CLI(t.Context(), p.Nodes[1], "domain", "dns", home)
		if records = out; err != nil {
			t.Log(err)
		}
		return code == 0
	})
	w.publish("%s", records)
	var wg sync.WaitGroup
	for name, test := range shared {
		wg.Go(func() { run(t, name, func(t *testing.T) { test(t, p) }) })
	}
	wg.Wait()
	run(t, "no majority", func(t *testing.T) { noMajority(t, p) })
	run(t, "restart", func(t *testing.T) { restart(t, p) })
	testkit.NoError(t, p.Compare(t.Context(), p.Nodes[0]))
}

// noMajority kills two nodes while the third is in a session with an MX host. That node
// must withhold the final dot and refuse new mail.
func noMajority(t *testing.T, p *provider) {
	var waiting, restarting atomic.Bool
	killed := make(chan struct{})
	d := p.destination(t, func(s *Session, verb, _ string) string {
		switch {
		case verb == "CONNECT" && s.Client != sources["node1"] && !waiting.Load():
			return "421 4.3.2 waiting for node1"
		case verb == "EHLO" && waiting.CompareAndSwap(false, true):
			select {
			case <-killed:
			case <-t.Context().Done():
			}
		case verb == "." && !restarting.Load():
			t.Error("a node sent a final dot without a majority")
		}
		return ""
	})
	u := p.user(t)
	session := u.login()
	u.send("before", "bo@"+d.domain)
	until(t, "the connection", waiting.Load)
	for _, n := range p.Nodes[1:] {
		testkit.NoError(t, n.Kill())
	}
	close(killed)
	until(t, "DATA", func() bool { return d.Count("DATA") > 0 })
	// A 451 leaves the outcome open, so this message has a destination of its own.
	session.want("451", session.transact(u.Address, letter(u.Address, "during"), "bo@"+p.destination(t, nil).domain))

	restarting.Store(true)
	for _, n := range p.Nodes[1:] {
		testkit.NoError(t, p.Serve(t.Context(), n))
	}
	u.delivered(d, 1)
}
