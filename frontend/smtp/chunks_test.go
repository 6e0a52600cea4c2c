package smtp

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// The engine takes in chunks beside the commands. An empty one is answered before
// its goroutine need have begun, so a command that follows must not confuse it.
func TestCommandBesideChunk(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, nil)
	for range 50 {
		c := dial(t, addr)
		c.want("220")
		c.send("EHLO x\r\nMAIL FROM:<a@b>\r\nRCPT TO:<anna@here.example>\r\nBDAT 0\r\nDATA\r\n")
		c.want("250", "250", "250", "250", "502")
		c.send("NOOP\r\n")
		c.want("250")
		c.send("BDAT 8 LAST\r\nA: b\r\n\r\n")
		c.want("250 2.0.0")
		c.send("QUIT\r\n")
		c.want("221")
	}
	if n := len(w.got()); n != 50 {
		t.Errorf("%d messages", n)
	}
}

// The reply to an abandoned message must not be used for the next one.
func TestChunksGivenUp(t *testing.T) {
	for role, hello := range map[Role]string{MX: "EHLO", LMTP: "LHLO"} {
		w := &world{}
		_, addr := start(t, w, role, nil)
		for range 200 {
			c := dial(t, addr)
			c.want("220")
			tx := "MAIL FROM:<a@b>\r\nRCPT TO:<anna@here.example>\r\n"
			c.send(hello + " x\r\n" + tx + "BDAT 3\r\nA: RSET\r\n" + tx + "BDAT 8 LAST\r\nA: b\r\n\r\nQUIT\r\n")
			c.want("250", "250", "250", "250", "250", "250", "250")
			if got := c.reply(); !strings.HasPrefix(got, "250 2.0.0") {
				t.Fatalf("%v: a message that was stored is answered %q", role, got)
			}
			c.want("221")
		}
		if n := len(w.got()); n != 200 {
			t.Errorf("%v: %d messages", role, n)
		}
	}
}

// chunks sends a message by BDAT in pieces of a size.
func (c *client) chunks(raw string, size int, reply string) {
	c.t.Helper()
	for chunk := range slices.Chunk([]byte(raw), size) {
		c.send(fmt.Sprintf("BDAT %d\r\n%s", len(chunk), chunk))
		c.want("250")
	}
	c.send("BDAT 0 LAST\r\n")
	c.want(reply)
}

func TestBareLineEndsInChunks(t *testing.T) {
	w := &world{}
	_, addr := start(t, w, MX, func(c *Config) { c.MaxMessage = 100 })
	c := dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250")
	const envelope = "C: MAIL FROM:<a@b>\nS: 250\nC: RCPT TO:<anna@here.example>\nS: 250"
	for raw, want := range map[string]string{
		"A: b\n c\n\nx\n.\ny\r\n":    "A: b\r\n c\r\n\r\nx\r\n.\r\ny\r\n",
		"A: b\rC: d\r\n\r\nx\ry":     "A: b C: d\r\n\r\nx y",
		"A: b\r\r\n\r\r\nx\r\r\n":    "A: b\r\n\r\nx\r\n",
		"A: b\nReturn-Path: <>\n\nx": "A: b\r\n\r\nx",
	} {
		for _, size := range []int{1, 100} {
			c.talk(envelope)
			c.chunks(raw, size, "250")
			if got := w.got(); !strings.HasSuffix(got[len(got)-1].raw, traced(want)) {
				t.Errorf("%q is stored as %q", raw, got[len(got)-1].raw)
			}
		}
	}
	c.talk(envelope)
	c.chunks(strings.Repeat("\n", 60), 100, "552")

	_, addr = start(t, w, Submission, nil)
	c = dial(t, addr)
	c.talk("S: 220\nC: EHLO x\nS: 250\nC: AUTH PLAIN " + b64("\x00anna\x00secret") + "\nS: 235")
	for raw, reply := range map[string]string{
		"From: anna@here.example\n\nx\n":                     "250",
		"Subject: x\nFrom: bo@here.example\n\n":              "550 5.7.1",
		"From\r: bo@here.example\n\n":                        "550 5.7.1",
		"From: anna@here.example\r\n\r, bo@here.example\n\n": "550 5.7.1",
	} {
		c.talk(strings.Replace(envelope, "a@b", "anna@here.example", 1))
		c.chunks(raw, 100, reply)
	}
}

func FuzzRepairLineEnds(f *testing.F) {
	f.Add([]byte("A: b\r\r\n\r c\n\nx\ry\r"))
	srv, _ := start(f, &world{}, LMTP, nil)
	f.Fuzz(func(t *testing.T, raw []byte) {
		in := (&session{srv: srv}).newIntake(&transaction{cfg: srv.config()}, 0)
		defer in.drop()
		if _, err := in.repairLineEnds(raw); err != nil {
			t.Fatal(err)
		}
		got, strip := in.message(), strings.NewReplacer("\r", "", " ", "")
		if !onlyCRLF(got) || strip.Replace(string(got)) != strip.Replace(string(raw)) || int64(len(in.buf)) > in.reserved {
			t.Fatalf("got %q", got)
		}
	})
}
