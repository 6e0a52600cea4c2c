package body

import "github.com/cockroachdb/pebble/v2/vfs"

// hookFS lets a test run something before each fdatasync of a segment, and
// after each write to it.
type hookFS struct {
	vfs.FS
	syncData func() error
	written  func() error // nil: nothing
}

func (h *hookFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := h.FS.OpenReadWrite(name, c, opts...)
	if err != nil {
		return nil, err
	}
	return &hookFile{f, h}, nil
}

type hookFile struct {
	vfs.File
	h *hookFS
}

func (f *hookFile) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(p, off)
	if err == nil && f.h.written != nil {
		err = f.h.written()
	}
	return n, err
}

func (f *hookFile) SyncData() error {
	if err := f.h.syncData(); err != nil {
		return err
	}
	return f.File.SyncData()
}
