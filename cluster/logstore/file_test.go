package logstore

import (
	"fmt"
	"log/slog"
	"os"
	"syscall"
	"testing"
	"testing/synctest"

	"altmail.se/altmail/cluster/host/diskfull"
)

// TestRetryCommit: of bbolt's errors, only a write that found no space is repeated.
func TestRetryCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		space := diskfull.NewWaiter(t.Context(), slog.New(slog.DiscardHandler), func(err error) { t.Error(err) })
		for failure, repeated := range map[error]bool{
			&os.PathError{Op: "write", Err: syscall.ENOSPC}:                                         true,
			fmt.Errorf("file resize error: %v", &os.PathError{Op: "truncate", Err: syscall.EDQUOT}): true,
			&os.PathError{Op: "write", Err: syscall.EIO}:                                            false,
			fmt.Errorf("file sync error: %v", &os.PathError{Op: "sync", Err: syscall.ENOSPC}):       false,
			syscall.ENOSPC: false, // of fdatasync
		} {
			next := failure
			err := retryCommit(space, func() (err error) { err, next = next, nil; return err })
			if repeated != (err == nil) {
				t.Errorf("after %v: %v", failure, err)
			}
		}
	})
}
