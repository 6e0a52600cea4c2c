package imap

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/storetest"
)

// TestAppendOvertaken: between the "+" and the literal the mailbox may go, or
// its name may go to another one. The message goes to the mailbox it was let in
// for, or nowhere; and the next APPEND looks again.
func TestAppendOvertaken(t *testing.T) {
	k := newKit(t, nil)
	a, b := k.login("alice"), k.login("alice")
	begin := func(tag, box string) {
		t.Helper()
		a.send(tag + " APPEND " + box + " {5}\r\n")
		if l := a.line(); !strings.HasPrefix(l, "+") {
			t.Fatalf("no place for the literal: %s", l)
		}
	}
	end := func(tag, want string) {
		t.Helper()
		a.send("a\r\n\r\n\r\n")
		if _, got := a.until(tag); !strings.HasPrefix(got, want) {
			t.Errorf("%s, want %s", got, want)
		}
	}
	b.ok("CREATE box")
	begin("x1", "box")
	b.ok("DELETE box")
	end("x1", "NO [TRYCREATE]")

	b.ok("CREATE box")
	begin("x2", "box")
	b.ok("RENAME box old")
	b.ok("CREATE box")
	end("x2", "OK [APPENDUID")
	begin("x3", "box")
	end("x3", "OK [APPENDUID")
	begin("x4", "box")
	end("x4", "OK [APPENDUID")
	// Another one of the name is as good as the one that is gone.
	begin("x5", "box")
	b.ok("DELETE box")
	b.ok("CREATE box")
	end("x5", "OK [APPENDUID")
	b.fill("INBOX", 1)
	b.ok("SELECT INBOX")
	b.ok("COPY 1 box")
	for box, n := range map[string]string{"old": "0", "box": "2"} {
		if got := strings.Join(b.ok("STATUS "+box+" (MESSAGES)"), " "); !strings.Contains(got, "MESSAGES "+n) {
			t.Errorf("%s: %s, want %s messages", box, got, n)
		}
	}
}

// TestAppendShare checks that a slow upload does not block other clients.
func TestAppendShare(t *testing.T) {
	k := newKit(t, func(c *Config) {
		c.Limits.MessageSize, c.Limits.AppendMemory, c.Limits.Quorum = 1<<20, 8<<20, 50*time.Millisecond
	})
	for i := range 9 {
		alice := k.login("alice")
		alice.send("x APPEND INBOX {1048576}\r\n")
		if l := alice.line(); l[0] != '+' && (i < 4 || !strings.HasPrefix(l, "x NO [LIMIT]")) {
			t.Errorf("message %d: %s", i, l)
		}
	}
	bob := k.login("bob")
	bob.fill("INBOX", 1)
}

// TestAppendTooMany: that messages are too many for one APPEND is said before the first
// that is is sent.
func TestAppendTooMany(t *testing.T) {
	k := newKit(t, nil)
	c := k.login("alice")
	c.send("x APPEND INBOX")
	for i := range commit.MaxAppend + 1 {
		c.send(" {1}\r\n")
		l := c.line()
		if l[0] != '+' {
			if i != commit.MaxAppend || !strings.HasPrefix(l, "x NO [LIMIT]") {
				t.Errorf("message %d: %s", i+1, l)
			}
			return
		}
		c.send("x")
	}
	t.Error("all were let in")
}

// TestAppendAfterQuotaChange checks that APPEND uses space that was freed through another
// node, although this node has not yet applied that.
func TestAppendAfterQuotaChange(t *testing.T) {
	k := newKitWith(t, impatient, nil)
	c := k.login("alice")
	c.fill("INBOX", 1)
	k.option("quota 0 1")
	const command = "APPEND INBOX {14+}\r\nSubject: x\r\n\r\n"
	c.gets(command, "NO [OVERQUOTA]")
	g := k.stack.Solo(k.stack.Open(k.alice).Group())
	g.OnRead(func() error {
		g.OnRead(nil)
		return k.stack.Commit.SetQuota(t.Context(), k.alice, 0, 2)
	})
	c.ok(command)
}

// TestOutdatedMailboxName checks that a command acts on the mailbox that has the name now,
// although this node has not yet applied that the former one was renamed.
func TestOutdatedMailboxName(t *testing.T) {
	commands := []string{"APPEND Work" + shortMessage, "COPY 1 Work", "MOVE 1 Work", "REPLACE 1 Work" + shortMessage, "SETACL Work bob@example.org lr"}
	for _, cmd := range commands {
		k := newKit(t, nil)
		c, other := k.login("alice"), k.login("alice")
		c.ok("CREATE Work")
		c.ok("SELECT INBOX")
		c.fill("INBOX", 1)
		g := k.mailGroup()
		var renamed atomic.Bool
		catchUp := func() error {
			if !renamed.Swap(true) {
				other.ok("RENAME Work Private")
				other.ok("CREATE Work")
			}
			return nil
		}
		g.OnRead(catchUp)
		g.Before(func(p cluster.Proposal) error {
			if storetest.CountChanges(p) == 0 {
				return nil
			}
			return catchUp()
		})
		c.ok(cmd)
		got := strings.Join(append(c.ok("STATUS Private (MESSAGES)"), c.ok("GETACL Private")...), " ")
		if !strings.Contains(got, "MESSAGES 0") || strings.Contains(got, "bob") {
			t.Errorf("%q changed the renamed mailbox: %s", cmd, got)
		}
	}
}

// TestExpungeOfOthers checks that EXPUNGE honors a \Deleted that another node has
// acknowledged but this node has not yet applied.
func TestExpungeOfOthers(t *testing.T) {
	k := newKitWith(t, impatient, nil)
	a, b := k.login("alice"), k.login("alice")
	a.fill("INBOX", 3)
	b.ok("SELECT INBOX")
	a.ok("SELECT INBOX")
	g := k.stack.Solo(k.stack.Open(k.alice).Group())
	late := func() {
		g.OnRead(func() error {
			g.OnRead(nil)
			b.ok("STORE 1 +FLAGS.SILENT (\\Deleted)")
			return nil
		})
	}
	late()
	if lines := a.ok("EXPUNGE"); !slices.Contains(lines, "* 1 EXPUNGE") {
		t.Errorf("%q", lines)
	}
	b.ok("NOOP")
	late()
	a.ok("CLOSE")
	if lines := b.ok("NOOP"); !slices.Contains(lines, "* 1 EXPUNGE") {
		t.Errorf("%q", lines)
	}
	// If the node cannot sync, EXPUNGE fails, but the client can still leave the
	// mailbox.
	a.ok("SELECT INBOX")
	g.Unavailable(true)
	defer g.Unavailable(false)
	a.gets("EXPUNGE", "NO [UNAVAILABLE]")
	a.ok("CLOSE")
}

// An empty message is refused as empty, also by a full account.
func TestEmptyAppendToFullAccount(t *testing.T) {
	k := newKit(t, nil)
	alice := k.login("alice")
	alice.fill("INBOX", 1)
	testkit.NoError(t, k.stack.Commit.SetQuota(t.Context(), k.alice, 0, 1))
	if got := alice.pipeline("APPEND INBOX {0+}\r\n")[0].tagged; !strings.Contains(got, "Message is empty") {
		t.Errorf("the answer is %q", got)
	}
}
