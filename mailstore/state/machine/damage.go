package machine

import (
	"errors"
	"fmt"
	iofs "io/fs"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
)

var errDamaged = errors.New("the state database is damaged")

// IsDamage reports whether err means that the database files are corrupted. A crash, a
// power loss or a failed read or write is not damage.
func IsDamage(err error) bool {
	var fromFS interface{ Damage() }
	return errors.Is(err, errDamaged) || errors.As(err, &fromFS) || pebble.IsCorruptionError(err)
}

// openError classifies an error of pebble.Open. Pebble has no error values for
// a truncated table or options file; TestDamagedFiles depends on these texts.
func openError(err error) error {
	text := err.Error()
	truncated := strings.Contains(text, "object size mismatch") || strings.Contains(text, "name from file")
	if truncated || IsDamage(err) || errors.Is(err, iofs.ErrNotExist) {
		return fmt.Errorf("%w: %w", errDamaged, err)
	}
	return fmt.Errorf("open state database: %w", err)
}

// lengthFS is a file system that can authenticate the lengths of files: cryptfs.
type lengthFS interface {
	WithLengths(dir string, match func(name string) bool) (vfs.FS, error)
	LengthRecord(name string) (of string, ok bool)
}

func isLog(name string) bool { return strings.HasSuffix(name, ".log") }

// isNewerLog reports whether name is a log with a higher number than the log other.
func isNewerLog(name, other string) bool {
	if !isLog(name) {
		return false
	}
	if len(name) != len(other) {
		return len(name) > len(other)
	}
	return name > other
}

// guardFiles looks for missing files that Pebble would not miss, and returns the
// file system that Pebble should use.
func guardFiles(fs vfs.FS, dir string) (vfs.FS, error) {
	names, err := fs.List(dir)
	if err != nil {
		return nil, fmt.Errorf("list files: %w", err)
	}
	has := func(prefix string) bool {
		return slices.ContainsFunc(names, func(n string) bool { return strings.HasPrefix(n, prefix) })
	}
	// The options file is the last file of a new database. Without the manifest
	// marker Pebble would start an empty database and delete all tables.
	for _, marker := range []string{"marker.manifest.", "marker.format-version."} {
		if has("OPTIONS-") && !has(marker) {
			return nil, fmt.Errorf("%w: the file %s* is missing", errDamaged, marker)
		}
	}
	lengths, ok := fs.(lengthFS)
	if !ok {
		return orderedMarkers{fs}, nil
	}
	// A crash in Open can leave no log, but then it leaves no record of one either.
	// A record of a removed log is harmless if a newer log exists.
	for _, name := range names {
		of, ok := lengths.LengthRecord(name)
		if !ok || !isLog(of) {
			continue
		}
		notOlder := func(n string) bool { return n == of || isNewerLog(n, of) }
		if !slices.ContainsFunc(names, notOlder) {
			return nil, fmt.Errorf("%w: the file %s is missing", errDamaged, of)
		}
	}
	// Pebble accepts a truncated log or manifest as the result of a crash. The
	// manifest has the lengths of the tables.
	fs, err = lengths.WithLengths(dir, func(name string) bool {
		return isLog(name) || strings.HasPrefix(name, "MANIFEST-")
	})
	if err != nil {
		return nil, fmt.Errorf("remove old length records: %w", err)
	}
	return orderedMarkers{fs}, nil
}

// orderedMarkers syncs the directory before a marker is created or removed.
// Pebble creates a manifest, creates its marker and removes the old marker with
// one sync at the end. If a power loss kept only a later step, the database would
// look as if a file were missing.
type orderedMarkers struct{ vfs.FS }

func (fs orderedMarkers) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(fs.PathBase(name), "marker.") {
		return nil
	}
	return disk.SyncDir(fs, fs.PathDir(name))
}

// Create implements vfs.FS.
func (fs orderedMarkers) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, category)
}

// Remove implements vfs.FS.
func (fs orderedMarkers) Remove(name string) error {
	if err := fs.syncBeforeMarker(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

// deferDamage keeps damage that is found while Open runs, so that Open returns
// it and the process need not end. It reports whether it kept err.
func (db *DB) deferDamage(err error) bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	if !db.verifying || !IsDamage(err) {
		return false
	}
	db.damage = fmt.Errorf("%w: %w", errDamaged, err)
	return true
}

// finishVerify takes the result of verifyAtOpen and adds the damage kept by deferDamage.
// After a success, damage is fatal again.
func (db *DB) finishVerify(err error) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.damage != nil {
		err = db.damage
	}
	db.verifying = err != nil
	return err
}
