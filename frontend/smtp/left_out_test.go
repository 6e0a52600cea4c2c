package smtp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/frontend/trace/maillog"
	"altmail.se/altmail/mailstore/commit"
)

// If one target gets no copy, the mailbox keeps the message and the log says so, even though
// another target gets it.
func TestLeftOutTargetKeepsMessage(t *testing.T) {
	const bo, slow, good = "bo@here.example", "slow@a.example", "good@b.example"
	const redirect = `redirect "` + good + `";`
	backlog := commit.SendLimits{Entries: 8}
	for name, x := range map[string]struct {
		limits  commit.SendLimits
		targets []string
		script  string
		header  string
		alerts  uint32
	}{
		"backlog and keep":     {limits: backlog, targets: []string{slow, good}, script: "keep;", alerts: 1},
		"backlog and discard":  {limits: backlog, targets: []string{slow, good}, script: "discard;", alerts: 1},
		"backlog and redirect": {limits: backlog, targets: []string{slow}, script: redirect, alerts: 1},
		"backlog of redirect":  {limits: backlog, script: `redirect "` + slow + `";` + redirect, alerts: 1},
		"daily limit":          {limits: commit.SendLimits{NewRecipients: 1}, targets: []string{slow, "new@a.example"}, script: "discard;", alerts: 1},
		"repeated redirect":    {script: `redirect "` + slow + `";` + redirect, header: "Message-ID: <0@x.example>\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			p, log := newProvider(t), maillog.New(&out, maillog.Plain, nil)
			p.limits, p.change = x.limits, func(c *Config) { c.MailLog = log }
			runner := queue.New(queue.Config{Lookup: p.s.Lookup, Commit: p.s.Commit, Limits: x.limits})
			p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup, Queue: runner, MailLog: log})
			testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(`redirect "`+slow+`";`)))
			testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
			c := p.connect(MX)
			send := func(header string) {
				c.talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<" + bo + ">\nS: 250")
				c.data("From: a@x.example\r\n"+header+"\r\n", "250")
			}
			for n := range 4 {
				send(fmt.Sprintf("Message-ID: <%d@x.example>\r\n", n))
			}
			p.queue(4)
			testkit.NoError(t, p.s.Commit.SetOwnForward(t.Context(), p.bo.ID(), bo, x.targets))
			testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(x.script)))
			send(x.header)
			p.queue(5)
			log.Flush()
			if got := strings.Count(out.String(), "mail not forwarded"); got != 1 {
				t.Errorf("the log has %d lines about the target, want 1:\n%s", got, out.String())
			}
			p.inbox(p.bo, 1+x.alerts)
		})
	}
}

// A user hears once a day that a full queue has left out copies, however many nodes take the mail.
func TestBacklogNotice(t *testing.T) {
	const bo = "bo@here.example"
	text := strings.Repeat("a line of the message\r\n", 100)
	for name, limits := range map[string]commit.SendLimits{"entries": {Entries: 4}, "bytes": {Bytes: 12_000}} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.limits = limits
			p.s.Advance(time.Until(time.Now().Truncate(24 * time.Hour).Add(25 * time.Hour))) // far from midnight
			testkit.NoError(t, p.s.Commit.SetOwnForward(t.Context(), p.bo.ID(), bo, []string{"slow@a.example"}))
			var received uint32
			send := func(c *client, n int) {
				for range n {
					c.talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<" + bo + ">\nS: 250")
					c.data("From: a@x.example\r\n\r\n"+text, "250")
					received++
				}
			}
			first, second := p.connect(MX), p.connect(MX)
			send(first, 2)
			p.inbox(p.bo, received)
			send(first, 3)
			p.inbox(p.bo, received+1)
			send(second, 3)
			p.inbox(p.bo, received+1)

			before, _ := p.s.Solo(p.bo.Group()).Counts()
			send(first, 1)
			if after, _ := p.s.Solo(p.bo.Group()).Counts(); after-before > 2 {
				t.Errorf("a further message took %d proposals, want one to store it and one for its copy", after-before)
			}

			p.s.Advance(24 * time.Hour)
			send(first, 2)
			p.inbox(p.bo, received+2)
		})
	}
}
