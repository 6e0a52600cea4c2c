package smtp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/smtp/junk"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

// provider is a real store whose queue nobody sends.
type provider struct {
	*testing.T
	now      func() time.Time // the node's wall clock, if not the real one
	s        *storetest.Stack
	anna, bo *lookup.Account
	limits   commit.SendLimits
	sieve    *delivery.Runner
	fair     *fairshare.Scheduler
	judge    *junk.Judge
	change   func(*Config) // may be nil
}

func newProvider(t *testing.T) *provider {
	s := storetest.NewWith(t, storetest.Options{GiveUp: time.Millisecond, TraceFor: func() time.Duration { return time.Hour }})
	return &provider{T: t, s: s, anna: s.Account("anna@here.example", "secret"), bo: s.Account("bo@here.example", "secret")}
}

// connect returns a client after EHLO. On submission it is logged in as anna.
func (p *provider) connect(role Role) *client {
	s, log := p.s, slog.New(slog.DiscardHandler)
	users, err := auth.New(s.Lookup, 1, nil, log)
	testkit.NoError(p, err)
	_, addr := start(p, nil, role, func(c *Config) {
		c.Directory, c.Deliverer, c.Auth = NewDirectory(s.Lookup, c.Hostname, DirectoryHooks{}), s.Commit, &sasl.Options{Auth: users}
		c.RouteTimeout, c.Lookup = time.Minute, s.Lookup
		c.Sieve, c.Fair, c.Junk = p.sieve, p.fair, p.judge
		if p.now != nil {
			c.now = p.now
		}
		c.Outbound = &Outbound{
			Lookup: s.Lookup, Commit: s.Commit, Keys: sign.NewKeys(s.Lookup),
			Runner: queue.New(queue.Config{Lookup: s.Lookup, Commit: s.Commit, Host: c.Hostname, Limits: p.limits, Log: log}),
		}
		if p.change != nil {
			p.change(c)
		}
	})
	c := dial(p, addr)
	hello := "EHLO"
	if role == LMTP {
		hello = "LHLO"
	}
	c.talk("S: 220\nC: " + hello + " laptop.example\nS: 250")
	if role == Submission {
		c.talk("C: AUTH PLAIN " + b64("\x00anna@here.example\x00secret") + "\nS: 235")
	}
	return c
}

// listQueue returns the entries and their bytes.
func (p *provider) listQueue() (entries []*lookup.Entry, texts []string) {
	p.Helper()
	testkit.NoError(p, p.s.Lookup.Queue(context.Background(), lookup.QueueFilter{}, func(e *lookup.Entry) error {
		b, err := e.Open(context.Background())
		testkit.NoError(p, err)
		text, err := b.AppendRange(nil, 0, b.Size())
		entries, texts = append(entries, e), append(texts, string(text))
		return errors.Join(err, b.Close())
	}))
	return entries, texts
}

// queue is listQueue for an expected number of entries.
func (p *provider) queue(want int) (entries []*lookup.Entry, texts []string) {
	p.Helper()
	entries, texts = p.listQueue()
	if len(entries) != want {
		p.Fatalf("%d queue entries, want %d", len(entries), want)
	}
	return entries, texts
}

func (p *provider) inbox(a *lookup.Account, want uint32) {
	p.Helper()
	if box, err := a.Mailbox("INBOX"); err != nil || box.Exists != want {
		p.Errorf("%s has %d messages, want %d; error %v", a.Address(), box.Exists, want, err)
	}
}

// dialogue returns a transcript that sends a message with a header and expects a reply.
func dialogue(from, to, header, reply string) string {
	return "C: MAIL FROM:" + from + "\nS: 250\nC: RCPT TO:" + to + "\nS: 250\nC: DATA\nS: 354\nC: " + header + `\n\ntext\n.` + "\nS: " + reply
}

