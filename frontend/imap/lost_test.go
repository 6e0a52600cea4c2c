package imap

import (
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/storetest"
)

// TestLostBody: a message whose body is on no node any more, as after a recover,
// does not stand before the others.
func TestLostBody(t *testing.T) {
	var store storetest.Away
	k := newKitWith(t, storetest.Options{Bodies: store.Wrap}, nil)
	group := k.stack.Open(k.alice).Group()
	// Its summary has no room for all who got it.
	k.deliver("INBOX", "Subject: one\r\nTo: "+strings.Repeat("x@example.org, ", 1000)+"\r\n\r\nword\r\n")
	m, _ := k.stack.MailState(group)
	testkit.NoError(t, m.LiveBodies(func(r cluster.BodyRef) error { store.Lose(r.ID); k.stack.RecordLost(group, r.ID); return nil }))
	k.deliver("INBOX", "Subject: two\r\n\r\nword\r\n")
	k.deliver("INBOX", "Subject: three\r\n\r\nother\r\n")
	c := k.login("alice")
	c.ok("SELECT INBOX")
	for _, x := range []struct {
		cmd, status string
		reported    []string
	}{
		{"FETCH 1:3 BODY.PEEK[TEXT]", "NO", []string{"* 2 FETCH (BODY[TEXT] {6}\r\nword\r\n)", "* 3 FETCH (BODY[TEXT] {7}\r\nother\r\n)"}},
		{"FETCH 1:3 PREVIEW", "OK", []string{`* 1 FETCH (PREVIEW "")`, `* 2 FETCH (PREVIEW "word")`, `* 3 FETCH (PREVIEW "other")`}},
		{"SEARCH BODY word", "OK", []string{"* SEARCH 2"}},
		{"SEARCH SUBJECT one", "OK", []string{"* SEARCH 1"}},
		{"FETCH 1:2 ENVELOPE", "OK", []string{"* 1 FETCH (ENVELOPE (NIL NIL NIL NIL NIL NIL NIL NIL NIL NIL))", `* 2 FETCH (ENVELOPE (NIL "two" NIL NIL NIL NIL NIL NIL NIL NIL))`}},
		{"SORT (TO) UTF-8 ALL", "OK", []string{"* SORT 1 2 3"}},
		// What could not be read was not seen.
		{"FETCH 1:2 BODY[TEXT]", "NO", []string{"* 2 FETCH (FLAGS (\\Seen) BODY[TEXT] {6}\r\nword\r\n)"}},
	} {
		reported, tagged := c.do(x.cmd)
		for i := range reported {
			reported[i] = strings.ReplaceAll(reported[i], ` \Recent`, "")
		}
		if !slices.Equal(reported, x.reported) || !strings.HasPrefix(tagged, x.status+" ") {
			t.Errorf("%s: %q, %q", x.cmd, reported, tagged)
		}
	}
}

// TestReadErrorIsNotALoss checks that a failing disk causes the right answer or a temporary error.
// The answers for a lost message would be wrong, and a client would keep them.
func TestReadErrorIsNotALoss(t *testing.T) {
	for command, want := range map[string]string{
		"SEARCH BODY word":        "* SEARCH 1",
		"FETCH 1 PREVIEW":         `* 1 FETCH (PREVIEW "word")`,
		"FETCH 1 BODY.PEEK[TEXT]": "* 1 FETCH (BODY[TEXT] {6}\r\nword\r\n)",
	} {
		// The reads are the first attempt, the verification, and the second attempt.
		for pattern, status := range map[string]string{
			"x":    "OK",
			"xx":   "NO [UNAVAILABLE]",
			"x.x":  "NO [UNAVAILABLE]",
			"x.xx": "NO [UNAVAILABLE]",
		} {
			t.Run(command+" "+pattern, func(t *testing.T) {
				disk := storetest.NewFailingDisk()
				k := newKitWith(t, storetest.Options{FS: disk}, nil)
				k.deliver("INBOX", "Subject: one\r\n\r\nword\r\n")
				c := k.login("alice")
				c.ok("SELECT INBOX")
				disk.FailReads(pattern)
				defer disk.FailReads("")
				reported, tagged := c.do(command)
				if !strings.HasPrefix(tagged, status) || status == "OK" && !slices.Contains(reported, want) {
					t.Errorf("got %q and %q, want %s", reported, tagged, status)
				}
			})
		}
	}
}

// A client that is told only of a lost message does not ask again for one that was unavailable.
func TestTemporaryOmissionIsReported(t *testing.T) {
	for _, errs := range [][]error{{mailstore.ErrBucket, mailstore.ErrLost}, {mailstore.ErrLost, mailstore.ErrBucket}} {
		var b fetchBatch
		for _, cause := range errs {
			testkit.NoError(t, b.skipUnreadable(cause))
		}
		if b.damaged != mailstore.ErrBucket {
			t.Errorf("after %q: got %v", errs, b.damaged)
		}
	}
}
