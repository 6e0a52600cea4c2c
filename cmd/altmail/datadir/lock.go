// Package datadir locks a node's data directory and writes small files durably.
package datadir

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cmd/altmail/exit"
)

// Lock keeps a second process off a data directory; the file names the
// one that holds it.
type Lock struct{ f *os.File }

func lockPath(dir string) string { return filepath.Join(dir, "lock") }

// Acquire takes the lock of a data directory. Its errors have their exit codes.
func Acquire(dir string) (*Lock, error) {
	if err := CheckOwner(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lockPath(dir), os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, os.ErrPermission) {
		return nil, exit.With(exit.NotAllowed, err)
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, exit.Errorf(exit.TryAgain, "another process uses %s: stop it first", dir)
		}
		return nil, err
	}
	// Overwrite before truncating: a full disk may not give the block back.
	n, err := fmt.Fprintf(f, "%d\n", os.Getpid())
	if err != nil {
		f.Close()
		return nil, err
	}
	if err := f.Truncate(int64(n)); err != nil {
		f.Close()
		return nil, err
	}
	return &Lock{f}, nil
}

// CheckOwner checks a data directory that another non-root user owns. It refuses
// callers without write access, and root: the node runs as the owner and could not
// open files that root creates.
func CheckOwner(dir string) error {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	me := os.Geteuid()
	if st.Uid == 0 || int(st.Uid) == me {
		return nil
	}
	if me != 0 && unix.Access(dir, unix.W_OK|unix.X_OK) == nil {
		return nil
	}
	owner := strconv.FormatUint(uint64(st.Uid), 10)
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
	}
	return exit.Errorf(exit.NotAllowed,
		"%s belongs to the user %s: give this command as that user (runuser -u %s -- altmail ...)", dir, owner, owner)
}

// Close gives the lock back. The file stays: removing it would let two
// processes lock two files of one name.
func (l *Lock) Close() error { return errors.Join(unlockFile(l.f), l.f.Close()) }

// unlockFile releases f's lock. Closing f is not enough while a child process that has
// not yet reached its exec has a copy of the descriptor.
func unlockFile(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_UN) }

// LockOwner returns the process that runs on a data directory. The id is that in the process's own PID
// namespace, so it is 1 for a node in a container.
func LockOwner(dir string) (pid int, ok bool) {
	f, err := os.Open(lockPath(dir))
	if err != nil {
		return 0, false
	}
	defer f.Close()
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err == nil {
		_ = unlockFile(f) // if this fails, closing f releases the lock
		return 0, false
	}
	var b [32]byte
	n, err := f.Read(b[:])
	if err != nil {
		return 0, false
	}
	pid, err = strconv.Atoi(strings.TrimSpace(string(b[:n])))
	if err != nil || pid < 1 {
		return 0, false
	}
	return pid, true
}