// TestSubmitToLocalhost covers cron on a user's machine, whose mail nobody would see again after a refusal.
func TestSubmitToLocalhost(t *testing.T) {
	p := newProvider(t)
	c := p.connect(Submission)
	for _, to := range []string{"<root@localhost>", "<www-data@LocalHost.localdomain>"} {
		c.talk(dialogue("<root@localhost>", to, `From: root@localhost\nTo: root@localhost`, "250"))
	}
	p.inbox(p.anna, 2)
	p.connect(MX).talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<root@localhost>\nS: 550")
}

func TestSubmitToOutside(t *testing.T) {
	p := newProvider(t)
	p.connect(Submission).talk(`
		C: MAIL FROM:<anna@here.example> SMTPUTF8 RET=FULL ENVID=x+2B1
		S: 250
		C: RCPT TO:<cia@räksmörgås.example> NOTIFY=DELAY,FAILURE ORCPT=rfc822;c@example.net
		S: 250
		C: RCPT TO:<bo@here.example> NOTIFY=SUCCESS
		S: 250
		C: RCPT TO:<nobody@here.example>
		S: 550 5.1.1
		C: RCPT TO:<root@box>
		S: 550 5.1.2
		C: RCPT TO:<root@[127.0.0.1]>
		S: 550 5.1.2
		C: DATA
		S: 354
		C: From: anna@here.example\nBcc: bo@here.example\nTLS-Required: No\n\ntext\n.
		S: 250 2.0.0 queued as`)
	entries, texts := p.queue(1)
	e, to := entries[0], entries[0].To[0]
	if e.UTF8 || !e.TLSOptional || e.Ret != "FULL" || e.EnvID != "x+1" || to.Address != "cia@xn--rksmrgs-5wao1o.example" || len(to.Notify) != 2 || to.Original != "c@example.net" {
		t.Errorf("envelope %+v", e.Envelope)
	}
	for _, private := range []string{"laptop", "127.0.0.1", "bo@here"} {
		if strings.Contains(texts[0], private) {
			t.Errorf("%q is in %q", private, texts[0])
		}
	}
	p.inbox(p.bo, 1)
	p.inbox(p.anna, 1) // the confirmation for bo
}

func TestRequireTLS(t *testing.T) {
	p := newProvider(t)
	c := p.connect(Submission)
	c.talk("C: MAIL FROM:<anna@here.example> REQUIRETLS\nS: 530 5.7.10")
	c.startTLS()
	c.send("EHLO x\r\n")
	if got := c.reply(); !strings.Contains(got, "REQUIRETLS") {
		t.Errorf("EHLO: %q", got)
	}
	c.talk("C: AUTH PLAIN " + b64("\x00anna@here.example\x00secret") + "\nS: 235")
	c.talk(dialogue("<anna@here.example> REQUIRETLS", "<cia@example.net>", "TLS-Required: No", "250"))
	if entries, _ := p.queue(1); !entries[0].RequireTLS || entries[0].TLSOptional {
		t.Errorf("envelope %+v", entries[0].Envelope)
	}
}

func TestSubmissionLimits(t *testing.T) {
	p := newProvider(t)
	p.limits = commit.SendLimits{Recipients: 1, Entries: 3}
	c := p.connect(Submission)
	// Keep the messages within one UTC day.
	p.s.Advance(p.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(p.s.Now()))
	for _, reply := range []string{"250", "250", "250", "452 4.3.1"} {
		c.talk(dialogue("<anna@here.example>", "<cia@example.net>", "Subject: s", reply))
	}
	if entries, _ := p.queue(3); entries[2].Hold != mailstore.HoldLimit {
		t.Errorf("hold %q", entries[2].Hold)
	}
	p.inbox(p.anna, 1) // one alert
	p.s.Unavailable(true)
	c.talk("C: MAIL FROM:<anna@here.example>\nS: 250\nC: RCPT TO:<cia@example.net>\nS: 451")
}

