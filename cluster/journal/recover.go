package journal

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/disk"
)

// found is a record that Open has read.
type found struct {
	seg *segment
	off int64
	lsn uint64
}

// Open opens or creates the journal in dir. Its records are available to Replay until
// Settle. Open returns ErrDamaged if a synced record is unreadable, or a file is missing
// or truncated.
func Open(fs vfs.FS, dir string, o Options) (*Journal, error) {
	if err := o.setDefaults(); err != nil {
		return nil, err
	}
	j := &Journal{
		fs:      fs,
		dir:     dir,
		o:       o,
		log:     o.Logger,
		build:   &batch{done: make(chan struct{})},
		streams: make(map[Stream]*Writer),
		found:   make(map[Stream][]found),
		kept:    make(map[Stream]uint64),
		dropped: make(map[Stream]bool),
		redone:  make(map[Stream]bool),
		stopped: make(chan struct{}),
	}
	j.work.L, j.spaceFreed.L = &j.mu, &j.mu
	if err := j.open(); err != nil {
		errs := []error{fmt.Errorf("read journal: %w", err)}
		if j.extentFile != nil {
			errs = append(errs, j.extentFile.Close())
		}
		for _, s := range append(j.segs, j.free...) {
			errs = append(errs, s.file.Close())
		}
		return nil, errors.Join(errs...)
	}
	go j.runWriter()
	return j, nil
}

func (j *Journal) open() error {
	if err := disk.MakeDir(j.fs, j.dir); err != nil {
		return err
	}
	if err := j.listSegments(); err != nil {
		return err
	}
	if err := j.openExtent(); err != nil {
		return err
	}
	if len(j.segs) == 0 {
		if _, err := rand.Read(j.id[:]); err != nil {
			return err
		}
	}
	end, err := j.scanRecords()
	if err != nil {
		return err
	}
	// New records go to a new segment. The last one may have a torn tail and must stay
	// unchanged until all its records are flushed.
	j.next, j.durable = end, end
	return j.advanceSegment(end, true)
}

// listSegments opens the files: those with a header into segs, by the order of their
// records, the rest into free.
func (j *Journal) listSegments() error {
	names, err := j.fs.List(j.dir)
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		serial, ok := parseSegName(name)
		if !ok {
			continue
		}
		j.serial = max(j.serial, serial)
		if err := j.openSegmentFile(name, serial); err != nil {
			return err
		}
	}
	slices.SortFunc(j.segs, func(a, b *segment) int {
		// A file begun by Open or Renew may have the base of an empty one before it.
		return cmp.Or(cmp.Compare(a.base, b.base), cmp.Compare(a.name, b.name))
	})
	return nil
}

// parseSegName reverses segName. ok is false for the name of another file.
func parseSegName(name string) (serial uint32, ok bool) {
	hex, ok := strings.CutSuffix(name, ".journal")
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(hex, 16, 32)
	if err != nil || segName(uint32(n)) != name {
		return 0, false
	}
	return uint32(n), true
}

// openSegmentFile adds a file to segs or free, or removes it if it is of no use. A file that
// causes an error goes into free, so that Open closes it.
func (j *Journal) openSegmentFile(name string, serial uint32) error {
	path := j.fs.PathJoin(j.dir, name)
	f, err := j.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	s := &segment{name: name, serial: serial, file: f, last: make(map[Stream]uint64)}
	id, hasHeader, err := s.readHeaders()
	if err != nil {
		j.free = append(j.free, s)
		return err
	}
	if !hasHeader {
		if s.size != j.o.SegmentSize {
			// Its creation was interrupted, or it is free and has another size.
			return errors.Join(f.Close(), j.fs.Remove(path))
		}
		j.free = append(j.free, s)
		return nil
	}

	if len(j.segs) == 0 {
		j.o.SegmentSize = s.size // keep the size of an earlier configuration
		j.id = id
	}
	if id != j.id {
		j.free = append(j.free, s)
		return fmt.Errorf("%w: %s is a file of another journal", ErrDamaged, name)
	}
	j.segs = append(j.segs, s)
	return nil
}

