package group

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"altmail.se/altmail/cluster/logstore"
)

// shrink gives space back only if every member has the entries, and the members go on
// from the rewritten files.
func TestShrink(t *testing.T) {
	w := newWorld(t, 3, fastTuning())
	w.start()
	absent := w.followers()[0]
	absent.kill()
	l := w.leader()
	for i := range 256 {
		l.must("set k%d %s", i%7, strings.Repeat("x", 16<<10))
	}
	shrink := func(n *testNode) int64 {
		t.Helper()
		if err := n.g.shrink(); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(filepath.Join(n.g.o.Dir, logstore.FileName))
		if err != nil {
			t.Fatal(err)
		}
		return int64(info.Sys().(*syscall.Stat_t).Blocks) * 512
	}
	made := l.g.store.Made()
	// The size proves nothing yet, because up to half of the entries are only in the journal.
	if shrink(l); !l.g.store.Made().Equal(made) {
		t.Fatal("the log for an absent member was rewritten")
	}
	absent.open(false, false)
	w.same()
	for _, n := range w.nodes {
		w.eventually("a small file", func() bool { return shrink(n) < 2<<20 })
	}
	w.leader().must("set k0 after")
	absent.kill()
	absent.open(false, false)
	w.same()
}
