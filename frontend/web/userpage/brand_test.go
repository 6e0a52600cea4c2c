package userpage

import (
	"html"
	"strings"
	"testing"

	"github.com/pquerna/otp"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
)

var hostileProvider = provision.Provider{
	Name:       `</title><script>"Å" & B: C/D?+`,
	SupportURL: "mailto:help@example.org",
	TermsURL:   "https://example.org/terms?a=b&c=d",
	PrivacyURL: "https://example.org/privacy",
	PaymentURL: "https://example.org/pay",
}

func TestEveryViewNamesProvider(t *testing.T) {
	s := newSite(t)
	s.provider = hostileProvider
	checkView := func(b *browser) {
		t.Helper()
		_, footer, _ := strings.Cut(b.body, "<footer>")
		for _, link := range s.provider.ListLinks() {
			if !strings.Contains(footer, `<a href="`+html.EscapeString(link.URL)+`">`+link.Label+"</a>") {
				t.Errorf("%s lacks the link %s:\n%s", b.path, link.Label, b.body)
			}
		}
		if !strings.Contains(html.UnescapeString(b.body), s.provider.Name+"</title>") {
			t.Errorf("%s lacks the name:\n%s", b.path, b.body)
		}
	}
	user := s.logIn(anna)
	for _, p := range pages {
		if p.public || p.hidden {
			continue
		}
		checkView(user.get(p.path))
	}
	checkView(s.newBrowser().get("login"))
	checkView(s.newBrowser().get("link/wrong").want(404, "link"))
	checkView(s.newBrowser().get("recover").want(200, `ask <a href="mailto:help@example.org">your provider</a> for`))
}

func TestPageWithoutLinks(t *testing.T) {
	b := newSite(t).newBrowser().get("recover").want(200, "ask your provider for a link")
	if strings.Contains(b.body, "<footer") {
		t.Error(b.body)
	}
}

func TestRefusalLinksToPayment(t *testing.T) {
	s := newSite(t)
	s.provider = hostileProvider
	testkit.Must(s.rules.Terms.SetTerms(t.Context(), anna, provision.TermsChange{Step: "read-only"}))
	s.logIn(anna).post("undelete").want(422, `until it is paid for. <a href="https://example.org/pay">Pay</a>`)
}

func TestTOTPIssuerIsProvider(t *testing.T) {
	s := newSite(t)
	user := &access.User{Login: testkit.Must(s.Lookup.Login(t.Context(), anna))}
	secret := testkit.Must(s.access.ProposeTOTP(user, "")).Secret()
	long := strings.Repeat("å", 50)
	for name, want := range map[string]string{
		"altmail":            "example.org",
		hostileProvider.Name: `</title><script>"Å" & B  C/D?+`,
		long:                 long,
	} {
		s.provider.Name = name
		key := testkit.Must(otp.NewKeyFromURL(testkit.Must(s.access.ProposeTOTP(user, secret)).URL()))
		if key.Issuer() != want || key.AccountName() != anna || key.Secret() != secret {
			t.Errorf("%q: %s", name, key)
		}
		s.logIn(anna).get("totp").want(200, "data:image/png")
	}
}
