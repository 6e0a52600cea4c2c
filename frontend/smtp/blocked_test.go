package smtp

import (
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

func (p *provider) blockSenders(sorted ...string) {
	testkit.NoError(p, p.s.Commit.ChangePreferences(p.Context(), p.anna.ID(), func(preferences *lookup.Preferences) error {
		preferences.Blocked = sorted
		return nil
	}))
}

func (p *provider) wantJunk(messages mailstore.UID) {
	p.Helper()
	box, err := p.anna.Mailbox("Junk")
	testkit.NoError(p, err)
	if box.UIDNext != messages+1 {
		p.Errorf("Junk has got %d messages, want %d", box.UIDNext-1, messages)
	}
}

func TestBlockedSender(t *testing.T) {
	for name, c := range map[string]struct {
		envelope, from string
		blocked        bool
	}{
		"both":             {"ex@x.example", "ex@x.example", true},
		"envelope":         {"EX@X.example", "other@x.example", true},
		"quoted":           {`"ex"@x.example`, "other@x.example", true},
		"author":           {"bounces@esp.example", `=?utf-8?q?Ex?=\n <Ex@x.example>`, true},
		"second author":    {"bounces@esp.example", "a@x.example, ex@x.example", true},
		"second field":     {"bounces@esp.example", `a@x.example\nFrom: ex@x.example`, true},
		"after groups":     {"bounces@esp.example", strings.Repeat("g:;,", 10) + "ex@x.example", true},
		"null sender":      {"", "ex@x.example", true},
		"tag":              {"ex+new@x.example", "ex+new@x.example", true},
		"domain":           {"a@shop.example", "a@shop.example", true},
		"subdomain":        {"a@news.shop.example", "a@news.shop.example", true},
		"neighbor":         {"alex@x.example", "alex@x.example", false},
		"similar domain":   {"a@myshop.example", "a@myshop.example", false},
		"only in a name":   {"a@x.example", `"ex@x.example" <a@x.example>`, false},
		"other postmaster": {"postmaster@shop.example", "postmaster@shop.example", true},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProvider(t)
			p.filter(`vacation "away"; redirect :copy "anna@second.example";`)
			testkit.NoError(t, p.s.Commit.SetForward(t.Context(), "anna@here.example", []string{"anna@other.example"}))
			p.blockSenders("ex@x.example", "shop.example")
			header := `To: anna@here.example\nFrom: ` + c.from
			p.connect(MX).talk(dialogue("<"+c.envelope+">", "<anna@here.example>", header, "250"))
			if c.blocked {
				p.inbox(p.anna, 0)
				p.wantJunk(1)
				p.queue(0)
			} else {
				p.inbox(p.anna, 1)
				p.wantJunk(0)
				p.queue(3)
			}
		})
	}
}

// No script takes blocked mail out of Junk or loses it, and other recipients get it as usual.
func TestBlockedMailIsKeptInJunk(t *testing.T) {
	p := newProvider(t)
	p.filter(`discard;`)
	p.blockSenders("x.example")
	testkit.NoError(t, p.s.Commit.Delete(t.Context(), p.anna, "Junk"))
	c := p.connect(MX)
	c.talk("C: MAIL FROM:<a@x.example>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250\nC: RCPT TO:<bo@here.example>\nS: 250")
	c.data("From: a@x.example\r\n\r\n", "250")
	p.wantJunk(1)
	p.inbox(p.anna, 0)
	p.inbox(p.bo, 1)
}

func TestProviderCannotBeBlocked(t *testing.T) {
	p := newProvider(t)
	p.filter(`keep;`)
	p.blockSenders("here.example")
	c := p.connect(MX)
	c.talk(dialogue("<postmaster@here.example>", "<anna@here.example>", "From: postmaster@here.example", "250"))
	p.inbox(p.anna, 1)
	c.talk(dialogue("<bo@here.example>", "<anna@here.example>", "From: bo@here.example", "250"))
	p.wantJunk(1)
}
