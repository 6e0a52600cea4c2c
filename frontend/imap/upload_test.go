package imap

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// Unfinished APPENDs of the largest size do not keep anybody out.
func TestAnnouncedAppendHoldsNoMemory(t *testing.T) {
	k := newKit(t, nil)
	for i := range 6 {
		c := k.login([]string{"alice", "bob"}[i%2])
		c.send("a APPEND INBOX {52428800}\r\n")
		if l := c.line(); l != "+ Ready" {
			t.Fatalf("upload %d: %s", i, l)
		}
	}
	k.login("bob").fill("INBOX", 1)
}

// The rest of a literal that is refused halfway is skipped, not executed.
func TestAppendRefusedHalfway(t *testing.T) {
	k := newKit(t, func(c *Config) { c.Limits.MessageSize, c.Limits.AppendMemory = 1<<20, 1<<20 })
	other, c := k.login("alice"), k.login("alice")
	other.send("a APPEND INBOX {1000}\r\n")
	other.line()
	raw := "A: b\r\n\r\n" + strings.Repeat("x LOGOUT\r\n", 100_000)
	command := fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw)
	c.gets(command+" {10+}\r\nx LOGOUT\r\n", "NO [LIMIT]")
	other.conn.Close()
	testkit.WaitUntil(t, clientWait, "memory is kept", func() bool { return k.srv.AppendMemory().Used == 0 })
	c.ok(command)
	c.ok("SELECT INBOX")
	if got := strings.Join(c.ok("FETCH 1:* BODY[]"), "\r\n"); strings.Count(got, "x LOGOUT") != 100_000 {
		t.Error("the message changed while its buffer grew")
	}
}

func TestAppendMinRate(t *testing.T) {
	testkit.MarkSlow(t)
	k := newKit(t, func(c *Config) { c.Limits.Progress = 2 * time.Second })
	c := k.login("alice")
	c.send("a APPEND INBOX {1000000+}\r\n")
	tick := time.Tick(50 * time.Millisecond)
	for range 400 {
		<-tick
		if _, err := c.conn.Write([]byte("x")); err != nil {
			return
		}
	}
	t.Error("20 bytes a second keep an upload open")
}

func TestAppendHeaderLimit(t *testing.T) {
	c := newKit(t, nil).login("alice")
	c.fill("INBOX", 1)
	c.ok("SELECT INBOX")
	half := "X: " + strings.Repeat("x", 300<<10) + "\r\n"
	literal := func(s string) string { return fmt.Sprintf("{%d+}\r\n%s", len(s), s) }
	for _, command := range []string{
		"APPEND INBOX " + literal(half+half),
		"REPLACE 1 INBOX " + literal(half+half),
		"APPEND INBOX CATENATE (TEXT " + literal(half) + " TEXT " + literal(half) + ")",
	} {
		c.gets(command, "NO [TOOBIG] Message header is larger than 512 KiB")
	}
	c.ok("APPEND INBOX " + literal(half+"\r\n"+half))
}
