package body

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/journal"
)

// group is one group's bodies on this node.
type group struct {
	writes cluster.Stopwatch // times the writer

	s   *Store
	id  cluster.GroupID
	dir string

	mu       sync.Mutex // guards what follows; never held over a disk write
	tab      table
	segs     map[uint32]*segment
	active   *segment // the one being written; nil before the first write
	nextSeq  uint32
	queue    []*request
	inflight map[cluster.BodyID]*request // queued or being written
	pins     map[cluster.BodyID]int
	readers  map[place]int                // open handles
	waiters  map[cluster.BodyID][]*waiter // Ensure calls
	pulling  map[cluster.BodyID]struct{}
	dead     map[cluster.BodyID]uint64 // hint: the index at which it died
	gone     map[cluster.BodyID]uint64 // proven gone at this durable index
	back     backfill
	grace    graceTimer
	closing  bool
	sealed   bool // nothing is written any more
	flushing bool // a segment is being synced for the journal
	writing  bool // a Put or the writer goroutine is the current writer

	kick       chan struct{}  // wakes the writer
	stopped    chan struct{}  // closed when the writer has ended
	indexers   sync.WaitGroup // also counts goroutines that sync for the journal
	reclaimMu  sync.Mutex     // one pass of Reclaim at a time
	unverified int            // bodies freed since the state was verified; guarded by reclaimMu
	indexMu    sync.RWMutex   // keeps readers from an index file that is being changed
	notesMu    sync.Mutex     // one writer of the notes file
	savedNotes []byte         // under notesMu: the content of the notes file

	jw      *journal.Writer
	pending sync.WaitGroup // batches that wait for the journal

	// Owned by the current writer, the goroutine that set writing.
	buf  []byte
	last journal.SyncWaiter // of the newest batch in the journal
}

// request is one record on its way to the disk.
type request struct {
	id     cluster.BodyID
	data   []byte
	crc    uint32
	moved  place // reclaim: where the record lies now
	class  putClass
	rotate bool // no record: seal the active segment
	done   chan struct{}

	err     error // this and the rest: valid after done
	at      place
	sealing <-chan struct{} // rotate: closed when the index was written

	joined int  // under group.mu: other Puts that wait for this one
	taken  bool // under group.mu: the writer uses data
	staged bool // under group.mu: written at at, durable before any entry stored from now on
}

func newGroup(s *Store, id cluster.GroupID) *group {
	g := &group{
		s:        s,
		id:       id,
		dir:      s.fs.PathJoin(s.dir, id.String()),
		segs:     make(map[uint32]*segment),
		nextSeq:  1,
		inflight: make(map[cluster.BodyID]*request),
		pins:     make(map[cluster.BodyID]int),
		readers:  make(map[place]int),
		waiters:  make(map[cluster.BodyID][]*waiter),
		pulling:  make(map[cluster.BodyID]struct{}),
		dead:     make(map[cluster.BodyID]uint64),
		gone:     make(map[cluster.BodyID]uint64),
		kick:     make(chan struct{}, 1),
		stopped:  make(chan struct{}),
	}
	g.back.init()
	return g
}

// locateBody returns the location of a body that is durable or staged here, and so
// available to any entry stored from now on. Called with the lock.
func (g *group) locateBody(id cluster.BodyID) (place, bool) {
	if p, ok := g.tab.get(keyOf(id)); ok {
		return p, true
	}
	if r := g.inflight[id]; r != nil && r.staged {
		return r.at, true
	}
	return place{}, false
}

// joinPendingPut completes a Put without writing if the body is already stored or another Put is
// writing it.
func (g *group) joinPendingPut(ctx context.Context, id cluster.BodyID) (done bool, err error) {
	g.mu.Lock()
	if _, ok := g.tab.get(keyOf(id)); ok {
		g.mu.Unlock()
		return true, nil
	}
	r := g.inflight[id]
	if r == nil {
		g.mu.Unlock()
		return false, nil
	}
	r.joined++
	g.mu.Unlock()
	select {
	case <-r.done:
		return true, r.err
	case <-ctx.Done():
		g.mu.Lock()
		r.joined--
		g.mu.Unlock()
		return true, fmt.Errorf("waiting for a write: %w", ctx.Err())
	}
}

// directWrite is the size from which a body is written directly instead of being
// copied into the batch buffer.
const directWrite = 128 << 10

