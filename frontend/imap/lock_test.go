package imap

import (
	"log/slog"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/frontend/session/auth"
	"altmail.se/altmail/mailstore/storetest"
)

// TestLockedMail: a user whose mail is locked notices nothing of it, and nobody else
// sees any.
func TestLockedMail(t *testing.T) {
	k := newKitWith(t, storetest.Options{Extract: fulltext.Extract}, func(c *Config) {
		a, err := auth.New(c.Lookup, 2, nil, slog.New(slog.DiscardHandler))
		testkit.NoError(t, err)
		c.Logins.Auth = a
	})
	const mail = "From: Bo <bo@example.org>\r\nSubject: sea chest\r\n\r\nunder the mat\r\n"
	alice, bob := k.login("alice"), k.login("bob")
	appendTo := func(c *client) {
		t.Helper()
		c.ok("APPEND INBOX {64+}\r\n" + mail)
	}
	appendTo(alice)
	alice.ok("SETACL INBOX bob@example.org lrs")
	bob.ok(`SELECT "Other Users/alice@example.org/INBOX"`)
	if _, _, err := k.stack.Commit.LockAccount(t.Context(), k.alice, []byte("secret")); err != nil {
		t.Fatal(err)
	}

	// Sessions from before cannot read any more, and say why.
	alice.ok("SELECT INBOX")
	for _, cmd := range []string{"FETCH 1 ENVELOPE", "FETCH 1 BODY.PEEK[]", "SEARCH SUBJECT chest", "SEARCH BODY mat"} {
		if _, tagged := alice.do(cmd); !strings.HasPrefix(tagged, "NO [NOPERM]") {
			t.Errorf("%s: %s", cmd, tagged)
		}
	}
	alice.ok("FETCH 1 FLAGS")
	if _, tagged := bob.do("FETCH 1 BODY.PEEK[]"); !strings.HasPrefix(tagged, "NO [NOPERM]") {
		t.Errorf("another user: %s", tagged)
	}
	bob.ok("CLOSE")
	if _, tagged := bob.do(`SELECT "Other Users/alice@example.org/INBOX"`); !strings.HasPrefix(tagged, "NO [NONEXISTENT]") {
		t.Errorf("another user: %s", tagged)
	}
	if lines := bob.ok(`LIST "" "Other Users/*"`); len(lines) != 0 {
		t.Errorf("another user is shown %q", lines)
	}

	alice = k.login("alice")
	appendTo(alice)
	alice.ok("SELECT INBOX")
	for cmd, want := range map[string]string{
		"FETCH 2 ENVELOPE": `"sea chest"`, "FETCH 1 BODY.PEEK[]": "under the mat", "SEARCH SUBJECT chest": "SEARCH 1 2",
		"SEARCH BODY mat": "SEARCH 1 2", "SEARCH TEXT harbour": "SEARCH", "THREAD REFERENCES UTF-8 ALL": "THREAD",
	} {
		if got := alice.ok(cmd); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("%s: %q", cmd, got)
		}
	}
	if _, tagged := alice.do("SETACL Sent bob@example.org lr"); !strings.HasPrefix(tagged, "NO [NOPERM]") {
		t.Errorf("SETACL: %s", tagged)
	}
	alice.ok("DELETEACL INBOX bob@example.org")
}
