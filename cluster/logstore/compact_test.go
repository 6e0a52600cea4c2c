package logstore

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

// TestCompactCrash opens what a crash leaves between any two steps of a
// compaction: the old file beside the first pages of the new one, or beside
// nothing but zeros, or the new file in its place. The log and the vote are
// the same in each.
func TestCompactCrash(t *testing.T) {
	dir := t.TempDir()
	o, disk := baseOptions(dir), vfs.NewCrashableMem()
	o.Journal = openJournal(t, disk, journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	for _, err := range []error{
		storeSynced(s, entries(1, 300, 3, "some mail")),
		s.SetUint64([]byte(keyTerm), 4), s.SetUint64([]byte(keyVoteTerm), 4), s.Set([]byte(keyVoteCand), []byte("a node")),
		s.DeleteRange(1, 250),
		s.Close(),
	} {
		testkit.NoError(t, err)
	}
	path := filepath.Join(dir, FileName)
	old, err := os.ReadFile(path)
	testkit.NoError(t, err)
	if s, err = Open(o); err == nil {
		err = s.Compact()
	}
	testkit.NoError(t, err)
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
	fresh, err := os.ReadFile(path)
	testkit.NoError(t, err)
	if bytes.Equal(old, fresh) {
		t.Fatal("the compaction changed nothing")
	}

	check := func(name string, db, beside []byte) {
		t.Helper()
		o := o
		o.Dir, o.Create = filepath.Join(t.TempDir(), "group"), false
		testkit.NoError(t, os.Mkdir(o.Dir, 0o700))
		testkit.NoError(t, os.WriteFile(filepath.Join(o.Dir, FileName), db, 0o600))
		left := filepath.Join(o.Dir, FileName+compactSuffix)
		if beside != nil {
			testkit.NoError(t, os.WriteFile(left, beside, 0o600))
		}
		o.Journal = openJournal(t, disk.CrashClone(vfs.CrashCloneCfg{}), journal.Options{})
		s := mustOpen(t, o)
		if first, _ := s.FirstIndex(); first != 251 {
			t.Errorf("%s: the log begins at %d", name, first)
		}
		if last, _ := s.LastIndex(); last != 300 {
			t.Errorf("%s: the log ends at %d", name, last)
		}
		for _, want := range entries(251, 50, 3, "some mail") {
			var l raft.Log
			if err := s.GetLog(want.Index, &l); err != nil || !bytes.Equal(l.Data, want.Data) || l.Term != want.Term {
				t.Fatalf("%s: entry %d: %q, %v", name, want.Index, l.Data, err)
			}
		}
		cand, err := s.Get([]byte(keyVoteCand))
		if err != nil || string(cand) != "a node" || s.Term() != 4 {
			t.Errorf("%s: vote %q in term %d: %v", name, cand, s.Term(), err)
		}
		if _, err := os.Stat(left); !os.IsNotExist(err) {
			t.Errorf("%s: the unfinished file is still there: %v", name, err)
		}
		if err := storeSynced(s, entries(301, 1, 4, "next")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		testkit.NoError(t, s.Close())
		testkit.NoError(t, o.Journal.Close())
	}
	const page = 4096
	for cut := 0; cut <= len(fresh); cut += 2 * page {
		check(fmt.Sprintf("%d bytes written", cut), old, fresh[:cut])
	}
	check("nothing of it on the disk", old, make([]byte, len(fresh)))
	check("renamed", fresh, nil)
}
