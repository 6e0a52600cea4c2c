package maildir

import (
	"context"
	"errors"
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

func TestParseUIDList(t *testing.T) {
	none := map[uint32]string{}
	for _, c := range []struct {
		text string
		want *UIDList
	}{
		{"3 V1275660208 N25022 G3085f01b7f11094c501100008c4a11c1\n25006 :1276528487.M364837P9451.kurkku,S=1355,W=1394:2,\n" +
			"25017 W2481 S2400 :1276533073.M242911P3632.kurkku:2,F\n",
			&UIDList{1275660208, 25022, map[string]uint32{"1276528487.M364837P9451.kurkku,S=1355,W=1394": 25006, "1276533073.M242911P3632.kurkku": 25017}, none}},
		{"1 1173189136 221\n1 1173189136.x\n220 1173189137.y:2,S\n", &UIDList{1173189136, 221, map[string]uint32{"1173189136.x": 1, "1173189137.y": 220}, none}},
		{"3 V1 N1\n", &UIDList{1, 1, map[string]uint32{}, none}},
		// A file listed twice, and a next UID that lags behind.
		{"3 V1 N2\n1 :a\n5 :a\n", &UIDList{1, 6, map[string]uint32{"a": 5}, none}},
		// UIDLs for POP3. A bare P stands for the file name up to the colon.
		{"3 V1 N4\n1 W20 Pold:1 :a\n2 P :b,S=9:2,S\n3 O1 :P\n", &UIDList{1, 4, map[string]uint32{"a": 1, "b,S=9": 2, "P": 3}, map[uint32]string{1: "old:1", 2: "b,S=9"}}},
	} {
		got, err := ParseUIDList(strings.NewReader(c.text))
		if err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%q: %+v %v", c.text, got, err)
		}
	}
	for _, text := range []string{
		"", "2 V1 N1\n", "3 N1\n", "3 V0 N1\n", "3 V1 N99999999999\n", "3 V1 N1\nx :a\n", "3 V1 N1\n0 :a\n", "3 V1 N1\n1 a\n", "3 V1 N1\n1 :\n",
		"3 V1 N1\n1 :../../etc/passwd\n", "3 V1 N1\n1 :" + strings.Repeat("a", maxLine) + "\n", "1 1\n",
	} {
		if got, err := ParseUIDList(strings.NewReader(text)); !errors.Is(err, ErrFormat) {
			t.Errorf("%.60q: %+v %v", text, got, err)
		}
	}
}

func TestParseKeywords(t *testing.T) {
	got, err := ParseKeywords(strings.NewReader("0 $Forwarded\n1 NonJunk\n25 last\n26 beyond\n"))
	if err != nil || got[0] != "$Forwarded" || got[1] != "NonJunk" || got[25] != "last" || got[2] != "" {
		t.Errorf("%q %v", got, err)
	}
	for _, text := range []string{"x $Forwarded\n", "0\n", "0 \n", "-1 a\n"} {
		if _, err := ParseKeywords(strings.NewReader(text)); !errors.Is(err, ErrFormat) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestParseSubscriptions(t *testing.T) {
	for text, want := range map[string][]string{
		"V\t2\n\nINBOX\nArchive\t2024\nR&AOQ-ksm&APY-rg&AOU-s\na\x01tb\n": {"INBOX", "Archive/2024", "Räksmörgås", "a\tb"},
		"INBOX\nArchive.2024\n": {"INBOX", "Archive/2024"},
		"":                      nil,
	} {
		got, err := ParseSubscriptions(strings.NewReader(text))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %q %v", text, got, err)
		}
	}
	if _, err := ParseSubscriptions(strings.NewReader("V\t3\n\nINBOX\n")); !errors.Is(err, ErrFormat) {
		t.Error(err)
	}
}

func TestParseName(t *testing.T) {
	for in, want := range map[string]Name{
		"1276528487.M364837P9451.kurkku,S=1355,W=1394:2,FRSac": {"1276528487.M364837P9451.kurkku,S=1355,W=1394",
			mailstore.FlagFlagged | mailstore.FlagAnswered | mailstore.FlagSeen, []int{0, 2}, 1355, 1394},
		"a":              {Base: "a", Size: -1, VSize: -1},
		"a,S=x,W=-1:2,":  {Base: "a,S=x,W=-1", Size: -1, VSize: -1},
		"a,S,,=:2,PDT":   {Base: "a,S,,=", Flags: mailstore.FlagDraft | mailstore.FlagDeleted, Size: -1, VSize: -1},
		"a:1,FRS":        {Base: "a", Size: -1, VSize: -1},
		"a,S=1:2,Saa,x1": {Base: "a,S=1", Flags: mailstore.FlagSeen, Keywords: []int{0}, Size: 1, VSize: -1},
	} {
		if got := ParseName(in); !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v", in, got)
		}
	}
}

func TestFolders(t *testing.T) {
	for name, dir := range map[string]string{
		"Archive/2024": "Archive.2024", "Räksmörgås": "R&AOQ-ksm&APY-rg&AOU-s", "a.b/c": `a\2eb.c`, `back\slash`: `back\5cslash`, "a & b": "a &- b",
	} {
		if got := FolderDir(name); got != dir {
			t.Errorf("%q is in %q, want %q", name, got, dir)
		}
		if got := FolderName(dir); got != name {
			t.Errorf("%q is %q, want %q", dir, got, name)
		}
	}
	for dir, name := range map[string]string{"Räksmörgås": "Räksmörgås", "a&bad": "a&bad", `x\2fy`: "x_y"} {
		if got := FolderName(dir); got != name {
			t.Errorf("%q is %q, want %q", dir, got, name)
		}
	}
}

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

