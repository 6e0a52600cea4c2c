package diskfull

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestEveryWriteWaits: each operation succeeds although its first attempt finds the disk
// full. A sync is not repeated.
func TestEveryWriteWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWaiter(t.Context(), slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
		fs := w.Wrap(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(o errorfs.Op) error {
			if o.Kind.ReadOrWrite() == errorfs.OpIsWrite && o.Kind != errorfs.OpFileClose && w.Waited() == 0 {
				return &os.PathError{Op: "write", Path: o.Path, Err: syscall.ENOSPC}
			}
			return nil
		})))
		testkit.NoError(t, fs.MkdirAll("d", 0o700))
		lock, err := fs.Lock("d/lock")
		testkit.NoError(t, err)
		f, err := fs.Create("d/a", vfs.WriteCategoryUnspecified)
		testkit.NoError(t, err)
		_, err = f.Write([]byte("one"))
		testkit.NoError(t, err)
		if err := f.Sync(); !Is(err) {
			t.Errorf("sync: %v", err)
		}
		testkit.NoError(t, errors.Join(f.Close(), fs.Link("d/a", "d/b"), fs.Remove("d/a")))
		f, err = fs.ReuseForWrite("d/b", "d/c", vfs.WriteCategoryUnspecified)
		testkit.NoError(t, err)
		_, err = f.WriteAt([]byte("two"), 3)
		testkit.NoError(t, err)
		if b, err := io.ReadAll(io.NewSectionReader(f, 0, 6)); err != nil || string(b) != "onetwo" {
			t.Errorf("read %q, %v", b, err)
		}
		testkit.NoError(t, errors.Join(f.Close(), lock.Close()))
	})
}

// tightFile has space for two bytes at a time.
type tightFile struct {
	vfs.File
	got []byte
}

func (f *tightFile) Write(p []byte) (int, error) {
	f.got = append(f.got, p[:min(2, len(p))]...)
	if len(p) > 2 {
		return 2, syscall.EDQUOT
	}
	return len(p), nil
}

func TestPartialWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		under := &tightFile{}
		f := file{under, NewWaiter(t.Context(), slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })}
		if n, err := f.Write([]byte("abcde")); n != 5 || err != nil || string(under.got) != "abcde" {
			t.Errorf("wrote %q: %d, %v", under.got, n, err)
		}
	})
}

// TestStopWhileWaiting: a full disk does not keep a node from stopping.
func TestStopWhileWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var ended atomic.Bool
		w := NewWaiter(ctx, slog.New(slog.DiscardHandler), func(error) { ended.Store(true) })
		if err := w.Retry(func() error { return syscall.EIO }); err != syscall.EIO {
			t.Errorf("another error: %v", err)
		}
		done := make(chan error)
		go func() { done <- w.Retry(func() error { return syscall.ENOSPC }) }()
		synctest.Wait()
		if w.Waited() == 0 || ended.Load() {
			t.Error("the write does not wait")
		}
		stop()
		if err := <-done; !Is(err) || !ended.Load() || w.Waited() != 0 {
			t.Errorf("after the stop: %v, fatal called: %v", err, ended.Load())
		}
	})
}
