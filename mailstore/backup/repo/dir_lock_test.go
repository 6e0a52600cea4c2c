package repo

import (
	"errors"
	"os"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestUnusableLockIsNoOtherWriter(t *testing.T) {
	d := &Dir{fs: vfs.Default, path: t.TempDir()}
	// Permissions would not stop root.
	if err := os.Mkdir(d.fullPath(lockName), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Lock(t.Context()); err == nil || errors.Is(err, ErrLocked) {
		t.Errorf("Lock returns %v", err)
	}
}
