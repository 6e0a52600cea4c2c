package body

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

const (
	maxDead   = 1 << 18 // limit on hints; the sweep finds further dead bodies
	moveBytes = 4 << 20 // records moved under one sync
	manySmall = 8       // that many small segments are merged

	// The state is verified before one in unusualShare of a group's bodies is
	// freed, if these are at least unusualMin.
	unusualShare = 10
	unusualMin   = 16
)

// Dead notifies the store that the entry at index removed the last reference to the
// bodies. This is only a hint: Reclaim checks the state once that index is durable,
// and the sweep finds dead bodies that had no hint. Dead is cheap enough to call
// during apply.
func (s *Store) Dead(group cluster.GroupID, index uint64, ids ...cluster.BodyID) {
	g := s.findGroup(group)
	if g == nil {
		return
	}
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, id := range ids {
		// The deadline starts now, not when the body is freed.
		if p, ok := g.tab.get(keyOf(id)); ok && g.segs[p.seq] != nil {
			g.segs[p.seq].recordDeadBody(now)
		}
		if len(g.dead) >= maxDead {
			for _, seg := range g.segs {
				seg.swept = false
			}
			return
		}
		g.dead[id] = max(g.dead[id], index)
	}
}

// Reclaimed is the result of one pass of Reclaim.
type Reclaimed struct {
	Freed    int   // bodies freed
	Segments int   // segments rewritten or dropped
	Erased   int   // segments whose dead bodies were erased in place
	Bytes    int64 // by how much the segments on disk shrank
}

// Reclaim makes one pass over a group: it frees dead bodies, looks through
// segments for bodies that no entry named, erases bodies that have been dead for
// Options.EraseAfter, and rewrites segments that are mostly dead, hold a damaged
// record, or cannot be erased in place. It keeps to Options.ReclaimRate, unless
// rewriting all groups would then take over half of Options.EraseAfter. It does
// nothing before Reconcile, and may be called at any time; ReclaimAll calls it.
func (s *Store) Reclaim(ctx context.Context, group cluster.GroupID) (Reclaimed, error) {
	var done Reclaimed
	g := s.findGroup(group)
	if g == nil || !g.back.ready() {
		return done, nil
	}
	g.reclaimMu.Lock()
	defer g.reclaimMu.Unlock()
	pace := s.newPace(s.opts.ReclaimRate, s.erasureDelay()/2)
	// A full disk postpones writes, but freeing must continue.
	full := g.retryIndexes()
	if full != nil && !errors.Is(full, cluster.ErrNoSpace) {
		return done, full
	}
	if err := g.sealIfDue(ctx); err != nil {
		return done, err
	}
	if err := g.sweepSegments(ctx, pace); err != nil {
		return done, err
	}
	freed, err := g.freeDead(ctx)
	done.Freed = freed
	if err != nil {
		return done, err
	}
	if err := g.saveNotes(); errors.Is(err, cluster.ErrNoSpace) {
		full = err
	} else if err != nil {
		return done, err
	}
	overdue, err := g.eraseSegments(ctx, pace, &done)
	if err != nil {
		return done, err
	}
	var others error // failures that do not stop the pass
	if done.Erased > 0 {
		others = g.saveNotes()
	}

	refusedForSpace := false
	for _, seg := range g.segmentsToRewrite(overdue) {
		if refusedForSpace && g.hasLiveBody(seg) {
			break // the next ones need room, too
		}
		n, err := g.rewriteSegment(ctx, seg, pace)
		switch {
		case err == nil:
			done.Segments++
			done.Bytes += n
		case errors.Is(err, errLastCopy):
			// The segment stays until a later pass.
		case errors.Is(err, cluster.ErrNoSpace):
			full = err
			refusedForSpace = true
		case ctx.Err() != nil || s.failure() != nil:
			return done, err
		default:
			others = errors.Join(others, err)
		}
	}
	return done, errors.Join(full, others, g.removeBad())
}

// sealIfDue seals the active segment when the sweep, the erasure deadline or the rescue of a
// damaged record needs it.
func (g *group) sealIfDue(ctx context.Context) error {
	now := time.Now()
	g.mu.Lock()
	due := false
	if seg := g.active; seg != nil && !seg.fresh {
		due = age(now, int64(seg.created)) > g.s.orphanDelay() || g.isErasureOverdue(seg, now) || seg.isDamaged()
	}
	g.mu.Unlock()
	if !due {
		return nil
	}
	return g.rotateSegment(ctx)
}

