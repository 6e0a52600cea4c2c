package logstore

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

// The old entry is still in the journal when the power fails.
func TestReplacedEntrySurvivesCrash(t *testing.T) {
	dir := t.TempDir()
	mem := vfs.NewCrashableMem()
	o := baseOptions(dir)
	o.Journal = openJournal(t, mem, journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(1, 3, 1, "old")))
	if s.Replace(entries(2, 1, 2, "other term")[0]) == nil || s.Replace(entries(4, 1, 1, "absent")[0]) == nil {
		t.Error("an entry that the log does not hold was replaced")
	}
	testkit.NoError(t, s.Replace(entries(2, 1, 1, "new")[0]))

	after := baseOptions(t.TempDir())
	after.Create = false
	after.Journal = openJournal(t, mem.CrashClone(vfs.CrashCloneCfg{}), journal.Options{})
	file, err := os.ReadFile(filepath.Join(dir, FileName))
	testkit.NoError(t, err)
	testkit.NoError(t, os.WriteFile(filepath.Join(after.Dir, FileName), file, 0o600))
	reopened, err := Open(after)
	testkit.NoError(t, err)
	for _, store := range []*Store{s, reopened} {
		for i, want := range []string{"old 1", "new 2", "old 3"} {
			var l raft.Log
			testkit.NoError(t, store.GetLog(uint64(i+1), &l))
			if string(l.Data) != want {
				t.Errorf("got %q, want %q", l.Data, want)
			}
		}
		testkit.NoError(t, store.Close())
	}
	testkit.NoError(t, o.Journal.Close())
	testkit.NoError(t, after.Journal.Close())
}
