package ingest_test

import (
	"slices"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
	"altmail.se/altmail/frontend/message/ingest"
	"altmail.se/altmail/mailstore/commit"
)

func TestMessage(t *testing.T) {
	raw := []byte("Message-ID: <3@x>\r\nReferences: <1@x> <2@x>\r\nSubject: Re: [list] sea chest\r\n\r\ntext\r\n")
	m, err := ingest.Message(raw)
	testkit.NoError(t, err)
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

func TestOnlyLargeMessageHasNotes(t *testing.T) {
	const start = "Subject: x\r\n\r\nHello.\r\n"
	raw := start + strings.Repeat(" ", commit.SmallMessage-len(start))
	m, err := ingest.Message([]byte(raw))
	if err != nil || m.Notes != nil {
		t.Errorf("a small message has the notes %q: %v", m.Notes, err)
	}
	m, err = ingest.Message([]byte(raw + " "))
	testkit.NoError(t, err)
	notes, err := message.OpenNotes(m.Notes)
	if err != nil || string(notes.Preview) != "Hello." {
		t.Errorf("a large message has the preview %q: %v", notes.Preview, err)
	}
}

// FuzzLargeMessage checks that no content makes its notes, and so its delivery, fail.
func FuzzLargeMessage(f *testing.F) {
	f.Add("Content-Type: text/html; charset=utf-16\r\nContent-Transfer-Encoding: base64\r\n\r\n", "PHA+=\xff")
	f.Add("Content-Type: text/plain; charset=iso-2022-jp\r\nContent-Transfer-Encoding: x\r\n\r\n", "\x1b$B> ")
	f.Add("Content-Type: multipart/mixed; boundary=b\r\n\r\n", "--b\r\nContent-Type: text/html\r\n\r\n<a b=\r\n")
	f.Add("Content-Type: text/html\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n", "&#x=\r=4 <")
	f.Fuzz(func(t *testing.T, start, repeated string) {
		if repeated == "" {
			return
		}
		raw := start + strings.Repeat(repeated, 5*commit.SmallMessage/len(repeated)+1)
		m, err := ingest.Message([]byte(raw))
		testkit.NoError(t, err)
		if _, err := message.OpenNotes(m.Notes); err != nil {
			t.Fatal(err)
		}
	})
}
