//go:build !linux

package disk

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// PunchHole returns errors.ErrUnsupported: holes are punched only on Linux.
func PunchHole(vfs.File, int64, int64) error { return errors.ErrUnsupported }