// writeBatch appends the records of batch to the active segment. It either syncs the
// segment or appends the records to the journal too; in that case later is not nil and
// completes the batch once the journal is synced. Only the current writer calls
// writeBatch, without the lock.
func (g *group) writeBatch(batch []*request) (later func(), err error) {
	seg, fresh, err := g.activeSegment()
	if err != nil {
		return nil, g.writeError(seg, err)
	}
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return nil, g.writeError(seg, err)
	}
	defer g.s.files.release(seg)

	begin := seg.end // only the current writer modifies it
	mark, err := g.mayMark(seg, fresh)
	if err != nil {
		return nil, err
	}
	small := g.usesJournal(batch, fresh)
	w := recordWriter{file: f, off: begin, buf: g.buf[:0], keepAll: small}
	if fresh {
		w.off = 0
		w.buf = appendSegHeader(w.buf, segHeader{g.id, seg.seq, seg.salt, seg.created})
	}
	if err := w.writeRecords(seg, batch, mark); err != nil {
		return nil, g.writeError(seg, err)
	}
	g.buf = w.buf
	seg.end = w.off

	if small {
		t, ok, err := g.appendToJournal(seg, begin, w.buf)
		if err != nil {
			return nil, err
		}
		if ok {
			return g.completeWhenDurable(batch, seg, w.off, t), nil
		}
	}

	logged := seg.logged // only the current writer modifies it
	if err := f.SyncData(); err != nil {
		return nil, g.s.fail(fmt.Errorf("syncing a segment: %w", err))
	}
	g.s.stats.syncs.Add(1)
	if fresh {
		if err := g.s.failIfSync(disk.SyncDir(g.s.fs, g.dir)); err != nil {
			return nil, err
		}
	}
	g.mu.Lock()
	seg.size = w.off
	seg.fresh = false
	g.mu.Unlock()
	g.reportFlushed(seg, logged)
	return nil, nil
}

// flushSize is the size at which the batch buffer is written.
const flushSize = 1 << 20

// recordWriter writes the records of one batch to a segment file, through a buffer.
type recordWriter struct {
	file vfs.File
	off  int64 // where the next write goes
	buf  []byte
	// keepAll means that the batch is written at once and stays in buf, for the journal.
	keepAll bool
}

// writeRecords writes a record for each request and notes its place there. With mark, the first
// record carries flagBatch.
func (w *recordWriter) writeRecords(seg *segment, batch []*request, mark bool) error {
	for i, r := range batch {
		h := recHeader{size: uint32(len(r.data)), crc: r.crc, id: r.id}
		if i == 0 && mark {
			h.flags = flagBatch
		}
		at := uint32(w.off) + uint32(len(w.buf))
		r.at = place{seg.seq, at, h.size}
		w.buf = appendRecHeader(w.buf, h, seg.salt, at)
		if err := w.writeBody(r.data); err != nil {
			return err
		}
	}
	return w.flushBuffer()
}

// writeBody buffers a small body, and writes a large one directly.
func (w *recordWriter) writeBody(data []byte) error {
	if len(data) < directWrite {
		w.buf = append(w.buf, data...)
		if w.keepAll || len(w.buf) < flushSize {
			return nil
		}
		return w.flushBuffer()
	}
	if err := w.flushBuffer(); err != nil {
		return err
	}
	if _, err := w.file.WriteAt(data, w.off); err != nil {
		return err
	}
	w.off += int64(len(data))
	return nil
}

func (w *recordWriter) flushBuffer() error {
	if len(w.buf) == 0 {
		return nil
	}
	if _, err := w.file.WriteAt(w.buf, w.off); err != nil {
		return err
	}
	w.off += int64(len(w.buf))
	if !w.keepAll {
		w.buf = w.buf[:0]
	}
	return nil
}

// mayMark reports whether all of seg is durable, so that the next record may carry
// flagBatch. After markEvery bytes without a mark, it waits for that.
func (g *group) mayMark(seg *segment, fresh bool) (bool, error) {
	g.mu.Lock()
	mark := fresh || seg.size == seg.end
	g.mu.Unlock()
	if !mark && seg.end-seg.marked >= markEvery {
		if err := g.waitForJournal(); err != nil {
			return false, err
		}
		mark = true
	}
	if mark {
		seg.marked = seg.end
	}
	return mark, nil
}

// activeSegment returns the active segment, making one if there is none.
func (g *group) activeSegment() (seg *segment, fresh bool, err error) {
	if g.active != nil { // only the current writer modifies it
		return g.active, g.active.fresh, nil
	}
	var salt [8]byte
	rand.Read(salt[:]) // never fails (crypto/rand)
	g.mu.Lock()
	seq := g.nextSeq
	g.nextSeq++
	g.mu.Unlock()
	seg = &segment{
		seq:     seq,
		salt:    binary.LittleEndian.Uint64(salt[:]),
		created: uint32(time.Now().Unix()),
		path:    g.s.fs.PathJoin(g.dir, fileName(seq, segSuffix)),
		size:    segHeaderLen,
		end:     segHeaderLen,
		fresh:   true,
	}
	f, err := g.s.fs.OpenReadWrite(seg.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return seg, true, fmt.Errorf("making a segment: %w", err)
	}
	g.s.files.adopt(seg, f)
	g.mu.Lock()
	g.segs[seq] = seg
	g.active = seg
	g.mu.Unlock()
	return seg, true, nil
}

// writeError handles a failed write. A full disk is not fatal, because no part of the
// batch was acknowledged: the file is never written again and ends at its last synced
// record. Any other error is fatal.
func (g *group) writeError(seg *segment, err error) error {
	if !diskfull.Is(err) {
		return g.s.fail(fmt.Errorf("writing a segment: %w", err))
	}
	g.s.stats.noSpace.Add(1)
	g.s.space.forgetMeasurement()
	if seg != nil && g.active == seg {
		// The segment may hold part of the batch, which will be stored again elsewhere.
		g.mu.Lock()
		seg.recordDeadBody(time.Now())
		g.mu.Unlock()
		if _, serr := g.sealSegment(); serr != nil {
			return serr
		}
	}
	return fmt.Errorf("%w: %w", cluster.ErrNoSpace, err)
}

