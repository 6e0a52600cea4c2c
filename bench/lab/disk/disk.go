package disk

import (
	"cmp"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"syscall"
	"time"
)

// Rules selects which unsynced directory operations may survive a power loss.
type Rules int

const (
	// POSIX makes an entry durable only when its directory is synced. In each directory,
	// a prefix of the unsynced operations survives, as with a journal.
	POSIX Rules = iota
	// Loose is like POSIX, but any subset of unsynced operations may survive, such as a
	// rename without the preceding one.
	Loose
	// Ext4 is one journal foreverything: any sync makes all earlier directory operations
	// durable, and the order holds over all directories. Appended data is on the disk
	// before the size that shows it.
	Ext4
)

// Options of a mount. The zero value is strict and unlimited.
type Options struct {
	Rules Rules
	// Block is the unit that a power loss keeps or drops. Default: 4096. Blocks tear at
	// 512-byte boundaries.
	Block int
	// Capacity in bytes, as statfs shows it; past it writes end with ENOSPC.
	// Zero: as much as the backing directory has.
	Capacity int64
	// MaxUndo limits the memory for old contents. Default: 256 MiB. Above the limit a
	// file is made durable, as by kernel writeback.
	MaxUndo int64
	// Seed of the faults that have a probability.
	Seed uint64
	// Sync also syncs the backing files, so that fsync has its real cost.
	Sync bool
	// Log receives mounts and power losses; nil disables logging.
	Log *slog.Logger
}

func (o Options) withDefaults() Options {
	o.Block = cmp.Or(o.Block, 4096)
	o.MaxUndo = cmp.Or(o.MaxUndo, 256<<20)
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return o
}

// Op is a set of kinds of operations.
type Op uint32

const (
	Read     Op = 1 << iota // file contents, including mmap reads
	Write                   // file contents and preallocation
	Fsync                   // fsync and fdatasync of files
	FsyncDir                // fsync of directories
	Truncate                // any change of a size other than by a write
	Open                    // opening an existing file
	Create                  // new entries: files, directories, links, sockets
	Rename
	Remove // unlink and rmdir

	AnyOp Op = 1<<iota - 1
)

// Fault delays or fails the operations that it matches. If several faults match, their
// delays add up and the first error applies.
type Fault struct {
	// Path selects files relative to the mount. Empty matches all, and "bodies/" matches
	// a subtree. A pattern with an inner slash follows path.Match. A pattern without a
	// slash, such as "*.db" or "raft", is matched against each path element.
	Path string
	// Ops selects the affected operations; zero selects all.
	Ops Op
	// Err is the error to return, such as syscall.EIO or ENOSPC, or zero for none. As on
	// Linux, a failed fsync leaves its blocks unsynced permanently: a later fsync
	// succeeds without writing them.
	Err syscall.Errno
	// Delay before the operation, and up to Jitter on top.
	Delay, Jitter time.Duration
	// Until, if not nil, makes the operation hang until this channel is closed.
	Until <-chan struct{}
	// Skip is the number of initial matches to ignore.
	Skip int
	// Count limits how often the fault triggers; zero is unlimited.
	Count int
	// P is the probability that a match triggers the fault; zero means always.
	P float64
	// Torn makes a failing write store part of its data first.
	Torn bool
	// Lie makes fsync succeed without making anything durable. No supported disk does
	// this; it proves that the harness would detect the loss.
	Lie bool
}

// Check returns an error if the fault is invalid.
func (f Fault) Check() error {
	if _, err := path.Match(f.Path, ""); err != nil {
		return fmt.Errorf("fault path %q: %w", f.Path, err)
	}
	if f.P < 0 || f.P > 1 || f.Skip < 0 || f.Count < 0 || f.Delay < 0 || f.Jitter < 0 {
		return fmt.Errorf("fault on %q: a number is out of range", f.Path)
	}
	if f.Lie && (f.Err != 0 || f.ops()&^(Fsync|FsyncDir) != 0) {
		return fmt.Errorf("fault on %q: only an fsync can lie, and then it does not fail", f.Path)
	}
	if f.Torn && f.Err == 0 {
		return fmt.Errorf("fault on %q: a torn write needs an error", f.Path)
	}
	if f.Err == 0 && f.Delay == 0 && f.Jitter == 0 && f.Until == nil && !f.Lie {
		return fmt.Errorf("fault on %q does nothing", f.Path)
	}
	return nil
}

func (f Fault) ops() Op {
	if f.Ops == 0 {
		return AnyOp
	}
	return f.Ops
}

// covers reports whether a path matches. Check has validated the pattern.
func (f Fault) covers(p string) bool {
	match := func(name string) bool {
		ok, err := path.Match(f.Path, name)
		return ok && err == nil
	}
	switch {
	case f.Path == "":
		return true
	case strings.HasSuffix(f.Path, "/"):
		return strings.HasPrefix(p+"/", f.Path)
	case strings.Contains(f.Path, "/"):
		return match(p)
	}
	for part := range strings.SplitSeq(p, "/") {
		if match(part) {
			return true
		}
	}
	return false
}

// Stats counts since the mount; PowerLoss does not reset it.
type Stats struct {
	Reads, Writes           uint64 // requests of the kernel
	ReadBytes, WrittenBytes uint64
	Fsyncs, DirFsyncs       uint64 // answered OK
	Faults                  uint64 // operations hit by a fault
	Writebacks              uint64 // files made durable because MaxUndo was reached
	Losses                  uint64

	UnsyncedBlocks int64 // now
	UnsyncedOps    int64 // directory operations, now
	UndoBytes      int64 // memory held, now
	Used           int64 // bytes of all files, now
}

// Report describes the effects of a power loss.
type Report struct {
	Seed                  uint64
	Blocks, Dropped, Torn int // unsynced blocks: total, lost, partly lost
	Sizes                 int // files whose size went back
	DirOps, DirDropped    int // unsynced directory operations: all, undone
	Files                 []string
	// Busy is set if files were still open, so the old mount was detached by force.
	Busy bool
}

func (r Report) String() string {
	return fmt.Sprintf("power loss %d: %d of %d unsynced blocks dropped, %d torn, %d sizes went back, %d of %d directory operations undone",
		r.Seed, r.Dropped, r.Blocks, r.Torn, r.Sizes, r.DirDropped, r.DirOps)
}

// maxReported bounds Report.Files.
const maxReported = 100
