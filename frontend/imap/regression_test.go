package imap

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// many selects INBOX and fills it with 100 times 2^doublings messages.
func (c *client) many(doublings int) {
	c.t.Helper()
	c.fill("INBOX", 100)
	c.ok("SELECT INBOX")
	for range doublings {
		c.ok("COPY 1:* INBOX")
	}
}

func TestCopyMany(t *testing.T) {
	c := newKit(t, nil).login("alice")
	c.many(7)
	if _, tagged := c.do("COPY 1:10001 Archive"); !strings.Contains(tagged, " 1:10001 1:10001] ") {
		t.Error(tagged)
	}
}

func TestSilentAtAnySize(t *testing.T) {
	c := newKit(t, nil).login("alice")
	c.many(5)
	// The second command has a piece that changes nothing.
	for _, set := range []string{"900:2100", "1:*"} {
		if lines := c.ok("STORE " + set + ` +FLAGS.SILENT (\Seen)`); len(lines) > 0 {
			t.Errorf("%s: %d responses", set, len(lines))
		}
	}
}

func TestTokenNamesAreQuoted(t *testing.T) {
	c := newKit(t, nil).login("alice")
	for _, name := range []string{"nil", "Nil", "2024", "1:5", "Flags", "ok", "+", "~x", "body[1"} {
		quoted := `"` + name + `"`
		c.ok("CREATE " + quoted)
		for _, cmd := range []string{`LIST "" %s`, "STATUS %s (MESSAGES)", "MYRIGHTS %s"} {
			if lines := c.ok(fmt.Sprintf(cmd, quoted)); len(lines) != 1 || !strings.Contains(lines[0], quoted) {
				t.Errorf("%q", lines)
			}
		}
	}
}

func TestInvalidNameIsNo(t *testing.T) {
	c := newKit(t, nil).login("alice")
	for _, name := range []string{`"R&D"`, "{1+}\r\n\xff", `"a//b"`} {
		c.ok("SELECT INBOX")
		for _, cmd := range []string{"CREATE %s", "DELETE %s", "RENAME Sent %s", "SUBSCRIBE %s", "STATUS %s (MESSAGES)",
			"UID COPY 1 %s", "APPEND %s {1+}\r\nx", "GETACL %s", "SELECT %s"} {
			c.gets(fmt.Sprintf(cmd, name), "NO [")
		}
		c.gets("CHECK", "BAD") // a failed SELECT closes the mailbox
	}
}

func TestSearchSplitAddress(t *testing.T) {
	k := newKit(t, nil)
	for _, a := range []string{"<a.b (x)@ (y) example.org>", "a . b @ example . org", "N <a(x).b@\r\n example.org>", `"a.b"@example.org`, "a.b, @example.org"} {
		k.deliver("INBOX", fmt.Sprintf("From: %[1]s\r\nCc: c@d, %[1]s\r\nSubject: %[1]s\r\n\r\nx\r\n", a))
	}
	c := k.login("alice")
	c.ok("SELECT INBOX")
	for key, want := range map[string]string{"FROM": "* SEARCH 1 2 3 4", "HEADER cc": "* SEARCH 1 2 3 4", "SUBJECT": "* SEARCH"} {
		if got := c.ok("SEARCH " + key + " A.b@example.org"); !slices.Contains(got, want) {
			t.Errorf("%s: %q", key, got)
		}
	}
}

func TestNotifySingleEvents(t *testing.T) {
	k := newKit(t, nil)
	other := k.login("alice")
	other.fill("INBOX", 1)
	other.ok("SELECT INBOX")
	for _, e := range []struct{ group, change, want string }{
		{"PERSONAL (MessageNew)", "COPY 1 Sent", "* STATUS Sent (MESSAGES 1"},
		{"SELECTED (FlagChange)", `STORE 1 +FLAGS (\Deleted)`, `FLAGS (\Deleted`},
		{"SELECTED (MessageExpunge)", "EXPUNGE", "* 1 EXPUNGE"},
	} {
		c := k.login("alice")
		c.ok("SELECT INBOX")
		c.ok("NOTIFY SET (" + e.group + ")")
		other.ok(e.change)
		if got := c.line(); !strings.Contains(got, e.want) {
			t.Errorf("%s: %q", e.group, got)
		}
	}
}

// Outside a sharing domain, shared mailboxes are listed only after the recipient
// has subscribed.
func TestSharesNeedAcceptance(t *testing.T) {
	k := newKit(t, nil)
	login := func(address string) *client {
		k.auth.ids[address] = k.stack.AddAccount(address, "secret")
		c := k.dial()
		c.line()
		c.ok("LOGIN " + address + " secret")
		return c
	}
	owner := login("owner@example.net")
	for address, c := range map[string]*client{"bob@example.org": k.login("bob"), "peer@example.net": login("peer@example.net")} {
		owner.ok("SETACL Sent " + address + " lr")
		for _, step := range []struct {
			cmd  string
			want int
		}{
			{`SUBSCRIBE "Other Users/owner@example.network/Sent"`, 0},
			{`SUBSCRIBE "Other Users/owner@example.net/Sent"`, 3},
			{`UNSUBSCRIBE "Other Users/owner@example.net/Sent"`, 0},
		} {
			c.ok(step.cmd)
			if got := c.ok(`LIST "" Other*`); len(got) != step.want {
				t.Errorf("%s after %s: %q", address, step.cmd, got)
			}
		}
	}
}
