package userpage

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
)

func (b *browser) visit(target string) *browser { return b.send(http.MethodGet, target, nil) }

func (b *browser) wantNo(text string) *browser {
	b.Helper()
	if strings.Contains(b.body, text) {
		b.Fatalf("%s has %q:\n%s", b.path, text, b.body)
	}
	return b
}

func TestOutcomeBytes(t *testing.T) {
	const want = `{"notice":"n","warning":"w","secret":{"title":"t","value":"v","advice":"a"},"payer":"1",` +
		`"closure":{"erasure":"e","renews":true},"expires":2}`
	if got := testkit.Must(json.Marshal(outcome{"n", "w", &secret{"t", "v", "a"}, 1, &closure{"e", true}, 2})); string(got) != want {
		t.Errorf("%s", got)
	}
}

func TestSecretOutlastsReloadInItsBrowser(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	app := b.addApp("phone", "imap")
	shown := b.target
	s.restartHandler()
	b.visit(shown).want(200, app)
	s.logIn(anna).visit(shown).wantNo(app)
	b.visit(shown[:len(shown)-4]).want(200, "phone").wantNo(app)
	s.Advance(outcomeTime)
	b.visit(shown).want(200, "phone").wantNo(app)
}

func TestBackAtSignUp(t *testing.T) {
	s := newSite(t)
	s.openShop()
	b := s.newBrowser().signUp("cleo")
	s.newBrowser().signUp("cleo", "new", newPassword, "again", newPassword).want(422, "not available")
	code := b.signUp("cleo").wantPayLink(cleo).readElement("secret")
	shown := b.target
	b.wantLoggedOut()
	b.visit(shown).want(200, code).wantPayLink(cleo)
	s.newBrowser().visit(shown).want(200, "only in the browser").wantNo(code)

	s.setTerms(cleo, provision.TermsChange{PaidUntil: "2099-01-01"})
	b.visit(shown).want(200, code).wantNo("stripe.example/buy")
	b.post("recover", "address", cleo, "code", code, "new", password, "again", password).want(200, "password is set")

	// An account that has been open may have two-step login, so its password alone gets no recovery code.
	b.signUp("cleo").want(422, "not available")
	s.setTerms(cleo, provision.TermsChange{PaidUntil: "2020-01-01", Step: "closed"})
	b.signUp("cleo").want(422, "not available")
}

func TestNoFormCallsUselessChangeSaved(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	wantWarning := func(b *browser, text string) {
		t.Helper()
		b.want(200, `class="warning"`).want(200, text).wantNo("saved")
	}
	b.get("vacation").want(200, `name="on" checked`)
	wantWarning(b.post("vacation", "text", "Away"), "is off")
	wantWarning(b.post("vacation", "on", "on", "text", "Away", "last", "2001-01-01"), "has passed")
	b.get("").want(200, ">ended<")

	wantWarning(b.saveScript(`require "fileinto"; fileinto "New";`), `create the folder "New"`)
	wantWarning(b.saveScript(`require "fileinto"; fileinto "a//b";`), `"a//b"`)
	b.saveScript(`require ["fileinto", "mailbox"]; fileinto :create "A"; if mailboxexists "B" { fileinto "B"; }`).want(200, "is saved")
	const four = `redirect "a@x.example"; redirect "b@x.example"; redirect "c@x.example"; redirect "d@x.example";`
	wantWarning(b.saveScript(four+`if true { redirect "e@x.example"; }`), "at most 4 redirects")
	b.saveScript(`if false {`+four+`} else { redirect "e@x.example"; }`).want(200, "is saved")
	b.saveScript(`require "include"; include "gone";`).want(422, "does not exist")
	b.saveScript(`require "vacation"; vacation "Mine";`).want(200, "is saved")
	wantWarning(b.post("vacation", "on", "on", "text", "Away"), "its own vacation reply")

	forward := func(address, targets string) *browser {
		return b.post("forwarding", "address", address, "targets", targets, "password", password)
	}
	forward(anna, ",").want(422, "Name an address")
	forward(anna, "anna@gmail").want(422, "whole address")
	b.post("aliases/add", "name", "shops@example.org")
	b.post("aliases/change", "alias", "shops@example.org", "off", "on")
	wantWarning(forward("Shops@example.org", "a@example.net"), "switch this alias on")
	testkit.NoError(t, s.Commit.SetSending(t.Context(), s.open(anna).ID(), nil, new(true)))
	wantWarning(forward(anna, "a@example.net"), "is held")
	wantWarning(b.saveScript(four), "is held")
	wantWarning(b.post("vacation", "on", "on", "text", "Away"), "is held")
	wantWarning(b.addRule("subject", "x", "forward", "a@example.net"), "is held")
	b.post("recovery", "recovery", spare, "password", password).want(422, "is held")
	wantWarning(b.post("totp/apps-only", "on", "on", "password", password), "No mail program")
}
