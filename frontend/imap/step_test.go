package imap

import (
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (k *kit) setStep(address string, step lookup.Step) {
	k.t.Helper()
	i, err := k.stack.Lookup.AccountByAddress(address)
	if err == nil {
		err = k.stack.Commit.ChangeAccount(k.t.Context(), i.ID, func(c *commit.AccountChange) error { c.Terms.Unpaid.Step = step; return nil })
	}
	testkit.NoError(k.t, err)
}

// No connection is ended here, as on a node that the request to disconnect misses.
func TestReadOnlyAndClosedAccount(t *testing.T) {
	k := newKit(t, nil)
	alice, bob := k.shareTeam("lrswite")
	const message = "APPEND Team {14+}\r\nSubject: x\r\n\r\n"
	alice.ok(message)
	alice.ok("SELECT Team")
	bob.ok(`SELECT "` + teamOfAlice + `"`)

	k.setStep("alice@example.org", lookup.StepReadOnly)
	for _, change := range []string{message, "COPY 1 INBOX", "MOVE 1 INBOX", "RENAME Team y", "DELETE Trash"} {
		alice.gets(change, "NO [NOPERM] Account is read-only")
	}
	bob.gets(`STORE 1 +FLAGS (\Deleted)`, "NO [NOPERM]")
	bob.gets(`SELECT "`+teamOfAlice+`"`, "OK [READ-ONLY]")
	if got := strings.Join(bob.ok("FETCH 1 (FLAGS BODY[])"), ""); !strings.Contains(got, "Subject: x") || strings.Contains(got, "Seen") {
		t.Errorf("read %q", got)
	}

	k.setStep("alice@example.org", lookup.StepClosed)
	for _, c := range []*client{alice, bob} {
		c.send("x FETCH 1 BODY.PEEK[]\r\n")
		if got := c.line(); !strings.HasPrefix(got, "* BYE") {
			t.Errorf("a closed account answers %q", got)
		}
	}
}

// TestReadOnlyAccountCanBeFetched sends the commands with which fetchmail 6.4.37 and getmail 6.18.11
// mark or delete a message. Both stop if one fails, and begin with the same message next time.
func TestReadOnlyAccountCanBeFetched(t *testing.T) {
	k := newKit(t, nil)
	for _, subject := range []string{"kept", "deleted", "copied", "moved", "notice"} {
		k.deliver("INBOX", "Subject: "+subject+"\r\n\r\ntext\r\n")
	}
	k.setStep("alice@example.org", lookup.StepReadOnly)
	c := k.login("alice")
	c.ok("CREATE New") // offlineimap 8.0.0 fetches nothing if this fails
	c.gets("SELECT INBOX", "OK [READ-WRITE]")
	c.ok(`STORE 1 +FLAGS (\Seen)`)
	c.ok(`STORE 2 +FLAGS (\Seen \Deleted)`)
	c.ok("UID COPY 3 Trash")
	c.ok(`UID STORE 3 FLAGS (\Deleted \Seen)`)
	c.ok("EXPUNGE")
	c.ok("UID MOVE 4 Trash")
	got := c.ok("UID SEARCH UNSEEN")
	if !slices.Equal(got, []string{"* SEARCH 5"}) {
		t.Errorf("the unseen messages are %q", got)
	}
	got = c.ok("UID SEARCH ALL")
	if !slices.Equal(got, []string{"* SEARCH 1 5"}) {
		t.Errorf("the remaining messages are %q", got)
	}
}
