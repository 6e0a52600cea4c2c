package userpage

import (
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/timezone"
)

func TestTimeZone(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	began := testkit.Must(s.access.ResumeSession(t.Context(), b.cookie)).ListSessions()[0].Began
	for choice, name := range map[string]string{"Asia/Kathmandu": "Asia/Kathmandu", "Etc/GMT+5": "Etc/GMT+5", "default": "UTC"} {
		b.post("timezone", "zone", choice).want(200, "In "+name+", it is now")
		b.get("logins").want(200, began.In(testkit.Must(timezone.Load(name))).Format("2006-01-02 15:04")).want(200, name)
		b.get("vacation").want(200, name)
	}
	b.post("timezone", "zone", "Europe/Oslo").want(200, "<option selected>Europe/Oslo")
	b.post("timezone", "zone", "Local").want(422, "not the name of a time zone")
	if len(b.body) > maxPage {
		t.Errorf("the page has %d bytes", len(b.body))
	}
	s.logIn(bo).get("timezone").want(200, "In UTC")
}

// A phone, a text browser and a screen reader follow the order of the document.
func TestContentPrecedesMenu(t *testing.T) {
	b := newSite(t).logIn(anna)
	for _, p := range pages {
		if p.public || p.hidden {
			continue
		}
		before, after, _ := strings.Cut(b.get(p.path).body, "</main>")
		if strings.Contains(before, "<nav") || !strings.Contains(after, `<nav id="menu"`) {
			t.Errorf("%s: the menu does not follow the content", p.Title)
		}
	}
}

func TestBlockSender(t *testing.T) {
	s := newSite(t)
	b := s.logIn(anna)
	isBlocked := func(sender string) bool { return testkit.Must(s.open(anna).ReadPreferences()).Blocks(sender) }
	b.post("blocked/add", "sender", "Shop <News@shop.example>").want(200, "Unblock news@shop.example")
	b.post("blocked/add", "sender", "@spam.example").want(200, "Blocked: 2 of")
	b.post("blocked/add", "sender", "<b>").want(422, "neither an address")
	b.post("blocked/add", "sender", "Postmaster@example.org").want(422, "cannot be blocked")
	b.post("blocked/remove", "entry", "news@shop.example").want(200, "Blocked: 1 of")
	if isBlocked("news@shop.example") || !isBlocked("any@spam.example") {
		t.Errorf("the list is %+v", testkit.Must(s.open(anna).ReadPreferences()))
	}
	_, notes, err := s.access.ReclaimAccount(t.Context(), anna, "")
	testkit.NoError(t, err)
	if !strings.Contains(strings.Join(notes, "\n"), "blocked senders") {
		t.Errorf("a thief's list goes unnoticed: %q", notes)
	}
}
