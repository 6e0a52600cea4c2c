package datadir

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// A child process has a copy of every descriptor between its fork and its exec. The copy
// must not keep a closed lock.
func TestCloseReleasesDuplicates(t *testing.T) {
	dir := t.TempDir()
	first, err := Acquire(dir)
	if err != nil {
		t.Fatal(err)
	}
	duplicate, err := unix.Dup(int(first.f.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(duplicate)
	if _, err := Acquire(dir); err == nil {
		t.Fatal("the lock was taken twice")
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := Acquire(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
}

// A node in a container is the first process of its PID namespace.
func TestOwnerInContainer(t *testing.T) {
	dir := t.TempDir()
	lock, err := Acquire(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := os.WriteFile(lockPath(dir), []byte("1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if pid, ok := LockOwner(dir); !ok || pid != 1 {
		t.Errorf("LockOwner returns %d, %t", pid, ok)
	}
}
