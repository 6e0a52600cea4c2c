package node

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/journal"
)

// JournalDir is where a node keeps its journal.
func JournalDir(dataDir string) string { return filepath.Join(dataDir, "journal") }

// damagedJournal returns the path to which a damaged journal is moved.
func damagedJournal(dataDir string) string { return JournalDir(dataDir) + ".damaged" }

// OpenJournal opens or creates the journal in dataDir. Call it before opening the
// groups and the body store, which replay their records, and call Settle afterwards.
// fatal must end the process.
//
// A damaged journal may lack entries of any group, so this node must not vote again
// under its old ids (R25). The journal is moved aside. Each log then sees a different
// journal id and reports damage, and its replica rejoins as a new member.
func OpenJournal(fs vfs.FS, dataDir string, fatal func(error), log *slog.Logger) (*journal.Journal, error) {
	o := journal.Options{Fatal: fatal, Logger: log}
	j, err := journal.Open(fs, JournalDir(dataDir), o)
	if !errors.Is(err, journal.ErrDamaged) {
		return j, err
	}
	log.Error("the journal is damaged; this node rejoins its groups and copies their data from other nodes", "err", err)
	if err := ForgetDamaged(dataDir); err != nil {
		return nil, err
	}
	if err := fs.Rename(JournalDir(dataDir), damagedJournal(dataDir)); err != nil {
		return nil, err
	}
	return journal.Open(fs, JournalDir(dataDir), o)
}

// ForgetDamaged removes a journal that was moved aside, because its content must be
// erased too.
func ForgetDamaged(dataDir string) error {
	return os.RemoveAll(damagedJournal(dataDir))
}
