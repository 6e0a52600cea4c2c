// Package disk makes files and directories durable: what its functions have done
// survives a power loss.
package disk

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrSync marks a failed sync, after which it is unknown what the disk holds.
var ErrSync = errors.New("sync failed")

// Private is vfs.Default with a Create that gives new files mode 0600 whatever the
// umask, and truncates an existing file instead of replacing it.
var Private vfs.FS = private{vfs.Default}

type private struct{ vfs.FS }

// Create implements vfs.FS.
func (fs private) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := os.WriteFile(name, nil, 0o600); err != nil {
		return nil, err
	}
	return fs.OpenReadWrite(name, c)
}

// ReplaceFile atomically gives path the concatenated parts as its content. It writes and
// syncs temp, renames it to path and syncs path's directory. A failure may leave temp
// behind; unless it wraps ErrSync, path is unchanged.
func ReplaceFile(fs vfs.FS, path, temp string, parts ...[]byte) error {
	f, err := fs.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	for _, p := range parts {
		// A vfs.File may change the slice.
		if _, err := f.Write(bytes.Clone(p)); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("%w: %w", ErrSync, err)
	}
	if err := fs.Rename(temp, path); err != nil {
		return err
	}
	return SyncDir(fs, fs.PathDir(path))
}

// SyncDir makes the names in dir durable. Its errors wrap ErrSync.
func SyncDir(fs vfs.FS, dir string) error {
	d, err := fs.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("directory %w: %w", ErrSync, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("directory %w: %w", ErrSync, err)
	}
	return nil
}

// MakeDir creates dir and its missing parents with mode 0700. It syncs the parent of an
// existing directory too, because its creator may have crashed before that.
func MakeDir(fs vfs.FS, dir string) error {
	parent := fs.PathDir(dir)
	if _, err := fs.Stat(dir); errors.Is(err, os.ErrNotExist) {
		if parent != dir {
			if err := MakeDir(fs, parent); err != nil {
				return err
			}
		}
		if err := fs.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	} else if err != nil {
		return err
	}
	return SyncDir(fs, parent)
}

// MakeMissingDir is MakeDir for a directory that the operator has chosen. It syncs only the names that
// it creates, because this process may have no right to read the directories above them.
func MakeMissingDir(fs vfs.FS, dir string) error {
	dir = filepath.Clean(dir)
	parent := fs.PathDir(dir)
	if _, err := fs.Stat(dir); !errors.Is(err, os.ErrNotExist) || parent == dir {
		return fs.MkdirAll(dir, 0o700) // it fails unless dir is a directory
	}
	if err := MakeMissingDir(fs, parent); err != nil {
		return err
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return SyncDir(fs, parent)
}
