package smtp

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/mailauth/sign"
	"altmail.se/altmail/frontend/mailauth/sign/signtest"
	"altmail.se/altmail/frontend/queue"
	"altmail.se/altmail/frontend/session/fairshare"
	"altmail.se/altmail/frontend/sieve/delivery"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
)

func TestRuleForOneAddressSparesAnother(t *testing.T) {
	p := newProvider(t)
	p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup})
	testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(`require ["envelope", "reject"]; if envelope :localpart "to" "bo+old" { reject "no"; }`)))
	testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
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
		"queue full": {header: "From: a@x.example", full: true, stored: 2}, // with the notice about the backlog
	} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup})
			if c.full {
				p.limits.Bytes = 1
			}
			testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "bo@here.example", []string{"bo@other.example"}))
			testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(`discard;`)))
			testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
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
	p.fair = fairshare.New(fairshare.LocalMachine(), closed, slog.New(slog.DiscardHandler))
	p.sieve = delivery.New(delivery.Config{Lookup: p.s.Lookup, Fair: p.fair})
	script := `require ["fileinto", "mailbox", "variables"]; if header :matches "subject" "*" { }`
	for i := range 32 {
		script += fmt.Sprintf(`fileinto :create "${1}-%d%s";`, i, strings.Repeat("/a", 40))
	}
	testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.bo, "s", []byte(script)))
	testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.bo, "s"))
	c := p.connect(MX)
	c.talk(dialogue("<a@x.example>", "<bo@here.example>", "Subject: first", "250"))
	// Each admitted recipient books much more time than it takes.
	for admitted := 0; ; admitted++ {
		p.fair.RecordChange(&mailstore.Event{Account: p.anna.ID()})
		prepaid, ok := p.fair.AdmitDelivery(t.Context(), p.bo.ID(), clientPatience)
		if !ok {
			break
		} else if admitted == 1_000_000 {
			t.Fatal("the script was not charged")
		}
		p.fair.ChargeDelivery(p.bo.ID(), prepaid, prepaid, 0) // a run that costs what was booked
	}
	c.talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 450 4.2.1\nC: RCPT TO:<anna@here.example>\nS: 250")
	c.data("From: a@x.example\r\n\r\n", "250")
	p.inbox(p.anna, 1)
}

// filter activates a script for anna. Its mail is signed for every domain.
func (p *provider) filter(script string) {
	p.sieve = p.newSieve(&signtest.EveryDomain{})
	testkit.NoError(p, p.s.Commit.PutScript(p.Context(), p.anna, "s", []byte(`require ["enotify", "vacation", "copy"];`+script)))
	testkit.NoError(p, p.s.Commit.ActivateScript(p.Context(), p.anna, "s"))
}

func TestAutomaticMailHasAnOwnAuthor(t *testing.T) {
	const anna = "anna@here.example"
	for name, x := range map[string]struct{ to, header, options, want string }{
		"catch-all":          {to: "ceo@shop.example", want: anna},
		"the catch-all":      {to: "*+ceo@shop.example", want: anna},
		"default postmaster": {to: "postmaster@bank.example", want: anna},
		"abuse":              {to: "abuse@bank.example", want: anna},
		"alias":              {to: "sales@shop.example", want: "sales@shop.example"},
		"subaddress":         {to: "sales+x@shop.example", want: "sales+x@shop.example"},
		"foreign :from":      {to: "ceo@shop.example", options: `:from "cia@bank.example"`, want: anna},
		"taken subaddress":   {to: anna, options: `:from "anna+bo@here.example"`, want: anna},
		"delegated :from":    {to: anna, options: `:from "bo@here.example"`, want: "bo@here.example"},
		"delegated in To":    {to: anna, header: "bo@here.example, ", want: anna},
		"listed in To":       {to: "ceo@shop.example", header: "cia@bank.example, ", want: anna},
	} {
		t.Run(name, func(t *testing.T) {
			p, ctx := newProvider(t), t.Context()
			p.s.AddAccount("cia@bank.example", "secret")
			p.s.AddAccount("dan@shop.example", "secret")
			w := p.s.Commit
			testkit.NoError(t, errors.Join(w.AddAddress(ctx, p.anna.ID(), "*@shop.example"), w.AddAddress(ctx, p.anna.ID(), "sales@shop.example"),
				w.AddAddress(ctx, p.bo.ID(), "anna+bo@here.example"), w.SetPostmaster(ctx, p.anna.ID()),
				w.SetSenders(ctx, "bo@here.example", []mailstore.AccountID{p.anna.ID()})))
			p.filter(`notify ` + x.options + ` "mailto:n@example.net"; vacation :addresses "cia@bank.example" ` + x.options + ` "away";`)
			p.connect(MX).talk(dialogue("<x@example.com>", "<"+x.to+">", "To: "+x.header+x.to, "250"))
			_, texts := p.queue(2)
			for _, text := range texts {
				if !strings.Contains(signtest.ShortenSignatures(text), "DKIM-Signature: d="+address.FindDomain(x.want)+"\r\nFrom: <"+x.want+">") {
					t.Errorf("want mail from %s, got %q", x.want, text)
				}
			}
		})
	}
}

func TestReturnPathBelongsToOneDomain(t *testing.T) {
	p := newProvider(t)
	p.s.AddAccount("cia@bank.example", "secret")
	p.s.AddAccount("dan@shop.example", "secret")
	testkit.NoError(t, p.s.Commit.AddAddress(t.Context(), p.anna.ID(), "*@shop.example"))
	p.filter(`redirect :copy "r@example.net"; if header :is "subject" "bounce" { notify "mailto:n@example.net"; }`)
	c := p.connect(MX)
	c.talk(dialogue("<x@example.com>", "<ceo@shop.example>", "Subject: s", "250"))
	entries, _ := p.queue(1)
	local, domain, _ := address.Split(entries[0].From)
	if domain != "here.example" {
		t.Errorf("a catch-all sends from %s", entries[0].From)
	}
	c.talk("C: MAIL FROM:<>\nS: 250\nC: RCPT TO:<" + local + "@bank.example>\nS: 550 5.1.1\nC: RCPT TO:<" + local + "@far.example>\nS: 550 5.7.1\nC: RSET\nS: 250")
	c.talk(dialogue("<>", "<"+entries[0].From+">", "Subject: bounce", "250"))
	if _, texts := p.queue(2); !strings.Contains(strings.Join(texts, ""), "\r\nFrom: <anna@here.example>") {
		t.Errorf("queued %q", texts)
	}
}

// newSieve returns a runner of scripts that sends without limits.
func (p *provider) newSieve(keys sign.Source) *delivery.Runner {
	return delivery.New(delivery.Config{Lookup: p.s.Lookup, Queue: queue.New(queue.Config{}), Keys: sign.NewKeys(keys)})
}
