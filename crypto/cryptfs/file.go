package cryptfs

import (
	"crypto/cipher"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// bufSize is the maximum size of one write to the underlying file.
const bufSize = 256 << 10

var buffers = sync.Pool{New: func() any { return new([bufSize]byte) }}

// file is an open file. As vfs.File asks, Write and Sync are called by one
// goroutine at a time, while ReadAt may be called by many.
type file struct {
	vfs.File
	keys     Keys
	writable bool
	cipher   atomic.Pointer[fileCipher] // nil while the file holds no data
	stream   cipher.Stream              // positioned at the next byte to write
	failed   error                      // the first write error; permanent
	rpos     int64                      // offset of the next Read
}

var _ vfs.File = (*file)(nil)

// writeHeader writes and syncs the header before any data. A bad header in a file with data
// therefore always means damage and never a crash.
func (f *file) writeHeader() error {
	h, c, err := newHeader(f.keys)
	if err != nil {
		return err
	}
	n, err := f.File.Write(h[:])
	if err != nil {
		return fmt.Errorf("write header: %w", err)
	}
	if n != len(h) {
		return fmt.Errorf("write header: %w", io.ErrShortWrite)
	}
	if err := f.File.SyncData(); err != nil {
		return fmt.Errorf("sync header: %w", err)
	}
	f.stream = c.keystreamAt(0)
	f.cipher.Store(c)
	return nil
}

// Write appends p, encrypted, and leaves p as it is. After an error nothing
// more can be written: the keystream and the file might no longer be in step.
func (f *file) Write(p []byte) (int, error) {
	if !f.writable {
		return 0, fmt.Errorf("write to a file opened for reading: %w", ErrRewrite)
	}
	if f.failed != nil {
		return 0, fmt.Errorf("%w: %w", ErrFailed, f.failed)
	}
	if len(p) == 0 {
		return 0, nil
	}
	if f.stream == nil {
		if err := f.writeHeader(); err != nil {
			f.failed = err
			return 0, err
		}
	}
	buf := buffers.Get().(*[bufSize]byte)
	defer buffers.Put(buf)
	done := 0
	for done < len(p) {
		part := p[done:min(len(p), done+bufSize)]
		f.stream.XORKeyStream(buf[:len(part)], part)
		n, err := f.File.Write(buf[:len(part)])
		done += n
		if err != nil {
			f.failed = err
			return done, err
		}
		if n != len(part) {
			f.failed = io.ErrShortWrite
			return done, io.ErrShortWrite
		}
	}
	return done, nil
}

// WriteAt is refused: it could write an offset a second time.
func (f *file) WriteAt([]byte, int64) (int, error) {
	return 0, fmt.Errorf("write at an offset: %w", ErrRewrite)
}

// ReadAt reads and decrypts.
func (f *file) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, errors.New("negative offset")
	}
	c := f.cipher.Load()
	if c == nil {
		if len(p) == 0 {
			return 0, nil
		}
		return 0, io.EOF
	}
	n, err := f.File.ReadAt(p, off+HeaderSize)
	if n > 0 {
		c.keystreamAt(off).XORKeyStream(p[:n], p[:n])
	}
	return n, err
}

// Read reads on from where the last Read ended, independent of Write.
func (f *file) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.rpos)
	f.rpos += int64(n)
	if n > 0 && errors.Is(err, io.EOF) {
		err = nil // the next call returns EOF
	}
	return n, err
}

// Stat returns the file's information with the plaintext size.
func (f *file) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	if err != nil {
		return nil, err
	}
	return withoutHeaderSize(info), nil
}

// Preallocate does nothing, which vfs.File allows. Pebble would reserve 110 % of a
// memtable for each log (five logs on a new node), and it syncs them too rarely to
// benefit.
func (f *file) Preallocate(int64, int64) error { return nil }

// SyncTo starts to write out a prefix of the plaintext.
func (f *file) SyncTo(length int64) (fullSync bool, err error) {
	return f.File.SyncTo(length + HeaderSize)
}

// Prefetch reads a range ahead.
func (f *file) Prefetch(offset, length int64) error {
	return f.File.Prefetch(offset+HeaderSize, length)
}