// sealSegment ends the active segment, if any, and starts writing its index file. The channel
// is closed after that attempt. Only the current writer and close call it.
func (g *group) sealSegment() (<-chan struct{}, error) {
	done := make(chan struct{})
	if err := g.waitForJournal(); err != nil {
		return nil, err
	}
	g.mu.Lock()
	seg := g.active
	g.mu.Unlock()
	if seg == nil {
		close(done)
		return done, nil
	}
	if err := g.bringHome(seg); err != nil {
		return nil, err
	}

	g.mu.Lock()
	g.active = nil
	seg.sealed = uint32(time.Now().Unix())
	if seg.fresh { // nothing in it was ever synced
		delete(g.segs, seg.seq)
		g.mu.Unlock()
		close(done)
		g.s.files.remove(seg)
		g.s.files.release(seg)
		if err := g.s.fs.Remove(seg.path); err != nil {
			return nil, g.s.fail(fmt.Errorf("removing an empty segment: %w", err))
		}
		return done, nil
	}
	seg.indexing = true
	g.mu.Unlock()
	g.s.files.release(seg)
	g.indexers.Go(func() {
		defer close(done)
		if err := g.writeIndex(seg); err != nil {
			g.s.log.Error("could not write the index of a segment", "group", g.id, "segment", seg.seq, "err", err)
		}
	})
	return done, nil
}

// answerRequests answers the requests of a batch.
func (g *group) answerRequests(batch []*request, err error) {
	g.mu.Lock()
	var ready []*waiter
	var healed []cluster.BodyID
	now := time.Now()
	for _, r := range batch {
		r.err = err
		if r.rotate {
			continue
		}
		if r.moved.seq == 0 {
			delete(g.inflight, r.id)
		}
		if err != nil {
			continue
		}
		isLive := g.recordWritten(r, now)
		if !isLive {
			continue
		}
		if g.back.dequeueBody(r.id) {
			g.s.stats.healed.Add(1)
			healed = append(healed, r.id)
		}
		ready = g.releaseWaiters(r.id, ready)
	}
	g.mu.Unlock()

	if err == nil {
		g.s.stats.puts.Add(uint64(len(batch)))
	}
	for _, r := range batch {
		close(r.done)
	}
	for _, w := range ready {
		close(w.done)
	}
	if g.s.opts.Healed != nil {
		for _, id := range healed {
			g.s.opts.Healed(g.id, id, true)
		}
	}
}

// recordWritten adds the durable record of a request to its segment, and makes it the place of
// its body unless it is dead already. Called with the lock.
func (g *group) recordWritten(r *request, now time.Time) (isLive bool) {
	seg := g.segs[r.at.seq]
	seg.entries = append(seg.entries, indexEntry{r.id, r.at.off, r.at.size})
	k := keyOf(r.id)
	if r.moved.seq != 0 {
		// If the body was freed or repaired during the copy, the copy is dead.
		if cur, ok := g.tab.get(k); !ok || cur != r.moved {
			seg.recordDeadBody(now)
			return false
		}
	}
	g.recordLocation(k, r.at, now)
	delete(g.gone, r.id)
	return true
}

// recordLocation notes that the body with key k lies at p; called with the lock.
func (g *group) recordLocation(k key, p place, now time.Time) {
	seg := g.segs[p.seq]
	seg.live += recHeaderLen + int64(p.size)
	seg.count++
	if old, had := g.tab.put(k, p); had {
		g.markDead(old, now)
	}
}

// markDead notes that the record at p is dead; called with the lock.
func (g *group) markDead(p place, now time.Time) {
	seg := g.segs[p.seq]
	if seg == nil {
		return
	}
	seg.live -= recHeaderLen + int64(p.size)
	seg.count--
	seg.recordDeadBody(now)
}

// rotateSegment seals the active segment, if there is one, and waits for its index.
func (g *group) rotateSegment(ctx context.Context) error {
	r := &request{rotate: true, done: make(chan struct{})}
	if _, err := g.enqueueIfMissing(r); err != nil {
		return err
	}
	if err := g.waitDurable(ctx, r); err != nil {
		return err
	}
	<-r.sealing
	return nil
}

// close writes the queued requests, seals the active segment and stops the writer.
func (g *group) close() error {
	g.mu.Lock()
	g.closing = true
	g.wake()
	g.mu.Unlock()
	<-g.stopped
	err := g.waitForJournal()
	failed := err != nil
	if !failed {
		_, err = g.sealSegment()
	}
	g.mu.Lock()
	g.sealed = true
	g.mu.Unlock()
	g.indexers.Wait()
	if failed {
		return g.jw.Close() // reported by Fatal; nothing may be written any more
	}
	return errors.Join(err, g.saveNotes(), g.jw.Close())
}
