package ingest_test

import (
	"slices"
	"testing"

	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/ingest"
)

func TestMessage(t *testing.T) {
	raw := []byte("Message-ID: <3@x>\r\nReferences: <1@x> <2@x>\r\nSubject: Re: [list] sea chest\r\n\r\ntext\r\n")
	m, err := ingest.Message(raw)
	if err != nil {
		t.Fatal(err)
	}
	s, err := message.OpenSummary(m.Summary)
	if err != nil || s.Size != len(raw) || s.HeaderLen != m.HeaderLen || string(raw[m.HeaderLen:]) != "text\r\n" {
		t.Errorf("summary %+v, header of %d: %v", s, m.HeaderLen, err)
	}
	if m.MessageID != "3@x" || !slices.Equal(m.References, []string{"1@x", "2@x"}) || m.Subject != "sea chest" {
		t.Errorf("%q %q %q", m.MessageID, m.References, m.Subject)
	}
	for _, odd := range []string{"", "\r\n", "no header", "Subject"} {
		if _, err := ingest.Message([]byte(odd)); err != nil {
			t.Errorf("%q: %v", odd, err)
		}
	}
}
