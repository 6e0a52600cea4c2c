package maildir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/migrate"
)

// fixture makes a Maildir of some files, each a message whose subject is its name up to
// the colon.
func fixture(t *testing.T, uidlist string, files ...string) (dir string, s *Source) {
	t.Helper()
	dir = t.TempDir()
	for _, d := range []string{"cur", "new", "tmp", ".Sent", ".Sent/cur"} {
		testkit.NoError(t, os.Mkdir(filepath.Join(dir, d), 0o700))
	}
	if uidlist != "" {
		files = append(files, "dovecot-uidlist")
	}
	for _, f := range files {
		text := "Subject: " + ParseName(filepath.Base(f)).Base + "\n\nx\n"
		if f == "dovecot-uidlist" {
			text = uidlist
		}
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, f), []byte(text), 0o600))
	}
	s, err := Open(t.Context(), dir)
	testkit.NoError(t, err)
	return dir, s
}

func inbox(t *testing.T, s *Source) migrate.Mailbox {
	t.Helper()
	boxes, err := s.Mailboxes(context.Background())
	testkit.NoError(t, err)
	return boxes[0]
}

func subjects(msgs []*migrate.Message) string {
	var out []string
	for _, m := range msgs {
		line, _, _ := strings.Cut(string(m.Raw), "\r\n")
		out = append(out, strings.TrimPrefix(line, "Subject: "))
	}
	return strings.Join(out, " ")
}

// TestMoving: a message that its user opens while the folder is read is not lost.
func TestMoving(t *testing.T) {
	dir, s := fixture(t, "3 V55 N10\n4 :a\n", "cur/a:2,", "new/b")
	m := inbox(t, s)
	reads := 0
	s.readDir = func(d string) ([]fs.FileInfo, error) {
		if reads++; reads == 2 {
			if err := os.Rename(filepath.Join(dir, "new/b"), filepath.Join(dir, "cur/b:2,S")); err != nil {
				t.Error(err)
			}
		}
		return s.tree.ReadDir(d)
	}
	if got := subjects(collect(t, s, m)); got != "a b" {
		t.Errorf("got %q", got)
	}
}

// TestRenamed: a directory that is read while a file in it gets another name may show
// neither.
func TestRenamed(t *testing.T) {
	_, s := fixture(t, "3 V55 N10\n4 :a\n5 :b\n", "cur/a:2,", "cur/b:2,S")
	m := inbox(t, s)
	hide := true
	s.readDir = func(d string) ([]fs.FileInfo, error) {
		es, err := s.tree.ReadDir(d)
		if hide && len(es) > 0 {
			hide, es = false, es[1:]
		}
		return es, err
	}
	if got := subjects(collect(t, s, m)); got != "a b" {
		t.Errorf("got %q", got)
	}
}

func TestRenamedAfterListing(t *testing.T) {
	dir, s := fixture(t, "", "new/a", "new/b")
	m := inbox(t, s)
	_, err := s.List(t.Context(), &m)
	testkit.NoError(t, errors.Join(err, os.Rename(dir+"/new/a", dir+"/cur/a:2,S"), os.Remove(dir+"/new/b")))
	if a, b := s.readMessage(&s.files[0]), s.readMessage(&s.files[1]); a.Err != nil || b.Err == nil {
		t.Errorf("renamed: %v; removed: %v", a.Err, b.Err)
	}
}

// TestUnsubscribed: a Maildir that no server ever kept subscriptions in has its folders
// shown.
func TestUnsubscribed(t *testing.T) {
	_, s := fixture(t, "", "cur/1.a:2,")
	inbox(t, s)
	if names, err := s.Subscriptions(context.Background()); err != nil || strings.Join(names, " ") != "INBOX Sent" {
		t.Errorf("%q, %v", names, err)
	}
}
