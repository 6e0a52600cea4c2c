package pop3

import (
	"slices"
	"testing"
)

func TestOffloadedMailIsReadAhead(t *testing.T) {
	for name, commands := range map[string][]string{
		"upwards":   {"RETR 1", "RETR 2", "RETR 3"},
		"downwards": {"TOP 9 99999999", "TOP 8 99999999", "TOP 7 99999999"},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, true, slices.Repeat(three[1:2], 9)...)
			store := k.stack.AttachBucket()
			k.stack.OffloadAll()
			before := store.CountReads()
			c := k.logIn()
			for _, command := range commands {
				if got := c.readText(command); got != three[1] {
					t.Errorf("%s: %q", command, got)
				}
			}
			store.AwaitReads(before + 7)
		})
	}
}
