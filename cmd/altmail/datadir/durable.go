package datadir

import (
	"os"
	"path/filepath"

	"altmail.se/altmail/cluster/host/disk"
)

// WriteFile replaces a file atomically and durably, with mode 0600.
func WriteFile(path string, b []byte) error {
	return disk.ReplaceFile(disk.Private, path, path+".tmp", b)
}

// Remove removes a file durably.
func Remove(path string) error {
	if err := os.Remove(path); err != nil {
		return err
	}
	return disk.SyncDir(disk.Private, filepath.Dir(path))
}
