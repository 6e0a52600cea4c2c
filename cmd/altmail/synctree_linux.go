package main

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// syncTree makes all that was written below a folder durable, by one call for its
// file system: a mailbox can be very many files.
func syncTree(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("syncfs", unix.Syncfs(int(d.Fd()))), d.Close())
}
