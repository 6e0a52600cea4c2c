package smtpclient

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

func TestRetriesReachEveryHost(t *testing.T) {
	for _, c := range []struct {
		hosts, attempts int
		replies         replies
	}{
		{5, 1, replies{"RCPT": "451 4.3.0 lookup failure"}},
		{5, 4, replies{"RCPT": "450 greylisted"}},
		{5, 4, replies{".": "451 disk"}},
		{13, 3, replies{"MAIL": "451 later"}},
	} {
		w := newWorld(t, append(slices.Repeat([]script{{replies: c.replies}}, c.hosts-1), script{})...)
		m := mail(hello, "a")
		for m.Attempt = 1; w.sendContext(t.Context(), m).Results[0].Status != Delivered && m.Attempt < 20; {
			m.Attempt++
		}
		// Greylisting needs the retries at the best host.
		if first := len(w.mx[0].seen(&w.mx[0].clients)); int(m.Attempt) != c.attempts || first != c.attempts {
			t.Errorf("%+v: %d attempts, %d of them at the first host", c, m.Attempt, first)
		}
	}
}

func TestSecondHostGoesBeforeSecondAddress(t *testing.T) {
	broken := script{replies: replies{".": "451 disk"}}
	w := newWorld(t, broken, broken, script{})
	w.dns.Remove("mx2.example.net")
	w.dns.Add(mx1 + " A 127.0.0.2")
	w.expect(mail(hello, "a"), "2.0.0")
}

func TestRefusalAtTheBackupHost(t *testing.T) {
	for _, c := range [][3]string{
		{"451 4.3.0 lookup failure", "550 5.1.1 unknown", "5.1.1"},
		{"451 4.3.0 lookup failure", "554 5.7.1 Relay access denied", "4.3.0"},
		{hangUp, "554 5.7.1 Relay access denied", "4.7.1"},
		{"450 4.2.0 greylisted", "550 5.1.1 unknown", "4.2.0"},
		{"450 4.2.0 greylisted", "554 5.7.1 blocked using a.example", "4.2.0"},
		{"554 5.7.1 blocked using a.example", "451 4.3.0 lookup failure", "4.7.1 pass listed"},
		{"451 4.3.0 lookup failure", "421 4.7.28 slow down", "4.7.28"},
	} {
		newWorld(t, script{replies: replies{"RCPT": c[0]}}, script{replies: replies{"RCPT": c[1]}}).expect(mail(hello, "a"), c[2])
	}
}

// The permit for the first host's dot has expired when the second host is ready.
func TestSecondDotRenewsThePermit(t *testing.T) {
	for _, c := range []struct {
		renewal  error
		messages int
	}{{nil, 1}, {errors.New("taken"), 0}} {
		w, m := newWorld(t, script{replies: replies{".": "451 disk"}}, script{}), mail(hello, "a")
		a := &attempt{client: w.client(), message: m, deadline: time.Now().Add(day)}
		a.destination, _ = w.c.Resolve(t.Context(), "example.net")
		a.encodeAddresses()
		for target := range a.targets(t.Context()) {
			a.tryTarget(t.Context(), target)
			a.permit.deadline = time.Time{}
			m.RequestPermit = func(context.Context) error { return c.renewal }
		}
		a.permit.cancel()
		w.received(1, c.messages)
	}
}

func TestTimeLimit(t *testing.T) {
	for _, stage := range []string{"connect", "RCPT"} {
		w := newWorld(t, script{replies: replies{stage: "250-and so on"}}, script{})
		w.client().limit.attempt = 100 * time.Millisecond
		for _, silent := w.c.silent.get(ip("127.0.0.1")); !silent; _, silent = w.c.silent.get(ip("127.0.0.1")) {
			w.expect(mail(hello, "a"), "4.4.2") // again if a stalled test spent the time on DNS
		}
		w.c.limit.attempt = day
		w.expect(mail(hello, "a"), "2.0.0")
	}
}

func TestTimeLimitSparesTheReplyToTheDot(t *testing.T) {
	late := make(chan context.Context, 1)
	w, m := newWorld(t, script{answer: func(command string, _ int) string {
		if command == "." {
			<-(<-late).Done()
		}
		return ""
	}}), mail(hello, "a")
	w.client().limit.attempt = 500 * time.Millisecond
	m.RequestPermit = func(ctx context.Context) error { late <- ctx; return nil } // ctx ends with the limit
	if got := summary(w.sendContext(t.Context(), m)); got != "2.0.0" && len(w.mx[0].seen(&w.mx[0].messages)) > 0 {
		t.Error(got)
	}
}

