package disk

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestOpenWaitsForDescriptor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shortUntil time.Time
		fs := patient{errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(o errorfs.Op) error {
			if time.Now().Before(shortUntil) {
				return &os.PathError{Op: "open", Path: o.Path, Err: syscall.EMFILE}
			}
			return nil
		}))}
		for i, open := range []func() error{
			func() error { _, err := fs.Create("a", vfs.WriteCategoryUnspecified); return err },
			func() error { _, err := fs.Open("a"); return err },
			func() error { _, err := fs.OpenReadWrite("a", vfs.WriteCategoryUnspecified); return err },
			func() error { _, err := fs.List("/"); return err },
			func() error { return SyncDir(fs, "/") },
		} {
			shortUntil = time.Now().Add(time.Minute)
			if err := open(); err != nil {
				t.Errorf("call %d: %v", i, err)
			}
			shortUntil = time.Now().Add(time.Hour)
			if err := open(); !errors.Is(err, syscall.EMFILE) {
				t.Errorf("call %d waits for ever: %v", i, err)
			}
		}
	})
}
