package main

import (
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/backup/restore"
)

// A mailbox restored from the same snapshot again a day later continues above the UIDs
// that it used during that day.
func TestBackAgain(t *testing.T) {
	next := func(age time.Duration) uint32 {
		l := &lostBox{box: &restore.ExtractMailbox{Name: "Kept", UIDValidity: 7, UIDNext: 50}, x: &restore.Extract{Time: time.Now().Add(-age)}}
		boxes, err := l.Mailboxes(t.Context())
		testkit.NoError(t, err)
		return boxes[0].UIDNext
	}
	if first, again := next(time.Hour), next(25*time.Hour); first < 1<<20 || again < first+100_000 {
		t.Errorf("first %d, again %d", first, again)
	}
}
