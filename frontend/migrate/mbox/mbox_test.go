package mbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
	"altmail.se/altmail/mailstore"
)

// collect lists and reads a mailbox.
func collect(t *testing.T, s migrate.Source, m migrate.Mailbox) (out []*migrate.Message) {
	t.Helper()
	entries, err := s.List(t.Context(), &m)
	for i := 0; i < len(entries) && err == nil; i++ {
		err = s.Read(t.Context(), []int{i}, func(i int, c migrate.Content) error {
			e := entries[i]
			out = append(out, &migrate.Message{UID: e.UID, Flags: e.Flags, Keywords: e.Keywords, Date: c.Date, Raw: c.Raw})
			return c.Err
		})
	}
	testkit.NoError(t, err)
	return out
}

func readAll(t *testing.T, text string) ([]*migrate.Message, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "box")
	testkit.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	s, err := Open(t.Context(), path, "")
	if err != nil {
		return nil, err
	}
	defer s.Close()
	return collect(t, s, s.boxes[0]), nil
}

func TestRead(t *testing.T) {
	const text = "\nFrom a@b Sat May  4 03:02:01 2019\nSubject: one\nStatus: RO\nX-Status: AF\nX-Keywords: $Forwarded two\n\nbody\n>From here\n>>From there\nFrom not a beginning\n\n" +
		"From MAILER-DAEMON\nDate: Sun, 5 May 2019 10:00:00 +0200\nContent-Length: 4\n X-folded: y\nTo: x\n\n\n\nFrom c Sat May  4 03:02:02 2019\nA: b\n\nno end of line"
	got, err := readAll(t, text)
	testkit.NoError(t, err)
	want := []*migrate.Message{
		{Flags: mailstore.FlagSeen | mailstore.FlagAnswered | mailstore.FlagFlagged, Keywords: []string{"$Forwarded", "two"},
			Date: time.Date(2019, 5, 4, 3, 2, 1, 0, time.UTC), Raw: []byte("Subject: one\r\n\r\nbody\r\nFrom here\r\n>From there\r\nFrom not a beginning\r\n")},
		{Date: time.Date(2019, 5, 5, 8, 0, 0, 0, time.UTC), Raw: []byte("Date: Sun, 5 May 2019 10:00:00 +0200\r\nTo: x\r\n\r\n\r\n")},
		{Date: time.Date(2019, 5, 4, 3, 2, 2, 0, time.UTC), Raw: []byte("A: b\r\n\r\nno end of line")},
	}
	for i := range got {
		got[i].Date, got[i].UID = got[i].Date.UTC(), 0
		if i >= len(want) || !reflect.DeepEqual(got[i], want[i]) {
			t.Errorf("%d: %+v\n%q", i, got[i], got[i].Raw)
		}
	}
	if len(got) != len(want) {
		t.Errorf("%d messages", len(got))
	}
	if _, err := readAll(t, "no mbox"); !errors.Is(err, ErrFormat) {
		t.Error(err)
	}
	if got, err := readAll(t, ""); err != nil || got != nil {
		t.Error(got, err)
	}
}

// Programs that know where messages end by other means do not quote what looks like
// the beginning of one: a paragraph is none.
func TestParagraph(t *testing.T) {
	const text = "From a@b Sat May  4 03:02:01 2019\nA: b\n\nOne.\n\nFrom Monday on we meet at 10:30.\n\nFrom now on\ntoo.\n\n" +
		"From - Sat May 04 03:02:02 2019\nA: c\n\n\nFrom 17@xxx Sat May 04 03:02:03 +0000 2019\nA: d\n\n"
	got, err := readAll(t, text)
	if err != nil || len(got) != 3 {
		t.Fatalf("%d messages, %v", len(got), err)
	}
	if want := "A: b\r\n\r\nOne.\r\n\r\nFrom Monday on we meet at 10:30.\r\n\r\nFrom now on\r\ntoo.\r\n"; string(got[0].Raw) != want {
		t.Errorf("%q", got[0].Raw)
	}
}

// Written mail reads back unchanged, except for data that mbox cannot represent.
func TestRoundTrip(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "out")
	w, err := Create(dir)
	testkit.NoError(t, err)
	at := time.Date(2019, 5, 4, 3, 2, 1, 0, time.UTC)
	want := []*migrate.Message{
		{UID: 1, Flags: mailstore.AllFlags, Keywords: []string{"$Forwarded", "zwei"}, Date: at, Raw: []byte("A: b\r\n\r\nFrom x\r\n>From y\r\nbare\nline\r\n\r\n")},
		{UID: 2, Date: at.Add(time.Hour), Raw: []byte("X-Mozilla-Status: 0008\r\n\r\n")},
	}
	for _, name := range []string{"INBOX", "a/..", "a/.b%c", "a"} {
		testkit.NoError(t, w.Mailbox(migrate.Mailbox{Name: name}))
		for _, m := range want {
			if _, _, err := w.Message(m); err != nil {
				t.Fatal(err)
			}
		}
	}
	testkit.NoError(t, w.Close(nil))
	s, err := Open(t.Context(), dir, "")
	testkit.NoError(t, err)
	boxes, err := s.Mailboxes(context.Background())
	testkit.NoError(t, err)
	var names []string
	for _, b := range boxes {
		names = append(names, b.Name)
		got := collect(t, s, b)
		if b.Messages != 2 || !reflect.DeepEqual(got, want) {
			t.Errorf("%s differs", b.Name)
			for _, m := range got {
				t.Logf("%+v %q", m, m.Raw)
			}
		}
	}
	if !reflect.DeepEqual(names, []string{"INBOX", "a", "a/..", "a/.b%c"}) {
		t.Errorf("mailboxes %q", names)
	}
	one, err := Open(t.Context(), filepath.Join(dir, "a.mbox"), "Other")
	testkit.NoError(t, err)
	if one.boxes[0].Name != "Other" {
		t.Errorf("%+v", one.boxes)
	}
	if _, err := Create(dir); err == nil {
		t.Error("a directory was written over")
	}
	if _, err := os.Stat(filepath.Join(dir, "..", "b%c.mbox")); err == nil {
		t.Error("a mailbox left its directory")
	}
}

