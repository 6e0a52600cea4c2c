package userpage

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/pquerna/otp/totp"
)

// The throttle counts a repeated guess once, and an account without TOTP ignores the code.
func TestCodeHidesNoGuess(t *testing.T) {
	s, throttle := newSite(t), new(countingThrottle)
	s.handler = must(New(Config{Access: s.rules, Provider: func() string { return "x" }, Throttle: throttle, Log: s.rules.Log}))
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
	thief.post("totp/on", "secret", key, "code", must(totp.GenerateCode(key, s.Now())), "password", password).want(200, "is on")
	_, _, err := s.rules.ReclaimAccount(t.Context(), anna)
	s.check(err)
	s.check(s.rules.SetPassword(t.Context(), anna, nil, []byte(password), ""))
	s.logIn(anna)
}

// A repeated call no longer finds what the first one has removed.
func TestFailedReclaimNamesForwards(t *testing.T) {
	s := newSite(t)
	thief := s.logIn(anna)
	thief.post("forwarding", "address", anna, "targets", "thief@example.net", "password", password).want(200, "is saved")
	thief.post("filter", "on", "on", "script", "discard;").want(200, "is saved")
	s.check(s.rules.SuspendAccount(t.Context(), anna))
	if _, _, err := s.rules.ReclaimAccount(t.Context(), anna); err == nil || !strings.Contains(err.Error(), "thief@example.net") {
		t.Error(err)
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
