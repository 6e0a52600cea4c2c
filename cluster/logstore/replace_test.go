package logstore

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
)

// The old entry is still in the journal when the power fails.
func TestReplacedEntrySurvivesCrash(t *testing.T) {
	dir := t.TempDir()
	mem := vfs.NewCrashableMem()
	o := baseOptions(dir)
	o.Journal = openJournal(t, mem, journal.Options{})
	s, err := Open(o)
	must(t, err)
	must(t, storeSynced(s, entries(1, 3, 1, "old")))
	if s.Replace(entries(2, 1, 2, "other term")[0]) == nil || s.Replace(entries(4, 1, 1, "absent")[0]) == nil {
		t.Error("an entry that the log does not hold was replaced")
	}
	must(t, s.Replace(entries(2, 1, 1, "new")[0]))

	after := baseOptions(t.TempDir())
	after.Create = false
	after.Journal = openJournal(t, mem.CrashClone(vfs.CrashCloneCfg{}), journal.Options{})
	file, err := os.ReadFile(filepath.Join(dir, FileName))
	must(t, err)
	must(t, os.WriteFile(filepath.Join(after.Dir, FileName), file, 0o600))
	reopened, err := Open(after)
	must(t, err)
	for _, store := range []*Store{s, reopened} {
		for i, want := range []string{"old 1", "new 2", "old 3"} {
			var l raft.Log
			must(t, store.GetLog(uint64(i+1), &l))
			if string(l.Data) != want {
				t.Errorf("got %q, want %q", l.Data, want)
			}
		}
		must(t, store.Close())
	}
	must(t, o.Journal.Close())
	must(t, after.Journal.Close())
}
