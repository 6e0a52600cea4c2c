package disk

import (
	"errors"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// System is the file system of a running node: vfs.Default, on which opening a file waits for up to
// descriptorWait while there is no free descriptor. The stores cannot continue after such an error.
var System vfs.FS = patient{vfs.Default}

const (
	// descriptorWait outlasts the time for which a silent stranger is kept on most ports.
	descriptorWait  = 2 * time.Minute
	descriptorRetry = 10 * time.Millisecond
)

type patient struct{ vfs.FS }

// awaitDescriptor calls open until it fails for another reason than a lack of descriptors.
func awaitDescriptor[T any](open func() (T, error)) (T, error) {
	deadline := time.Now().Add(descriptorWait)
	for {
		result, err := open()
		lacksDescriptor := errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
		if !lacksDescriptor || time.Now().After(deadline) {
			return result, err
		}
		time.Sleep(descriptorRetry)
	}
}

// Create implements vfs.FS.
func (fs patient) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return awaitDescriptor(func() (vfs.File, error) { return fs.FS.Create(name, c) })
}

// Open implements vfs.FS.
func (fs patient) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return awaitDescriptor(func() (vfs.File, error) { return fs.FS.Open(name, opts...) })
}

// OpenReadWrite implements vfs.FS.
func (fs patient) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return awaitDescriptor(func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, c, opts...) })
}

// OpenDir implements vfs.FS.
func (fs patient) OpenDir(name string) (vfs.File, error) {
	return awaitDescriptor(func() (vfs.File, error) { return fs.FS.OpenDir(name) })
}

// List implements vfs.FS.
func (fs patient) List(dir string) ([]string, error) {
	return awaitDescriptor(func() ([]string, error) { return fs.FS.List(dir) })
}

// ReuseForWrite implements vfs.FS. Only its second step can be repeated.
func (fs patient) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.Rename(oldname, newname); err != nil {
		return nil, err
	}
	return fs.OpenReadWrite(newname, c)
}

// Unwrap implements vfs.FS.
func (fs patient) Unwrap() vfs.FS { return fs.FS }