const (
	from  = "From x Mon Dec  1 10:00:00 2025\n"
	patch = "see\n\nFrom 0123456789abcdef0123456789abcdef01234567 Mon Sep 17 00:00:00 2001\nFrom: a\n\n"
	inner = "\n" + from + "B: c\n\n>From y\n"
)

// dialects lists files and their messages as "UID flags keywords text".
var dialects = map[string]struct {
	file string
	want []string
}{
	"git patch": {from + "A: 1\n\n" + patch + "\n", []string{"1  [] A: 1\n\n" + patch}},
	"mutt": {strings.Repeat(fmt.Sprintf("%sContent-Length: %d\nA: 1\n\n%s\n", from, len(inner), inner), 2),
		[]string{"1  [] A: 1\n\n" + inner, "2  [] A: 1\n\n" + inner}},
	"wrong length": {from + "Content-Length: 2\nA: 1\n\n>From y\n\n" + from + "Content-Length: 999\nA: 2\n\nx\n",
		[]string{"1  [] A: 1\n\nFrom y\n", "2  [] A: 2\n\nx\n"}},
	"procmail": {from + "A: 1\n\nx\n" + from + "A: 2\n\ny\n" + from + "no field\n",
		[]string{"1  [] A: 1\n\nx\n", "2  [] A: 2\n\ny\n" + from + "no field\n"}},
	"prose": {from + "A: 1\n\nFrom me\n\nFrom 10:30 in 2025 on\n", []string{"1  [] A: 1\n\nFrom me\n\nFrom 10:30 in 2025 on\n"}},
	"Alpine": {from + "Subject: DON'T DELETE THIS MESSAGE -- FOLDER INTERNAL DATA\nX-IMAP: 55 0000000009\n\nx\n\n" +
		from + "A: 1\nX-UID: 7\nX-Keywords: a, b\n\n\n" + from + "A: 2\nX-UID: 4000\n\n\n",
		[]string{"7  [a b] A: 1\n\n", "10  [] A: 2\n\n"}},
	"not Thunderbird": {from + "X-Mozilla-Status: 0008\nA: 1\n\n\n", []string{"1  [] A: 1\n\n"}},
	"Thunderbird": {"From - Mon Dec  1 10:00:00 2025\nX-Mozilla-Status: 0009\nA: 1\n\n\nFrom \nX-Mozilla-Status: 0008\n\n\n" +
		from + "X-Mozilla-Status: 1007\nX-Mozilla-Status2: 00000000\nX-Mozilla-Keys: $label1   \nA: 2\nX-Mozilla-Status: 0008\n\n\n",
		[]string{"1 SAF [$Forwarded $label1] A: 2\n\n"}},
	"Takeout": {from + "X-Gmail-Labels: Inbox,Unread,Starred,\n \"a,b\"\nA: 1\n\n\n" + from + "X-Gmail-Labels: =?UTF-8?Q?Opened,M=C3=B6te?=\nA: 2\n\n\n",
		[]string{"1 F [Inbox a,b] A: 1\n\n", "2 S [Möte] A: 2\n\n"}},
}

func TestDialects(t *testing.T) {
	for name, c := range dialects {
		msgs, err := readAll(t, c.file)
		var got []string
		for _, m := range msgs {
			flags := ""
			for i, f := range []mailstore.Flags{mailstore.FlagSeen, mailstore.FlagAnswered, mailstore.FlagFlagged, mailstore.FlagDeleted} {
				if m.Flags&f != 0 {
					flags += "SAFD"[i : i+1]
				}
			}
			got = append(got, fmt.Sprintf("%d %s %s %s", m.UID, flags, m.Keywords, bytes.ReplaceAll(m.Raw, []byte("\r\n"), []byte("\n"))))
		}
		if err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestDates(t *testing.T) {
	for _, s := range []string{"10:00:00 2025", "10:00 2025", "11:30:00 2025 +0130", "05:00:00 -0500 2025", "11:00:00 CET 2025", "10:00:00 2025 remote from y"} {
		if got := fromDate([]byte("From x Mon Dec  1 " + s + "\r")); !got.Equal(time.Date(2025, 12, 1, 10, 0, 0, 0, time.UTC)) {
			t.Errorf("%s: %s", s, got)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, c := range dialects {
		f.Add([]byte(c.file))
	}
	f.Add([]byte("From a\r\n\r\nFrom b\r\n"))
	f.Add([]byte("From \nFrom "))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		spans, err := scanMessages(r, r.Size())
		if err != nil && !errors.Is(err, ErrFormat) {
			t.Fatal(err)
		}
		end := int64(0)
		for _, x := range spans {
			// Only empty lines and one "From " line lie between messages.
			gap := bytes.Trim(b[end:x.start], "\r\n\ufeff")
			if _, _, err := loadMessage(r, x, new([]byte)); err != nil || !bytes.HasPrefix(gap, fromLine) || bytes.Contains(gap, []byte("\n")) {
				t.Fatalf("%+v after %q: %v", x, gap, err)
			}
			end = x.end
		}
	})
}