// isErasureOverdue reports whether seg has held a dead body for too long. Deleted bytes must leave
// the files in time (R17). The caller holds the lock.
func (g *group) isErasureOverdue(seg *segment, now time.Time) bool {
	return seg.deadSince != 0 && age(now, seg.deadSince) >= g.s.erasureDelay()
}

// age returns the absolute distance between now and since, in Unix seconds. A future
// time was recorded before the clock was set back and must not postpone erasure until
// then.
func age(now time.Time, since int64) time.Duration { return now.Sub(time.Unix(since, 0)).Abs() }

// retryIndexes writes the index files that failed on a full disk.
func (g *group) retryIndexes() error {
	g.mu.Lock()
	var todo []*segment
	for _, seg := range g.segs {
		if seg.sealed != 0 && !seg.indexed && !seg.indexing {
			todo = append(todo, seg)
		}
	}
	g.mu.Unlock()
	for _, seg := range todo {
		if err := g.writeIndex(seg); err != nil {
			return err
		}
	}
	return nil
}

// sweepSegments finds unreferenced bodies in sealed segments: those whose entry never arrived,
// and those whose hint was lost in a crash. Segments that existed at startup are swept
// immediately, newer ones after OrphanAfter.
func (g *group) sweepSegments(ctx context.Context, pace *rate.Limiter) error {
	if g.s.opts.Live.Applied(g.id) == 0 {
		// This node lost its log and is rejoining the group (R25). The state has not
		// arrived yet and will reference these bodies.
		return nil
	}
	now := time.Now()
	g.mu.Lock()
	var todo []*segment
	for _, seg := range g.segs {
		if seg.sealed == 0 || !seg.indexed || seg.swept {
			continue
		}
		if seg.old || age(now, int64(seg.sealed)) >= g.s.orphanDelay() {
			todo = append(todo, seg)
		}
	}
	g.mu.Unlock()
	for _, seg := range todo {
		if err := g.sweepSegment(ctx, seg, pace); err != nil {
			return err
		}
	}
	return nil
}

// sweepSegment adds a hint for each unreferenced body of a segment.
func (g *group) sweepSegment(ctx context.Context, seg *segment, pace *rate.Limiter) error {
	entries, err := g.listRecords(seg)
	if err != nil {
		return fmt.Errorf("sweeping a segment: %w", err)
	}
	for _, e := range entries {
		if err := waitBytes(ctx, pace, indexEntryLen); err != nil {
			return err
		}
		if !g.isStoredAt(e.id, place{seg.seq, e.off, e.size}) {
			continue
		}
		referenced, err := g.s.opts.Live.Referenced(g.id, e.id)
		if err != nil {
			return fmt.Errorf("asking the state: %w", err)
		}
		if referenced {
			continue
		}
		applied := g.s.opts.Live.Applied(g.id)
		g.mu.Lock()
		if _, hinted := g.dead[e.id]; !hinted {
			g.dead[e.id] = applied
			seg.sweptAt = applied
			g.s.stats.orphans.Add(1)
		}
		g.mu.Unlock()
	}
	g.mu.Lock()
	seg.swept = true
	g.mu.Unlock()
	return nil
}

// isStoredAt reports whether the table points to this record of a body. It takes the lock.
func (g *group) isStoredAt(id cluster.BodyID, at place) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	p, ok := g.tab.get(keyOf(id))
	return ok && p == at
}

// freeDead frees dead bodies. It checks under the lock that a body is unreferenced and
// unpinned, and that the state which shows this is on disk (R11).
func (g *group) freeDead(ctx context.Context) (int, error) {
	durable := g.s.opts.Live.DurableApplied(g.id)
	g.mu.Lock()
	var ids []cluster.BodyID
	for id, at := range g.dead {
		if at <= durable {
			ids = append(ids, id)
		}
	}
	unusual := len(ids) > 0 && g.unverified+len(ids) >= max(unusualMin, g.tab.n/unusualShare)
	g.mu.Unlock()
	if unusual && g.s.opts.VerifyState != nil {
		if err := g.s.opts.VerifyState(ctx, g.id); err != nil {
			return 0, fmt.Errorf("keeping %d unreferenced bodies because the state could not be verified: %w", len(ids), err)
		}
		g.unverified = 0
	}
	freed := 0
	defer func() {
		g.s.stats.freed.Add(uint64(freed))
		if !unusual {
			g.unverified += freed
		}
	}()
	for _, id := range ids {
		if err := ctx.Err(); err != nil {
			return freed, err
		}
		ok, err := g.freeOne(id, durable)
		if err != nil {
			return freed, err
		}
		if ok {
			freed++
		}
	}
	return freed, nil
}

