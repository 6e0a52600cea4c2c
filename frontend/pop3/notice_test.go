package pop3

import (
	"testing"

	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

func (k *kit) setStep(step lookup.Step) {
	k.Helper()
	k.must(k.stack.Commit.ChangeAccount(k.Context(), k.anna.ID(), func(c *commit.AccountChange) error {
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