// readHeaders reads the two headers of a file. The newest valid one gives its base; ok
// is false if there is none.
func (s *segment) readHeaders() (id ID, ok bool, err error) {
	st, err := s.file.Stat()
	if err != nil {
		return id, false, err
	}
	s.size = st.Size()
	if s.size < 2*segHeader {
		return id, false, nil
	}
	var h [segHeader]byte
	for _, off := range []int64{0, s.size - segHeader} {
		if _, err := s.file.ReadAt(h[:], off); err != nil && !errors.Is(err, io.EOF) {
			return id, false, err
		}
		who, base, good, err := parseSegHeader(h[:])
		if err != nil {
			return id, false, err
		}
		if good {
			id, ok = who, true
			s.base = max(s.base, base)
			s.trailer = off > 0
		}
	}
	return id, ok, nil
}

// scanRecords reads all records in order and returns where they end.
func (j *Journal) scanRecords() (end uint64, err error) {
	total := 0
	for i, s := range j.segs {
		if i > 0 && s.base != end {
			return 0, fmt.Errorf("%w: records end at %d, the next file begins at %d", ErrDamaged, end, s.base)
		}
		content, err := readAll(s.file)
		if err != nil {
			return 0, err
		}
		var count int
		end, count = j.findRecords(s, content)
		total += count
		if i == len(j.segs)-1 {
			// The last batch may be only in the page cache, and after an fsync
			// that failed the next would succeed without writing it.
			if err := rewriteAndSync(s.file, content[:s.used]); err != nil {
				return 0, err
			}
		}
		tail := content[min(int(s.used), len(content)):]
		if err := proveEnd(tail, end); err != nil {
			return 0, err
		}
	}
	if err := j.proveEndInFreeFiles(end); err != nil {
		return 0, err
	}
	if total > 0 {
		j.log.Info("replaying the journal", "records", total, "files", len(j.segs))
	}
	return end, nil
}

// findRecords adds the records in a segment's content to j.found, up to the first that is invalid
// or out of sequence, and sets s.used. It returns the LSN after them and their number.
func (j *Journal) findRecords(s *segment, content []byte) (end uint64, count int) {
	end = s.base
	off := segHeader
	for off < len(content) {
		r, _, ok := parseRecord(content[off:])
		if !ok || r.lsn != end {
			break
		}
		j.found[r.stream] = append(j.found[r.stream], found{s, int64(off), r.lsn})
		count++
		s.last[r.stream] = r.lsn + 1
		off += recordSize(r.size)
		end += uint64(recordSize(r.size))
	}
	s.used = int64(off)
	return end, count
}

// rewriteAndSync writes the start of a file again and syncs the file.
func rewriteAndSync(f vfs.File, start []byte) error {
	if _, err := f.WriteAt(start, 0); err != nil {
		return err
	}
	return f.Sync()
}

// proveEndInFreeFiles calls proveEnd for each file without a header.
func (j *Journal) proveEndInFreeFiles(end uint64) error {
	for _, s := range j.free {
		content, err := readAll(s.file)
		if err != nil {
			return err
		}
		if err := proveEnd(content, end); err != nil {
			return err
		}
	}
	return nil
}

// proveEnd looks past end for a record whose durable LSN is above end, which proves
// that synced records are missing. A torn tail has no such record, because all its
// records were appended before their predecessors were synced.
func proveEnd(content []byte, end uint64) error {
	for off := 0; off+recHeader <= len(content); off += align {
		if r, _, ok := parseRecord(content[off:]); ok && r.lsn >= end && r.durable > end {
			return fmt.Errorf("%w: no record at %d, which was synced", ErrDamaged, end)
		}
	}
	return nil
}