func (g *group) freeOne(id cluster.BodyID, durable uint64) (bool, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pins[id] > 0 || g.inflight[id] != nil || g.dead[id] > durable {
		return false, nil // the hint stays for the next pass
	}
	// Check under the lock: a caller that needs the body pins it first, which blocks on
	// this lock.
	ref, err := g.s.opts.Live.Referenced(g.id, id)
	if err != nil {
		return false, fmt.Errorf("asking the state: %w", err)
	}
	delete(g.dead, id)
	if ref {
		return false, nil
	}
	p, ok := g.tab.del(keyOf(id))
	if ok {
		g.markDead(p, time.Now())
	}
	return ok, nil
}

// segmentsToRewrite returns the sealed segments worth rewriting, emptiest first, so that a nearly
// full disk gains space before it needs more.
func (g *group) segmentsToRewrite(overdue map[*segment]bool) []*segment {
	g.mu.Lock()
	defer g.mu.Unlock()
	var list, small []*segment
	for _, seg := range g.segs {
		lacksIndex := !seg.indexed && seg.count > 0
		if seg.sealed == 0 || seg.indexing || lacksIndex {
			continue
		}
		switch {
		case seg.count == 0 || seg.isDamaged() || seg.isMostlyDead() || overdue[seg]:
			list = append(list, seg)
		case seg.size < g.s.opts.SegmentSize/8:
			small = append(small, seg)
		}
	}
	if len(small) > manySmall {
		list = append(list, small...)
	}
	live := make(map[*segment]int64, len(list))
	for _, seg := range list {
		live[seg] = seg.live
	}
	slices.SortFunc(list, func(a, b *segment) int {
		return cmp.Or(cmp.Compare(live[a], live[b]), cmp.Compare(a.seq, b.seq))
	})
	return list
}

// hasLiveBody reports whether seg holds a body that is to be moved.
func (g *group) hasLiveBody(seg *segment) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return seg.count > 0
}

// rewriteSegment copies the live bodies of seg to the active segment and unlinks seg. Safety
// depends on the order: the copies and their file's name are durable before the table
// points to them, and no table entry points into seg when it is unlinked. Open readers
// can still read seg.
func (g *group) rewriteSegment(ctx context.Context, seg *segment, pace *rate.Limiter) (int64, error) {
	entries, err := g.listRecords(seg)
	if err != nil {
		return 0, fmt.Errorf("rewriting a segment: %w", err)
	}
	g.mu.Lock()
	before := seg.size - seg.sparse
	moved := seg.live
	g.mu.Unlock()
	for rest := entries; len(rest) > 0; {
		n := countMovable(rest)
		if err := g.moveRecords(ctx, seg, rest[:n], pace); err != nil {
			return 0, err
		}
		rest = rest[n:]
	}
	if err := g.rescueRecords(ctx, seg, entries, pace); err != nil {
		return 0, err
	}
	g.mu.Lock()
	if seg.count != 0 {
		g.mu.Unlock()
		return 0, fmt.Errorf("segment %d of group %v still holds %d bodies", seg.seq, g.id, seg.count)
	}
	delete(g.segs, seg.seq)
	g.mu.Unlock()
	g.s.files.remove(seg)
	for _, suffix := range []string{segSuffix, indexSuffix} {
		path := g.s.fs.PathJoin(g.dir, fileName(seg.seq, suffix))
		if err := g.s.fs.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return 0, g.s.fail(fmt.Errorf("unlinking a segment: %w", err))
		}
	}
	if err := g.s.failIfSync(disk.SyncDir(g.s.fs, g.dir)); err != nil {
		return 0, err
	}
	g.s.space.forgetMeasurement()
	g.s.stats.rewritten.Add(1)
	g.s.stats.reclaimedBytes.Add(uint64(max(0, before-moved)))
	return before - moved, nil
}

// countMovable returns how many of the first records are moved under one sync: at least one.
func countMovable(entries []indexEntry) int {
	var total int64
	for i, e := range entries {
		total += int64(e.size)
		if i > 0 && total > moveBytes {
			return i
		}
	}
	return len(entries)
}

