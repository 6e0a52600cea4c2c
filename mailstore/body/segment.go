package body

import (
	"container/list"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// segment is one file of bodies. Fields without a remark are set once.
type segment struct {
	seq     uint32
	salt    uint64
	created uint32 // seconds since the Unix epoch
	path    string
	old     bool // it was here when the store was opened

	// Owned by the current writer.
	end    int64 // where the next record goes
	marked int64 // where the last marked record began

	// Under group.mu.
	size      int64               // bytes that count: durable here or in the journal
	live      int64               // bytes of records the table points to
	count     int                 // number of them
	erased    int64               // bytes below size that were erased in place
	sparse    int64               // of these, the whole blocks, which take no disk space
	sealed    uint32              // seconds since the Unix epoch; 0 while it is written
	indexing  bool                // its index file is being written
	indexed   bool                // its index file is durable
	fresh     bool                // nothing in it was synced yet
	swept     bool                // its orphans were looked for
	sweptAt   uint64              // the applied index at which the sweep last found a dead body
	deadSince int64               // seconds since the Unix epoch; 0 if it holds nothing dead
	logged    uint64              // end of its newest record in the journal; set by the writer
	home      uint64              // journal records below this position are synced in the segment
	damaged   map[uint32]struct{} // offsets of records found damaged
	holes     []int64             // offsets that were unreadable during the scan
	entries   []indexEntry        // until indexed

	// Under fileCache.mu.
	file    vfs.File
	refs    int
	idle    *list.Element
	removed bool
}

// recordDeadBody notes that the segment holds a dead body.
func (seg *segment) recordDeadBody(now time.Time) {
	if seg.deadSince == 0 {
		seg.deadSince = max(now.Unix(), 1)
	}
}

// isDamaged reports whether the segment has a damaged record or an unreadable sector.
func (seg *segment) isDamaged() bool { return len(seg.damaged) > 0 || len(seg.holes) > 0 }

// isMostlyDead reports whether less than half of the segment is live.
func (seg *segment) isMostlyDead() bool { return 2*seg.live < seg.size-segHeaderLen }

// fileCache keeps segment files open and limits the number of idle ones.
type fileCache struct {
	fs  vfs.FS
	max int

	mu     sync.Mutex
	open   int
	idle   list.List // of *segment, least recently used first
	closed bool
	errs   []error // of closing files that were only read
}

func (c *fileCache) init(fs vfs.FS, limit int) {
	c.fs, c.max = fs, limit
	c.idle.Init()
}

// adopt gives the cache a file that was just made and will be written to; it
// stays open until release.
func (c *fileCache) adopt(seg *segment, f vfs.File) {
	c.mu.Lock()
	defer c.mu.Unlock()
	seg.file = f
	seg.refs = 1
	c.open++
	c.closeSurplus()
}

// acquire returns the open file of seg, which stays open until release.
func (c *fileCache) acquire(seg *segment) (vfs.File, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if seg.file == nil {
		if seg.removed {
			return nil, errSegmentGone
		}
		f, err := c.fs.Open(seg.path, vfs.RandomReadsOption)
		if err != nil {
			return nil, fmt.Errorf("opening a segment: %w", err)
		}
		seg.file = f
		c.open++
	}
	if seg.idle != nil {
		c.idle.Remove(seg.idle)
		seg.idle = nil
	}
	seg.refs++
	c.closeSurplus()
	return seg.file, nil
}

// errSegmentGone means that the segment was rewritten between lookup and open.
var errSegmentGone = errors.New("segment was rewritten")

func (c *fileCache) release(seg *segment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	seg.refs--
	if seg.refs > 0 {
		return
	}
	if seg.removed || c.closed {
		c.closeFile(seg)
		return
	}
	seg.idle = c.idle.PushBack(seg)
	c.closeSurplus()
}

// remove forgets a segment whose file is about to be unlinked.
func (c *fileCache) remove(seg *segment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	seg.removed = true
	if seg.refs == 0 {
		c.closeFile(seg)
	}
}

func (c *fileCache) closeSurplus() {
	for c.open > c.max && c.idle.Len() > 0 {
		c.closeFile(c.idle.Front().Value.(*segment))
	}
}

func (c *fileCache) closeFile(seg *segment) {
	if seg.idle != nil {
		c.idle.Remove(seg.idle)
		seg.idle = nil
	}
	if seg.file == nil {
		return
	}
	// Everything that counts was synced before, so a failed close loses
	// nothing; Close reports it.
	if err := seg.file.Close(); err != nil && len(c.errs) < 8 {
		c.errs = append(c.errs, err)
	}
	seg.file = nil
	c.open--
}

// close closes idle files; the others are closed when they are released.
func (c *fileCache) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for c.idle.Len() > 0 {
		c.closeFile(c.idle.Front().Value.(*segment))
	}
	return errors.Join(c.errs...)
}