func TestSendAs(t *testing.T) {
	p := newProvider(t)
	c := p.connect(Submission)
	const refused = "C: MAIL FROM:<bo@here.example>\nS: 550 5.7.1"
	c.talk(refused)
	testkit.NoError(t, p.s.Commit.SetSenders(t.Context(), "bo@here.example", []mailstore.AccountID{p.anna.ID()}))
	c.talk(dialogue("<bo@here.example>", "<cia@example.net>", "From: bo@here.example", "250"))
	if entries, _ := p.queue(1); entries[0].Account != p.anna.ID() {
		t.Error("the message does not count against its real sender")
	}
	testkit.NoError(t, p.s.Commit.SetSenders(t.Context(), "bo@here.example", nil))
	c.talk(refused)
}

func TestForwarding(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "anna@here.example", []string{"anna@example.net"}))
	c := p.connect(MX)
	c.talk("C: MAIL FROM:<x@example.com>\nS: 250\nC: RCPT TO:<cia@example.net>\nS: 550 5.7.1\nC: RSET\nS: 250")
	c.talk(dialogue("<x@example.com>", "<Anna+tag@here.example>", "Subject: s", "250 2.0.0 stored"))
	entries, texts := p.queue(1)
	mark, _, _ := strings.Cut(texts[0], "\r\n")
	returnPath := "<" + entries[0].From + ">"
	if !strings.HasPrefix(mark, "X-Loop: ") || !strings.HasSuffix(texts[0], "\r\nSubject: s\r\n\r\ntext\r\n") || !strings.HasPrefix(returnPath, "<fwd=") {
		t.Errorf("forwarded %q from %s", texts[0], returnPath)
	}

	// Neither a returning copy nor a bounce is forwarded again.
	c.talk(dialogue("<x@example.com>", "<anna@here.example>", mark, "250"))
	c.talk(dialogue("<>", returnPath, "Subject: bounce", "250"))
	// Any sender may verify the return path, but only a bounce is accepted.
	c.talk(dialogue("<double-bounce@example.net>", strings.ToUpper(returnPath), "Subject: spam", "550 5.7.1"))
	p.connect(LMTP).talk(dialogue("<double-bounce@example.net>", returnPath, "Subject: spam", "550 5.7.1"))
	const mail, anna = "C: MAIL FROM:<x@example.com>\nS: 250\nC: RCPT TO:", "<anna@here.example>"
	c.talk(mail + returnPath + "\nS: 250\nC: RCPT TO:" + anna + "\nS: 452\nC: RSET\nS: 250")
	c.talk(mail + anna + "\nS: 250\nC: RCPT TO:" + returnPath + "\nS: 452\nC: RSET\nS: 250")
	c.talk(mail + strings.Replace(returnPath, "@", "0@", 1) + "\nS: 550 5.1.1")
	p.queue(1)
	p.inbox(p.anna, 3)
}

// The account's own mail counts for each target, and the operator's targets never count.
func TestForwardingLimits(t *testing.T) {
	const anna = "anna@here.example"
	for name, x := range map[string]struct {
		role       Role
		byOperator bool
		targets    []string
		held       int
	}{
		"lasting":      {MX, false, []string{"a@example.net"}, 0},
		"too many":     {MX, false, []string{"a@example.com", "b@example.net"}, 3},
		"own mail":     {Submission, false, []string{"a@example.net"}, 2},
		"the operator": {Submission, true, []string{"a@example.com", "b@example.net"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.limits = commit.SendLimits{Recipients: 1}
			p.s.Advance(p.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(p.s.Now()))
			testkit.NoError(t, p.s.Commit.SetForward(t.Context(), anna, x.targets))
			if !x.byOperator {
				testkit.NoError(t, p.s.Commit.SetOwnForward(t.Context(), p.anna.ID(), anna, x.targets))
			}
			from := map[Role]string{MX: "x@example.com", Submission: anna}[x.role]
			c := p.connect(x.role)
			for range 3 {
				c.talk(dialogue("<"+from+">", "<"+anna+">", "From: "+from, "250"))
			}
			entries, _ := p.queue(3 * len(x.targets))
			held := 0
			for _, e := range entries {
				if e.Hold == mailstore.HoldLimit && e.Limit == mailstore.LimitRecipients {
					held++
				}
			}
			if held != x.held {
				t.Errorf("%d entries are held, want %d", held, x.held)
			}
			if x.held == 0 {
				p.inbox(p.anna, 3)
			} else {
				p.inbox(p.anna, 4) // with one alert
			}
		})
	}
}