// moveRecords copies the live records among entries, with one sync.
func (g *group) moveRecords(ctx context.Context, seg *segment, entries []indexEntry, pace *rate.Limiter) error {
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return err
	}
	defer g.s.files.release(seg)
	var reqs []*request
	for _, e := range entries {
		at := place{seg.seq, e.off, e.size}
		if !g.isStoredAt(e.id, at) {
			continue
		}
		if err := waitBytes(ctx, pace, recHeaderLen+int(e.size)); err != nil {
			return errors.Join(err, g.awaitAll(reqs))
		}
		data, ok := readRecord(f, seg, e)
		if !ok {
			g.quarantineBody(cluster.BodyRef{ID: e.id, Size: e.size}, at)
			continue
		}
		r := &request{
			id:    e.id,
			data:  data,
			crc:   crc32.Checksum(data, castagnoli),
			class: putMove,
			moved: at,
			done:  make(chan struct{}),
		}
		if _, err := g.enqueueIfMissing(r); err != nil {
			return errors.Join(err, g.awaitAll(reqs))
		}
		reqs = append(reqs, r)
		g.s.stats.reclaimWritten.Add(recHeaderLen + uint64(e.size) + indexEntryLen)
	}
	return g.awaitAll(reqs)
}

// readRecord returns the body of a record if the record is intact.
func readRecord(f io.ReaderAt, seg *segment, e indexEntry) (data []byte, ok bool) {
	b := make([]byte, recHeaderLen+int(e.size))
	if _, err := f.ReadAt(b, int64(e.off)); err != nil || checkRecord(b, seg, e) != nil {
		return nil, false
	}
	data = b[recHeaderLen:]
	return data, sha256.Sum256(data) == e.id
}

// errLastCopy keeps a segment that holds the only copy of a body this node knows.
var errLastCopy = errors.New("no other node has supplied a copy of a damaged body yet")

// rescueRecords rereads the damaged records of a segment whose bodies are needed and have not
// arrived from a member, so that a transient disk error does not lose them. While one
// is unreadable the segment is kept, but not past the erasure deadline of its dead
// bodies.
func (g *group) rescueRecords(ctx context.Context, seg *segment, entries []indexEntry, pace *rate.Limiter) error {
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return err
	}
	defer g.s.files.release(seg)
	lost, err := g.rereadHoles(ctx, f, seg, pace)
	if err != nil {
		return err
	}
	for _, e := range entries {
		g.mu.Lock()
		_, damaged := seg.damaged[e.off]
		g.mu.Unlock()
		if !damaged {
			continue
		}
		ok, err := g.saveRescued(ctx, f, seg, e, pace)
		if err != nil {
			return err
		}
		if !ok {
			lost = true
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if lost && age(time.Now(), seg.deadSince) < g.s.erasureDelay()/2*3 {
		return errLastCopy
	}
	return nil
}

// saveRescued stores the body of a record again if it is wanted and not here. ok is false
// if it cannot be read.
func (g *group) saveRescued(
	ctx context.Context, f io.ReaderAt, seg *segment, e indexEntry, pace *rate.Limiter,
) (ok bool, err error) {
	g.mu.Lock()
	_, here := g.locateBody(e.id)
	wanted := g.pins[e.id] > 0
	g.mu.Unlock()
	if here {
		return true, nil
	}
	if !wanted {
		wanted, err = g.s.opts.Live.Referenced(g.id, e.id)
		if err != nil {
			return false, fmt.Errorf("asking the state: %w", err)
		}
		if !wanted {
			return true, nil
		}
	}
	if err := waitBytes(ctx, pace, recHeaderLen+int(e.size)); err != nil {
		return false, err
	}
	data, ok := readRecord(f, seg, e)
	if !ok {
		return false, nil
	}
	return true, g.putBody(ctx, e.id, data, putMove)
}

func (g *group) awaitAll(reqs []*request) error {
	var first error
	for _, r := range reqs {
		<-r.done
		if r.err != nil && first == nil {
			first = r.err
		}
	}
	return first
}

// removeBad erases segments that were set aside as unreadable, once they are
// older than the erasure deadline.
func (g *group) removeBad() error {
	return g.eachBad(func(path string, since time.Time) error {
		if age(time.Now(), since.Unix()) < g.s.erasureDelay() {
			return nil
		}
		if err := g.s.fs.Remove(path); err != nil {
			return fmt.Errorf("removing a bad segment: %w", err)
		}
		return nil
	})
}

// eachBad calls fn for the segments that were set aside as unreadable, with the
// time of the last write to them.
func (g *group) eachBad(fn func(path string, since time.Time) error) error {
	names, err := g.s.fs.List(g.dir)
	if err != nil {
		return fmt.Errorf("listing a group: %w", err)
	}
	for _, name := range names {
		if _, ok := parseFileName(name, badSuffix); !ok {
			continue
		}
		path := g.s.fs.PathJoin(g.dir, name)
		st, err := g.s.fs.Stat(path)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("looking at a bad segment: %w", err)
		}
		if err := fn(path, st.ModTime()); err != nil {
			return err
		}
	}
	return nil
}
