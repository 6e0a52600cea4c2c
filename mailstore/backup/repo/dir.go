package repo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
)

// Dir is a repository in a directory. A file is written under another name,
// synced, renamed, and its folder synced.
type Dir struct {
	fs   vfs.FS
	path string
}

var _ Storage = (*Dir)(nil)

const (
	lockName   = "lock"
	tempFolder = "tmp"
)

// folders are made with the repository, and a writer makes them again.
var folders = []string{packFolder, indexFolder, snapshotFolder, readingFolder, tempFolder}

// NewDir returns the storage in a directory of fs. Nothing is made before
// Lock.
func NewDir(fs vfs.FS, path string) *Dir { return &Dir{fs: fs, path: path} }

func (d *Dir) String() string { return d.path }

func (d *Dir) fullPath(name string) string {
	return d.fs.PathJoin(append([]string{d.path}, strings.Split(name, "/")...)...)
}

// List implements Storage.
func (d *Dir) List(ctx context.Context, folder string) ([]File, error) {
	names, err := d.fs.List(d.fullPath(folder))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list: %w", err)
	}
	var out []File
	for _, n := range names {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if Hidden(n) {
			continue
		}
		st, err := d.fs.Stat(d.fs.PathJoin(d.fullPath(folder), n))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("list: %w", err)
		}
		if !st.IsDir() {
			out = append(out, File{Name: n, Size: st.Size()})
		}
	}
	return out, nil
}

// Read implements Storage.
func (d *Dir) Read(ctx context.Context, name string, off, n int64) (_ []byte, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f, err := d.fs.Open(d.fullPath(name))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s", ErrMissing, name)
	}
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if n < 0 {
		n = st.Size() - off
	}
	if off < 0 || n < 0 || off+n > st.Size() {
		return nil, fmt.Errorf("%w: %s ends too early", ErrDamaged, name)
	}
	b := make([]byte, n)
	got, err := f.ReadAt(b, off)
	if got == len(b) {
		return b, nil
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return nil, fmt.Errorf("read %s: %w", name, ErrDamaged)
}

// Write implements Storage.
func (d *Dir) Write(ctx context.Context, name string, parts ...[]byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	temp := tempFolder + "/" + d.fs.PathBase(name)
	err := disk.ReplaceFile(d.fs, d.fullPath(name), d.fullPath(temp), parts...)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return errors.Join(fmt.Errorf("write %s: %w: %w", name, err, ErrFull), d.Remove(ctx, temp))
	}
	if err != nil {
		// The next Lock removes the temporary file.
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// Remove implements Storage.
func (d *Dir) Remove(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := d.fs.Remove(d.fullPath(name))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove: %w", err)
	}
	folder, _, ok := strings.Cut(name, "/")
	if !ok {
		folder = ""
	}
	if err := disk.SyncDir(d.fs, d.fullPath(folder)); err != nil {
		return fmt.Errorf("remove: %w", err)
	}
	return nil
}

// Lock implements Storage with a kernel lock, which ends with its holder. It also
// creates the folders and removes the partial files of a dead writer.
func (d *Dir) Lock(ctx context.Context) (release func() error, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := disk.MakeMissingDir(d.fs, d.path); err != nil {
		return nil, err
	}
	l, err := d.fs.Lock(d.fullPath(lockName))
	if _, cannotOpen := errors.AsType[*os.PathError](err); cannotOpen {
		return nil, fmt.Errorf("%w; the repository must be writable, and all its files must belong to this user", err)
	}
	if err != nil {
		return nil, fmt.Errorf("%w (%s): %w", ErrLocked, d.path, err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, l.Close())
		}
	}()
	for _, f := range folders {
		if err := d.fs.MkdirAll(d.fullPath(f), 0o700); err != nil {
			return nil, err
		}
	}
	if err := disk.SyncDir(d.fs, d.path); err != nil {
		return nil, err
	}
	left, err := d.fs.List(d.fullPath(tempFolder))
	if err != nil {
		return nil, err
	}
	for _, n := range left {
		if err := d.fs.Remove(d.fullPath(tempFolder + "/" + n)); err != nil {
			return nil, err
		}
	}
	return l.Close, nil
}
