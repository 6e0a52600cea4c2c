package keyring

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// fileSystem has the disk operations that the ring needs. Tests use it to inject
// failures.
type fileSystem interface {
	// Read returns a file's bytes, at most limit+1 of them.
	Read(path string, limit int64) ([]byte, error)
	Exists(path string) (bool, error)
	// Create makes or empties a file of mode 0600.
	Create(path string) (file, error)
	// Pin opens the file at path so that it can be overwritten after it is unlinked. It
	// returns nil if there is no such file.
	Pin(path string) (pinnedFile, error)
	Rename(from, to string) error
	Remove(path string) error
	// SyncDir makes the names in a directory durable.
	SyncDir(path string) error
}

type file interface {
	io.WriteCloser
	Sync() error
}

// pinnedFile is a file that stays open after it is unlinked.
type pinnedFile interface {
	Overwrite() error
	io.Closer
}

// writeAndClose makes data durable in a new file. It closes the file in any case.
func writeAndClose(f file, data []byte) (err error) {
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := f.Write(data); err != nil {
		return err
	}
	return f.Sync()
}

// replaceFile atomically replaces a file's contents. After a crash the file has either
// the old or the new contents. A nil result means that the new contents are durable.
func replaceFile(fs fileSystem, path string, data []byte) error {
	tmp := tmpName(path)
	f, err := fs.Create(tmp)
	if err != nil {
		return err
	}
	if err := writeAndClose(f, data); err != nil {
		return err
	}
	return unlinkAndWipe(fs, path, func() error { return fs.Rename(tmp, path) })
}

// dropLeftover removes the temporary file of an interrupted replacement, because it
// holds keys.
func dropLeftover(fs fileSystem, path string) error {
	tmp := tmpName(path)
	if exists, err := fs.Exists(tmp); err != nil || !exists {
		return err
	}
	return unlinkAndWipe(fs, tmp, func() error { return fs.Remove(tmp) })
}

// unlinkAndWipe runs f, which removes or replaces the file at path. It then syncs the
// directory and overwrites the old file.
func unlinkAndWipe(fs fileSystem, path string, f func() error) (err error) {
	old, err := fs.Pin(path)
	if err != nil {
		return err
	}
	if old != nil {
		defer func() { err = errors.Join(err, old.Close()) }()
	}
	if err := f(); err != nil {
		return err
	}
	if err := fs.SyncDir(filepath.Dir(path)); err != nil {
		return err
	}
	if old == nil {
		return nil
	}
	return old.Overwrite()
}

func tmpName(path string) string { return path + ".new" }

// diskFS is the operating system's file system.
type diskFS struct{}

func (diskFS) Read(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, limit+1))
	return b, errors.Join(err, f.Close())
}

func (diskFS) Exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func (diskFS) Create(path string) (file, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
}

func (diskFS) Pin(path string) (pinnedFile, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return pinnedDiskFile{f}, nil
}

func (diskFS) Rename(from, to string) error { return os.Rename(from, to) }

func (diskFS) Remove(path string) error { return os.Remove(path) }

func (diskFS) SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

type pinnedDiskFile struct{ *os.File }

// Overwrite fills the file with random bytes so that dropped keys do not remain in
// freed blocks. Flash and copy-on-write file systems may still retain them; then only
// the unlock key protects them.
func (f pinnedDiskFile) Overwrite() error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Nlink != 0 {
		return nil // another hard link exists: leave that backup intact
	}
	noise := make([]byte, info.Size())
	if _, err := rand.Read(noise); err != nil {
		return err
	}
	if _, err := f.WriteAt(noise, 0); err != nil {
		return fmt.Errorf("overwrite former keyring: %w", err)
	}
	return f.Sync()
}
