package repo

import (
	"errors"
	"os"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

func TestUnusableLockIsNoOtherWriter(t *testing.T) {
	d := &Dir{fs: vfs.Default, path: t.TempDir()}
	// Permissions would not stop root.
	testkit.NoError(t, os.Mkdir(d.fullPath(lockName), 0o700))
	if _, err := d.Lock(t.Context()); err == nil || errors.Is(err, ErrLocked) {
		t.Errorf("Lock returns %v", err)
	}
}
