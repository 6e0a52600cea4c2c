package message

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// buildNotes returns the summary and the notes of a message.
func buildNotes(t testing.TB, x *Index, preview string) (Summary, []byte) {
	t.Helper()
	encoded, err := x.AppendBinary(nil)
	testkit.NoError(t, err)
	s, err := OpenSummary(encoded)
	testkit.NoError(t, err)
	return s, x.AppendNotes(nil, &s, preview)
}

func TestNotesBytes(t *testing.T) {
	x := Parse([]byte("A: b\r\n\r\nHej\r\n"))
	if _, got := buildNotes(t, x, "Hej"); string(got) != "\x03Hej" {
		t.Errorf("without a tree: %q", got)
	}
	const withTree = "\x03Hej" + "\x00\x00\x08\x05\x01\x01\x03"
	if got := x.AppendNotes(nil, &Summary{noTree: true}, "Hej"); string(got) != withTree {
		t.Errorf("with a tree: %q", got)
	}
	for _, bad := range []string{"", "\x04Hej"} {
		if _, err := OpenNotes([]byte(bad)); !errors.Is(err, ErrNotes) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestNotesHaveLargeTree(t *testing.T) {
	for name, parts := range map[string]string{
		"many parts":     strings.Repeat("--b\r\nContent-Type: image/png; name=picture.png\r\n\r\n", 2000),
		"large envelope": "--b\r\nContent-Type: message/rfc822\r\n\r\nTo: " + strings.Repeat("a@b, ", 2000) + "\r\n\r\n",
	} {
		parsed := Parse([]byte("Content-Type: multipart/mixed; boundary=b\r\n\r\n" + parts + "--b--\r\n"))
		s, encoded := buildNotes(t, parsed, "text")
		notes, err := OpenNotes(encoded)
		if err != nil || s.HasTree() || string(notes.Preview) != "text" {
			t.Fatalf("%s: preview %q, tree in the summary %t: %v", name, notes.Preview, s.HasTree(), err)
		}
		s.AdoptTree(notes)
		decoded, err := s.Index()
		testkit.NoError(t, err)
		got, _ := decoded.AppendBodyStructure(nil, StructureForm{Extended: true})
		want, _ := parsed.AppendBodyStructure(nil, StructureForm{Extended: true})
		if !bytes.Equal(got, want) {
			t.Errorf("%s: got %.200q, want %.200q", name, got, want)
		}
	}
}

func FuzzNotes(f *testing.F) {
	x := Parse([]byte("Content-Type: message/rfc822\r\n\r\nSubject: inner\r\n\r\ntext\r\n"))
	summary, _ := buildNotes(f, x, "")
	f.Add(x.AppendNotes(nil, &Summary{noTree: true}, "text"))
	f.Fuzz(func(t *testing.T, b []byte) {
		notes, err := OpenNotes(b)
		if err != nil {
			return
		}
		s := summary
		s.AdoptTree(notes)
		decoded, err := s.Index()
		if err != nil {
			return
		}
		if _, ok := decoded.AppendBodyStructure(nil, StructureForm{Extended: true}); !ok {
			t.Fatal("a tree without parts")
		}
	})
}
