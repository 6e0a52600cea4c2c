package userpage

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/pquerna/otp/totp"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/frontend/session/sasl"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// The throttle counts a repeated guess once, and an account without TOTP ignores the code.
func TestCodeHidesNoGuess(t *testing.T) {
	s, throttle := newSite(t), new(countingThrottle)
	s.handler = testkit.Must(New(Config{Provision: s.rules, Access: s.access, Exporter: s.exporter, Throttle: throttle, Log: s.rules.Log}))
	b := s.newBrowser()
	b.post("login", "address", anna, "password", "summer", "code", "2026").want(403, "wrong")
	b.post("login", "address", anna, "password", "summer2026").want(403, "wrong")
	if throttle.guesses[0] == throttle.guesses[1] {
		t.Error("two passwords count as one guess")
	}
}

func TestStolenAccountLosesTOTP(t *testing.T) {
	s := newSite(t)
	thief := s.logIn(anna)
	key := thief.get("totp").readElement("key")
	thief.post("totp/on", "secret", key, "code", testkit.Must(totp.GenerateCode(key, s.Now())), "password", password).want(200, "is on")
	_, _, err := s.access.ReclaimAccount(t.Context(), anna, "")
	testkit.NoError(t, err)
	testkit.NoError(t, s.rules.Accounts.SetPassword(t.Context(), anna, nil, []byte(password), ""))
	s.logIn(anna)
}

// An operator may well suspend a stolen account first.
func TestReclaimSuspended(t *testing.T) {
	s := newSite(t)
	thief, a := s.logIn(anna), s.open(anna)
	thief.post("forwarding", "address", anna, "targets", "thief@example.net", "password", password).want(200, "is saved")
	thief.post("filter", "password", password, "on", "on", "script", "discard;").want(200, "is saved")
	testkit.NoError(t, s.Commit.SetACL(t.Context(), a, testkit.Must(a.Mailbox(lookup.Inbox)).ID, s.open(bo).ID(), commit.Set, 3))
	testkit.NoError(t, s.rules.Accounts.SuspendAccount(t.Context(), anna, true))
	link, notes, err := s.access.ReclaimAccount(t.Context(), anna, "")
	if testkit.NoError(t, err); link.URL == "" || len(notes) != 4 || len(link.Notes) != 1 || testkit.Must(userscript.ReadVacation(a)).Script != "" {
		t.Error(link, notes)
	}
}

// reclaimingThrottle lets the operator act between the check of the password and the change.
type reclaimingThrottle struct{ *site }

func (r reclaimingThrottle) Try(ctx context.Context, _ net.Addr, _ sasl.Credentials, check auth.Check) error {
	_, err := check(auth.Known)
	_, _, reclaimErr := r.access.ReclaimAccount(ctx, anna, "")
	return errors.Join(err, reclaimErr)
}

func TestChangeDuringReclaim(t *testing.T) {
	for _, path := range []string{"filter", "forwarding", "access/share", "rules/add"} {
		t.Run(path, func(t *testing.T) {
			s := newSite(t)
			thief, a := s.logIn(anna), s.open(anna)
			s.handler = testkit.Must(New(Config{Provision: s.rules, Access: s.access, Exporter: s.exporter, Throttle: reclaimingThrottle{s}, Log: s.rules.Log}))
			thief.post(path, "password", password, "on", "on", "script", "discard;", "address", anna, "targets", "thief@example.net", "mailbox", "INBOX", "user", bo,
				"field", "subject", "text", "x", "forward", "thief@example.net").want(403, "not logged in")
			if len(testkit.Must(a.Forwards(anna))) > 0 || len(testkit.Must(a.As(s.open(bo).ID()).Granted())) > 0 || testkit.Must(userscript.ReadVacation(a)).Script != "" {
				t.Error("the thief's change stays")
			}
		})
	}
}

// Each of these costs a log entry or a password hash, and the throttle counts only failures.
func TestLoginsAreLimited(t *testing.T) {
	s := newSite(t)
	code, link := s.logIn(anna).makeCode(), s.makeLink(anna)
	for path, form := range map[string]url.Values{
		"login":   {"address": {anna}, "password": {password}},
		"recover": {"address": {anna}, "code": {code}, "new": {"weak"}, "again": {"weak"}},
		link:      {"new": {"weak"}, "again": {"weak"}},
	} {
		for n, status := 0, 0; status != http.StatusTooManyRequests; n++ {
			if n > 5*requestBurst {
				t.Fatalf("%s has no limit", path)
			}
			r, w := httptest.NewRequest(http.MethodPost, Path+path, nil), httptest.NewRecorder()
			r.PostForm = form
			s.handler.ServeHTTP(w, r)
			status = w.Code
		}
	}
	s.logIn(bo)
}

func TestAliasHidesOwner(t *testing.T) {
	s := newSite(t)
	s.logIn(bo).post("aliases/add", "name", "Hidden", "domain", "example.org").want(200, "is added")
	if _, err := s.Lookup.FindGrantee(t.Context(), "hiddeN", "example.org"); !errors.Is(err, mailstore.ErrNoAddress) {
		t.Errorf("sharing with the alias: %v", err)
	}
	testkit.Must(s.Lookup.FindGrantee(t.Context(), "bo", "example.org"))
}
