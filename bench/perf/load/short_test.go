package load

import (
	"bytes"
	"strings"
	"testing"

	"altmail.se/altmail/bench/perf/corpus"
)

func TestShort(t *testing.T) {
	for i := range 50 {
		complete := text.Message(i)
		got := Short{text, 1500}.Message(i)
		head, body, ok := bytes.Cut(got, []byte("\r\n\r\n"))
		if !ok || !bytes.HasPrefix(complete, got) || !bytes.HasSuffix(got, []byte("\r\n")) || len(got) > max(1500, len(head)+4) {
			t.Fatalf("message %d: %d of %d octets", i, len(got), len(complete))
		}
		if len(head) < 1000 && len(body) == 0 {
			t.Errorf("message %d has no text", i)
		}
	}
	tiny := script{"a: b\r\n\r\n", "no header at all, and long"}
	for i := range tiny {
		if got := (Short{tiny, 3}).Message(i); len(got) == 0 || !strings.HasPrefix(tiny[i], string(got)) {
			t.Errorf("%q → %q", tiny[i], got)
		}
	}
	if (Short{tiny, 3}).Len() != 2 || (Short{corpus.New(corpus.Text, 1), 3}).Len() != 0 {
		t.Error("it has another length than its source")
	}
}
