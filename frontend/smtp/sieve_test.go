package smtp

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/fair"
	"altmail.se/altmail/frontend/sieve/delivery"
)

func TestRuleForOneAddressSparesAnother(t *testing.T) {
	p := newProvider(t)
	p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup})
	p.must(p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(`require ["envelope", "reject"]; if envelope :localpart "to" "bo+old" { reject "no"; }`)))
	p.must(p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
	c := p.connect(MX)
	const old = "C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<bo+old@here.example>\nS: 250"
	c.talk(old)
	c.data("From: a@x.example\r\n\r\n", "550")
	c.talk(old + "\nC: RCPT TO:<bo@here.example>\nS: 250")
	c.data("From: a@x.example\r\n\r\n", "250")
}

// An address that forwards and whose script discards has the forward as its only destination.
func TestDeclinedForwardIsNotDiscarded(t *testing.T) {
	for name, c := range map[string]struct {
		header         string
		full           bool
		stored, queued int
	}{
		"sent":       {header: "From: a@x.example", queued: 1},
		"impostor":   {header: "From: anna@here.example", stored: 1},
		"copies":     {header: "X-Loop: other; copies=1", stored: 1},
		"queue full": {header: "From: a@x.example", full: true, stored: 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup})
			if c.full {
				p.limits.Bytes = 1
			}
			p.must(p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@other.example"}))
			p.must(p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(`discard;`)))
			p.must(p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
			p.connect(MX).talk(dialogue("<a@x.example>", "<bo@here.example>", c.header, "250"))
			p.inbox(p.bo, uint32(c.stored))
			if entries, _ := p.queue(c.queued); c.queued > 0 && !entries[0].Sole {
				t.Error("a failure would lose the message")
			}
		})
	}
}

func TestExpensiveScriptDefersOnlyItsAccount(t *testing.T) {
	p := newProvider(t)
	closed := make(chan struct{})
	close(closed) // no delay takes any time
	p.fair = fair.New(2, closed, slog.New(slog.DiscardHandler))
	p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup, Fair: p.fair})
	script := `require ["fileinto", "mailbox", "variables"]; if header :matches "subject" "*" { }`
	for i := range 32 {
		script += fmt.Sprintf(`fileinto :create "${1}-%d%s";`, i, strings.Repeat("/a", 40))
	}
	p.must(p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(script)))
	p.must(p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
	c := p.connect(MX)
	c.talk(dialogue("<a@x.example>", "<bo@here.example>", "Subject: first", "250"))
	// Each admitted recipient books more than a second, much more than it takes.
	for admitted := 0; ; admitted++ {
		p.fair.Active(p.anna.ID())
		if _, ok := p.fair.AdmitDelivery(t.Context(), p.bo.ID(), clientPatience); !ok {
			break
		} else if admitted == 1_000_000 {
			t.Fatal("the script was not charged")
		}
	}
	c.talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 450 4.2.1\nC: RCPT TO:<anna@here.example>\nS: 250")
	c.data("From: a@x.example\r\n\r\n", "250")
	p.inbox(p.anna, 1)
}
