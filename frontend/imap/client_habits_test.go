package imap

import (
	"bytes"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestManyConnections: Apple Mail, and a family behind one address, open many
// at a time. 64 for an account are always let in, and are counted for the
// account, not for the address they come from.
func TestManyConnections(t *testing.T) {
	k := newKit(t, nil)
	var all []*client
	for range 64 {
		all = append(all, k.login("alice"))
	}
	k.login("bob").ok("SELECT INBOX")
	for _, c := range all {
		c.ok("SELECT INBOX")
	}
	k.deliver("INBOX", "Subject: x\r\n\r\nx\r\n")
	for i, c := range all {
		if lines := strings.Join(c.ok("NOOP"), "\n"); !strings.Contains(lines, "* 1 EXISTS") {
			t.Errorf("connection %d: %q", i, lines)
		}
	}
}

// goodbyes calls told on each connection before the client learns that its LOGOUT
// is done.
type goodbyes struct {
	net.Listener
	reported func()
}

func (l *goodbyes) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return goodbye{c, l.reported}, err
}

type goodbye struct {
	net.Conn
	reported func()
}

func (c goodbye) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("LOGOUT completed")) {
		c.reported()
	}
	return c.Conn.Write(p)
}

// TestLogoutMakesRoom checks that a connection slot is free as soon as LOGOUT is
// answered. K-9 Mail suspends push for an hour when a login is refused.
func TestLogoutMakesRoom(t *testing.T) {
	k := newKit(t, nil)
	said := make(chan string, 1)
	k.listen = func(l net.Listener) net.Listener {
		return &goodbyes{l, func() {
			c := k.dial()
			c.line()
			_, tagged := c.do("LOGIN alice@example.org secret")
			said <- tagged
		}}
	}
	k.serve(func(c *Config) { c.Conns.SetAccountLimit(1) }, false)
	k.login("alice").ok("LOGOUT")
	if s := <-said; !strings.HasPrefix(s, "OK ") {
		t.Errorf("the next login: %s", s)
	}
}

// TestUIDValidityStays: clients throw everything away when it changes. It stays
// through all that may happen to a mailbox but its end, and no other mailbox of
// that name has it again.
func TestUIDValidityStays(t *testing.T) {
	k := newKit(t, nil)
	c := k.login("alice")
	validity := func(box string) string {
		t.Helper()
		m := regexp.MustCompile(`UIDVALIDITY (\d+)`).FindStringSubmatch(strings.Join(c.ok("STATUS "+box+" (UIDVALIDITY)"), "\n"))
		if m == nil {
			t.Fatal("no UIDVALIDITY")
		}
		return m[1]
	}
	c.ok("CREATE box")
	first := validity("box")
	for i, cmd := range []string{"APPEND box {4+}\r\na: b", "SELECT box", "STORE 1 +FLAGS (\\Deleted)", "EXPUNGE", "CLOSE", "SUBSCRIBE box", "CREATE box/below", "DELETE box/below", "RENAME box case", "RENAME case box"} {
		c.ok(cmd)
		if cmd == "RENAME box case" {
			continue
		}
		if got := validity("box"); got != first {
			t.Errorf("%d %s: %s was %s", i, cmd, got, first)
		}
	}
	seen := map[string]bool{first: true}
	for range 3 {
		c.ok("DELETE box")
		c.ok("CREATE box")
		v := validity("box")
		if seen[v] {
			t.Errorf("%s comes again", v)
		}
		seen[v] = true
		if got := c.ok("STATUS box (UIDNEXT)"); !strings.Contains(strings.Join(got, ""), "UIDNEXT 1)") {
			t.Error(got)
		}
	}
}

// TestMbsyncGetsFlagUpdatesWithoutUID changes a message that is newer than all that the client asks for.
// If that update had a UID, mbsync would never fetch the new message before it.
func TestMbsyncGetsFlagUpdatesWithoutUID(t *testing.T) {
	const plain, withUID = "* 66 FETCH (FLAGS (", "* 66 FETCH (UID 66 FLAGS ("
	for name, x := range map[string]struct{ first, tag, want string }{
		"mbsync":      {"NOOP", "7", plain},
		"mutt":        {"NOOP", "a0007", withUID},
		"Thunderbird": {`ID ("name" "Thunderbird")`, "7", withUID},
		"IMAP4rev2":   {"ENABLE IMAP4rev2", "7", withUID},
		"CONDSTORE":   {"ENABLE CONDSTORE", "7", withUID},
		"NOTIFY":      {"NOTIFY SET (SELECTED (MessageNew MessageExpunge FlagChange))", "7", withUID},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKit(t, nil)
			other := k.openLargeUnread()
			c := k.login("alice")
			c.ok(x.first)
			c.ok("SELECT INBOX")
			other.ok("COPY 1:2 INBOX")
			checkUpdate := func(when string) {
				t.Helper()
				lines, _ := c.until(x.tag)
				if !slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, x.want) }) {
					t.Errorf("%s a FETCH, no response begins with %q: %.40q", when, x.want, lines[max(0, len(lines)-3):])
				}
			}

			// The command cannot end before the client has read most of its 64 MB.
			c.send(x.tag + " UID FETCH 1:64 (BODY.PEEK[])\r\n")
			for !strings.HasPrefix(c.line(), "* 1 FETCH ") {
			}
			other.ok(`STORE 66 +FLAGS (\Seen)`)
			checkUpdate("after")

			other.ok(`STORE 66 +FLAGS (\Flagged)`)
			c.send(x.tag + " UID FETCH 1:2 (UID FLAGS)\r\n")
			checkUpdate("before")
		})
	}
}
