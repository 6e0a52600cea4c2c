package smtpclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"altmail.se/altmail/frontend/queue/refusal"
)

type replies = map[string]string

// TestReplies sends to a, b and c, with and without pipelining.
func TestReplies(t *testing.T) {
	const b = "RCPT TO:<b"
	for _, c := range []struct {
		name     string
		replies  replies
		want     string
		messages int
	}{
		{"accepted", nil, "2.0.0 2.0.0 2.0.0", 1},
		{"251", replies{"RCPT": "251 will forward"}, "2.0.0 2.0.0 2.0.0", 1},
		{"only HELO", replies{"EHLO": "502 what"}, "2.0.0 2.0.0 2.0.0", 1},
		{"one refused", replies{b: "550 5.1.1 unknown"}, "2.0.0 5.1.1 2.0.0", 1},
		{"one deferred", replies{b: "450 4.2.0 later"}, "2.0.0 4.2.0 2.0.0", 1},
		{"all greylisted", replies{"RCPT": "451 4.7.1 later", "DATA": "554 no recipients"}, "4.7.1 4.7.1 4.7.1", 0},
		{"refusal survives a later error", replies{b: "550 5.1.1 unknown", ".": "451 4.3.0 disk"}, "4.3.0 5.1.1 4.3.0", 1},
		{"deferral survives a later refusal", replies{b: "450 4.2.0 later", "DATA": "554 5.6.0 no"}, "5.6.0 4.2.0 5.6.0", 0},
		{"421 in the middle", replies{"RCPT TO:<a": "550 5.1.1 unknown", "RCPT TO:<c": "421 4.7.0 enough"}, "5.1.1 4.7.0 4.7.0 throttled", 0},
		{"452 too many", replies{"RCPT TO:<c": "452 4.5.3 too many"}, "2.0.0 2.0.0 4.5.3 again", 1},
		{"552 too many", replies{"RCPT TO:<c": "552 too many"}, "2.0.0 2.0.0 4.0.0 again", 1},
		{"552 mailbox full", replies{b: "552 5.2.2 full"}, "2.0.0 5.2.2 2.0.0", 1},
		{"too many without progress", replies{b: "452 4.5.3 too many", ".": "451 later"}, "4.0.0 4.5.3 4.0.0", 1},
		{"MAIL refused", replies{"MAIL": "553 5.1.8 bad sender" + hangUp}, "5.1.8 5.1.8 5.1.8", 0},
		{"MAIL deferred", replies{"MAIL": "451 4.3.0 later"}, "4.3.0 4.3.0 4.3.0", 0},
		{"250 to DATA", replies{"DATA": "250 ok"}, "4.4.2 4.4.2 4.4.2", 0},
		{"garbage", replies{b: "what?" + hangUp}, "4.4.2 4.4.2 4.4.2", 0},
		{"noise", replies{"connect": "Welcome\r\n220 \xe5", b: "what?\r\n550 5.1.1 no", ".": "\r\n250"}, "2.0.0 5.1.1 2.0.0", 1},
		{"listed at HELO", replies{"EHLO": "502 what", "HELO": "550 blocked using a.example"}, "4.0.0 4.0.0 4.0.0 pass down listed", 0},
		{"postscreen", replies{"connect": "220-mx\r\n521 5.7.1 blocked using a.example"}, "4.7.1 4.7.1 4.7.1 pass down listed", 0},
		{"refused at the dot", replies{".": "554 5.7.1 spam"}, "5.7.1 5.7.1 5.7.1", 1},
		{"closed at the dot", replies{".": hangUp}, "4.4.2 4.4.2 4.4.2 unknown", 1},
		{"554 greeting", replies{"connect": "554 5.7.1 listed"}, "4.7.1 4.7.1 4.7.1 pass down listed", 0},
		{"421 greeting", replies{"connect": "421 busy"}, "4.0.0 4.0.0 4.0.0 down throttled", 0},
		{"no PTR", replies{".": "550 5.7.25 no PTR"}, "4.7.25 4.7.25 4.7.25 pass listed", 1},
		{"Yahoo", replies{"MAIL": "421 4.7.0 [TSS04] deferred"}, "4.7.0 4.7.0 4.7.0 limited", 0},
		{"limit for our address", replies{"MAIL": "450 4.7.1 Error: too much mail from 127.0.0.1"}, "4.7.1 4.7.1 4.7.1 pass limited", 0},
		{"limit in the greeting", replies{"connect": "421 Rate limit reached"}, "4.0.0 4.0.0 4.0.0 limited", 0},
		{"limit of one recipient", replies{b: "450 4.2.1 receiving mail too quickly"}, "2.0.0 4.2.1 2.0.0", 1},
		{"listed at EHLO", replies{"EHLO": "550 blocked using a.example", "HELO": "503 no"}, "4.0.0 4.0.0 4.0.0 pass down listed", 0},
		{"listed at RCPT", replies{"RCPT": "554 5.7.1 blocked using a.example", "DATA": "554 no"}, "4.7.1 4.7.1 4.7.1 pass listed", 0},
		{"552 unknown", replies{b: "552 1 Requested mail action aborted, mailbox not found"}, "2.0.0 5.0.0 2.0.0", 1},
	} {
		for _, offers := range []string{"PIPELINING", "X"} {
			t.Run(c.name+"/"+offers, func(t *testing.T) {
				w := newWorld(t, script{offers: offers, replies: c.replies})
				w.expect(mail(hello, "a", "b", "c"), c.want)
				w.received(c.messages)
			})
		}
	}
}

