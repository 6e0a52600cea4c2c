package userpage

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (b *browser) addRule(field, text string, actions ...string) *browser {
	return b.post("rules/add", append(actions, "field", field, "text", text, "password", password)...)
}

func (b *browser) saveScript(text string) *browser {
	return b.post("filter", "password", password, "on", "on", "script", text)
}

func (s *site) findRuleID(i int) string {
	return testkit.Must(userscript.ReadRules(s.open(anna))).List[i].ID()
}

// wantActions checks what Anna's scripts do with a message that has some header fields.
func (s *site) wantActions(header, want string) {
	s.Helper()
	a := s.open(anna)
	_, src, _, err := a.ActiveScript()
	testkit.NoError(s, err)
	actions, fault, err := s.rules.Notifier.Sieve.Explain(s.Context(), a, src, "x@example.net", anna, []byte(header+"\r\n\r\nText.\r\n"))
	testkit.NoError(s, err)
	var words []string
	for _, action := range actions {
		words = slices.Concat(words, []string{action.Kind, action.Target}, action.Flags)
	}
	if got := strings.TrimSpace(strings.Join(words, " ")); got != want || fault != nil {
		s.Fatalf("%q: got %q, want %q; fault %v", header, got, want, fault)
	}
}

func TestRulesSortMail(t *testing.T) {
	s := newSite(t)
	b, a := s.logIn(anna), s.open(anna)
	b.addRule("subject", "x").want(422, "what the filter does")
	b.addRule("subject", "x", "folder", "a//b").want(422, "a//b")
	b.addRule("list", "news.example", "folder", "Lists/Blå", "read", "on").want(200, "is added")
	b.addRule("subject", "RÄKNING", "flag", "on").want(200, "is added")
	b.addRule("subject", "RÄKNING", "flag", "on").want(200, "is added")
	b.addRule("sender", "boss@", "folder", "inbox").want(200, "3. The sender")
	testkit.Must(a.Mailbox("Lists/Blå"))
	if !slices.Contains(testkit.Must(a.Subscriptions()), "Lists/Blå") {
		t.Error("the folder is not subscribed")
	}
	s.wantActions("List-Id: <news.example>\r\nSubject: räkning", `store Lists/Blå \Seen`)
	s.wantActions("Subject: =?iso-8859-1?q?Din_r=E4kning?=", `store INBOX \Flagged`)
	s.wantActions("X-Spam: Yes\r\nList-Id: <news.example>", "store INBOX")

	testkit.NoError(t, s.Commit.Rename(t.Context(), a, "Lists", "Trash/Lists"))
	s.wantActions("List-Id: <news.example>", `store Lists/Blå \Seen`)

	b.addRule("sender", "big.boss@", "folder", "Archive").want(200, "filter 3 takes its mail first")
	id := s.findRuleID(3)
	b.post("rules/up", "rule", id).want(200, "moved up")
	s.wantActions("From: Big.Boss@example.net", "store Archive")
	b.post("rules/remove", "rule", id).want(200, "is removed")
	b.post("rules/remove", "rule", id).want(422, "no such filter")
	s.wantActions("From: Big.Boss@example.net", "store INBOX")

	b.addRule("recipient", anna, "folder", "Mine").want(200, "is added")
	s.wantActions("To: undisclosed:;", "store Mine")
}

func TestRulesKeepOwnScripts(t *testing.T) {
	s := newSite(t)
	b, a := s.logIn(anna), s.open(anna)
	b.saveScript("discard;").want(200, "is saved")
	b.post("vacation", "on", "on", "text", "Away").want(200, "is saved")
	b.addRule("subject", "one", "folder", "One").want(200, "is added")
	s.wantActions("Subject: one\r\nTo: "+anna, "store One vacation x@example.net")
	testkit.NoError(t, userscript.RenameScript(t.Context(), s.Commit, a, "main", "mine"))
	b.post("vacation", "text", "Away").want(200, "is off")
	s.wantActions("Subject: other", "discard")
	b.get("filter").want(200, "discard;")
	b.saveScript(`require "include"; include "altmail-rules";`).want(422, "cannot include")
	b.post("filter", "password", password, "script", "discard;").want(200, "is off")
	s.wantActions("Subject: other", "store INBOX")
	s.wantActions("Subject: one", "store One")

	// A mail program edits the form's script, which makes it the user's own.
	edited := string(testkit.Must(a.Script("altmail-rules"))) + `fileinto "Archive";`
	testkit.Must(userscript.PutScript(t.Context(), s.Commit, a, "altmail-rules", []byte(edited)))
	b.addRule("subject", "two", "folder", "Two").want(200, "is added")
	s.wantActions("Subject: two", "store Two")
	s.wantActions("Subject: one", "store One")
	b.post("rules/remove", "rule", s.findRuleID(0)).want(200, "is removed")
	s.wantActions("Subject: two", "store Archive")
	if got := string(testkit.Must(a.Script("altmail-rules"))); got != edited {
		t.Errorf("the user's script is now:\n%s", got)
	}
}

