package journal

import (
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestRenewOnFullDisk: without space for a new file, only Renew fails. The journal
// continues in its current file and removes the partial one.
func TestRenewOnFullDisk(t *testing.T) {
	var mu sync.Mutex
	var old []string // when set, no other file can be written to
	mem := vfs.NewMem()
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(o errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if old == nil || o.Kind != errorfs.OpFileWriteAt {
			return nil
		}
		for _, name := range old {
			if strings.HasSuffix(o.Path, name) {
				return nil
			}
		}
		return syscall.ENOSPC
	}))
	j := open(t, fs, Options{SegmentSize: 4096})
	w := stream(t, j, 1, nil)
	testkit.NoError(t, j.Settle())
	write := func() {
		t.Helper()
		tk, err := w.Append([]byte("x"))
		testkit.NoError(t, err)
		testkit.NoError(t, tk.Wait())
	}
	write()
	names, err := mem.List("journal")
	testkit.NoError(t, err)
	mu.Lock()
	old = names
	mu.Unlock()
	for range 2 {
		if err := j.Renew(); !vfs.IsNoSpaceError(err) {
			t.Errorf("renewed on a full disk: %v", err)
		}
		write()
	}
	if now, err := mem.List("journal"); err != nil || len(now) != len(names) {
		t.Errorf("files %v, before %v: %v", now, names, err)
	}
	mu.Lock()
	old = nil
	mu.Unlock()
	w.Home(j.LSN())
	testkit.NoError(t, j.Renew())
	write()
	testkit.NoError(t, j.Close())
	j = open(t, mem, Options{SegmentSize: 4096})
	if got := replay(t, j, 1); len(got) != 1 {
		t.Errorf("%d records, want the one since the renewal", len(got))
	}
	testkit.NoError(t, j.Close())
}
