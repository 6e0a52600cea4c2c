package pop3

import (
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/storetest"
)

func (k *kit) setStep(step lookup.Step) {
	k.Helper()
	testkit.NoError(k, k.stack.Commit.ChangeAccount(k.Context(), k.anna.ID(), func(c *commit.AccountChange) error {
		c.Terms.Unpaid.Step = step
		return nil
	}))
}

// TestReadOnlyAccountDeletes covers fetchmail 6.4.37 and getmail 6.18.11. They stop when DELE
// fails and begin with the same message next time, so they would never reach the notice.
func TestReadOnlyAccountDeletes(t *testing.T) {
	k := newKit(t, true, three...)
	for i, step := range []lookup.Step{lookup.StepReadOnly, lookup.StepDeferred} {
		k.setStep(step)
		c := k.logIn()
		c.readText("RETR 1")
		c.play("C: DELE 1\nS: +OK\nC: QUIT\nS: +OK Bye")
		k.wantMessages(uint32(2 - i))
	}

	c := k.logIn().play("C: DELE 1\nS: +OK")
	k.setStep(lookup.StepClosed)
	c.play("C: QUIT\nS: -ERR")
	k.wantMessages(1)
}

// TestLostBodyIsReplacedByNotice covers mpop 1.4.18, which fetches no mail behind a failed RETR.
func TestLostBodyIsReplacedByNotice(t *testing.T) {
	const header = "From: bo@example.net\r\nSubject: contract\r\n"
	var store storetest.Away
	k := newKitWith(t, storetest.Options{Bodies: store.Wrap}, true, header+"Content-Type: image/png\r\n\r\nimage\r\n")
	var body cluster.BodyID
	mail, _ := k.stack.MailState(k.anna.Group())
	testkit.NoError(t, mail.LiveBodies(func(r cluster.BodyRef) error {
		body = r.ID
		return nil
	}))
	k.appendMessages(0, three[1])

	// A body that is only missing may come back, so its message must stay.
	store.Lose(body)
	k.logIn().play("C: RETR 1\nC: DELE 1\nC: QUIT\nS: -ERR [SYS/TEMP]\nS: -ERR [SYS/TEMP]\nS: +OK Bye")
	k.wantMessages(2)

	k.stack.RecordLost(k.anna.Group(), body)
	c := k.logIn()
	const automatic = "Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\n"
	for command, want := range map[string]string{
		"RETR 1":  header + automatic + lossText,
		"TOP 1 0": header + automatic + lossText[:strings.Index(lossText, "This text")],
		"RETR 2":  three[1],
	} {
		got := c.readText(command)
		if got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
	c.play("C: DELE 1\nC: QUIT\nS: +OK\nS: +OK Bye")
	k.wantMessages(1)
}