// Written mail reads back unchanged.
func TestRoundTrip(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "Maildir")
	w, err := Create(dir)
	testkit.NoError(t, err)
	at := time.Date(2019, 5, 4, 3, 2, 1, 0, time.UTC)
	want := []*migrate.Message{
		{UID: 3, Flags: mailstore.FlagSeen | mailstore.FlagDraft, Keywords: []string{"$Forwarded", "zwei"}, Date: at, Raw: []byte("A: b\r\n\r\nbare\nline\r\n")},
		{UID: 70, Keywords: []string{"zwei"}, Date: at.Add(time.Hour), Raw: []byte("A: c\r\n\r\nx")},
	}
	boxes := []migrate.Mailbox{
		{Name: "INBOX", Path: ".", UIDValidity: 1_234_567_890, UIDNext: 100, Messages: 2},
		{Name: "Empty", Path: ".Empty", UIDValidity: 7, UIDNext: 1},
		{Name: "a.b/ö", Path: `.a\2eb.&APY-`, UIDValidity: 8, UIDNext: 71, Messages: 2},
	}
	for _, b := range boxes {
		testkit.NoError(t, w.Mailbox(b))
		for _, m := range want[:b.Messages] {
			if _, lost, err := w.Message(m); err != nil || lost != nil {
				t.Fatal(lost, err)
			}
		}
	}
	testkit.NoError(t, w.Close([]string{"INBOX", "a.b/ö"}))
	if _, err := Create(dir); err == nil {
		t.Error("a tree was written over")
	}
	s, err := Open(t.Context(), dir)
	testkit.NoError(t, err)
	got, err := s.Mailboxes(context.Background())
	if err != nil || !reflect.DeepEqual(got, boxes) {
		t.Fatalf("%+v %v", got, err)
	}
	for _, b := range got {
		if msgs := collect(t, s, b); len(msgs) != b.Messages || b.Messages > 0 && !reflect.DeepEqual(msgs, want) {
			t.Errorf("%s: %+v", b.Name, msgs)
		}
	}
	if subs, err := s.Subscriptions(context.Background()); err != nil || !reflect.DeepEqual(subs, []string{"INBOX", "a.b/ö"}) {
		t.Errorf("%q %v", subs, err)
	}
}

func FuzzUnpack(f *testing.F) {
	const limit = 10_000 // well below the size of the samples' text
	for _, name := range []string{"gz", "bz2", "zstd", "lz4"} {
		b, err := os.ReadFile("../testdata/packed/" + name)
		testkit.NoError(f, err)
		if _, _, err := decompress(b, limit); !errors.Is(err, migrate.ErrTooLong) {
			f.Errorf("%s is not bounded: %v", name, err)
		}
		f.Add(b)
		f.Add(b[:30])
	}
	f.Add([]byte(lz4Magic + "\x00\x01\x00\x00\x00\x00\x00\x05\x10a\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if text, packed, _ := decompress(b, limit); packed && len(text) > limit {
			t.Fatalf("%d bytes", len(text))
		}
	})
}

func FuzzCourierList(f *testing.F) {
	f.Add("bar\nfoo\n\na:0 1\nb:2\n")
	f.Fuzz(func(t *testing.T, text string) {
		out := map[string][]string{}
		err := parseCourierList(strings.NewReader(text), out)
		for _, words := range out {
			if words[0] == "" || !strings.Contains(text, words[0]) {
				t.Fatalf("%q, %v", words, err)
			}
		}
	})
}

func FuzzParseUIDList(f *testing.F) {
	f.Add("3 V1275660208 N25022 G3085f01b7f11094c501100008c4a11c1\n25006 W1 :1276528487.M364837P9451.kurkku,S=1355:2,\n")
	f.Add("1 1173189136 221\n1 1173189136.x\n")
	f.Fuzz(func(t *testing.T, text string) {
		l, err := ParseUIDList(strings.NewReader(text))
		if err != nil {
			return
		}
		for name, uid := range l.UIDs {
			if uid == 0 || uid >= l.NextUID || name == "" || strings.ContainsAny(name, ":/\n") {
				t.Fatalf("%q has UID %d, the next is %d", name, uid, l.NextUID)
			}
		}
	})
}

func FuzzParseKeywords(f *testing.F) {
	f.Add("0 $Forwarded\n25 x\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := ParseKeywords(strings.NewReader(text)); err != nil && !errors.Is(err, ErrFormat) {
			t.Fatal(err)
		}
		if _, err := ParseSubscriptions(strings.NewReader(text)); err != nil && !errors.Is(err, ErrFormat) {
			t.Fatal(err)
		}
	})
}

func FuzzParseName(f *testing.F) {
	f.Add("1276528487.M364837P9451.kurkku,S=1355,W=1394:2,FRSac")
	f.Add(`a\2eb.&AOQ-.c`)
	f.Fuzz(func(t *testing.T, s string) {
		n := ParseName(s)
		if !strings.HasPrefix(s, n.Base) || n.Flags&^mailstore.AllFlags != 0 || n.Size < -1 || n.VSize < -1 {
			t.Fatalf("%q: %+v", s, n)
		}
		name := FolderName(s)
		if strings.Count(name, "/") != strings.Count(s, ".") {
			t.Fatalf("%q has other levels than %q", name, s)
		}
	})
}
