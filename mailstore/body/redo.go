package body

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
)

const (
	redoVersion   = 1
	redoHeaderLen = 20

	// maxSmall and maxTogether are the largest body and batch, in bytes, that go through
	// the journal. Larger ones are written only once, and a separate sync adds little to
	// their cost.
	maxSmall    = 64 << 10
	maxTogether = 512 << 10

	// markEvery is the number of bytes after which the writer waits for pending batches,
	// so that it can mark the next record. It bounds how much recovery must rewrite.
	markEvery = 2 << 20
)

// redo is the content of a journal record: bytes of a segment which may not
// have been synced there.
type redo struct {
	seq     uint32
	salt    uint64 // distinguishes segments that had the same name
	off     uint32
	records []byte // whole records, back to back
}

func appendRedoHead(b []byte, seq uint32, salt uint64, off uint32) []byte {
	le := binary.LittleEndian
	b = le.AppendUint32(b, redoVersion)
	b = le.AppendUint32(b, seq)
	b = le.AppendUint64(b, salt)
	return le.AppendUint32(b, off)
}

// parseRedo decodes a journal record and checks that it holds complete segment records
// that belong at its offset.
func parseRedo(b []byte) (redo, error) {
	var r redo
	if len(b) < redoHeaderLen {
		return r, fmt.Errorf("%w: redo record is short", errFormat)
	}
	le := binary.LittleEndian
	if v := le.Uint32(b); v != redoVersion {
		return r, fmt.Errorf("%w: redo record of version %d", errFormat, v)
	}
	r = redo{seq: le.Uint32(b[4:]), salt: le.Uint64(b[8:]), off: le.Uint32(b[16:]), records: b[redoHeaderLen:]}
	if r.seq == 0 || r.off < segHeaderLen || len(r.records) == 0 || uint64(r.off)+uint64(len(r.records)) > 2*maxSegment {
		return r, fmt.Errorf("%w: place of a redo record", errFormat)
	}
	if err := r.forEachBody(func(cluster.BodyID, []byte) error { return nil }); err != nil {
		return r, err
	}
	return r, nil
}

// forEachBody calls f with every body of the record, until one is not well formed or f
// fails.
func (r redo) forEachBody(f func(id cluster.BodyID, data []byte) error) error {
	for at := 0; at < len(r.records); {
		p := r.records[at:]
		h, err := parseRecHeader(p, r.salt, r.off+uint32(at))
		if err != nil {
			return fmt.Errorf("redo record: %w", err)
		}
		if int64(h.size) > int64(len(p)-recHeaderLen) {
			return fmt.Errorf("%w: length of a body in a redo record", errFormat)
		}
		at += recHeaderLen + int(h.size)
		data := p[recHeaderLen : recHeaderLen+int(h.size)]
		if crc32.Checksum(data, castagnoli) != h.crc {
			return fmt.Errorf("%w: body in a redo record", errFormat)
		}
		if err := f(h.id, data); err != nil {
			return err
		}
	}
	return nil
}

func (g *group) journalStream() journal.Stream {
	return journal.Stream{Group: g.id, Kind: journal.KindBody}
}

// replayJournal writes the journal's records back into their segments and syncs them, before
// the segments are loaded. A segment that is missing or has another salt has since
// been rewritten. A replay cannot overwrite newer data, because segments are append-only
// and only the process that created one appends to it. It returns the end of each
// segment's newest record in the journal.
func (g *group) replayJournal() (logged map[uint32]uint64, err error) {
	replay := replayer{g: g, files: make(map[uint32]*redoFile), logged: make(map[uint32]uint64)}
	defer func() { err = errors.Join(err, replay.closeFiles()) }()
	if err := g.s.journal.Replay(g.journalStream(), replay.redoRecord); err != nil {
		return nil, fmt.Errorf("redoing the journal: %w", err)
	}
	if err := replay.syncFiles(); err != nil {
		return nil, g.s.fail(fmt.Errorf("syncing a segment: %w", err))
	}
	return replay.logged, nil
}

