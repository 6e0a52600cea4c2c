package body

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/diskfull"
)

// blockSize is the unit in which file systems usually write and free space.
const blockSize = 4 << 10

// errInUse stops an erasure in place, because a dead record is still being read or may
// yet be rescued.
var errInUse = errors.New("a dead record is in use")

// eraseSegments erases dead records in place: at their deadline, or at once if the disk
// is short of space. It returns the overdue segments that must be rewritten instead.
func (g *group) eraseSegments(ctx context.Context, pace *rate.Limiter, done *Reclaimed) (map[*segment]bool, error) {
	list, overdue := g.segmentsToErase()
	for _, seg := range list {
		freed, err := g.eraseInPlace(ctx, seg, pace)
		switch {
		case err == nil:
			delete(overdue, seg)
			done.Erased++
			done.Bytes += freed
		case ctx.Err() != nil || g.s.failure() != nil:
			return nil, err
		case errors.Is(err, errors.ErrUnsupported):
			return overdue, nil
		case !errors.Is(err, errInUse) && !errors.Is(err, cluster.ErrNoSpace) && !diskfull.Is(err):
			g.s.log.Warn("could not erase in place; the segment will be rewritten",
				"group", g.id, "segment", seg.seq, "err", err)
		}
	}
	return overdue, nil
}

// segmentsToErase returns the segments to erase in place, earliest deadline first, and
// all that are overdue.
func (g *group) segmentsToErase() (list []*segment, overdue map[*segment]bool) {
	now := time.Now()
	short := g.s.space.isShort()
	renewed := g.s.journal.Renewed()
	g.mu.Lock()
	defer g.mu.Unlock()
	overdue = make(map[*segment]bool)
	for _, seg := range g.segs {
		if g.isErasureOverdue(seg, now) {
			overdue[seg] = true
		}
		if !seg.indexed || seg.count == 0 || seg.isDamaged() {
			continue
		}
		if seg.logged > renewed {
			continue // a replay of the journal would restore the bytes
		}
		hasDeadBytes := seg.size-segHeaderLen > seg.live+seg.erased
		needsSpace := short && hasDeadBytes // a rewrite may find no space
		isDue := overdue[seg] && !seg.isMostlyDead()
		if needsSpace || isDue {
			list = append(list, seg)
		}
	}
	slices.SortFunc(list, func(a, b *segment) int {
		return cmp.Or(cmp.Compare(a.deadSince, b.deadSince), cmp.Compare(a.seq, b.seq))
	})
	return list, overdue
}

// erasure describes what eraseInPlace removes from one segment.
type erasure struct {
	seg      *segment
	file     vfs.File
	index    *segIndex
	rawIndex []byte   // the index as it is in its file
	dead     []uint32 // the sorted offsets of the dead records in the index
	gaps     []gap    // everything between the live records
	erased   int64    // the bytes of all gaps
	stray    bool     // the file has bytes that the index does not account for
}

