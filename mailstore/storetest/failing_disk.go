package storetest

import (
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// FailingDisk is a file system in memory whose reads of bodies fail on request. Use it for Options.FS.
type FailingDisk struct {
	vfs.FS
	pattern atomic.Pointer[string]
	reads   atomic.Int64
}

// NewFailingDisk returns an empty disk that works.
func NewFailingDisk() *FailingDisk {
	d := &FailingDisk{}
	d.FailReads("")
	d.FS = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(d.injectError))
	return d
}

// FailReads sets the results of the next reads of bodies. Each "x" in the pattern is a read that
// fails, and each "." one that succeeds. Later reads succeed.
func (d *FailingDisk) FailReads(pattern string) {
	d.reads.Store(0)
	d.pattern.Store(&pattern)
}

func (d *FailingDisk) injectError(op errorfs.Op) error {
	if op.Kind != errorfs.OpFileReadAt || !strings.HasSuffix(op.Path, ".seg") {
		return nil
	}
	pattern := *d.pattern.Load()
	if i := int(d.reads.Add(1)) - 1; i < len(pattern) && pattern[i] == 'x' {
		return syscall.EIO
	}
	return nil
}
