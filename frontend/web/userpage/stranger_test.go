package userpage

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"altmail.se/altmail/cluster/testkit"
)

func TestLargeFormNeedsSession(t *testing.T) {
	s := newSite(t)
	for _, length := range []int64{maxForm + 1, -1} {
		body := strings.NewReader("script=" + strings.Repeat("a", maxForm))
		r, w := httptest.NewRequest(http.MethodPost, "https://example.org"+Path+"filter", body), httptest.NewRecorder()
		r.ContentLength = length
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.AddCookie(&http.Cookie{Name: cookieName, Value: "x"})
		s.handler.ServeHTTP(w, r)
		if read := body.Size() - int64(body.Len()); read != 0 || w.Code != http.StatusSeeOther {
			t.Errorf("status %d after %d bytes of a stranger's form", w.Code, read)
		}
	}
}

// A thief of the password cannot keep the user off the page, and the user gets a mail.
func TestWrongCodesSpareTheUser(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	key := b.get("totp").readElement("key")
	now := func() string { return testkit.Must(totp.GenerateCode(key, s.Now())) }
	b.post("totp/on", "secret", key, "code", now(), "password", password).want(200, "is on")
	countMail := func() int {
		v := testkit.Must(s.Lookup.Open(t.Context(), testkit.Must(s.Lookup.Login(t.Context(), anna)).Account)).Read()
		defer v.Close()
		return int(testkit.Must(v.MailboxByName("INBOX")).Exists)
	}
	before := countMail()
	thief := &browser{site: s, remote: "198.51.100.7:1"}
	for i := range 10 {
		thief.post("login", "address", anna, "password", password, "code", fmt.Sprint(i)).want(403, "wrong")
	}
	s.Advance(time.Minute)
	thief.post("login", "address", anna, "password", password, "code", now()).want(422, "too many wrong codes")
	s.newBrowser().post("login", "address", anna, "password", password, "code", now()).want(200, "Overview")
	if n := countMail() - before; n != 1 {
		t.Errorf("the user got %d mails", n)
	}
}