func TestRulesForwardLikeAddresses(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	b.addRule("subject", "x", "forward", "bo@gmail").want(422, "whole address")
	b.addRule("subject", "x", "forward", bo).want(200, "is added")
	for i := range 9 {
		b.addRule("subject", fmt.Sprint(i), "forward", fmt.Sprint(i, "@example.net")).want(200, "is added")
	}
	b.addRule("subject", "x", "forward", "x@example.net").want(422, "at most 10")
	s.wantActions("Subject: 123456789", "store INBOX redirect 1@example.net")
	b.get("access").want(200, "8@example.net")
	if n := len(s.readInbox()); n != 10 {
		t.Errorf("%d targets were announced", n)
	}
	testkit.Must(s.rules.Plans.SetPlan(t.Context(), "plain", func(p *lookup.Plan) { p.Redirects = false }))
	s.setTerms(anna, provision.TermsChange{Plan: "plain"})
	b.addRule("subject", "x", "forward", "1@example.net").want(422, "does not include").want(422, "It forwards nothing")
}

func TestNewRuleRevivesNoneOfThief(t *testing.T) {
	s := newSite(t)
	s.logIn(anna).addRule("subject", "bank", "forward", "thief@example.net").want(200, "is added")
	_, _, err := s.access.ReclaimAccount(t.Context(), anna, "")
	testkit.NoError(t, err)
	testkit.NoError(t, s.rules.Accounts.SetPassword(t.Context(), anna, nil, []byte(password), ""))
	b := s.logIn(anna).addRule("subject", "news", "folder", "News").want(200, "filters are off")
	s.wantActions("Subject: bank", "store INBOX")
	b.post("rules/remove", "rule", s.findRuleID(0))
	b.post("rules/on", "password", password).want(200, "filters are on")
	s.wantActions("Subject: bank news", "store News")
}

func TestRulesMatchWhatWasMeant(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	for i, c := range []struct{ field, text, header string }{
		{"sender", "*@shop.example", "From: x@shop.example"},
		{"sender", "Bo Ek <bo@x.example>", `From: "Bo Ek" <bo@x.example>`},
		{"sender", `"cy@x.example" <cy@x.example>`, "From: cy@x.example"},
		{"sender", "Ek, Åsa", `From: "Ek, Åsa" <a@x.example>`},
		{"sender", "räksmörgås.se", "From: a@xn--rksmrgs-5wao1o.se"},
		{"sender", "blå.example", "From: a@blå.example"},
		{"recipient", "bo@Räv.example", "Cc: bo@xn--rv-via.example"},
		{"list", "*.räv.example", "List-Id: <news.xn--rv-via.example>"},
		{"subject", "2*3", "Subject: 2*3"},
	} {
		b.addRule(c.field, c.text, "folder", fmt.Sprint(i)).want(200, "is added")
		s.wantActions(c.header, fmt.Sprint("store ", i))
	}
	for _, text := range []string{"a@a.example, b@b.example", "A <a@a.example>, B <b@b.example>", "a.example; b.example"} {
		b.addRule("sender", text, "flag", "on").want(422, "one filter for each")
	}
	for _, text := range []string{"*", "news*@shop.example"} {
		b.addRule("sender", text, "flag", "on").want(422, "is no wildcard")
	}
}

func TestRulesReuseFolders(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	testkit.Must(s.Commit.Create(t.Context(), s.open(anna), "Blå", 0))
	b.addRule("subject", "one", "folder", "BLÅ").addRule("subject", "two", "folder", "blå/new")
	s.wantActions("Subject: one", "store Blå")
	s.wantActions("Subject: two", "store Blå/new")
	testkit.Must(s.Commit.Create(t.Context(), s.open(anna), "blå", 0))
	b.addRule("subject", "three", "folder", "blå")
	s.wantActions("Subject: three", "store blå")
}

func TestScriptWithPartialAddressGetsWarning(t *testing.T) {
	b := newSite(t).logIn(anna)
	b.saveScript(`redirect "anna@gmail";`).want(200, "not a whole address")
	b.saveScript(`require "variables"; set "to" "a@example.net"; redirect "${to}";`).want(200, "is saved")
}

func TestSimultaneousRulesAreAllKept(t *testing.T) {
	s := newSite(t)
	a := s.open(anna)
	// A node that has crashed has left its lease behind.
	testkit.NoError(t, commit.ChangeAccountRecord(t.Context(), s.Commit, a.ID(), "script-lease", func(l *map[string]any) error {
		*l = map[string]any{"holder": "gone", "taken": time.Now().Add(-time.Minute)}
		return nil
	}))
	// The others get to read the rules while a change is on its way.
	s.Solo(a.Group()).Before(func(cluster.Proposal) error {
		runtime.Gosched()
		return nil
	})
	const count = 4
	var changes sync.WaitGroup
	for i := range count {
		changes.Go(func() {
			rule := userscript.Rule{Field: "subject", Text: fmt.Sprint(i), Folder: fmt.Sprint(i)}
			if _, err := userscript.AddRule(t.Context(), s.Commit, a, rule); err != nil {
				t.Error(err)
			}
		})
	}
	changes.Wait()
	if rules := testkit.Must(userscript.ReadRules(a)); len(rules.List) != count || !rules.On {
		t.Errorf("the rules are %+v", rules)
	}
}