func TestFirstTry(t *testing.T) {
	for text, want := range map[string]string{
		"550 5.7.1 blocked": "4.7.1 pass", "550 5.7.26 no DKIM": "5.7.26", "550 5.1.1 unknown": "5.1.1",
		"550 5.7.1 No such user!": "5.7.1", "554 5.7.1 Spam message rejected": "5.7.1",
	} {
		w := newWorld(t, script{replies: replies{"RCPT": text}})
		m := mail(hello, "a")
		m.FirstTry = true
		if r := w.expect(m, want).Results[0]; r.Reply != text || r.Remote != "mx1.example.net" || !r.FromRemote {
			t.Errorf("%+v", r)
		}
	}
}

func TestSecondHost(t *testing.T) {
	for name, c := range map[string]struct {
		first         script
		want          string
		first1, other int
	}{
		"554 greeting":       {script{replies: replies{"connect": "554 no"}}, "2.0.0 2.0.0", 0, 1},
		"MAIL deferred":      {script{replies: replies{"MAIL": "451 later"}}, "2.0.0 2.0.0", 0, 1},
		"too large":          {script{offers: "SIZE 5"}, "2.0.0 2.0.0", 0, 1},
		"closed at DATA":     {script{replies: replies{"RCPT TO:<a": "550 5.1.1 no", "DATA": hangUp}}, "5.1.1 2.0.0", 0, 1},
		"closed at the dot":  {script{replies: replies{".": hangUp}}, "4.4.2 4.4.2 unknown", 1, 0},
		"deferred at dot":    {script{replies: replies{".": "451 later"}}, "2.0.0 2.0.0", 1, 1},
		"EHLO deferred":      {script{replies: replies{"EHLO": "451 later"}}, "2.0.0 2.0.0", 0, 1},
		"RCPT deferred":      {script{replies: replies{"RCPT": "451 4.3.0 lookup failure"}}, "2.0.0 2.0.0", 0, 1},
		"DATA deferred":      {script{replies: replies{"DATA": "451 later"}}, "2.0.0 2.0.0", 0, 1},
		"421":                {script{replies: replies{"RCPT TO:<b": "421 bye" + hangUp}}, "2.0.0 2.0.0 throttled", 0, 1},
		"one of each":        {script{replies: replies{"RCPT TO:<a": "550 no", "RCPT TO:<b": "451 later"}}, "5.0.0 2.0.0", 0, 1},
		"one delivered":      {script{replies: replies{"RCPT TO:<b": "451 later"}}, "2.0.0 4.0.0 again", 1, 0},
		"blocklisted":        {script{replies: replies{"RCPT": "554 5.7.1 blocked using a.example"}}, "2.0.0 2.0.0", 0, 1},
		"rate limit":         {script{replies: replies{".": "421 4.7.28 slow down"}}, "4.7.28 4.7.28 limited", 1, 0},
		"refused at the dot": {script{replies: replies{".": "554 no"}}, "5.0.0 5.0.0", 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, c.first, script{})
			w.expect(mail(hello, "a", "b"), c.want)
			w.received(c.first1, c.other)
		})
	}
}

func TestSilentHostIsTriedLast(t *testing.T) {
	w := newWorld(t, script{replies: replies{"connect": hangUp}}, script{})
	for range 3 {
		w.expect(mail(hello, "a"), "2.0.0")
	}
	if n := len(w.mx[0].seen(&w.mx[0].clients)); n != 1 {
		t.Errorf("%d connections to the broken host", n)
	}
}

