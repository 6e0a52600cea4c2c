package imap

import (
	"strings"
	"testing"

	"altmail.se/altmail/mailstore/change"
)

// TestIdleClientsGetAllChanges checks that idle clients of one mailbox receive all
// changes, although they start from different states.
func TestIdleClientsGetAllChanges(t *testing.T) {
	k := newKit(t, nil)
	c := k.login("alice")
	c.ok("APPEND INBOX {6+}\r\nA: b\r\n")
	c.ok("SELECT INBOX")
	var crowd []*client
	join := func() {
		o := k.login("alice")
		o.ok("SELECT INBOX")
		o.send("i IDLE\r\n")
		o.until("+")
		crowd = append(crowd, o)
	}
	for range 8 {
		join()
	}
	for _, step := range []struct{ cmd, reported string }{
		{"APPEND INBOX {6+}\r\nA: b\r\n", "* 2 EXISTS"},
		{"STORE 1 +FLAGS.SILENT (\\Flagged)", "* 1 FETCH (UID 1 FLAGS (\\Flagged"},
		{"STORE 1 +FLAGS.SILENT (new1)", "* 1 FETCH (UID 1 FLAGS (\\Flagged new1"},
		{"APPEND INBOX (new2) {6+}\r\nA: b\r\n", "* 3 EXISTS"},
		{"STORE 2 +FLAGS.SILENT (\\Deleted new3)", "* 2 FETCH (UID 2 FLAGS (\\Deleted new3"},
		{"EXPUNGE", "* 2 EXPUNGE"},
		{"APPEND INBOX {6+}\r\nA: b\r\n", "* 3 EXISTS"},
	} {
		c.ok(step.cmd)
		for i, o := range crowd {
			flags := ""
			for line := ""; !strings.HasPrefix(line, step.reported); {
				if line = o.line(); strings.HasPrefix(line, "* FLAGS ") {
					flags = line
				}
			}
			if _, word, ok := strings.Cut(step.reported, "new"); ok && !strings.Contains(flags, "new"+word) {
				t.Errorf("client %d was not told of the keyword new%s: %q", i, word, flags)
			}
		}
		join() // it starts at the others' current state
	}
	for _, o := range crowd {
		o.send("DONE\r\n")
		o.until("i")
	}
}

// TestNoopNeedsNoHint: a change is visible in the state before the feed hints at it. NOOP
// announces an expunge that a FETCH may have met in between.
func TestNoopNeedsNoHint(t *testing.T) {
	k := newKit(t, func(c *Config) { c.Feed = change.New() })
	c, other := k.login("alice"), k.login("alice")
	c.ok("APPEND INBOX (\\Deleted) {6+}\r\nA: b\r\n")
	c.ok("SELECT INBOX")
	other.ok("SELECT INBOX")
	other.ok("EXPUNGE")
	c.send("n NOOP\r\n")
	if line := c.line(); !strings.HasPrefix(line, "* 1 EXPUNGE") {
		t.Errorf("got %q", line)
	}
}
