package mbox

import (
	"bufio"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
)

// encodeMessages returns an mbox file. Its small buffer splits long lines.
func encodeMessages(t *testing.T, messages ...string) string {
	t.Helper()
	var file strings.Builder
	w := bufio.NewWriter(&file)
	e := Encoder{reader: bufio.NewReaderSize(nil, maxFieldStart)}
	for _, raw := range messages {
		testkit.NoError(t, e.WriteMessage(w, &migrate.Message{UID: 7, Date: time.Unix(86400, 0)}, strings.NewReader(raw)))
	}
	testkit.NoError(t, w.Flush())
	return file.String()
}

func TestWrittenBytes(t *testing.T) {
	const start = "From MAILER-DAEMON Fri Jan  2 00:00:00 1970\nStatus: O\nX-UID: 7\n"
	long := strings.Repeat("x", maxFieldStart-1)
	spaces := strings.Repeat(" ", maxFieldStart)
	for _, c := range [][2]string{
		{"Content-Length" + spaces + ": 600\r\n", "Old-Content-Length" + spaces + ": 600\n\n"},
		{"X-Keywords: a\r\nX-UID: 9\r\nX-UIDL: 9\r\n", "Old-X-Keywords: a\nOld-X-UID: 9\nX-UIDL: 9\n\n"},
		{"X-IMAP: 1 2\r\nX-IMAPbase: 1 2\r\n", "Old-X-IMAP: 1 2\nOld-X-IMAPbase: 1 2\n\n"},
		{"A: b\r\n\r\nFrom x\r\n>From y\r\na\rb\r\n>", "A: b\n\n>From x\n>>From y\na\rb\n>\n\n"},
		{"A: b\r\n\r\n" + long + "\r\n" + long + "From \r\n", "A: b\n\n" + long + "\n" + long + "From \n\n"},
		{"A: b\r\n\r\nbinary\nFrom x\r\n", "A: b\r\n\r\nbinary\n>From x\r\n\n"},
		{"content-length : 11\r\nX-Status: D\r\n\r\nStatus: 5\r\n", "Old-content-length : 11\nOld-X-Status: D\n\nStatus: 5\n\n"},
	} {
		if got := encodeMessages(t, c[0]); got != start+c[1] {
			t.Errorf("%q is written as %q", c[0], got)
		}
	}
}

func FuzzRoundTrip(f *testing.F) {
	for _, end := range []string{"", "\r", "\n", "\r\n\r\n" + from + "A: b", "\r\n>>From "} {
		f.Add(end)
		f.Add(strings.Repeat("x", maxFieldStart-1) + end)
	}
	f.Fuzz(func(t *testing.T, body string) {
		raw := "A: b\r\n\r\n" + body + "\r\n"
		got, err := readAll(t, encodeMessages(t, raw, raw))
		if err != nil || len(got) != 2 {
			t.Fatalf("%d messages, %v", len(got), err)
		}
		for _, m := range got {
			if string(m.Raw) != raw {
				t.Errorf("%q is read as %q", raw, m.Raw)
			}
		}
	})
}