func TestCommands(t *testing.T) {
	for offers, want := range map[string]string{
		"X": `MAIL FROM:<me@xn--bcher-kva.example>|RCPT TO:<"a> b"@example.net>|RCPT TO:<c@example.net>`,
		"SIZE 1000,8BITMIME,SMTPUTF8,DSN": `MAIL FROM:<me@xn--bcher-kva.example> SIZE=24 BODY=8BITMIME RET=HDRS ENVID=x+20y|` +
			`RCPT TO:<"a> b"@example.net> NOTIFY=SUCCESS,DELAY ORCPT=rfc822;a+2Bb@example.net|` +
			`RCPT TO:<c@example.net> NOTIFY=NEVER ORCPT=utf-8;\x{E5}@example.net`,
	} {
		w := newWorld(t, script{offers: offers})
		w.cfg.IPv4 = Family{Source: ip("127.0.0.9"), Hello: "four.example.org"}
		m := mail(hello, "a> b", "x\r\nRSET", "c")
		m.From, m.EightBit, m.Ret, m.EnvID = "me@bücher.example", true, "hdrs", "x y"
		m.To[0].Notify, m.To[0].Original = []string{"delay", "SUCCESS"}, "rfc822;a+b@example.net"
		m.To[2].Notify, m.To[2].Original = []string{"NEVER"}, "å@example.net"
		if o := w.expect(m, "2.0.0 5.1.3 2.0.0"); o.PassedDSN != (offers != "X") {
			t.Errorf("PassedDSN is %v with %s", o.PassedDSN, offers)
		}
		w.received(1)
		s := w.mx[0]
		if got := strings.Join(s.seen(&s.commands)[:5], "|"); got != "EHLO four.example.org|"+want+"|DATA" {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if s.clients[0] != "127.0.0.9" || s.messages[0] != hello {
			t.Errorf("%q from %s", s.messages, s.clients)
		}
	}
}

func TestIPv6(t *testing.T) {
	l, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("no IPv6:", err)
	}
	w, s := newWorld(t), serve(t, l, script{})
	w.dns.Add("example.net AAAA ::1")
	w.cfg.Port, w.cfg.IPv6.Hello = s.port, "six.example.org"
	w.expect(mail(hello, "a"), "2.0.0")
	if got := s.seen(&s.commands)[0]; got != "EHLO six.example.org" {
		t.Error(got)
	}
}

func TestUTF8(t *testing.T) {
	header := mail(hello, "a")
	header.UTF8 = true
	w := newWorld(t, script{})
	w.expect(header, "5.6.7")
	w.expect(mail(hello, "å", "b"), "5.6.7 2.0.0")

	w = newWorld(t, script{}, script{offers: "SMTPUTF8"})
	w.expect(mail(hello, "å"), "2.0.0")
	w.received(0, 1)
	if got := w.mx[1].commands[1]; got != "MAIL FROM:<me@example.org> SMTPUTF8" {
		t.Error(got)
	}

	// The host that is down may support it.
	newWorld(t, script{}, script{replies: replies{"connect": hangUp}}).expect(header, "4.4.2")
}

// The server withholds its replies until DATA, so a client that waits for them would hang.
func TestPipelining(t *testing.T) {
	w := newWorld(t, script{offers: "PIPELINING", replies: replies{"MAIL": silence, "RCPT": silence, "DATA": "250 ok\r\n550 5.1.1 no\r\n554 none"}})
	w.expect(mail(hello, "a"), "5.1.1")

	w = newWorld(t, script{offers: "PIPELINING", replies: replies{"RCPT": "550 5.1.1 no"}})
	m := mail(hello, "a")
	m.RequestPermit = nil // a lone dot needs none
	w.expect(m, "5.1.1")
	if got := w.mx[0].seen(&w.mx[0].messages); !slices.Equal(got, []string{""}) {
		t.Errorf("354 without recipients got %q", got)
	}

	users := slices.Repeat([]string{strings.Repeat("u", 200)}, 50) // several groups
	newWorld(t, script{offers: "PIPELINING"}).expect(mail(hello, users...), strings.TrimSpace(strings.Repeat("2.0.0 ", 50)))
}

func TestLimits(t *testing.T) {
	w := newWorld(t, script{offers: "PIPELINING,LIMITS RCPTMAX=2 MAILMAX=2"})
	for range 3 {
		w.expect(mail(hello, "a", "b", "c"), "2.0.0 2.0.0 4.5.3 again")
	}
	w.received(3)
	if n := len(w.mx[0].clients); n != 2 {
		t.Errorf("%d connections, want 2", n)
	}
}

