package smtp

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore/address"
)

// newPrivateProvider returns a provider that runs scripts. Anna has the private aliases shop and forum.
func newPrivateProvider(t *testing.T, script string) *provider {
	p := newProvider(t)
	p.sieve = p.newSieve(p.s.Lookup)
	p.s.AddPrivateAlias(p.anna.ID(), "shop@here.example")
	p.s.AddPrivateAlias(p.anna.ID(), "forum@here.example")
	testkit.NoError(t, p.s.Commit.PutScript(t.Context(), p.anna, "main", []byte(script)))
	testkit.NoError(t, p.s.Commit.ActivateScript(t.Context(), p.anna, "main"))
	return p
}

func TestCopiesDoNotLinkPrivateAliases(t *testing.T) {
	for way, script := range map[string]string{"forward": "keep;", "redirect": `redirect "x@far.example"; keep;`} {
		t.Run(way, func(t *testing.T) {
			p := newPrivateProvider(t, script)
			for _, local := range []string{"anna", "shop", "forum"} {
				if way == "forward" {
					testkit.NoError(t, p.s.Commit.SetForward(t.Context(), local+"@here.example", []string{"x@far.example"}))
				}
				p.connect(MX).talk(dialogue("<a@x.example>", "<"+local+"@here.example>", "Subject: "+local, "250"))
			}
			entries, texts := p.queue(3)
			seen := []string{fmt.Sprintf("fwd=%x", uint64(p.anna.ID())), "fwd=" + p.anna.ID().String()}
			for i, e := range entries {
				local, domain, _ := address.Split(e.From)
				if a, err := p.s.Lookup.Returned(t.Context(), local, domain, time.Unix(0, 0)); err != nil || a.ID() != p.anna.ID() {
					t.Errorf("the bounce to %s: %v", e.From, err)
				}
				parts := slices.Delete(strings.Split(local, "."), 1, 2) // all but the day
				for _, part := range append(parts, string(message.Lookup([]byte(texts[i]), "X-Loop"))) {
					if slices.Contains(seen, part) {
						t.Errorf("%q links the copy of %s to the account", part, e.Forwarded)
					}
					seen = append(seen, part)
				}
			}
			// Each mark still ends a loop.
			for i, e := range entries {
				p.connect(MX).talk(dialogue("<a@x.example>", "<"+e.Forwarded+">", "X-Loop: "+string(message.Lookup([]byte(texts[i]), "X-Loop")), "250"))
			}
			p.queue(3)
		})
	}
}

func TestVacationDoesNotLinkPrivateAliases(t *testing.T) {
	const plain, forShop = `vacation :addresses "shop@here.example" "away";`, `vacation :from "shop@here.example" "closed";`
	for name, c := range map[string]struct{ script, recipient, header, author string }{
		"main address":                 {plain, "anna", "anna", "anna"},
		"alias":                        {plain, "shop", "shop", ""},
		"subaddress":                   {plain, "shop+x", "shop+x", ""},
		"guessed owner":                {plain, "forum", "anna", ""},
		"guessed alias":                {plain, "anna", "forum", ""},
		"listed alias":                 {plain, "anna", "shop", ""},
		"written for the alias":        {forShop, "shop", "shop", "shop"},
		"written for it, with a guess": {forShop, "shop", "anna", ""},
		"written for another":          {forShop, "forum", "forum", ""},
		"written for an alias":         {forShop, "anna", "anna", ""},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPrivateProvider(t, `require "vacation"; `+c.script)
			p.connect(MX).talk(dialogue("<a@x.example>", "<"+c.recipient+"@here.example>", `From: a@x.example\nTo: `+c.header+"@here.example", "250"))
			p.inbox(p.anna, 1)
			if c.author == "" {
				p.queue(0)
			} else if _, texts := p.queue(1); !strings.Contains(texts[0], "From: <"+c.author+"@") {
				t.Errorf("the reply is %q", texts[0])
			}
		})
	}
	t.Run("the page's reply", func(t *testing.T) {
		p := newPrivateProvider(t, "keep;")
		testkit.NoError(t, userscript.SetVacation(t.Context(), p.s.Commit, p.anna, userscript.Vacation{On: true, Text: "away"}))
		p.connect(MX).talk(dialogue("<a@x.example>", "<shop@here.example>", `From: a@x.example\nTo: shop@here.example`, "250"))
		p.queue(0)
	})
}

func TestMailFromPrivateAliasHidesTheAccount(t *testing.T) {
	p := newPrivateProvider(t, "keep;")
	p.connect(Submission).talk(dialogue("<anna@here.example>", "<x@far.example>", `From: Shop@here.example\nTo: x@far.example`, "250"))
	entries, texts := p.queue(1)
	if entries[0].From != "shop@here.example" || strings.Contains(texts[0], "anna@") {
		t.Errorf("the message from %s is %q", entries[0].From, texts[0])
	}
	testkit.NoError(t, p.s.Commit.SuspendAccount(t.Context(), p.anna.ID()))
	if sender, err := p.anna.ChooseSender(t.Context(), "shop@here.example"); err != nil || sender != "shop@here.example" {
		t.Errorf("a suspended account forwards as %s, %v", sender, err)
	}
}

func TestMailPassedOnFromPrivateAliasHidesTheAccount(t *testing.T) {
	for fields, want := range map[string]string{
		`Sender: shop@here.example\nFrom: z@else.example`:                                       "shop",
		`Resent-From: shop@here.example\nFrom: z@else.example`:                                  "shop",
		`Resent-Sender: shop@here.example\nResent-From: y@else.example\nFrom: z@else.example`:   "shop",
		`From: forum@here.example\nResent-From: shop@here.example`:                              "shop",
		`Resent-From: shop@here.example\nResent-From: forum@here.example\nFrom: z@else.example`: "shop",
		`Resent-From: anna@here.example\nResent-From: forum@here.example\nFrom: z@else.example`: "anna",
		`Sender: anna@here.example\nFrom: shop@here.example`:                                    "shop",
	} {
		p := newPrivateProvider(t, "keep;")
		p.connect(Submission).talk(dialogue("<anna@here.example>", "<x@far.example>", fields+`\nTo: x@far.example`, "250"))
		if entries, _ := p.queue(1); entries[0].From != want+"@here.example" {
			t.Errorf("%s: the envelope sender is %s", fields, entries[0].From)
		}
	}
}
