package journal

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

const lostSize = 4096

// buildJournal returns a journal that has reused its files, and the paths of those that
// hold unflushed records, oldest first. With restart, the newest file has the base of an
// empty one before it.
func buildJournal(t *testing.T, restart bool) (fs vfs.FS, paths []string) {
	fs = vfs.NewMem()
	j := open(t, fs, Options{SegmentSize: lostSize})
	w := stream(t, j, 1, nil)
	write := func(n int) {
		for range n {
			tk, err := w.Append(make([]byte, 1000))
			testkit.NoError(t, err)
			testkit.NoError(t, tk.Wait())
		}
	}
	write(9)
	w.Home(j.LSN())
	write(9)
	for i := 0; restart && i < 2; i++ {
		testkit.NoError(t, j.Close())
		j = open(t, fs, Options{})
		w = stream(t, j, 1, nil)
		write(2 * i)
	}
	for _, s := range j.segs {
		if s.used > segHeader {
			paths = append(paths, "journal/"+s.name)
		}
	}
	testkit.NoError(t, j.Close())
	return fs, paths
}

// rewriteFile replaces a file's content by change's result.
func rewriteFile(t *testing.T, fs vfs.FS, path string, change func([]byte) []byte) {
	f, err := fs.Open(path)
	testkit.NoError(t, err)
	b, err := readAll(f)
	testkit.NoError(t, errors.Join(err, f.Close()))
	f, err = fs.Create(path, vfs.WriteCategoryUnspecified)
	testkit.NoError(t, err)
	_, err = f.Write(change(b))
	testkit.NoError(t, errors.Join(err, f.Close()))
}

// TestLostFile: Open reports the loss or truncation of any file with unflushed records.
func TestLostFile(t *testing.T) {
	for how, change := range map[string]func([]byte) []byte{
		"removed":     nil,
		"emptied":     func([]byte) []byte { return nil },
		"cut":         func(b []byte) []byte { return b[:segHeader+recordSize(1000)] },
		"zeroed":      func(b []byte) []byte { clear(b); return b },
		"zeroed tail": func(b []byte) []byte { clear(b[segHeader+recordSize(1000):]); return b },
	} {
		for _, restart := range []bool{false, true} {
			_, paths := buildJournal(t, restart)
			for i, path := range paths {
				t.Run(fmt.Sprintf("%s %d of %d", how, i+1, len(paths)), func(t *testing.T) {
					fs, _ := buildJournal(t, restart)
					if change == nil {
						testkit.NoError(t, fs.Remove(path))
					} else {
						rewriteFile(t, fs, path, change)
					}
					for range 2 { // a failed Open must not destroy the evidence
						wantDamage(t, fs)
					}
				})
			}
		}
	}
}

func wantDamage(t *testing.T, fs vfs.FS) {
	t.Helper()
	j, err := Open(fs, "journal", Options{SegmentSize: lostSize, Fatal: func(err error) { t.Error(err) }})
	if err == nil {
		testkit.NoError(t, j.Close())
	}
	if !errors.Is(err, ErrDamaged) {
		t.Fatalf("got %v, want damage", err)
	}
}

// TestLostExtent: the loss of the extent does not hide the loss of the newest file.
func TestLostExtent(t *testing.T) {
	fs, paths := buildJournal(t, false)
	testkit.NoError(t, errors.Join(fs.Remove("journal/"+extentName), fs.Remove(paths[len(paths)-1])))
	wantDamage(t, fs)
	wantDamage(t, fs)
}

func FuzzExtent(f *testing.F) {
	f.Add(extent{oldest: 3, newest: 7, serial: 9, size: lostSize}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, ok := parseExtent(b); ok {
			b = bytes.Clone(b)
			b[int(b[8])%len(b)] ^= 1
			if _, ok := parseExtent(b); ok {
				t.Fatal("a flipped bit was accepted")
			}
		}
	})
}
