package imap

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/storetest"
)

// openUnread returns a client that has enabled a capability and selected three unread messages.
func (k *kit) openUnread(capability string) *client {
	k.t.Helper()
	c := k.login("alice")
	c.ok("ENABLE IMAP4rev2 " + capability) // IMAP4rev2 has no \Recent
	c.fill("INBOX", 3)
	c.ok("SELECT INBOX")
	return c
}

var flagsOfFetch = regexp.MustCompile(`^\* (\d+) FETCH \((?:.*FLAGS (\([^)]*\)))?`)

// checkFetchedFlags compares the message number and the flags of each FETCH response with want.
func checkFetchedFlags(t *testing.T, responses []string, want string) {
	t.Helper()
	var got []string
	for _, response := range responses {
		if match := flagsOfFetch.FindStringSubmatch(response); match != nil {
			got = append(got, match[1]+match[2])
		}
	}
	if strings.Join(got, " ") != want {
		t.Errorf("got %q, want the flags %s", responses, want)
	}
}

// go-imap 1.2.1 and Ruby's net-imap 0.2.3 take a second response for another message.
func TestReadingAnswersOnce(t *testing.T) {
	for _, capability := range []string{"", "CONDSTORE"} {
		c := newKit(t, nil).openUnread(capability)
		for _, items := range []string{"BODY[]", "RFC822", "BODY[HEADER]", "(BODY.PEEK[1] BINARY[1])"} {
			c.ok(`STORE 1,3 FLAGS (work)`)
			c.ok(`STORE 2 FLAGS (\Seen)`)
			checkFetchedFlags(t, c.ok("UID FETCH 1:3 "+items), `1(\Seen work) 2 3(\Seen work)`)
			checkFetchedFlags(t, c.ok("NOOP"), "")
			checkFetchedFlags(t, c.ok("FETCH 1:3 FLAGS"), `1(\Seen work) 2(\Seen) 3(\Seen work)`)
		}
	}
}

func TestReadingReportsTheNewModSeq(t *testing.T) {
	c := newKit(t, nil).openUnread("CONDSTORE")
	got := c.ok("FETCH 1:3 BODY[]")
	want := c.ok("FETCH 1:3 (UID FLAGS MODSEQ BODY.PEEK[])")
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPipelinedReadingTakesOneCommit(t *testing.T) {
	for _, capability := range []string{"", "CONDSTORE"} {
		k := newKit(t, nil)
		c := k.openUnread(capability)
		var commits atomic.Int64
		k.mailGroup().Before(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) > 0 {
				commits.Add(1)
			}
			return nil
		})
		var responses []string
		for _, answer := range c.pipeline("FETCH 1 BODY[]", "FETCH 2 BODY.PEEK[]", "FETCH 3 BODY[]") {
			responses = append(responses, answer.untagged...)
		}
		checkFetchedFlags(t, responses, `1(\Seen) 2 3(\Seen)`)
		if n := commits.Load(); n != 1 {
			t.Errorf("%q: %d commits", capability, n)
		}
	}
}

func TestReadingDoesNotWaitForTheCommit(t *testing.T) {
	k := newKit(t, nil)
	c := k.openUnread("")
	received := make(chan struct{})
	defer close(received)
	k.mailGroup().Before(func(cluster.Proposal) error {
		<-received
		return nil
	})
	c.send("a FETCH 1 BODY[]\r\n")
	checkFetchedFlags(t, []string{c.line()}, `1(\Seen)`)
}

func TestReadingWithoutQuorumLeavesTrueFlags(t *testing.T) {
	for capability, want := range map[string]string{"": `1(\Seen) 1()`, "CONDSTORE": "1()"} {
		k := newKit(t, nil)
		c := k.openUnread(capability)
		k.mailGroup().Before(func(cluster.Proposal) error { return cluster.ErrStopped })
		checkFetchedFlags(t, c.ok("FETCH 1 (FLAGS BODY[])"), want)
	}
}

