package cryptfs

import (
	"crypto/hmac"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The name and layout of a length record; see docs/formats/crypto.md. A record is no
// longer than a header, so all other code sees a file without data.
const (
	lengthPrefix = "synced."
	lengthSuffix = ".len"
	lengthMagic  = "AML\x01"

	offLengthEpoch = 4
	offLength      = 8
)

// WithLengths returns a file system that authenticates the length of the files
// in dir whose names match. Each sync of such a file records its length, and Open
// returns ErrDamaged if the file is shorter. These files must not be renamed.
//
// It removes records whose file is gone.
// Package machine, which imports no cryptography, calls it through an interface.
func (fs *fileSystem) WithLengths(dir string, match func(name string) bool) (vfs.FS, error) {
	l := &lengthFS{fileSystem: fs, match: match}
	names, err := fs.List(dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if of, ok := fs.LengthRecord(name); ok && !slices.Contains(names, of) {
			if err := l.removeRecord(fs.PathJoin(dir, of)); err != nil {
				return nil, err
			}
		}
	}
	return l, nil
}

// LengthRecord reports whether name is the name of a length record, and of
// which file. A record is durably removed before its file is.
func (*fileSystem) LengthRecord(name string) (of string, ok bool) {
	of, ok = strings.CutPrefix(name, lengthPrefix)
	if !ok {
		return "", false
	}
	return strings.CutSuffix(of, lengthSuffix)
}

type lengthFS struct {
	*fileSystem
	match func(name string) bool
}

func (fs *lengthFS) recordPath(name string) string {
	return fs.PathJoin(fs.PathDir(name), lengthPrefix+fs.PathBase(name)+lengthSuffix)
}

// removeRecord durably removes the length record of a file, if it has one.
func (fs *lengthFS) removeRecord(name string) error {
	if !fs.match(fs.PathBase(name)) {
		return nil
	}
	err := fs.FS.Remove(fs.recordPath(name))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	d, err := fs.OpenDir(fs.PathDir(name))
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Create implements vfs.FS.
func (fs *lengthFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.removeRecord(name); err != nil {
		return nil, err
	}
	f, err := fs.fileSystem.Create(name, category)
	if err != nil {
		return nil, err
	}
	if !fs.match(fs.PathBase(name)) {
		return f, nil
	}
	return &lengthFile{file: f.(*file), fs: fs, name: name}, nil
}

// Remove implements vfs.FS.
func (fs *lengthFS) Remove(name string) error {
	if err := fs.removeRecord(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

// ReuseForWrite implements vfs.FS.
func (fs *lengthFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.Remove(oldname); err != nil {
		return nil, err
	}
	return fs.Create(newname, category)
}

// Open implements vfs.FS.
func (fs *lengthFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if fs.match(fs.PathBase(name)) {
		synced, err := fs.syncedLength(name)
		if err != nil {
			return nil, fmt.Errorf("read the length record of %s: %w", fs.PathBase(name), err)
		}
		info, err := fs.Stat(name)
		if err != nil {
			return nil, err
		}
		if info.Size() < synced {
			return nil, fmt.Errorf("%w: %s has %d bytes, but %d were synced",
				ErrDamaged, fs.PathBase(name), info.Size(), synced)
		}
	}
	return fs.fileSystem.Open(name, opts...)
}

// syncedLength returns a lower bound of a file's length. Records are not synced,
// so a missing or torn record is normal after a power loss and gives 0.
func (fs *lengthFS) syncedLength(name string) (int64, error) {
	f, err := fs.FS.Open(fs.recordPath(name))
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	b, err := io.ReadAll(io.LimitReader(f, HeaderSize))
	return parseLength(b, fs.PathBase(name), fs.keys), errors.Join(err, f.Close())
}

func (c *fileCipher) lengthRecord(name string, length int64) []byte {
	b := binary.BigEndian.AppendUint32([]byte(lengthMagic), c.epoch)
	b = binary.BigEndian.AppendUint64(b, uint64(length))
	b = append(b, c.id[:]...)
	return append(b, headerMAC(c.macKey, slices.Concat(b, []byte(name)))...)
}

// parseLength returns the length in a record, or 0 if the record is not authentic.
func parseLength(b []byte, name string, keys Keys) int64 {
	if len(b) != HeaderSize {
		return 0
	}
	epoch := binary.BigEndian.Uint32(b[offLengthEpoch:])
	key, err := keys.FileKeyAt(epoch)
	if err != nil {
		return 0 // a torn record can name any epoch
	}
	length := int64(binary.BigEndian.Uint64(b[offLength:]))
	c, err := deriveCipher(epoch, key, [idSize]byte(b[offID:offMAC]))
	if err != nil || !hmac.Equal(c.lengthRecord(name, length), b) {
		return 0
	}
	return length
}

// lengthFile records its length after each successful sync.
type lengthFile struct {
	*file
	fs     *lengthFS
	name   string
	length int64
	record vfs.File // nil until data has been synced
}

// Write implements vfs.File.
func (f *lengthFile) Write(p []byte) (int, error) {
	n, err := f.file.Write(p)
	f.length += int64(n)
	return n, err
}

// Sync implements vfs.File.
func (f *lengthFile) Sync() error { return f.recordSync(f.file.Sync()) }

// SyncData implements vfs.File.
func (f *lengthFile) SyncData() error { return f.recordSync(f.file.SyncData()) }

// recordSync takes the result of a sync, and records the length if it succeeded.
func (f *lengthFile) recordSync(err error) error {
	if err != nil {
		f.failed = err // a later sync would succeed without the lost bytes
	}
	if f.failed != nil || f.length == 0 {
		return err
	}
	if f.record == nil {
		r, err := f.fs.FS.Create(f.fs.recordPath(f.name), vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		f.record = r
	}
	_, err = f.record.WriteAt(f.cipher.Load().lengthRecord(f.fs.PathBase(f.name), f.length), 0)
	return err
}

// Close implements vfs.File.
func (f *lengthFile) Close() error {
	if f.record == nil {
		return f.file.Close()
	}
	return errors.Join(f.file.Close(), f.record.Close())
}
