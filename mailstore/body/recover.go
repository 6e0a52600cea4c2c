package body

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

// badSuffix marks a segment that could not be read at all. It is kept for
// EraseAfter in case somebody wants to look at it.
const badSuffix = ".bad"

// openGroup makes or opens a group's folder and starts its writer.
func (s *Store) openGroup(id cluster.GroupID) (*group, error) {
	g := newGroup(s, id)
	if err := s.failIfSync(disk.MakeDir(s.fs, g.dir)); err != nil {
		return nil, fmt.Errorf("making its folder: %w", err)
	}
	logged, err := g.replayJournal()
	if err != nil {
		return nil, err
	}
	doubtful, err := g.loadSegments()
	if err != nil {
		return nil, err
	}
	for seq, lsn := range logged {
		if seg := g.segs[seq]; seg != nil {
			seg.logged, seg.home = lsn, lsn
		}
	}
	g.jw, err = s.journal.Stream(g.journalStream(), g.flushSegments)
	if err != nil {
		return nil, fmt.Errorf("joining the journal: %w", err)
	}
	go g.writeLoop()
	err = g.syncScanned(doubtful)
	if err != nil {
		return nil, errors.Join(err, g.close())
	}
	if len(logged) > 0 {
		if err := g.restoreFromJournal(); err != nil {
			return nil, errors.Join(err, g.close())
		}
	}
	return g, nil
}

// loadSegments reads the folder's segments into the table. It returns those whose last batch
// may not have been synced.
func (g *group) loadSegments() (doubtful []*scanned, err error) {
	seqs, indexed, err := g.listSegments()
	if err != nil {
		return nil, err
	}
	notes := g.loadNotes()
	for seq := range notes { // stale notes would be applied to a new segment with that number
		g.nextSeq = max(g.nextSeq, seq+1)
	}

	for _, seq := range seqs {
		sc, err := g.loadSegment(seq, indexed[seq], notes[seq])
		if err != nil {
			return nil, err
		}
		if sc != nil {
			doubtful = append(doubtful, sc)
		}
		delete(indexed, seq)
	}
	for seq := range indexed { // the process died after unlinking the segment
		if err := g.s.fs.Remove(g.s.fs.PathJoin(g.dir, fileName(seq, indexSuffix))); err != nil {
			return nil, fmt.Errorf("removing an index without a segment: %w", err)
		}
	}
	return doubtful, nil
}

// listSegments returns the numbers of the folder's segments, ascending, and those of its index
// files. It raises nextSeq above them and removes temporary files.
func (g *group) listSegments() (seqs []uint32, indexed map[uint32]bool, err error) {
	fs := g.s.fs
	names, err := fs.List(g.dir)
	if err != nil {
		return nil, nil, fmt.Errorf("listing segments: %w", err)
	}
	indexed = make(map[uint32]bool)
	for _, name := range names {
		if seq, ok := parseFileName(name, segSuffix); ok {
			seqs = append(seqs, seq)
			g.nextSeq = max(g.nextSeq, seq+1)
		} else if seq, ok := parseFileName(name, indexSuffix); ok {
			indexed[seq] = true
			g.nextSeq = max(g.nextSeq, seq+1)
		} else if strings.HasSuffix(name, tempSuffix) {
			if err := fs.Remove(fs.PathJoin(g.dir, name)); err != nil {
				return nil, nil, fmt.Errorf("removing a temporary file: %w", err)
			}
		}
	}
	slices.Sort(seqs)
	return seqs, indexed, nil
}

// loadSegment reads one segment into the table. It scans a segment without a usable index and
// returns the result. It returns nil if it used the index or set the segment aside.
func (g *group) loadSegment(seq uint32, hasIndex bool, notes segNotes) (*scanned, error) {
	path := g.s.fs.PathJoin(g.dir, fileName(seq, segSuffix))
	st, err := g.s.fs.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("measuring a segment: %w", err)
	}
	indexUnreadable := false
	if hasIndex {
		x, _, err := g.readIndex(seq)
		if err != nil {
			indexUnreadable = true
			g.s.log.Warn("index of a segment unreadable, reading the segment", "group", g.id, "segment", seq, "err", err)
		} else if uint64(st.Size()) >= x.valid { // the file is as long as its index says
			g.addSegment(x, path, st.Size(), notes)
			return nil, nil
		}
	}

	sc, err := g.scanUnsealed(seq, path)
	if errors.Is(err, errFormat) {
		g.s.stats.badSegments.Add(1)
		g.s.log.Error("segment unreadable, set aside", "group", g.id, "segment", seq, "err", err)
		if err := g.setAside(seq, path); err != nil {
			return nil, fmt.Errorf("setting a segment aside: %w", err)
		}
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if indexUnreadable && notes.since != 0 {
		// An erasure may have torn the index. The segment was synced before it got
		// one, and a copy of a dead body would begin its deadline again.
		sc.index.entries = append(sc.index.entries, sc.last...)
		sc.last = nil
	}
	g.addSegment(sc.index, path, st.Size(), notes)
	return sc, nil
}