// replayer writes journal records into segments. Its maps are keyed by the segment's number.
type replayer struct {
	g      *group
	files  map[uint32]*redoFile
	logged map[uint32]uint64 // the end of the newest record that was written
}

// redoRecord writes the journal record that ends at end into its segment, if that still exists.
func (p *replayer) redoRecord(end uint64, content []byte) error {
	r, err := parseRedo(content)
	if err != nil {
		return err
	}
	f := p.files[r.seq]
	if f == nil {
		f, err = p.g.openRedo(r.seq)
		if err != nil {
			return err
		}
		p.files[r.seq] = f
	}
	if f.file == nil || f.salt != r.salt {
		p.g.s.stats.redoStale.Add(1)
		return nil
	}
	// Write even if the bytes are equal: they may be only in the page cache.
	if _, err := f.file.WriteAt(r.records, int64(r.off)); err != nil {
		return err
	}
	f.dirty = true
	p.logged[r.seq] = end
	p.g.s.stats.redone.Add(1)
	return nil
}

// syncFiles syncs the segments that were written.
func (p *replayer) syncFiles() error {
	for _, f := range p.files {
		if !f.dirty {
			continue
		}
		if err := f.file.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// closeFiles closes all segments that were opened.
func (p *replayer) closeFiles() error {
	var errs []error
	for _, f := range p.files {
		if f.file != nil {
			errs = append(errs, f.file.Close())
		}
	}
	return errors.Join(errs...)
}

// restoreFromJournal stores again the journal's bodies that belong to existing segments but are
// missing from the table. This happens if the store was opened with another journal
// after a power loss and indexed only the surviving records. restoreFromJournal runs after the
// segments are loaded and ignores rewritten segments.
func (g *group) restoreFromJournal() error {
	err := g.s.journal.Replay(g.journalStream(), func(_ uint64, content []byte) error {
		r, err := parseRedo(content)
		if err != nil {
			return err
		}
		g.mu.Lock()
		seg := g.segs[r.seq]
		g.mu.Unlock()
		if seg == nil || seg.salt != r.salt {
			return nil
		}
		return r.forEachBody(func(id cluster.BodyID, data []byte) error {
			if g.has(id) {
				return nil
			}
			if sha256.Sum256(data) != id {
				g.s.stats.badHash.Add(1)
				return nil
			}
			g.s.stats.recalled.Add(1)
			return g.putBody(context.Background(), id, data, putMove)
		})
	})
	if err != nil {
		return fmt.Errorf("recalling from the journal: %w", err)
	}
	return nil
}

// redoFile is a segment being redone. file is nil if the segment is gone.
type redoFile struct {
	file  vfs.File
	salt  uint64
	dirty bool
}

func (g *group) openRedo(seq uint32) (*redoFile, error) {
	path := g.s.fs.PathJoin(g.dir, fileName(seq, segSuffix))
	if _, err := g.s.fs.Stat(path); errors.Is(err, os.ErrNotExist) {
		return &redoFile{}, nil
	} else if err != nil {
		return nil, err
	}
	f, err := g.s.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	h, err := readSegHeader(f, g.id, seq)
	if errors.Is(err, errFormat) {
		// loadSegments sets it aside, and what it held counts as missing.
		g.s.log.Error("segment unreadable; its journal records cannot be replayed",
			"group", g.id, "segment", seq, "err", err)
		return &redoFile{}, f.Close()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &redoFile{file: f, salt: h.salt}, nil
}

// usesJournal reports whether a batch goes through the journal. Reclaim's batches do not,
// because they are large and not urgent. Recovery's do not, because a full journal
// frees no space before Settle.
func (g *group) usesJournal(batch []*request, fresh bool) bool {
	if fresh {
		return false
	}
	total := 0
	for _, r := range batch {
		total += recHeaderLen + len(r.data)
		if len(r.data) > maxSmall || total > maxTogether || r.class == putMove {
			return false
		}
	}
	return true
}

// appendToJournal appends to the journal the records just written to seg at off. ok is false if
// the segment must be synced instead. Only the current writer calls it.
func (g *group) appendToJournal(seg *segment, off int64, records []byte) (t journal.SyncWaiter, ok bool, err error) {
	var head [redoHeaderLen]byte
	h := appendRedoHead(head[:0], seg.seq, seg.salt, uint32(off))
	t, err = g.jw.AppendLazy(h, records) // an entry that names them is about to follow
	switch {
	case errors.Is(err, cluster.ErrStopped), errors.Is(err, cluster.ErrTooLarge):
		return t, false, nil
	case err != nil:
		return t, false, g.s.fail(fmt.Errorf("writing to the journal: %w", err))
	}
	return t, true, nil
}

// completeWhenDurable returns a function that completes a batch once it is durable in the journal.
// end is the batch's end offset in seg.
func (g *group) completeWhenDurable(batch []*request, seg *segment, end int64, t journal.SyncWaiter) func() {
	g.s.stats.journaled.Add(1)
	g.last = t
	var ready []*waiter
	g.mu.Lock()
	seg.logged = t.End
	for _, r := range batch {
		r.staged = true
		ready = g.releaseWaiters(r.id, ready)
	}
	g.mu.Unlock()
	for _, w := range ready {
		close(w.done)
	}
	g.pending.Add(1)
	return func() {
		defer g.pending.Done()
		<-t.Done()
		err := t.Wait()
		if err != nil {
			err = g.s.fail(fmt.Errorf("syncing the journal: %w", err))
		} else {
			g.mu.Lock()
			seg.size = max(seg.size, end)
			g.mu.Unlock()
		}
		g.answerRequests(batch, err)
	}
}

// waitForJournal waits until all batches pending in the journal have completed. Only the
// current writer and close call it.
func (g *group) waitForJournal() error {
	if g.last.End != 0 {
		// Its error reaches the batch and ends the process there.
		_ = g.last.Wait()
	}
	g.pending.Wait()
	return g.s.failure()
}

// flushSegments is called by the journal to have the group's records synced in their segment.
func (g *group) flushSegments() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.flushing || g.sealed || g.active == nil || g.active.home >= g.active.logged {
		return
	}
	g.flushing = true
	seg := g.active
	g.indexers.Go(func() {
		err := g.bringHome(seg)
		g.mu.Lock()
		g.flushing = false
		g.mu.Unlock()
		if err != nil {
			g.s.log.Error("could not sync a segment", "group", g.id, "segment", seg.seq, "err", err)
		}
	})
}

// bringHome syncs a segment, so that its journal records are no longer needed. Writing
// continues meanwhile.
func (g *group) bringHome(seg *segment) error {
	if err := g.s.failure(); err != nil {
		return err
	}
	g.mu.Lock()
	lsn := seg.logged // all records below lsn are already written to seg
	done := seg.home >= lsn
	g.mu.Unlock()
	if done {
		return nil
	}
	f, err := g.s.files.acquire(seg)
	if errors.Is(err, errSegmentGone) {
		return nil // the segment was sealed, which syncs it, and then rewritten
	}
	if err != nil {
		return err
	}
	defer g.s.files.release(seg)
	if err := f.SyncData(); err != nil {
		return g.s.fail(fmt.Errorf("syncing a segment: %w", err))
	}
	g.s.stats.flushes.Add(1)
	g.reportFlushed(seg, lsn)
	return nil
}

// reportFlushed notifies the journal that a segment's records below lsn are synced in the
// segment. The group's earlier segments were synced before they were sealed.
func (g *group) reportFlushed(seg *segment, lsn uint64) {
	if lsn == 0 {
		return
	}
	g.mu.Lock()
	seg.home = max(seg.home, lsn)
	g.mu.Unlock()
	g.jw.Home(lsn)
}