func TestServerEndsConnectionAfterTenMessages(t *testing.T) {
	for _, end := range []string{hangUp, "421 too many" + hangUp, "554 too many"} {
		w := newWorld(t, script{offers: "PIPELINING", answer: func(command string, mails int) string {
			if mails > 10 {
				return end
			}
			return ""
		}})
		for range 25 {
			w.expect(mail(hello, "a"), "2.0.0")
		}
		w.mx[0].dropAll()
		w.expect(mail(hello, "a"), "2.0.0")
		w.received(26)
		if n := len(w.mx[0].clients); n < 4 || n > 8 { // a stalled test lets connections expire
			t.Errorf("%d connections, want 4", n)
		}
	}
}

func TestConcurrentSends(t *testing.T) {
	w := newWorld(t, script{offers: "PIPELINING"})
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for range 10 {
				w.expect(mail(strings.Repeat(fmt.Sprint(i, "\r\n"), 20000), "a"), "2.0.0")
			}
		})
	}
	wg.Wait()
	w.received(80)
	for _, m := range w.mx[0].messages {
		if m != strings.Repeat(m[:3], 20000) {
			t.Fatal("a message was damaged")
		}
	}
}

func TestNoDotWithoutPermit(t *testing.T) {
	for name, change := range map[string]func(*world, *Message, context.CancelFunc){
		"refused": func(_ *world, m *Message, _ context.CancelFunc) {
			m.RequestPermit = func(context.Context) error { return errors.New("taken") }
		},
		"late": func(w *world, m *Message, _ context.CancelFunc) {
			w.client().limit.permit = time.Millisecond
			m.RequestPermit = func(ctx context.Context) error { <-ctx.Done(); return nil }
		},
		"cancelled": func(_ *world, m *Message, cancel context.CancelFunc) {
			m.RequestPermit = func(context.Context) error { cancel(); return nil }
		},
		"unreadable": func(_ *world, m *Message, _ context.CancelFunc) {
			m.Open = func() (io.ReadCloser, error) {
				return io.NopCloser(io.MultiReader(strings.NewReader(hello), iotest.ErrReader(io.ErrUnexpectedEOF))), nil
			}
		},
	} {
		for _, lines := range []int{1, 10000} {
			t.Run(fmt.Sprint(name, lines), func(t *testing.T) {
				w, m := newWorld(t, script{}, script{}), mail(strings.Repeat(hello+".\r\n", lines), "a")
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				change(w, m, cancel)
				want := "4.3.0"
				if name == "cancelled" {
					want = "4.3.2"
				}
				if got := summary(w.sendContext(ctx, m)); got != want {
					t.Error(got)
				}
				w.received(0, 0)
			})
		}
	}
}

type countingReader struct {
	io.Reader
	n *atomic.Int64
}

func (r countingReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.n.Add(int64(n))
	return n, err
}

// A permit at the start of a large message would expire on a slow link.
func TestPermitStartsNearTheEnd(t *testing.T) {
	body := strings.Repeat(hello, 50000)
	w, m := newWorld(t, script{}), mail(body, "a")
	var read atomic.Int64
	m.Open = func() (io.ReadCloser, error) {
		return io.NopCloser(countingReader{strings.NewReader(body), &read}), nil
	}
	m.RequestPermit = func(context.Context) error {
		if left := m.Size - read.Load(); left > permitAhead {
			return fmt.Errorf("%d bytes are left", left)
		}
		return nil
	}
	w.expect(m, "2.0.0")
}

func TestTimeoutAtTheDot(t *testing.T) {
	w := newWorld(t, script{replies: replies{".": silence}}, script{})
	w.client().limit.dot = 50 * time.Millisecond
	m := mail(hello, "a")
	w.expect(m, "4.4.2 unknown")
	if n := len(w.mx[1].seen(&w.mx[1].clients)); n != 0 {
		t.Error("the client went on to the second host")
	}
}

// Shutdown must not cut a connection that waits for the reply to the dot.
func TestLateReplyAfterCancel(t *testing.T) {
	atDot, answer := make(chan struct{}), make(chan struct{})
	w := newWorld(t, script{answer: func(command string, _ int) string {
		if command == "." {
			close(atDot)
			<-answer
		}
		return ""
	}})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if got := summary(w.sendContext(ctx, mail(hello, "a"))); got != "2.0.0" {
			t.Error(got)
		}
	})
	<-atDot
	cancel()
	w.client().Close()
	w.client().Resolve(t.Context(), "example.net") // a round trip, in which a wrong client hangs up
	close(answer)
	wg.Wait()
}