// One message for two addresses of an account has one copy for the targets of both.
func TestForwardsOfTwoAddresses(t *testing.T) {
	const anna, list = "anna@here.example", "list@here.example"
	var members []string
	for n := range commit.MaxForwards {
		members = append(members, fmt.Sprintf("m%d@example.net", n))
	}
	for name, x := range map[string]struct {
		byOperator bool
		limits     commit.SendLimits
	}{
		"the operator's list": {true, commit.SendLimits{NewRecipients: 1}},
		"the user's list":     {false, commit.SendLimits{Recipients: 11}},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.limits = x.limits
			p.s.Advance(p.s.Now().Truncate(24 * time.Hour).Add(25 * time.Hour).Sub(p.s.Now()))
			testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.anna.ID(), list))
			testkit.NoError(t, p.s.Commit.SetOwnForward(t.Context(), p.anna.ID(), anna, []string{"me@example.net"}))
			testkit.NoError(t, p.s.Commit.SetForward(t.Context(), list, members))
			want := 6
			if !x.byOperator {
				testkit.NoError(t, p.s.Commit.SetOwnForward(t.Context(), p.anna.ID(), list, members))
				want = 3
			}
			c := p.connect(MX)
			for range 3 {
				c.talk(dialogue("<x@example.com>", "<"+list+">\nS: 250\nC: RCPT TO:<"+anna+">", "From: x@example.com", "250"))
			}
			entries, _ := p.queue(want)
			for _, e := range entries {
				if e.Hold != mailstore.NotHeld || slices.Contains(e.Status, mailstore.Failed) {
					t.Errorf("an entry has the hold %q and the recipients %v", e.Hold, e.Status)
				}
			}
		})
	}
}

// The return path of a forwarded copy passes SPF, which would prove a forged local From.
func TestForgedLocalFromIsNotForwarded(t *testing.T) {
	p := newProvider(t)
	testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "anna@here.example", []string{"anna@example.net"}))
	c := p.connect(MX)
	// Relaxed alignment also covers subdomains (RFC 9989 section 4.4).
	p.s.AddAccount("cia@mail.bank.example", "secret")
	for _, from := range []string{"bo@here.example", "bo@billing.here.example", "bo@bank.example", "bo@billing.bank.example"} {
		c.talk(dialogue("<x@example.com>", "<anna@here.example>", "From: "+from, "250"))
	}
	p.connect(LMTP).talk(dialogue("<x@example.com>", "<anna@here.example>", "From: bo@here.example", "250"))
	p.queue(0)
	p.inbox(p.anna, 5)
}

// A return path expires by the cluster's time, not by a wall clock that has jumped (H21).
func TestReturnPathSurvivesClockJump(t *testing.T) {
	const jump = 2 * 365 * 24 * time.Hour
	p := newProvider(t)
	path, err := p.anna.ReturnPath(t.Context(), p.anna.Address(), time.Now())
	testkit.NoError(t, err)
	p.now = func() time.Time { return time.Now().Add(jump) }
	bounce := "C: MAIL FROM:<>\nS: 250\nC: RCPT TO:<" + path + ">\nS: "
	p.connect(MX).talk(bounce + "250")
	p.s.Advance(jump)
	testkit.NoError(t, p.s.Commit.AddDomain(t.Context(), "later.example"))
	p.connect(MX).talk(bounce + "550 5.1.1")
}
