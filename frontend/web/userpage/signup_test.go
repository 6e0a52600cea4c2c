package userpage

import (
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const cleo = "cleo@example.org"

// openShop turns sign-up on, with the plan basic.
func (s *site) openShop() {
	policy := s.rules.Settings.Policy()
	policy.SignUp = true
	policy.Provider.TermsURL = "https://example.org/terms"
	policy.Provider.PaymentURL = "https://stripe.example/portal"
	policy.Schedule.CloseAfter = time.Hour
	s.rules.Settings.Policy = func() provision.Policy { return policy }
	testkit.NoError(s, s.Commit.SetPostmaster(s.Context(), s.open(bo).ID()))
	testkit.NoError(s, commit.SetRecord(s.Context(), s.Commit, lookup.RecordStripe, "on"))
	testkit.Must(s.rules.Plans.SetPlan(s.Context(), "basic", func(p *lookup.Plan) {
		p.Sale = lookup.Sale{Description: "<39 SEK>", Prices: []string{"price_1"}, SubscribeURL: "https://stripe.example/buy?locale=sv"}
	}))
}

// signUp posts the form for a name. An empty value removes a field.
func (b *browser) signUp(name string, fields ...string) *browser {
	form := url.Values{
		"name": {name}, "domain": {"example.org"}, "plan": {"basic"}, "new": {password}, "again": {password}, "terms": {"on"},
	}
	for i := 0; i < len(fields); i += 2 {
		form.Set(fields[i], fields[i+1])
		if fields[i+1] == "" {
			form.Del(fields[i])
		}
	}
	return b.send(http.MethodPost, SignUpPath, form)
}

// wantPayLink checks that the page has the link that pays for an account.
func (b *browser) wantPayLink(address string) *browser {
	b.Helper()
	reference := testkit.Must(b.rules.Lookup.DerivePaymentReference(b.open(address).ID(), address))
	link := regexp.MustCompile(`href="(https://stripe.example/buy[^"]*)"`).FindStringSubmatch(b.body)
	if link == nil || html.UnescapeString(link[1]) != "https://stripe.example/buy?locale=sv&client_reference_id="+reference {
		b.Fatalf("no link with %s in:\n%s", reference, b.body)
	}
	return b
}

func (s *site) setTerms(address string, ch provision.TermsChange) {
	testkit.Must(s.rules.Terms.SetTerms(s.Context(), address, ch))
}

func TestSignUp(t *testing.T) {
	s := newSite(t)
	b := s.newBrowser()
	b.send(http.MethodGet, SignUpPath, nil).want(404, "takes no sign-ups")
	b.signUp("cleo").want(404, "takes no sign-ups")
	s.openShop()
	b.get("login").want(200, `href="/signup"`)
	b.send(http.MethodGet, SignUpPath, nil).want(200, "<39 SEK>")

	b.signUp("cleo", "terms", "").want(422, "Accept the terms")
	b.signUp("cleo", "again", "other").want(422, "differ")
	b.signUp("cleo", "plan", "other").want(422, "one of the plans")
	b.signUp("cleo<b>").want(422, "letters a to z")
	b.signUp(strings.Repeat("c", 60_000)).want(422, "too long")
	b.signUp("anna").want(422, "not available")
	// The password is checked first, or a weak one would ask about names for free.
	if b.signUp("anna", "new", "short", "again", "short"); b.status != 422 || strings.Contains(b.body, "not available") {
		t.Fatalf("status %d:\n%s", b.status, b.body)
	}
	other := &browser{site: s, header: http.Header{"Sec-Fetch-Site": {"cross-site"}}}
	if other.signUp("cleo"); other.status != http.StatusForbidden {
		t.Fatalf("a form of another site gets %d", other.status)
	}

	code := b.signUp(" Cleo").want(200, "is reserved").wantPayLink(cleo).readElement("secret")
	b.wantLoggedOut()
	if _, err := s.tryClient("imap", cleo, password); err == nil || !strings.Contains(err.Error(), "first payment") {
		t.Fatalf("IMAP: %v", err)
	}
	b.post("login", "address", cleo, "password", "wrong").want(403, "is wrong")
	b.post("login", "address", cleo, "password", password).want(200, "is reserved").wantPayLink(cleo).wantLoggedOut()
	// The recovery code leads there too, and is not used up.
	b.post("recover", "address", cleo, "code", code, "new", newPassword, "again", newPassword)
	b.want(200, "is reserved").wantPayLink(cleo).wantLoggedOut()

	s.setTerms(cleo, provision.TermsChange{PaidUntil: time.Now().AddDate(0, 0, 20).Format(time.DateOnly)})
	testkit.Must(s.tryClient("imap", cleo, password))
	s.logIn(cleo).wantPayLink(cleo)
	b.post("recover", "address", cleo, "code", code, "new", newPassword, "again", newPassword).want(200, "Your recovery code")
}

// A name that is taken counts like a wrong password.
func TestSignUpListsNoCustomers(t *testing.T) {
	s := newSite(t)
	s.openShop()
	throttle := auth.NewThrottle(nil)
	s.handler = testkit.Must(New(Config{Provision: s.rules, Access: s.access, Exporter: s.exporter, Throttle: throttle, Log: s.rules.Log}))
	b := s.newBrowser()
	for _, name := range []string{"anna", "bo", "an.na", "admin", "root", "abuse", "b-o"} {
		b.signUp(name).want(422, "not available")
	}
	if stats := throttle.Stats(); stats.Delayed == 0 {
		t.Fatalf("seven names cost nothing: %+v", stats)
	}
}

func TestClosedAccountReachesPayment(t *testing.T) {
	s := newSite(t)
	s.openShop()
	s.setTerms(anna, provision.TermsChange{Plan: "basic", PaidUntil: "2020-01-01", Step: "closed"})
	logIn := func() *browser { return s.newBrowser().post("login", "address", anna, "password", password) }
	logIn().want(403, "will be erased").wantPayLink(anna).wantLoggedOut()

	// A payment would not undo the operator's close.
	testkit.Must(s.rules.Closures.CloseAccount(s.Context(), anna, true))
	if b := logIn().want(403, "will be erased"); strings.Contains(b.body, "stripe.example") {
		t.Fatal(b.body)
	}
}

func TestSubscriberOnThePage(t *testing.T) {
	s := newSite(t)
	s.openShop()
	s.setTerms(anna, provision.TermsChange{Plan: "basic", PaidUntil: "2099-01-01", Renews: new(true)})
	b := s.logIn(anna).want(200, "renews by itself").want(200, `href="https://stripe.example/portal">Manage subscription`)
	if strings.Contains(b.body, "stripe.example/buy") {
		t.Fatal("a subscriber is asked to pay again")
	}
	b.get("data").want(200, "Cancel the subscription</a> first")
	b.post("data/close", "address", anna, "password", password).want(200, "subscription still renews")
}

func TestFailedCardLeadsToItsSubscription(t *testing.T) {
	s := newSite(t)
	s.openShop()
	s.setTerms(anna, provision.TermsChange{Plan: "basic", PaidUntil: "2020-01-01", Renews: new(true), Step: "reminder"})
	b := s.logIn(anna).want(200, "Do not order a second").want(200, `href="https://stripe.example/portal"`)
	if strings.Contains(b.body, "stripe.example/buy") {
		t.Fatal("a subscriber is asked to pay again")
	}
}

func TestFullAccountIsOfferedMoreSpace(t *testing.T) {
	s := newSite(t)
	s.openShop()
	testkit.NoError(t, s.rules.Notifier.NotifyUser(s.Context(), s.open(anna).ID(), "Hello", "This fills the account."))
	testkit.Must(s.rules.Plans.SetPlan(s.Context(), "tiny", func(p *lookup.Plan) {
		p.Quota = 10
		p.Sale = lookup.Sale{PrepaidURL: "https://stripe.example/tiny", PrepaidID: "plink_1", PrepaidMonths: 12}
	}))
	s.setTerms(anna, provision.TermsChange{Plan: "tiny", PaidUntil: "2099-01-01"})
	b := s.logIn(anna).want(200, "Your account is full").want(200, "This plan begins at once").wantPayLink(anna)

	s.setTerms(anna, provision.TermsChange{Plan: "basic"})
	if b.get("").want(200, "does not fit into this plan"); strings.Contains(b.body, "is full") {
		t.Fatal(b.body)
	}
}
