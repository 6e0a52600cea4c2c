package logstore

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"altmail.se/altmail/cluster/host/diskfull"
)

// boltFile is the log file. Its transactions wait while the disk is full.
type boltFile struct {
	*raftboltdb.BoltStore
	space *diskfull.Waiter
}

// retryCommit repeats a transaction that found no space for its pages; bbolt has rolled
// it back. It does not repeat one whose sync failed.
func retryCommit(space *diskfull.Waiter, commit func() error) error {
	var final error
	err := space.Retry(func() error {
		final = commit()
		if _, named := errors.AsType[*os.PathError](final); named {
			return final // bbolt returns the error of a sync without a path
		}
		if final == nil || !strings.HasPrefix(final.Error(), "file resize error") {
			return nil
		}
		// bbolt keeps only the text of this error.
		for _, full := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT} {
			if strings.HasSuffix(final.Error(), full.Error()) {
				return fmt.Errorf("growing %s: %w", FileName, full)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return final
}

// Set stores a record.
func (f *boltFile) Set(key, value []byte) error {
	return retryCommit(f.space, func() error { return f.BoltStore.Set(key, value) })
}

// StoreLogs stores entries.
func (f *boltFile) StoreLogs(logs []*raft.Log) error {
	return retryCommit(f.space, func() error { return f.BoltStore.StoreLogs(logs) })
}

// DeleteRange deletes the entries from lo to hi.
func (f *boltFile) DeleteRange(lo, hi uint64) error {
	return retryCommit(f.space, func() error { return f.BoltStore.DeleteRange(lo, hi) })
}
