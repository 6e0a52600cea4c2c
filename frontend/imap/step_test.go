package imap

import (
	"strings"
	"testing"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (k *kit) setStep(address string, step lookup.Step) {
	k.t.Helper()
	i, err := k.stack.Lookup.AccountByAddress(address)
	if err == nil {
		err = k.stack.Commit.ChangeAccount(k.t.Context(), i.ID, func(c *commit.AccountChange) error { c.Terms.Unpaid.Step = step; return nil })
	}
	if err != nil {
		k.t.Fatal(err)
	}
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
	for _, change := range []string{message, `STORE 1 +FLAGS (\Deleted)`, "COPY 1 INBOX", "MOVE 1 INBOX", "CREATE x", "RENAME Team y", "DELETE Trash"} {
		alice.gets(change, "NO [NOPERM] Account is read-only")
	}
	bob.gets(`STORE 1 +FLAGS (\Deleted)`, "NO [NOPERM]")
	alice.gets("SELECT Team", "OK [READ-ONLY]")
	if got := strings.Join(alice.ok("FETCH 1 (FLAGS BODY[])"), ""); !strings.Contains(got, "Subject: x") || strings.Contains(got, "Seen") {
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