// Another session's change is announced, although the commit of \Seen overwrites its MODSEQ.
func TestReadingHidesNoOtherChange(t *testing.T) {
	for capability, want := range map[string]string{
		"":          `1(\Seen) 2(\Seen) 3(\Seen) 1(\Flagged \Seen) 2(\Seen work)`,
		"CONDSTORE": `1(\Flagged \Seen) 2(\Seen work) 3(\Seen)`,
	} {
		k := newKit(t, nil)
		c := k.openUnread(capability)
		other := k.login("alice")
		other.ok("ENABLE IMAP4rev2")
		other.ok("SELECT INBOX")
		g := k.mailGroup()
		g.Before(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) == 0 {
				return nil
			}
			g.Before(nil)
			other.ok(`STORE 1 +FLAGS (\Flagged)`)
			other.ok(`STORE 2 +FLAGS (work)`)
			return nil
		})
		checkFetchedFlags(t, c.ok("FETCH 1:3 BODY[]"), want)
	}
}

func TestUnsentMessageStaysUnread(t *testing.T) {
	for _, capability := range []string{"", "CONDSTORE"} {
		c := newKit(t, nil).openUnread(capability)
		raw := "Content-Transfer-Encoding: unknown\r\n\r\ntext\r\n"
		c.ok(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw))
		c.gets("FETCH 3:4 BINARY[1]", "NO [UNKNOWN-CTE]")
		checkFetchedFlags(t, c.ok("FETCH 3:4 FLAGS"), `3(\Seen) 4()`)
	}
}

// openLargeUnread returns a client with CONDSTORE that has selected 64 unread messages of 1 MB.
func (k *kit) openLargeUnread() *client {
	c := k.login("alice")
	c.ok("ENABLE IMAP4rev2 CONDSTORE")
	raw := "Subject: large\r\n\r\n" + strings.Repeat(strings.Repeat("x", 98)+"\r\n", 10_000)
	c.ok(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw))
	c.ok("SELECT INBOX")
	for range 6 {
		c.ok("COPY 1:* INBOX")
	}
	return c
}

func TestLargeFetchAnswersOnce(t *testing.T) {
	c := newKit(t, nil).openLargeUnread()
	c.ok(`STORE 2:5,8 FLAGS (\Seen)`)
	checkFetchedFlags(t, c.ok("FETCH 1:12 BODY[]"), `1(\Seen) 2 3 4 5 6(\Seen) 7(\Seen) 8 9(\Seen) 10(\Seen) 11(\Seen) 12(\Seen)`)
	checkFetchedFlags(t, c.ok("FETCH 12:13 FLAGS"), `12(\Seen) 13()`)
}

// Mail that a client is far from getting is not marked as read, and what was marked ahead is unread
// again after its connection has broken.
func TestStalledFetchLeavesMailUnread(t *testing.T) {
	pipelined := ""
	for i := range 64 {
		pipelined += fmt.Sprintf("a FETCH %d BODY[]\r\n", i+1)
	}
	for _, commands := range []string{"a FETCH 1:* BODY[]\r\n", pipelined} {
		k := newKit(t, nil)
		c := k.openLargeUnread()
		other := k.login("alice")
		other.ok("ENABLE IMAP4rev2")
		other.ok("SELECT INBOX")
		isUnread := func(n int) bool {
			return slices.Contains(other.ok(fmt.Sprintf("FETCH %d FLAGS", n)), fmt.Sprintf("* %d FETCH (FLAGS ())", n))
		}

		var commits atomic.Int64
		k.mailGroup().Before(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) > 0 && commits.Add(1) == 1 {
				c.conn.Close()
			}
			return nil
		})
		c.send(commands)
		testkit.WaitUntil(t, time.Minute, "the unsent messages to be unread", func() bool { return commits.Load() > 1 && isUnread(5) })

		stalled := k.login("alice")
		stalled.ok("SELECT INBOX (CONDSTORE)")
		stalled.send(commands)
		for !strings.Contains(stalled.line(), "BODY[]") {
		}
		if !isUnread(64) {
			t.Error("the last message is marked as read long before it is sent")
		}
		stalled.conn.Close()
	}
}

func TestReadingSharedMailNeedsTheRight(t *testing.T) {
	for _, capability := range []string{"", "CONDSTORE"} {
		for rights, want := range map[string]string{"lrw": "1()", "lrs": `1(\Seen)`} {
			alice, bob := newKit(t, nil).shareTeam(rights)
			alice.fill("Team", 1)
			bob.ok("ENABLE IMAP4rev2 " + capability)
			bob.ok(`SELECT "Other Users/alice@example.org/Team"`)
			checkFetchedFlags(t, bob.ok("FETCH 1 (FLAGS BODY[])"), want)
			checkFetchedFlags(t, bob.ok("FETCH 1 FLAGS"), want)
		}
	}
}
