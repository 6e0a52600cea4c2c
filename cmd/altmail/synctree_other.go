//go:build unix && !linux

package main

import (
	"io/fs"
	"path/filepath"

	"altmail.se/altmail/cluster/host/disk"
)

// syncTree makes all that was written below a folder durable.
func syncTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return disk.SyncDir(disk.Private, path)
	})
}
