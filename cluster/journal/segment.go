package journal

import (
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
)

// segment is one file of the journal. Segments are reused because overwriting changes
// no file system metadata, which about halves the cost of fdatasync.
type segment struct {
	name   string
	serial uint32
	file   vfs.File
	base   uint64            // LSN of its first record
	used   int64             // bytes written since the last reuse, including the header
	last   map[Stream]uint64 // per stream the end of its last record here

	// as Open found the file
	size    int64
	trailer bool // the second header is valid
}

func segName(serial uint32) string { return fmt.Sprintf("%08x.journal", serial) }

// ListActiveFiles returns the paths of the segments whose records are still needed. The journal
// removes a file only after it has left this list.
func (j *Journal) ListActiveFiles() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	var paths []string
	for _, s := range j.segs {
		paths = append(paths, j.fs.PathJoin(j.dir, s.name))
	}
	return paths
}

// newSegment makes a file and fills it, so that writing to it later changes
// nothing but its content.
func (j *Journal) newSegment(serial uint32) (s *segment, err error) {
	s = &segment{name: segName(serial), serial: serial}
	path := j.fs.PathJoin(j.dir, s.name)
	f, err := j.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), j.fs.Remove(path))
		}
	}()
	s.file = f
	zero := make([]byte, min(j.o.SegmentSize, 1<<20))
	for off := int64(0); off < j.o.SegmentSize; off += int64(len(zero)) {
		zero = zero[:min(int64(len(zero)), j.o.SegmentSize-off)]
		if _, err := f.WriteAt(zero, off); err != nil {
			return nil, err
		}
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	return s, disk.SyncDir(j.fs, j.dir)
}

// writeAndTurn writes a batch, and then begins a new file if the batch asks for one.
func (j *Journal) writeAndTurn(b *batch, durable uint64) error {
	if err := j.writeBatch(b); err != nil {
		return err
	}
	if !b.turn {
		return nil
	}
	err := j.advanceSegment(durable, true)
	if errors.Is(err, errNoFile) {
		// Only Renew needed a new file. The journal continues in the current one.
		b.turned = err
		return nil
	}
	return err
}

// runWriter is the only writer. It writes and syncs one batch while the next accumulates.
func (j *Journal) runWriter() {
	defer close(j.stopped)
	for {
		b, durable := j.takeBatch()
		if b == nil {
			return
		}
		err := j.writeAndTurn(b, durable)
		switch {
		case errors.Is(err, errClosed):
			// Not a failure of the disk, but nothing may follow the gap.
			j.mu.Lock()
			j.failed = err
			j.mu.Unlock()
		case err != nil:
			err = j.fail(err)
		}
		j.mu.Lock()
		b.err = err
		if err == nil {
			j.durable = durable
		}
		close(b.done)
		if j.spare == nil && cap(b.buf) <= keepBatch {
			// SyncWaiters keep the batch; its buffers may be used again.
			j.spare = &batch{buf: b.buf[:0], recs: b.recs[:0]}
		}
		b.buf, b.recs = nil, nil
		j.mu.Unlock()
	}
}

// takeBatch waits for records and returns the batch of them, and the LSN up to
// which the journal is durable once it is synced. It returns nil after Close.
func (j *Journal) takeBatch() (*batch, uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for {
		b := j.build
		switch {
		case j.failed != nil:
			// No more writes are allowed, so fail the waiters.
			if len(b.buf) > 0 || b.turn {
				b.err = j.failed
				close(b.done)
				j.swapBatch()
			}
			if j.closing {
				return nil, 0
			}
			j.work.Wait()
		case len(b.buf) == 0 && !b.turn:
			if j.closing {
				return nil, 0
			}
			j.work.Wait()
		case !b.urgent && !b.turn && !j.closing && len(b.buf) < j.maxBatch()/2:
			left := j.o.Linger - time.Since(b.begun)
			if left <= 0 {
				b.urgent = true
				continue
			}
			t := time.AfterFunc(left, func() {
				j.mu.Lock()
				defer j.mu.Unlock()
				j.work.Signal()
			})
			j.work.Wait()
			t.Stop()
		default:
			j.swapBatch()
			return b, j.next
		}
	}
}

// swapBatch begins a new batch. mu is held.
func (j *Journal) swapBatch() {
	n := j.spare
	j.spare = nil
	if n == nil {
		n = &batch{}
	}
	n.done = make(chan struct{})
	j.build = n
	j.spaceFreed.Broadcast()
}

