package diskfull

import (
	"io"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Wrap returns a file system on which every operation that needs space waits for it.
// Encryption belongs above it, so that a repeated write has the same bytes.
func (w *Waiter) Wrap(under vfs.FS) vfs.FS { return fileSystem{under, w} }

type fileSystem struct {
	vfs.FS
	w *Waiter
}

func (fs fileSystem) openFile(open func() (vfs.File, error)) (vfs.File, error) {
	var f vfs.File
	err := fs.w.Retry(func() (err error) {
		f, err = open()
		return err
	})
	if err != nil {
		return nil, err
	}
	return file{f, fs.w}, nil
}

// Create implements vfs.FS.
func (fs fileSystem) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.openFile(func() (vfs.File, error) { return fs.FS.Create(name, c) })
}

// OpenReadWrite implements vfs.FS.
func (fs fileSystem) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return fs.openFile(func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, c, opts...) })
}

// ReuseForWrite implements vfs.FS.
func (fs fileSystem) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.Rename(oldname, newname); err != nil {
		return nil, err
	}
	return fs.OpenReadWrite(newname, c)
}

// Link implements vfs.FS.
func (fs fileSystem) Link(oldname, newname string) error {
	return fs.w.Retry(func() error { return fs.FS.Link(oldname, newname) })
}

// Rename implements vfs.FS.
func (fs fileSystem) Rename(oldname, newname string) error {
	return fs.w.Retry(func() error { return fs.FS.Rename(oldname, newname) })
}

// Remove implements vfs.FS. A copy-on-write file system needs space for it.
func (fs fileSystem) Remove(name string) error {
	return fs.w.Retry(func() error { return fs.FS.Remove(name) })
}

// MkdirAll implements vfs.FS.
func (fs fileSystem) MkdirAll(dir string, perm os.FileMode) error {
	return fs.w.Retry(func() error { return fs.FS.MkdirAll(dir, perm) })
}

// Lock implements vfs.FS.
func (fs fileSystem) Lock(name string) (l io.Closer, err error) {
	err = fs.w.Retry(func() error {
		l, err = fs.FS.Lock(name)
		return err
	})
	return l, err
}

// Unwrap implements vfs.FS.
func (fs fileSystem) Unwrap() vfs.FS { return fs.FS }

type file struct {
	vfs.File
	w *Waiter
}

// Write implements vfs.File. It continues after the bytes that did fit.
func (f file) Write(p []byte) (done int, err error) {
	err = f.w.Retry(func() error {
		n, err := f.File.Write(p[done:])
		done += n
		return err
	})
	return done, err
}

// WriteAt implements vfs.File.
func (f file) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.w.Retry(func() error {
		n, err = f.File.WriteAt(p, off)
		return err
	})
	return n, err
}