// setAside renames an unreadable segment. Retention counts from the file's last write,
// so setAside rewrites the first byte unchanged.
func (g *group) setAside(seq uint32, path string) error {
	fs := g.s.fs
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	var b [1]byte
	if n, _ := f.ReadAt(b[:], 0); n > 0 {
		_, err = f.WriteAt(b[:], 0)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return fs.Rename(path, fs.PathJoin(g.dir, fileName(seq, badSuffix)))
}

// addSegment takes the records of a segment into the table. A body that is in
// two segments counts where it was written last.
func (g *group) addSegment(x *segIndex, path string, size int64, n segNotes) {
	seg := &segment{
		seq:       x.seq,
		salt:      x.salt,
		created:   x.created,
		path:      path,
		size:      int64(x.valid),
		sealed:    max(x.sealed, 1),
		indexed:   true,
		deadSince: n.since,
		damaged:   n.damaged,
		old:       true,
	}
	if x.erased > 0 && !x.hasStrayBytes(size) {
		seg.erased = seg.size - segHeaderLen - sumRecords(x.entries)
		seg.sparse = sumWholeBlocks(findGaps(x.entries, size), seg.size)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.segs[seg.seq] = seg
	now := time.Now()
	for i := range x.entries {
		e := &x.entries[i]
		if _, bad := seg.damaged[e.off]; bad {
			seg.recordDeadBody(now)
			continue
		}
		g.recordLocation(keyOf(e.id), place{seg.seq, e.off, e.size}, now)
	}
	if x.hasStrayBytes(size) {
		// The rest of the file may hold a copy of a body stored elsewhere, from a batch
		// that was rewritten or hit a full disk. That body's death would never be recorded
		// for this segment. Or a crash interrupted an erasure.
		seg.recordDeadBody(now)
	}
}

// readIndex returns the index of a segment, parsed and as it is in its file.
func (g *group) readIndex(seq uint32) (*segIndex, []byte, error) {
	g.indexMu.RLock()
	b, err := g.readFile(fileName(seq, indexSuffix))
	g.indexMu.RUnlock()
	if err != nil {
		return nil, nil, fmt.Errorf("reading an index: %w", err)
	}
	x, err := parseSegIndex(b)
	if err != nil {
		return nil, nil, err
	}
	if x.seq != seq || x.group != g.id {
		return nil, nil, fmt.Errorf("%w: index of another segment", errFormat)
	}
	return x, b, nil
}

func (g *group) readFile(name string) ([]byte, error) {
	f, err := g.s.fs.Open(g.s.fs.PathJoin(g.dir, name))
	if err != nil {
		return nil, err
	}
	st, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	b := make([]byte, st.Size())
	_, err = io.ReadFull(f, b)
	return b, errors.Join(err, f.Close())
}

// scanned is the result of scanning a segment that has no index.
type scanned struct {
	index *segIndex
	last  []indexEntry // the last batch: perhaps never synced
	holes []int64      // offsets of unreadable sectors
}

// scanUnsealed reads a segment that was being written when the process or machine stopped. It
// ignores the torn tail after the last complete record. It skips a damaged record and
// continues, so that acknowledged bodies after it are not lost.
func (g *group) scanUnsealed(seq uint32, path string) (*scanned, error) {
	f, err := g.s.fs.Open(path)
	if err != nil {
		return nil, fmt.Errorf("opening a segment: %w", err)
	}
	sc, err := scanSegment(f, g.id, seq)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("scanning segment %d: %w", seq, err)
	}
	return sc, nil
}

// readSegHeader reads a segment header and checks it against gid and seq.
func readSegHeader(r io.ReaderAt, gid cluster.GroupID, seq uint32) (segHeader, error) {
	var b [segHeaderLen]byte
	n, err := r.ReadAt(b[:], 0)
	if err != nil && err != io.EOF {
		return segHeader{}, err
	}
	if err == io.EOF && n < len(b) {
		return segHeader{}, fmt.Errorf("%w: segment of %d bytes", errFormat, n)
	}
	h, err := parseSegHeader(b[:])
	if err != nil {
		return h, err
	}
	if h.seq != seq || h.group != gid {
		return h, fmt.Errorf("%w: segment %d of group %v under this name", errFormat, h.seq, h.group)
	}
	return h, nil
}

// scanSegment reads all records of a segment file and lists the intact ones.
func scanSegment(r io.ReaderAt, gid cluster.GroupID, seq uint32) (*scanned, error) {
	h, err := readSegHeader(r, gid, seq)
	if err != nil {
		return nil, err
	}
	file := &holed{r: r}
	s := recordScanner{
		in:    bufio.NewReaderSize(io.NewSectionReader(file, segHeaderLen, maxSegment*2), 1<<20),
		off:   segHeaderLen,
		index: &segIndex{group: gid, seq: seq, salt: h.salt, created: h.created, valid: segHeaderLen},
	}
	for {
		more, err := s.scanRecord()
		if err != nil {
			return nil, err
		}
		if !more {
			break
		}
	}
	s.index.entries = slices.Clip(s.intact[:s.lastBatch])
	return &scanned{index: s.index, last: s.intact[s.lastBatch:], holes: file.holes}, nil
}

// recordScanner reads the records of a segment file in order.
type recordScanner struct {
	in        *bufio.Reader
	off       int64 // where in the file the reader stands
	index     *segIndex
	intact    []indexEntry
	lastBatch int // where in intact the last batch begins
}

// scanRecord reads one record, or skips bytes that begin none. more is false at the end of the file.
func (s *recordScanner) scanRecord() (more bool, err error) {
	b, err := s.in.Peek(recHeaderLen)
	if err == io.EOF {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	h, err := parseRecHeader(b, s.index.salt, uint32(s.off))
	if err != nil {
		skipped, err := skipToNextMagic(s.in)
		if err != nil {
			return false, err
		}
		s.off += int64(skipped)
		return true, nil
	}
	if h.flags&flagBatch != 0 {
		s.lastBatch = len(s.intact)
	}

	if _, err := s.in.Discard(recHeaderLen); err != nil {
		return false, err
	}
	crc := crc32.New(castagnoli)
	_, err = io.CopyN(crc, s.in, int64(h.size))
	if err == io.EOF {
		return false, nil // torn
	}
	if err != nil {
		return false, err
	}
	end := s.off + recHeaderLen + int64(h.size)
	if crc.Sum32() == h.crc {
		s.intact = append(s.intact, indexEntry{h.id, uint32(s.off), h.size})
		s.index.valid = uint64(end)
	}
	s.off = end
	return true, nil
}

// skipToNextMagic skips at least one byte, up to the next that may begin a record or to the end
// of the buffer. It returns how many it skipped.
func skipToNextMagic(br *bufio.Reader) (int, error) {
	b, err := br.Peek(br.Buffered())
	if err != nil {
		return 0, err
	}
	i := bytes.IndexByte(b[1:], byte(recMagic&0xff))
	if i < 0 {
		return br.Discard(len(b))
	}
	return br.Discard(1 + i)
}

// syncScanned makes the last batch of each scanned segment durable. Its records may be only
// in the page cache, and after a failed fsync the kernel lets the next one succeed
// without writing them. So syncScanned copies them to a new segment. Only if there is no
// space for that does it sync and trust the old file.
func (g *group) syncScanned(doubtful []*scanned) error {
	for _, sc := range doubtful {
		g.mu.Lock()
		seg := g.segs[sc.index.seq]
		g.mu.Unlock()
		if err := g.rewriteLast(seg, sc); err != nil {
			return err
		}
		g.mu.Lock()
		seg.entries = sc.index.entries
		seg.sealed = uint32(time.Now().Unix())
		seg.indexed = false
		seg.holes = sc.holes
		g.mu.Unlock()
		if len(sc.holes) > 0 {
			g.s.log.Error("could not read all of a segment; check the disk",
				"group", g.id, "segment", seg.seq, "holes", len(sc.holes))
		}
		g.s.stats.recovered.Add(1)
		if err := g.writeIndex(seg); err != nil && !errors.Is(err, cluster.ErrNoSpace) {
			return err
		}
	}
	return nil
}

// rewriteLast copies the last batch of a scanned segment, as syncScanned describes.
func (g *group) rewriteLast(seg *segment, sc *scanned) error {
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return err
	}
	defer g.s.files.release(seg)
	var mu sync.Mutex
	var trusted []indexEntry // under mu
	var eg errgroup.Group
	eg.SetLimit(64) // they share syncs
	for _, e := range sc.last {
		eg.Go(func() error {
			data := make([]byte, e.size)
			if _, err := f.ReadAt(data, int64(e.off)+recHeaderLen); err != nil {
				return fmt.Errorf("reading the last batch of a segment: %w", err)
			}
			if sha256.Sum256(data) != e.id {
				g.s.stats.badHash.Add(1)
				return nil
			}
			err := g.putBody(context.Background(), e.id, data, putMove)
			if errors.Is(err, cluster.ErrNoSpace) {
				mu.Lock()
				defer mu.Unlock()
				trusted = append(trusted, e)
			} else if err != nil {
				return fmt.Errorf("writing the last batch of a segment again: %w", err)
			}
			return nil
		})
	}
	if err := eg.Wait(); err != nil {
		return err
	}
	// Sync even if trusted is empty: if the journal was lost, the records before the
	// last mark may be only in the page cache.
	if err := f.Sync(); err != nil {
		return g.s.fail(fmt.Errorf("syncing a segment: %w", err))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	for _, e := range trusted {
		g.recordLocation(keyOf(e.id), place{seg.seq, e.off, e.size}, now)
	}
	sc.index.entries = append(sc.index.entries, trusted...)
	return nil
}

// writeIndex writes the index file of a sealed segment. Until that is durable
// the segment is scanned at open.
func (g *group) writeIndex(seg *segment) error {
	g.mu.Lock()
	seg.indexing = true
	x := segIndex{
		group:   g.id,
		seq:     seg.seq,
		salt:    seg.salt,
		created: seg.created,
		sealed:  seg.sealed,
		valid:   uint64(seg.size),
		entries: seg.entries,
	}
	g.mu.Unlock()
	b := x.append(make([]byte, 0, indexHeaderLen+len(x.entries)*indexEntryLen+4))
	err := g.s.replaceFile(g.dir, fileName(seg.seq, indexSuffix), b)
	g.mu.Lock()
	defer g.mu.Unlock()
	seg.indexing = false
	if err != nil {
		return fmt.Errorf("writing an index: %w", err)
	}
	seg.indexed = true
	seg.entries = nil
	return nil
}

// listRecords returns the records of a sealed segment.
func (g *group) listRecords(seg *segment) ([]indexEntry, error) {
	g.mu.Lock()
	indexed, entries := seg.indexed, seg.entries
	g.mu.Unlock()
	if !indexed {
		return entries, nil
	}
	x, _, err := g.readIndex(seg.seq)
	if err == nil {
		return x.entries, nil
	}
	// The index is damaged or unreadable. Scanning the segment is slower but gives the
	// same list.
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return nil, err
	}
	defer g.s.files.release(seg)
	sc, err := scanSegment(f, g.id, seg.seq)
	if err != nil {
		return nil, err
	}
	return append(sc.index.entries, sc.last...), nil
}

// segNotes is what the notes file says of one segment.
type segNotes struct {
	since   int64
	damaged map[uint32]struct{}
}

// readNotes reads the notes file, if there is one, and remembers its content.
func (g *group) readNotes() ([]note, error) {
	b, err := g.readFile(notesName)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	g.savedNotes = b
	if err != nil {
		return nil, err
	}
	return parseNotes(b)
}

// loadNotes returns the notes by the number of their segment.
func (g *group) loadNotes() map[uint32]segNotes {
	m := make(map[uint32]segNotes)
	notes, err := g.readNotes()
	if err != nil {
		// Scrub and the sweep find all of it again.
		g.s.log.Error("could not read the body store's notes; starting without them", "group", g.id, "err", err)
		return m
	}
	for _, n := range notes {
		sn := m[n.seq]
		if n.off == 0 {
			sn.since = int64(n.since)
		} else {
			if sn.damaged == nil {
				sn.damaged = make(map[uint32]struct{})
			}
			sn.damaged[n.off] = struct{}{}
		}
		m[n.seq] = sn
	}
	return m
}

// saveNotes writes down since when segments hold dead bodies, so that a restart does
// not begin the erasure deadline again, and which records are damaged.
func (g *group) saveNotes() error {
	g.notesMu.Lock()
	defer g.notesMu.Unlock()
	var notes []note
	g.mu.Lock()
	for seq, seg := range g.segs {
		if seg.deadSince != 0 {
			notes = append(notes, note{seq: seq, since: uint64(seg.deadSince)})
		}
		for off := range seg.damaged {
			notes = append(notes, note{seq: seq, off: off})
		}
	}
	g.mu.Unlock()
	slices.SortFunc(notes, func(a, b note) int {
		return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(a.off, b.off))
	})
	b := appendNotes(nil, notes)
	if g.savedNotes != nil && bytes.Equal(b, g.savedNotes) {
		return nil
	}
	if len(notes) == 0 && g.savedNotes == nil {
		return nil
	}
	if err := g.s.replaceFile(g.dir, notesName, b); err != nil {
		return fmt.Errorf("writing notes: %w", err)
	}
	g.savedNotes = b
	g.s.stats.reclaimWritten.Add(uint64(len(b)))
	return nil
}