// writeBatch puts a batch into the segments and syncs each that it touched.
func (j *Journal) writeBatch(b *batch) error {
	at := 0 // offset of record i in the batch
	for i := 0; i < len(b.recs); {
		j.mu.Lock()
		s := j.segs[len(j.segs)-1]
		j.mu.Unlock()
		// The records from i up to n fit into the segment.
		n := i
		for n < len(b.recs) && s.used+int64(b.recs[n].end-at) <= j.o.SegmentSize-segHeader {
			n++
		}
		if n == i {
			if err := j.advanceSegment(b.recs[i].lsn, false); err != nil {
				return err
			}
			continue
		}
		piece := b.buf[at:b.recs[n-1].end]
		j.Syncs.Start()
		if _, err := s.file.WriteAt(piece, s.used); err != nil {
			return fmt.Errorf("writing: %w", err)
		}
		if err := s.file.SyncData(); err != nil {
			return fmt.Errorf("syncing: %w", err)
		}
		j.Syncs.Stop(1)
		j.stats.syncs.Add(1)
		j.stats.bytes.Add(uint64(len(piece)))
		j.mu.Lock()
		s.used += int64(len(piece))
		for _, r := range b.recs[i:n] {
			s.last[r.stream] = r.lsn + 1
		}
		j.mu.Unlock()
		at = b.recs[n-1].end
		i = n
	}
	return nil
}

// advanceSegment switches to a free or new segment, waiting for the owners to flush if there
// is none. fresh requires a new segment.
func (j *Journal) advanceSegment(base uint64, fresh bool) error {
	j.mu.Lock()
	j.freeSegments()
	for !fresh && len(j.free) == 0 && len(j.segs) >= j.o.Segments {
		if j.failed != nil {
			j.mu.Unlock()
			return j.failed
		}
		if j.closing {
			j.mu.Unlock()
			return errClosed
		}
		j.stats.waits.Add(1)
		j.awaitFlush()
	}
	j.mu.Unlock()
	if err := j.useFile(base, fresh); err != nil {
		return err
	}
	return j.removeFreeFiles(keepFree)
}

// awaitFlush asks all owners to flush, and waits until space comes free or it is time to ask
// again: an owner may have been asked before it knew of its newest records. mu is held.
func (j *Journal) awaitFlush() {
	j.requestFlush(true)
	t := time.AfterFunc(askAgain, func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.spaceFreed.Broadcast()
	})
	j.spaceFreed.Wait()
	t.Stop()
}

// useFile makes a free or a new file the one written to.
func (j *Journal) useFile(base uint64, fresh bool) error {
	j.files.Lock()
	defer j.files.Unlock()
	j.mu.Lock()
	var s *segment
	if !fresh && len(j.free) > 0 {
		s, j.free = j.free[0], j.free[1:]
	} else {
		j.serial++
	}
	serial := j.serial
	j.mu.Unlock()
	if s == nil {
		var err error
		s, err = j.newSegment(serial)
		if vfs.IsNoSpaceError(err) {
			return fmt.Errorf("%w: %w", errNoFile, err)
		}
		if err != nil {
			return fmt.Errorf("making a segment: %w", err)
		}
	} else if err := j.releaseFile(s); err != nil {
		return errors.Join(err, s.file.Close())
	}
	if err := j.beginSegment(s, base); err != nil {
		return err
	}
	j.mu.Lock()
	j.segs = append(j.segs, s)
	j.requestFlush(false)
	j.mu.Unlock()
	return j.saveExtent()
}

// beginSegment starts using a segment at base. It syncs both headers before any old record is
// overwritten, because a mix of old and new records under the old header would look
// like damage.
func (j *Journal) beginSegment(s *segment, base uint64) error {
	var h [segHeader]byte
	putSegHeader(h[:], j.id, base)
	for _, off := range []int64{0, j.o.SegmentSize - segHeader} {
		if _, err := s.file.WriteAt(h[:], off); err != nil {
			return fmt.Errorf("writing: %w", err)
		}
	}
	if err := s.file.SyncData(); err != nil {
		return fmt.Errorf("syncing: %w", err)
	}
	s.base = base
	s.used = segHeader
	s.last = make(map[Stream]uint64)
	return nil
}

// askAgain is the pause between two requests to an owner while the journal is
// full.
const askAgain = 10 * time.Millisecond

// lag is how many full segments may hold an owner's records before it is asked to
// flush. Large flushes are cheaper than small ones.
const lag = 2

// requestFlush requests a flush from every owner with records in an old segment. With all, it
// asks every owner that has records, even if it was asked before. The lock is held.
func (j *Journal) requestFlush(all bool) {
	old := uint64(0)
	if n := len(j.segs) - 1 - lag; n >= 0 {
		old = j.segs[n+1].base
	}
	for _, w := range j.streams {
		if w.home >= w.last || w.flush == nil {
			continue
		}
		isDue := w.home < old && w.asked < w.last
		if all || isDue {
			w.asked = w.last
			go w.flush()
		}
	}
}
