package upkeep

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func TestDataWatchNoticesEachLoss(t *testing.T) {
	content := fstest.MapFS{"file": {}}
	losses := map[string]func(dir string) error{
		"deleted":  os.RemoveAll,
		"emptied":  func(dir string) error { return os.Remove(filepath.Join(dir, "file")) },
		"replaced": func(dir string) error { return errors.Join(os.Rename(dir, dir+".old"), os.CopyFS(dir, content)) },
	}
	groups := []cluster.GroupID{1}
	for _, store := range []string{"state", "journal", "groups/0", "groups/1", "bodies/1"} {
		for how, loseData := range losses {
			t.Run(store+" "+how, func(t *testing.T) {
				data := t.TempDir()
				dirs := Dirs{Data: data, State: filepath.Join(data, "state"), Bodies: filepath.Join(data, "bodies")}
				w := &dataWatch{dirs: dirs, seen: map[string]os.FileInfo{}}
				dir := filepath.Join(data, store)
				testkit.NoError(t, os.CopyFS(dir, content))
				// The other stores have never existed, so they have lost nothing.
				for range 2 {
					testkit.NoError(t, w.checkStores(groups))
				}
				testkit.NoError(t, loseData(dir))
				isHarmless := store == "bodies/1" && how == "emptied"
				if err := w.checkStores(groups); (err == nil) != isHarmless {
					t.Errorf("the check returns %v", err)
				}
			})
		}
	}
}

func TestFileThatItsStoreRemovedIsNoLoss(t *testing.T) {
	active := []string{filepath.Join(t.TempDir(), "missing")}
	if err := checkActiveFiles(func() []string { return active }); err == nil {
		t.Error("the check accepts a missing file that is still active")
	}
	listAndFinish := func() []string {
		listed := active
		active = nil
		return listed
	}
	if err := checkActiveFiles(listAndFinish); err != nil {
		t.Error(err)
	}
}
