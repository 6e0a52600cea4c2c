package imap

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/fulltext"
)

// TestAnswersFromSummary: SEARCH SUBJECT and BODYSTRUCTURE, which read the summary, say
// what the message itself says; whether it has a Subject, several, one too large to be
// kept, or a header without an end.
func TestAnswersFromSummary(t *testing.T) {
	rnd := rand.New(rand.NewPCG(8, 8))
	k := newKit(t, nil)
	c := k.login("alice")
	letters := []string{
		"From: a@b\r\n\r\nno subject", "Subject: one meeting\r\n", "Subject:\r\n\r\n", "\r\nSubject: meeting in the body",
		"Subject: one\r\nTo: x@y\r\nsubject: second meeting\r\n\r\nx", "subject : odd\r\n meeting\r\n\r\nx",
		"Subject: " + strings.Repeat("very long ", 2000) + "meeting\r\n\r\nx",
		strings.Repeat("To: a@b\r\n", 200) + "Subject: late meeting\r\n\r\nx",
		"X-Subject: meeting\r\nFrom: meeting <a@b>\r\n\r\nx",
		"Subject: many parts\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n" + strings.Repeat("--b\r\nContent-Type: image/png; name=something.png\r\n\r\nx\r\n", 2000),
	}
	for len(letters) < 80 {
		if raw := strangeLetter(rnd); !strings.Contains(raw, "\x00") {
			letters = append(letters, raw)
		}
	}
	for _, raw := range letters {
		c.ok(fmt.Sprintf("APPEND INBOX {%d+}\r\n%s", len(raw), raw))
	}
	c.ok("SELECT INBOX")
	for _, text := range []string{"meeting", "MÖTE", "one", "late", "very long m", "", "absent", "inner"} {
		n := fulltext.NewNeedle(text)
		want := "* SEARCH"
		for i, raw := range letters {
			if n.InField([]byte(raw)[:message.Parse([]byte(raw)).HeaderLen], "Subject") {
				want += fmt.Sprintf(" %d", i+1)
			}
		}
		if got := c.ok(fmt.Sprintf("SEARCH CHARSET UTF-8 SUBJECT {%d+}\r\n%s", len(text), text)); strings.TrimSpace(got[0]) != want {
			t.Errorf("SUBJECT %q: %q, want %q", text, got[0], want)
		}
	}
	for i, line := range c.ok("FETCH 1:* BODYSTRUCTURE")[:len(letters)] {
		out, _ := message.Parse([]byte(letters[i])).AppendBodyStructure(nil, message.StructureForm{Extended: true})
		if want := fmt.Sprintf("* %d FETCH (BODYSTRUCTURE %s)", i+1, out); line != want {
			t.Errorf("message %d: %.300q, want %.300q", i+1, line, want)
		}
	}
}