func readAll(f vfs.File) ([]byte, error) {
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	b := make([]byte, st.Size())
	n, err := f.ReadAt(b, 0)
	if errors.Is(err, io.EOF) && n == len(b) {
		return b, nil
	}
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Replay calls f with each record of a stream that Open found, in order, and
// the LSN after it. The content is only valid during the call.
func (j *Journal) Replay(s Stream, f func(end uint64, content []byte) error) error {
	j.mu.Lock()
	list := j.found[s]
	j.redone[s] = true
	j.mu.Unlock()
	var buf []byte
	for _, r := range list {
		buf = append(buf[:0], make([]byte, recHeader)...)
		if _, err := r.seg.file.ReadAt(buf, r.off); err != nil {
			return fmt.Errorf("read journal: %w", err)
		}
		buf = append(buf, make([]byte, contentSize(buf))...)
		if _, err := r.seg.file.ReadAt(buf[recHeader:], r.off+recHeader); err != nil {
			return fmt.Errorf("read journal: %w", err)
		}
		rec, content, ok := parseRecord(buf)
		if !ok || rec.lsn != r.lsn || rec.stream != s {
			return fmt.Errorf("%w: record at %d changed since it was found", ErrDamaged, r.lsn)
		}
		if err := f(rec.lsn+uint64(recordSize(rec.size)), content); err != nil {
			return err
		}
	}
	return nil
}

// Settle discards the records that Open found and removes their files. Every owner has
// replayed its records by now; the rest belong to groups that this node no longer
// hosts.
func (j *Journal) Settle() error {
	j.mu.Lock()
	for s := range j.found {
		if !j.redone[s] {
			j.dropped[s] = true
		}
	}
	clear(j.found)
	j.freeSegments()
	j.mu.Unlock()
	return j.removeFreeFiles(keepFree)
}

// Dropped reports whether Settle discarded unreplayed records of a stream. If so, the
// stream's old files are incomplete.
func (j *Journal) Dropped(s Stream) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.dropped[s]
}

// ClearDropped clears the result of Dropped. The owner calls it when it has replaced the stream's
// old files by new ones.
func (j *Journal) ClearDropped(s Stream) {
	j.mu.Lock()
	defer j.mu.Unlock()
	delete(j.dropped, s)
}

// keepFree is how many files without records are kept for the next ones.
const keepFree = 2

// removeFreeFiles durably removes free files, oldest first, because Open treats a gap as damage.
func (j *Journal) removeFreeFiles(keep int) error {
	j.files.Lock()
	defer j.files.Unlock()
	for {
		j.mu.Lock()
		if len(j.free) <= keep || j.shut {
			j.mu.Unlock()
			return nil
		}
		s := j.free[0]
		j.free = j.free[1:]
		j.mu.Unlock()
		if err := j.releaseFile(s); err != nil {
			return errors.Join(j.fail(err), s.file.Close())
		}
		closeErr := s.file.Close()
		removeErr := j.fs.Remove(j.fs.PathJoin(j.dir, s.name))
		syncErr := disk.SyncDir(j.fs, j.dir)
		if err := errors.Join(closeErr, removeErr, syncErr); err != nil {
			return fmt.Errorf("remove journal file: %w", err)
		}
	}
}

// Renew removes every file written before the call, so that erased records leave the
// disk. It asks the owners to flush their records and returns when the old files are
// gone.
func (j *Journal) Renew() error {
	j.mu.Lock()
	if j.closing {
		j.mu.Unlock()
		return errClosed
	}
	b := j.build
	b.turn = true
	j.work.Signal()
	j.mu.Unlock()
	<-b.done
	if b.err != nil {
		return b.err
	}
	if b.turned != nil {
		return b.turned
	}
	upTo, err := j.awaitOldFilesFree()
	if err != nil {
		return err
	}
	if err := j.removeFreeFiles(0); err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.shut { // else the files may still be there
		j.renewed = max(j.renewed, upTo)
	}
	return nil
}

// awaitOldFilesFree waits until the owners have flushed the records of all files before the
// newest. It returns the base of that file.
func (j *Journal) awaitOldFilesFree() (upTo uint64, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	upTo = j.segs[len(j.segs)-1].base
	for {
		if j.failed != nil {
			return 0, j.failed
		}
		if j.closing {
			return 0, errClosed
		}
		j.freeSegments()
		if j.segs[0].base >= upTo || len(j.segs) == 1 {
			return upTo, nil
		}
		j.awaitFlush()
	}
}

// Renewed returns the LSN up to which Renew has removed the records, so that no later
// Open replays them. It is 0 until Renew has succeeded after this Open.
func (j *Journal) Renewed() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.renewed
}
