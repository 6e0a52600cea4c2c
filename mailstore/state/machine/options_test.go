package machine

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// staleListFS lists an options file that is gone by the time it is opened.
type staleListFS struct{ vfs.FS }

func (s staleListFS) List(dir string) ([]string, error) {
	names, err := s.FS.List(dir)
	return append(names, "OPTIONS-000001"), err
}

func TestRenewOptionsWhilePebbleDeletes(t *testing.T) {
	db := &DB{fs: staleListFS{vfs.NewMem()}, dir: "/"}
	testkit.NoError(t, db.renewOptions())
}
