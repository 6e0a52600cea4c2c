package smtp

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// greet connects to a server of any role and logs in where that is required.
func greet(t *testing.T, addr string, role Role) *client {
	t.Helper()
	c := dial(t, addr)
	c.talk("S: 220\nC: " + map[Role]string{MX: "EHLO", Submission: "EHLO", LMTP: "LHLO"}[role] + " x\nS: 250")
	if role == Submission {
		c.talk("C: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 235")
	}
	return c
}

// begin starts a transaction from anna to bo.
func (c *client) begin(params string) {
	c.t.Helper()
	c.talk("C: MAIL FROM:<anna@here.example>" + params + "\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250")
}

// data sends a message and checks the reply.
func (c *client) data(raw, want string) string {
	c.t.Helper()
	c.talk("C: DATA\nS: 354")
	c.send(raw + ".\r\n")
	got := c.reply()
	if !strings.HasPrefix(got, want) {
		c.t.Fatalf("%.100q: got %q, want %q", raw, got, want)
	}
	return got
}

func TestAnnouncedSizeHoldsNoMemory(t *testing.T) {
	for role := range LMTP + 1 {
		_, addr := start(t, &world{}, role, nil)
		for range 6 {
			c := greet(t, addr, role)
			c.begin(" SIZE=52428800")
			c.talk("C: BDAT 6\nC: A: b\nS: 250")
		}
		c := greet(t, addr, role)
		c.begin(" SIZE=52428800")
		c.data("A: b\r\n\r\n"+strings.Repeat("0123456789\r\n", 50000), "250")
	}
}

// Neither tiny chunks nor other commands keep an unfinished message in memory.
func TestMinRateBetweenChunks(t *testing.T) {
	_, addr := start(t, &world{}, MX, func(c *Config) { c.DataTimeout, c.MinRate = 100*time.Millisecond, 1<<30 })
	for _, command := range []string{"NOOP\r\n", "BDAT 1\r\nx"} {
		c := greet(t, addr, MX)
		c.begin("")
		c.send("BDAT 1\r\nx")
		testkit.WaitUntil(t, 20*time.Second, "the connection is ended", func() bool {
			_, err := c.nc.Write([]byte(command))
			return err != nil || !strings.HasPrefix(c.reply(), "250")
		})
	}
}

func TestHeaderLimit(t *testing.T) {
	for role := range LMTP + 1 {
		_, addr := start(t, &world{}, role, nil)
		c := greet(t, addr, role)
		field := func(size int) string { return "X: " + strings.Repeat("x", size-5) + "\r\n" }
		for raw, want := range map[string]string{
			field(512<<10) + "\r\nbody\r\n":   "250",
			field(512<<10+1) + "\r\nbody\r\n": "552 5.3.4",
			strings.Repeat(field(1000), 2000): "552 5.3.4",

			strings.Repeat("a text without a header\r\n", 30000): "250",
		} {
			c.begin("")
			c.data(raw, want)
		}
	}
}

func TestSizeIsAnEstimate(t *testing.T) {
	_, addr := start(t, &world{}, MX, func(c *Config) {
		c.MaxMessage, c.Directory = 100, &storeDirectory{store: fakeReader{}}
	})
	c := greet(t, addr, MX)
	for size, want := range map[int]string{100: "250", 101: "552 5.3.4"} {
		c.talk("C: MAIL FROM:<a@b> SIZE=1123\nS: 250\nC: RCPT TO:<full@here>\nS: 250") // 100 bytes of quota left
		c.data(strings.Repeat("x", size-2)+"\r\n", want)
	}
}

func TestRecipientOrder(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, nil)
	c := greet(t, addr, MX)
	for i, tags := range []string{"ab", "bab"} {
		c.talk("C: MAIL FROM:<>\nS: 250")
		for _, tag := range tags {
			c.talk(fmt.Sprintf("C: RCPT TO:<anna+%c@here.example>\nS: 250", tag))
		}
		c.data("A: b\r\n", "250")
		const want = "Return-Path: <>\r\nDelivered-To: anna+a@here.example\r\nDelivered-To: anna+b@here.example\r\n"
		if got := w.got()[i].prefixes; len(got) != 1 || got[0] != want {
			t.Errorf("order %s: %q", tags, got)
		}
	}
}

func TestNoTicketsOnPort25(t *testing.T) {
	shared := serverTLS()
	for _, role := range []Role{MX, Submission} {
		_, addr := start(t, &world{}, role, func(c *Config) { c.TLS = shared })
		cfg := clientTLS()
		cfg.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		c := dial(t, addr)
		c.talk("S: 220\nC: EHLO x\nS: 250\nC: STARTTLS\nS: 220")
		c.use(tls.Client(c.nc, cfg))
		c.talk("C: EHLO x\nS: 250")
		if _, ticket := cfg.ClientSessionCache.Get(cfg.ServerName); ticket != (role != MX) {
			t.Errorf("%v: ticket is %v", role, ticket)
		}
	}
}

func TestSubmissionOwnsHeader(t *testing.T) {
	_, addr := start(t, &world{}, Submission, nil)
	c := greet(t, addr, Submission)
	const own = "From: anna@here.example\r\n"
	for want, headers := range map[string][]string{
		"250": {
			"From: Anna <alias@here.example>", `From: "Anna @ home, \"A\"" <anna@here.example> (a@b)`,
			"From: anna@here.example <anna@here.example>", own + "Sender:\r\n alias@here.example",
			"From: us: anna@here.example, alias@here.example;", own + "Reply-To: bo@here.example",
			"From: anna@here.example (Cron Daemon)", "From: [cron] Åsa B. O'Neil (home)\r\n\t< anna@here.example >",
			"From: =?utf-8?q?=C3=85sa?=<anna@here.example>,", `From: Alert: HOST\anna <"anna"@here.example>`,
		},
		"550 5.7.1": {
			"From: bo@here.example", "fROM : x@far.example", "From: anna@here.example, bo@here.example",
			own + "From: bo@here.example", own + "Sender: bo@here.example", own + "Resent-From: bo@here.example",
			own + "Resent-Sender: bo@here.example", "Resent-From: anna@here.example\r\nFrom: bo@here.example",
			"From: <anna@here.example> <bo@here.example>", "From: bo@here.example <anna@here.example>",
			"From: anna@here.example (<bo@here.example>", "From: <@x:bo@here.example>",
			"From: =?utf-8?q?bo=40here.example?=", "From:", "From: Bo:;",
			"Subject: x\r\nFrom\r\n : bo@here.example", own + "Sender \r\n\t\r\n :bo@here.example",
			"From: anna@here.example (anna@here.example) x <bo@here.example>", "From: anna@here.example x <bo>",
			"From: jo anna@here.example", "From: <anna@here.example x>", `From: "bo@here.example":anna@here.example;`,
			"From: [(] <bo@here.example> ) <anna@here.example>", `From: \" <bo@here.example> " <anna@here.example>`,
		},
		"550 5.6.0": {"From: " + strings.Repeat("alias@here.example,", 300)},
		"451":       {"From: down@here.example"},
	} {
		for _, h := range headers {
			c.begin("")
			c.data(h+"\r\n\r\nbody\r\n", want)
		}
	}
}
