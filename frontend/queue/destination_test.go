package queue

import (
	"testing"

	"altmail.se/altmail/mailstore"
)

// Redirects to an overloaded account wait, while those of others end at once.
func TestSlowTransactionsLeaveRoomForOtherAccounts(t *testing.T) {
	const slow, fast, queued = mailstore.AccountID(1), mailstore.AccountID(2), 100
	d := (&Runner{dests: map[string]*destination{}}).findDestination(localKey)
	for range queued {
		for _, account := range []mailstore.AccountID{slow, fast} {
			it := &item{}
			it.Account = account
			d.add(it, true)
		}
	}
	for done := 0; done < queued; {
		if d.running[slow] == d.window {
			t.Fatalf("one account holds the whole window after %d transactions of the other", done)
		}
		it := d.nextItem(nil)
		if d.remove(it); it.Account == slow {
			d.running[slow]++
		} else {
			done++
		}
	}
}