// The attempt has no time to spare, and every reply counts as slow.
func TestTarpitTakesSomeRecipients(t *testing.T) {
	for _, offers := range []string{"PIPELINING", "X"} {
		var connections atomic.Int32
		w := newWorld(t, script{offers: offers, answer: func(command string, _ int) string {
			if command == "connect" {
				connections.Add(1)
			}
			if offers == "PIPELINING" && connections.Load() == 1 && (command == "DATA" || strings.HasPrefix(command, "RCPT TO:<x")) {
				return silence
			}
			return ""
		}})
		w.client().limit.tarpit, w.c.limit.reserve = 0, day
		w.expect(mail(hello, "a", "x", "x2"), "2.0.0 4.4.2 4.4.2")
	}
}

func TestDemandForTLSAfterOurFailure(t *testing.T) {
	const demand = "530 5.7.0 Must issue a STARTTLS command first"
	newWorld(t, script{offers: "STARTTLS", replies: replies{"STARTTLS": "220 go" + hangUp, "MAIL": demand}}).expect(mail(hello, "a"), "4.7.0")
	newWorld(t, script{replies: replies{"MAIL": demand}}).expect(mail(hello, "a"), "5.7.0")
}

func TestOddMXRecords(t *testing.T) {
	for zone, want := range map[string]string{
		"MX 1 127.0.0.1.": "2.0.0", "MX 1 [127.0.0.1]": "2.0.0", `MX 1 127\.0\.0\.1`: "2.0.0", "MX 1 [IPv6:::ffff:127.0.0.1]": "2.0.0",
		"MX 1 10.0.0.1":                                 "4.4.4 down", // not permitted
		"MX 1 MX1.Example.NET":                          "2.0.0",
		"MX 1 a.example\na.example CNAME " + mx1:        "2.0.0",
		"MX 0 .\nexample.net MX 1 " + mx1:               "2.0.0",
		"MX 0 missing.example\nexample.net MX 1 " + mx1: "2.0.0",
	} {
		t.Run(zone, func(t *testing.T) {
			w := newWorld(t, script{})
			w.dns.Set(mx1 + " A 127.0.0.1\nexample.net " + zone)
			w.dns.Secure(".", true)
			w.expect(mail(hello, "a"), want)
		})
	}
}

func TestDeadDomainsAreNoBlockedPort(t *testing.T) {
	w := newWorld(t, script{}, script{}, script{})
	w.cfg.LoopbackOnly, w.cfg.AllowPrivate = false, true
	sendTo := func(first, count int) {
		for i := first; i < first+count; i++ {
			domain := fmt.Sprintf("d%d.example", i)
			w.dns.Add(fmt.Sprintf("%s A 127.0.0.%d", domain, i))
			d, _ := w.client().Resolve(t.Context(), domain)
			w.c.Send(t.Context(), d, mail(hello, "a"))
		}
	}
	check := func(situation string, canSend bool) {
		t.Helper()
		if h := w.c.Check(t.Context()); h.CanSend != canSend || strings.Contains(fmt.Sprint(h.Warnings), "port") == canSend {
			t.Errorf("%s: %+v", situation, h)
		}
	}
	sendTo(10, doubtAfter)
	check("only dead domains", true)
	sendTo(1, 3)
	w.mx[1].listener.Close()
	w.mx[2].listener.Close()
	sendTo(20, doubtAfter)
	check("one witness works", true)
	w.mx[0].listener.Close()
	sendTo(30, doubtAfter)
	check("no witness works", false)
	serve(t, testkit.Must(net.Listen("tcp", w.mx[2].listener.Addr().String())), script{})
	check("the port is open again", true)
}

func TestClusterIsNotItsOwnBackup(t *testing.T) {
	w := newWorld(t, script{replies: replies{"RCPT": "451 4.3.0 later"}}, script{})
	w.cfg.IsClusterHost = func(name string) bool { return name == "mx2.example.net" }
	w.expect(mail(hello, "a"), "4.3.0")
	w.received(0, 0)
}

// During a move, the old server may still have the mail host's name.
func TestBestHostWithTheClustersNameIsTried(t *testing.T) {
	w := newWorld(t, script{}, script{})
	w.cfg.IsClusterHost = func(string) bool { return true }
	w.expect(mail(hello, "a"), "2.0.0")
	w.received(1, 0)
}