// eraseInPlace removes the dead records of seg from its index and from its file, and
// returns the bytes freed. It needs no free space.
func (g *group) eraseInPlace(ctx context.Context, seg *segment, pace *rate.Limiter) (freed int64, err error) {
	f, err := g.s.fs.OpenReadWrite(seg.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	// A hole after the end changes nothing, but shows whether the file system has holes.
	if err := g.s.opts.punchHole(f, st.Size()+blockSize, blockSize); err != nil {
		return 0, err
	}
	index, raw, err := g.readIndex(seg.seq)
	if err != nil {
		return 0, err
	}
	if err := waitBytes(ctx, pace, len(raw)); err != nil {
		return 0, err
	}

	begun := time.Now()
	live, dead, late, err := g.splitRecords(seg, index.entries)
	if err != nil {
		return 0, err
	}
	e := &erasure{
		seg:      seg,
		file:     f,
		index:    index,
		rawIndex: raw,
		dead:     dead,
		gaps:     findGaps(live, st.Size()),
		erased:   st.Size() - segHeaderLen - sumRecords(live),
		stray:    index.hasStrayBytes(st.Size()),
	}
	if err := g.eraseOnDisk(ctx, e, pace); err != nil {
		return 0, err
	}

	sparse := sumWholeBlocks(e.gaps, int64(index.valid))
	g.mu.Lock()
	freed = sparse - seg.sparse
	seg.erased = e.erased - (st.Size() - seg.size)
	seg.sparse = sparse
	if !late {
		seg.deadSince = 0
		if seg.count < len(live) { // more died meanwhile
			seg.recordDeadBody(begun)
		}
	}
	g.mu.Unlock()
	g.s.space.forgetMeasurement()
	g.s.stats.reclaimedBytes.Add(uint64(max(0, freed)))
	return freed, nil
}

// eraseOnDisk carries out an erasure. Each step is durable before the next:
//
//  1. Zero the index entries of the dead records, so that no restart takes a hole for a body.
//  2. Punch the holes.
//  3. Record in the index how many bytes are erased.
//
// After a crash before step 3, the file has bytes that the index does not account for.
// The next erasure then punches everything between the live records.
func (g *group) eraseOnDisk(ctx context.Context, e *erasure, pace *rate.Limiter) error {
	if !e.stray && len(e.dead) == 0 {
		return nil
	}
	cleared := eraseIndexEntries(e.rawIndex, e.dead, e.index.erased)
	if err := g.patchIndex(e.seg, e.rawIndex, cleared); err != nil {
		return err
	}

	for _, gap := range e.gaps {
		// Earlier holes are left alone, because each punch writes the blocks at its ends.
		if !e.stray && !gap.containsAny(e.dead) {
			continue
		}
		if err := g.punchGap(ctx, e.file, gap, pace); err != nil {
			return err
		}
	}
	if err := e.file.Sync(); err != nil {
		return g.s.fail(fmt.Errorf("syncing a segment: %w", err))
	}

	return g.patchIndex(e.seg, cleared, eraseIndexEntries(cleared, nil, uint32(e.erased)))
}

// punchGap punches a hole over a gap of a segment file.
func (g *group) punchGap(ctx context.Context, f vfs.File, p gap, pace *rate.Limiter) error {
	written := p.countPartialBlocks() * blockSize
	if err := waitBytes(ctx, pace, written); err != nil {
		return err
	}
	if err := g.s.opts.punchHole(f, p.off, p.end-p.off); err != nil {
		return fmt.Errorf("punching a hole: %w", err)
	}
	g.s.stats.reclaimWritten.Add(uint64(written))
	return nil
}

// splitRecords returns the live records of seg and the sorted offsets of the dead ones.
// A dead record never becomes live again and gets no new reader. late reports that the
// sweep found a body that is not freed yet, so that the segment's deadline must stay.
func (g *group) splitRecords(seg *segment, entries []indexEntry) (live []indexEntry, dead []uint32, late bool, err error) {
	for _, e := range entries {
		g.mu.Lock()
		p, ok := g.tab.get(keyOf(e.id))
		if ok && p == (place{seg.seq, e.off, e.size}) {
			live = append(live, e)
			at, hinted := g.dead[e.id]
			late = late || (hinted && at <= seg.sweptAt)
		} else {
			dead = append(dead, e.off)
			if g.readers[place{seg.seq, e.off, e.size}] > 0 || seg.isDamaged() {
				err = errInUse
			}
		}
		g.mu.Unlock()
		if err != nil {
			return nil, nil, false, err
		}
	}
	g.mu.Lock()
	count := seg.count
	g.mu.Unlock()
	if len(live) < count {
		return nil, nil, false, fmt.Errorf("the index lists %d of %d live bodies", len(live), count)
	}
	slices.Sort(dead)
	return live, dead, late, nil
}

// patchIndex changes the index file of seg from old to next in place, and syncs it. It
// writes only the blocks that differ, and the checksum in any case: old may be only in
// the page cache. A crash leaves one of the two or a wrong checksum, which costs a scan.
func (g *group) patchIndex(seg *segment, old, next []byte) (err error) {
	f, err := g.s.fs.OpenReadWrite(g.s.fs.PathJoin(g.dir, fileName(seg.seq, indexSuffix)), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := g.writeChangedBlocks(f, old, next); err != nil {
		return g.s.smallWriteError(fmt.Errorf("changing an index: %w", err))
	}
	if err := f.SyncData(); err != nil {
		return g.s.fail(fmt.Errorf("syncing an index: %w", err))
	}
	return nil
}

// writeChangedBlocks does the writes of patchIndex.
func (g *group) writeChangedBlocks(f vfs.File, old, next []byte) error {
	g.indexMu.Lock()
	defer g.indexMu.Unlock()
	for off := 0; off < len(next); off += blockSize {
		end := min(off+blockSize, len(next))
		hasChecksum := end > len(next)-crc32.Size
		if !hasChecksum && bytes.Equal(old[off:end], next[off:end]) {
			continue
		}
		g.s.stats.reclaimWritten.Add(blockSize)
		block := bytes.Clone(next[off:end]) // a vfs.File may change the slice
		if _, err := f.WriteAt(block, int64(off)); err != nil {
			return err
		}
	}
	return nil
}

// gap is a range of a segment file that holds no live record.
type gap struct{ off, end int64 }

// findGaps returns the gaps around the records in a file of that size. It sorts records.
func findGaps(records []indexEntry, size int64) (gaps []gap) {
	slices.SortFunc(records, func(a, b indexEntry) int { return cmp.Compare(a.off, b.off) })
	off := int64(segHeaderLen)
	for _, e := range records {
		if int64(e.off) > off {
			gaps = append(gaps, gap{off, int64(e.off)})
		}
		off = int64(e.off) + recHeaderLen + int64(e.size)
	}
	if size > off {
		gaps = append(gaps, gap{off, size})
	}
	return gaps
}

// containsAny reports whether one of the sorted offsets lies in the gap.
func (p gap) containsAny(offsets []uint32) bool {
	i, _ := slices.BinarySearch(offsets, uint32(p.off))
	return i < len(offsets) && int64(offsets[i]) < p.end
}

// countPartialBlocks returns how many blocks the gap shares with its neighbors, at most.
func (p gap) countPartialBlocks() int {
	if p.off/blockSize == p.end/blockSize {
		return 1
	}
	return 2
}

// sumWholeBlocks returns the bytes below limit that holes over the gaps free.
func sumWholeBlocks(gaps []gap, limit int64) (n int64) {
	for _, p := range gaps {
		first := (p.off + blockSize - 1) / blockSize
		end := min(p.end, limit) / blockSize
		if end > first {
			n += (end - first) * blockSize
		}
	}
	return n
}

// sumRecords returns the bytes that the records take in their segment.
func sumRecords(records []indexEntry) (n int64) {
	for i := range records {
		n += recHeaderLen + int64(records[i].size)
	}
	return n
}
