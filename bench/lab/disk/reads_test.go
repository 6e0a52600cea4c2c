//go:build linux

package disk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// TestFailingReads reads finished files while reads fail now and then: each read
// ends with the file's bytes or with the error, and when it is over with the
// bytes. A kernel that takes a failed read for the end of the file would make
// the store seem to have lost it.
func TestFailingReads(t *testing.T) {
	f := mounted(t, Options{})
	const size = 300_000
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(i * 7 >> 3)
	}
	for round := range uint64(40) {
		path := filepath.Join(f.Mountpoint(), "table")
		testkit.NoError(t, os.WriteFile(path, data, 0o600))
		testkit.NoError(t, dropPages(path))
		testkit.NoError(t, f.Set(Fault{Path: "table", Ops: Read, Err: syscall.EIO, P: []float64{0.01, 0.2, 1}[round%3]}))
		var wg sync.WaitGroup
		read := func(seed uint64, calm bool) {
			r := rand.New(rand.NewPCG(round, seed))
			file, err := os.Open(path)
			if err != nil {
				t.Error(err)
				return
			}
			defer file.Close()
			for range 50 {
				off := r.IntN(size - 10)
				buf := make([]byte, 1+r.IntN(min(40_000, size-off)))
				n, err := file.ReadAt(buf, int64(off))
				if err != nil && (calm || !errors.Is(err, syscall.EIO)) || !bytes.Equal(buf[:n], data[off:off+n]) {
					t.Errorf("round %d: read of %d at %d: %d, %v", round, len(buf), off, n, err)
					return
				}
			}
		}
		for i := range uint64(4) {
			wg.Go(func() { read(i, false) })
		}
		wg.Wait()
		f.Clear()
		read(9, true)
		testkit.NoError(t, os.Remove(path))
		if t.Failed() {
			return
		}
	}
}

// dropPages makes the kernel forget what it has of a file.
func dropPages(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return err
	}
	_, _, no := syscall.Syscall6(syscall.SYS_FADVISE64, f.Fd(), 0, 0, 4 /* POSIX_FADV_DONTNEED */, 0, 0)
	if no != 0 {
		return no
	}
	return nil
}
