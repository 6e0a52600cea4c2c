package imap

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/mailstore/commit"
)

// store puts a message into alice's INBOX without the limits of APPEND.
func (k *kit) store(raw string) {
	k.t.Helper()
	x := message.Parse([]byte(raw))
	summary, err := x.AppendBinary(nil)
	testkit.NoError(k.t, err)
	a := k.stack.Open(k.alice)
	box, err := a.Mailbox("INBOX")
	testkit.NoError(k.t, err)
	m := commit.Message{Raw: []byte(raw), HeaderLen: x.HeaderLen, Summary: summary}
	if _, err := k.stack.Commit.Append(k.t.Context(), a, box.ID, []commit.AppendMessage{{Message: m}}, 0); err != nil {
		k.t.Fatal(err)
	}
}

func liveBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func repeated(n int, item string) string {
	return "(" + strings.TrimSpace(strings.Repeat(item+" ", n)) + ")"
}

// A response that the client does not read holds little memory.
func TestResponseMemory(t *testing.T) {
	bomb := "From: " + strings.Repeat("a,", 400_000) + "\r\n\r\nx\r\n"
	nested := "Content-Type: multipart/digest; boundary=x\r\n" + strings.Repeat("\r\n--x\r\n\r\n"+bomb, 3)
	for _, e := range []struct{ name, raw, fetch string }{
		{"fields", bomb, repeated(200, "BODY.PEEK[HEADER.FIELDS (FROM X)]")},
		{"envelope", bomb, repeated(4, "ENVELOPE")},
		{"nested fields", nested, repeated(200, "BODY.PEEK[1.HEADER.FIELDS (FROM)]")},
		{"structure", nested, "BODYSTRUCTURE"},
	} {
		t.Run(e.name, func(t *testing.T) {
			k := newKit(t, nil)
			k.store(e.raw)
			k.login("alice").holdsLittle("FETCH 1 " + e.fetch)
		})
	}
	t.Run("flags", func(t *testing.T) {
		c := newKit(t, nil).login("alice")
		c.many(3)
		for i := range 5 {
			var words []string
			for j := range maxKeywords {
				words = append(words, fmt.Sprintf("k%d%0240d", i, j))
			}
			c.ok("STORE 1:* +FLAGS.SILENT (" + strings.Join(words, " ") + ")")
		}
		c.holdsLittle("FETCH 1:* FLAGS")
	})
}

func (c *client) holdsLittle(cmd string) {
	c.t.Helper()
	c.ok("SELECT INBOX")
	before := liveBytes()
	c.send("x " + cmd + "\r\n")
	testkit.NoError(c.t, c.conn.SetReadDeadline(time.Now().Add(time.Minute)))
	if b, err := c.r.Peek(9); string(b) != "* 1 FETCH" {
		c.t.Fatalf("%q: %v", b, err)
	}
	if reserved := liveBytes() - before; reserved > 40<<20 {
		c.t.Errorf("the response holds %d MiB", reserved>>20)
	}
}

// Responses are complete and in order when a batch is cut or turns to streaming.
func TestLargeResponsesAreWhole(t *testing.T) {
	k := newKit(t, nil)
	headers := []string{"To: a\r\n\r\n", "To: " + strings.Repeat("b", 400_000) + "\r\n\r\n", "To: c\r\n\r\n"}
	for _, h := range headers {
		k.store(h + "x")
	}
	c := k.login("alice")
	c.ok("SELECT INBOX")
	lines := c.ok("FETCH 1:* " + repeated(4, "BODY.PEEK[HEADER]"))
	for i, h := range headers {
		if want := fmt.Sprintf("* %d FETCH (%s)", i+1, strings.Repeat(fmt.Sprintf(" BODY[HEADER] {%d}\r\n%s", len(h), h), 4)[1:]); at(lines, i) != want {
			t.Errorf("message %d: %.80q", i+1, at(lines, i))
		}
	}
	c.fill("INBOX", 97)
	words := ""
	for i := range maxKeywords {
		words += fmt.Sprintf(" k%0240d", i)
	}
	c.ok("STORE 1:* +FLAGS.SILENT" + words)
	lines = c.ok("FETCH 1:* FLAGS")
	for i := range max(len(lines), 100) {
		if !strings.HasPrefix(at(lines, i), fmt.Sprintf("* %d FETCH", i+1)) {
			t.Fatalf("response %d: %.40q", i+1, at(lines, i))
		}
	}
}
