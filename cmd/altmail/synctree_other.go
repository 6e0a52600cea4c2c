//go:build unix && !linux

package main

import (
	"io/fs"
	"path/filepath"

	"altmail.se/altmail/cmd/altmail/datadir"
)

// syncTree makes all that was written below a folder durable.
func syncTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return datadir.Sync(path)
	})
}
