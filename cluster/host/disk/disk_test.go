package disk

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
)

func readFile(t *testing.T, fs vfs.FS, path string) string {
	t.Helper()
	f, err := fs.Open(path)
	testkit.NoError(t, err)
	b, err := io.ReadAll(f)
	testkit.NoError(t, errors.Join(err, f.Close()))
	return string(b)
}

// Each operation fails in turn, and then the power does.
func TestReplaceFile(t *testing.T) {
	const path = "a/b/file"
	for k := 1; ; k++ {
		mem := vfs.NewCrashableMem()
		testkit.NoError(t, MakeDir(mem, "a/b"))
		testkit.NoError(t, ReplaceFile(mem, path, path+".tmp", []byte("old")))
		n, isSync := 0, false
		err := ReplaceFile(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if n++; n != k {
				return nil
			}
			isSync = op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpOpenDir
			return syscall.ENOSPC
		})), path, path+".tmp", []byte("ne"), []byte("w"))
		after := readFile(t, mem.CrashClone(vfs.CrashCloneCfg{}), path)
		if n < k {
			if err != nil || after != "new" {
				t.Errorf("without a failure: %q, %v", after, err)
			}
			return
		}
		if !errors.Is(err, syscall.ENOSPC) || errors.Is(err, ErrSync) != isSync || after != "old" {
			t.Errorf("operation %d: %q, %v", k, after, err)
		}
		if now := readFile(t, mem, path); !isSync && now != "old" {
			t.Errorf("operation %d left %q", k, now)
		}
	}
}

func TestPrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	path := filepath.Join(t.TempDir(), "file")
	for _, leftover := range []bool{false, true} {
		if leftover {
			testkit.NoError(t, os.WriteFile(path+".tmp", []byte("longer than the new content"), 0o600))
		}
		testkit.NoError(t, ReplaceFile(Private, path, path+".tmp", []byte("new")))
		info, err := os.Stat(path)
		testkit.NoError(t, err)
		if got := readFile(t, Private, path); got != "new" || info.Mode() != 0o600 {
			t.Errorf("%q, mode %v", got, info.Mode())
		}
	}
}

// unreadableFS lets nobody open one directory.
type unreadableFS struct {
	vfs.FS
	dir string
}

func (fs unreadableFS) OpenDir(name string) (vfs.File, error) {
	if name == fs.dir {
		return nil, os.ErrPermission
	}
	return fs.FS.OpenDir(name)
}

func TestMakeMissingDir(t *testing.T) {
	mem := vfs.NewCrashableMem()
	testkit.NoError(t, MakeDir(mem, "/home/backup"))
	for _, dir := range []string{"/home/backup", "/home/backup/mail/repo/"} {
		testkit.NoError(t, MakeMissingDir(unreadableFS{mem, "/home"}, dir))
	}
	if _, err := mem.CrashClone(vfs.CrashCloneCfg{}).Stat("/home/backup/mail/repo"); err != nil {
		t.Errorf("a power loss took the directory: %v", err)
	}
}