func TestCancelBeforeTheDot(t *testing.T) {
	for _, stage := range []string{"connect", "DATA"} {
		ctx, cancel := context.WithCancel(t.Context())
		w := newWorld(t, script{answer: func(command string, _ int) string {
			if command != stage {
				return ""
			}
			cancel()
			return silence
		}})
		if got := summary(w.sendContext(ctx, mail(hello, "a"))); got != "4.3.2" {
			t.Errorf("%s: %s", stage, got)
		}
	}
}

func TestResolve(t *testing.T) {
	w := newWorld(t)
	w.dns.Set(`
		two.example MX 10 b.example
		two.example MX 10 a.example
		two.example MX 20 c.example
		xn--bcher-kva.example A 192.0.2.1
		null.example MX 0 .
		null.example A 192.0.2.1
		empty.example TXT x
		loop.example MX 10 out.example.org
		loop.example MX 20 a.example
		backup.example MX 5 a.example
		backup.example MX 10 out.example.org`)
	w.dns.Fail("broken.example", true)
	for domain, want := range map[string]string{
		"TWO.example": "a.example,b.example", "bücher.example": "xn--bcher-kva.example", "backup.example": "a.example",
		"null.example": "5.1.10", "empty.example": "5.1.2", "missing.example": "5.1.2", "[192.0.2.1]": "5.1.2",
		"broken.example": "4.4.3", "loop.example": "5.4.6",
	} {
		if d, r := w.client().Resolve(t.Context(), domain); r != nil && r.Code != want || r == nil && d.Key != want {
			t.Errorf("%s: got %+v, %+v, want %s", domain, d, r, want)
		} else if r != nil && (r.Cause == refusal.UnknownRecipient) != strings.HasPrefix(want, "5.1.") {
			t.Errorf("%s: the cause is %v", domain, r.Cause)
		}
	}
}

func TestForbiddenAddresses(t *testing.T) {
	w := newWorld(t, script{})
	w.cfg.LoopbackOnly = false
	w.expect(mail(hello, "a"), "4.4.4 down")
	w.received(0)
	for _, a := range strings.Fields("0.0.0.0 10.0.0.1 169.254.169.254 100.64.0.1 224.0.0.1 :: ::1 fd00::1 fe80::1 64:ff9b::a00:1") {
		if !w.c.Forbidden(ip(a)) {
			t.Errorf("%s is permitted", a)
		}
	}
	demo := Client{cfg: Config{LoopbackOnly: true, AllowPrivate: true}}
	if w.c.Forbidden(ip("192.0.2.1")) || !demo.Forbidden(ip("192.0.2.1")) || !demo.Forbidden(ip("10.0.0.1")) {
		t.Error("wrong decision for a public address or for LoopbackOnly")
	}
}

func TestSourceAddress(t *testing.T) {
	w := newWorld(t)
	w.cfg.LoopbackOnly = false
	w.cfg.IPv4.Source, w.cfg.IPv6.Source = ip("192.0.2.1"), ip("2001:db8::5")
	w.dns.Set("example.net AAAA 2001:db8::25")
	w.expect(mail(hello, "a"), "4.7.25 pass down")
	w.dns.Set("example.net A 192.0.2.1")
	w.expect(mail(hello, "a"), "5.4.6")

	check := func(canSend bool, warnings ...string) {
		t.Helper()
		h := w.c.Check(t.Context())
		if h.CanSend != canSend || !slices.EqualFunc(h.Warnings, warnings, strings.Contains) {
			t.Errorf("got %+v, want %v %q", h, canSend, warnings)
		}
	}
	w.dns.Set("1.2.0.192.in-addr.arpa PTR out.example.org")
	check(false, "DANE is off", "192.0.2.1 has no PTR", "2001:db8::5 has no PTR", "no address")
	w.dns.Add("out.example.org A 192.0.2.1")
	w.dns.Secure(".", true)
	check(true, "2001:db8::5 has no PTR")
}

func BenchmarkSend(b *testing.B) {
	w := newWorld(b, script{offers: "PIPELINING,SIZE,DSN"})
	w.dns.Set(`example.net 600 SOA ns.example.net root.example.net 1 1 1 1 600
		example.net 600 MX 1 mx1.example.net
		mx1.example.net 600 A 127.0.0.1`)
	m := mail(strings.Repeat(strings.Repeat("x", 76)+"\r\n", 50), "a")
	b.ReportAllocs()
	for b.Loop() {
		w.expect(m, "2.0.0")
	}
}
