package machine

import (
	"errors"
	iofs "io/fs"
	"log/slog"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
)

// ReadLevel returns the feature level of a group in the closed database in dir, or 0 if there is no
// state of that group. Unlike Open, it changes no file. IsDamage recognizes the errors of damaged files.
func ReadLevel(fs vfs.FS, dir string, g cluster.GroupID) (uint32, error) {
	if _, err := fs.Stat(dir); errors.Is(err, iofs.ErrNotExist) {
		return 0, nil
	}
	db := &DB{opts: Options{MemTableBytes: DefaultMemTableBytes}, log: slog.New(slog.DiscardHandler)}
	options := buildPebbleOptions(db, fs, nil)
	options.ReadOnly = true
	rows, err := pebble.Open(dir, options)
	if errors.Is(err, pebble.ErrDBDoesNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, openError(err)
	}
	keys := newKeys(g)
	var clock clockRow
	_, err = readRow(rows, keys.TableKey(nil, tabClock), clock.decode)
	return clock.level, errors.Join(err, rows.Close())
}
