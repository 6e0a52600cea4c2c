package datadir

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"altmail.se/altmail/cluster/testkit"
)

// A child process has a copy of every descriptor between its fork and its exec. The copy
// must not keep a closed lock.
func TestCloseReleasesDuplicates(t *testing.T) {
	dir := t.TempDir()
	first, err := Acquire(dir)
	testkit.NoError(t, err)
	duplicate, err := unix.Dup(int(first.f.Fd()))
	testkit.NoError(t, err)
	defer unix.Close(duplicate)
	if _, err := Acquire(dir); err == nil {
		t.Fatal("the lock was taken twice")
	}
	testkit.NoError(t, first.Close())
	second, err := Acquire(dir)
	testkit.NoError(t, err)
	testkit.NoError(t, second.Close())
}

// A node in a container is the first process of its PID namespace.
func TestOwnerInContainer(t *testing.T) {
	dir := t.TempDir()
	lock, err := Acquire(dir)
	testkit.NoError(t, err)
	defer lock.Close()
	testkit.NoError(t, os.WriteFile(lockPath(dir), []byte("1\n"), 0o600))
	if pid, ok := LockOwner(dir); !ok || pid != 1 {
		t.Errorf("LockOwner returns %d, %t", pid, ok)
	}
}
