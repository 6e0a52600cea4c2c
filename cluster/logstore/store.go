package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/journal"
)

// FileName is the name of the log file in a group's directory.
const FileName = "raft.db"

// Op names an operation on the disk to the fault hook of tests.
type Op string

// The operations that can be made to fail or hang.
const (
	OpStoreLogs   Op = "store-logs"
	OpDeleteRange Op = "delete-range"
	OpSetStable   Op = "set-stable"
	OpCompact     Op = "compact"
	OpFlush       Op = "flush" // of the journal's entries to the file
)

const (
	defaultCache = 4 << 20
	// deleteChunk bounds a transaction of a prefix delete: bbolt has one
	// writer, and StoreLogs waits behind it.
	deleteChunk = 8192
	mmapSize    = 128 << 20
	lockWait    = 2 * time.Second
)

// Options configure Open.
type Options struct {
	Dir   string // the group's directory, made if it is not there
	Node  cluster.NodeID
	Group cluster.GroupID
	Keys  Keys
	// Journal stores the entries first, with one sync for all groups of the node. It is
	// required, and a file opens only with the journal that it has used.
	Journal *journal.Journal
	// Space, if set, makes writes wait while the disk is full.
	Space *diskfull.Waiter
	// Create makes the file when it is not there. Without it, a missing file is ErrMissing,
	// because a member that lost its log may have lost its vote.
	Create bool
	// CacheBytes bounds the cache of the newest entries; 0 means 4 MiB.
	CacheBytes int
	// OnError is called with the first disk or seal failure. The process is expected to
	// exit, because a failed write is never retried.
	OnError func(error)
	// Fault, if set, runs before each disk operation; its error is the
	// operation's. For tests.
	Fault func(Op) error
	// NoSync skips the fsyncs, for tests that do not need them.
	NoSync bool
}

// Store is the raft.LogStore and raft.StableStore of one group.
type Store struct {
	o      Options
	path   string
	sealer *Sealer

	// handle is held for writing while Compact exchanges db.
	handle sync.RWMutex
	db     *boltFile

	// write orders StoreLogs, DeleteRange and Close.
	write sync.Mutex
	plain []byte
	redo  *redo

	mu          sync.Mutex
	first, last uint64 // 0, 0 when empty
	cache       cache
	base        raft.Log // the newest marker, as an entry without content
	vote        vote
	lineage     []byte
	staged      uint64 // a vote term waiting for its candidate
	pins        map[*pin]struct{}
	made        time.Time
	failed      error

	busySince atomic.Int64 // nanoseconds on the monotonic base, 0 when idle
	epoch     time.Time
	stats     counters
}

type pin struct{ index, term uint64 }

type counters struct {
	batches, entries, bytes, misses, flushes atomic.Uint64
	nanos, slowest                           atomic.Int64
}

// recordStoreTime counts the duration of one call of StoreLogs.
func (c *counters) recordStoreTime(d time.Duration) {
	c.nanos.Add(int64(d))
	for {
		slowest := c.slowest.Load()
		if int64(d) <= slowest || c.slowest.CompareAndSwap(slowest, int64(d)) {
			return
		}
	}
}

// Stats holds the counters of a Store since Open.
type Stats struct {
	Batches, Entries, Bytes uint64
	// Misses counts reads that the cache did not answer.
	Misses uint64
	// Flushes counts the times that entries went from the journal to the file.
	Flushes uint64
	// StoreTime is the total time in StoreLogs, and SlowestStore the longest call. Both
	// exclude syncs that continue after the call.
	StoreTime, SlowestStore time.Duration
}

// Open opens the group's log, or makes it.
func Open(o Options) (*Store, error) {
	if o.CacheBytes == 0 {
		o.CacheBytes = ram.Scale(defaultCache)
	}
	s := &Store{
		o:      o,
		path:   filepath.Join(o.Dir, FileName),
		sealer: NewSealer(o.Node, o.Group, o.Keys),
		cache:  cache{limit: o.CacheBytes},
		pins:   make(map[*pin]struct{}),
		epoch:  time.Now(),
		redo: &redo{
			id:   o.Journal.ID(),
			wake: make(chan struct{}, 1),
			stop: make(chan struct{}),
			done: make(chan struct{}),
		},
	}
	s.redo.flushed.L = &s.mu
	if err := o.Space.Retry(func() error { return disk.MakeDir(disk.System, o.Dir) }); err != nil {
		return nil, err
	}
	if err := checkDamageMark(o.Dir); err != nil {
		return nil, err
	}
	info, err := os.Stat(s.path)
	missing := errors.Is(err, os.ErrNotExist) || (err == nil && info.Size() == 0)
	switch {
	case missing && !o.Create:
		return nil, fmt.Errorf("%w: group %s", ErrMissing, o.Group)
	case err != nil && !missing:
		return nil, fmt.Errorf("access log file: %w", err)
	}
	if err := os.Remove(s.path + compactSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("access log file: %w", err)
	}
	if !missing {
		if err := checkPageTree(s.path); err != nil {
			return nil, err
		}
	}
	s.db, err = s.openDB(missing)
	if err != nil {
		return nil, err
	}
	if err := s.load(missing); err != nil {
		if s.redo.w != nil {
			err = errors.Join(err, s.redo.w.Close())
		}
		return nil, errors.Join(err, s.db.Close())
	}
	go s.runFlusher()
	return s, nil
}

func (s *Store) boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout: lockWait,
		// The free list is rebuilt at start; writing it would add pages to
		// every commit, growing with the log.
		NoFreelistSync:  true,
		FreelistType:    bbolt.FreelistMapType,
		InitialMmapSize: mmapSize,
	}
}

// openDB opens the file. With fresh, it is missing or empty.
func (s *Store) openDB(fresh bool) (_ *boltFile, err error) {
	// bbolt panics on some kinds of damage instead of returning an error.
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, r)
		}
	}()
	db := &boltFile{space: s.o.Space}
	err = retryCommit(s.o.Space, func() (err error) {
		db.BoltStore, err = raftboltdb.New(raftboltdb.Options{
			Path:        s.path,
			BoltOptions: s.boltOptions(),
			NoSync:      s.o.NoSync,
		})
		if fresh && diskfull.Is(err) {
			// bbolt cannot open a file whose first pages are incomplete.
			if rerr := os.Remove(s.path); !errors.Is(rerr, os.ErrNotExist) {
				err = errors.Join(err, rerr)
			}
		}
		return err
	})
	if err != nil {
		if errors.Is(err, berrors.ErrInvalid) || errors.Is(err, berrors.ErrChecksum) || errors.Is(err, berrors.ErrVersionMismatch) {
			return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		return nil, fmt.Errorf("open log file: %w", err)
	}
	return db, nil
}

// load replays the journal and reads the records of the open file. With fresh, it completes a
// new file.
func (s *Store) load(fresh bool) error {
	if !fresh {
		if err := s.readStamp(); err != nil {
			return err
		}
	}
	if err := s.openRedo(); err != nil {
		return err
	}
	if fresh {
		// The stamp comes last, because it marks the file as complete.
		if err := s.writeStamp(); err != nil {
			return err
		}
		if err := disk.SyncDir(disk.System, s.o.Dir); err != nil {
			return err
		}
	}
	if err := s.readLineage(); err != nil {
		return err
	}
	if err := s.readVote(); err != nil {
		return err
	}
	var err error
	s.first, err = s.db.FirstIndex()
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	s.last, err = s.db.LastIndex()
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	return nil
}

// fail records the first failure and reports it.
func (s *Store) fail(err error) error {
	s.mu.Lock()
	seen := s.failed != nil
	if !seen {
		s.failed = err
		s.redo.flushed.Broadcast()
	}
	s.mu.Unlock()
	if !seen && errors.Is(err, ErrDamaged) {
		err = errors.Join(err, s.markDamaged())
	}
	if !seen && s.o.OnError != nil {
		s.o.OnError(err)
	}
	return err
}

func (s *Store) firstFailure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed
}

func (s *Store) injectedFault(op Op) error {
	if s.o.Fault == nil {
		return nil
	}
	return s.o.Fault(op)
}

// IsMonotonic makes raft empty the log after an install instead of leaving a gap.
func (s *Store) IsMonotonic() bool { return true }

// FirstIndex returns the first index stored, 0 for an empty log.
func (s *Store) FirstIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.first, nil
}

// LastIndex returns the last index stored, 0 for an empty log.
func (s *Store) LastIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last, nil
}

// SetBase records the newest marker.
func (s *Store) SetBase(index, term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.base = raft.Log{Index: index, Term: term, Type: raft.LogNoop}
}

// GetLogOrBase is like GetLog, but returns a no-op in place of the deleted entry of the newest marker
// or a pinned one. Raft reads its index and term to match two logs. That stand-in must never be
// stored or applied.
func (s *Store) GetLogOrBase(index uint64, out *raft.Log) error {
	err := s.GetLog(index, out)
	if !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if index <= 1 {
		return err
	}
	if index == s.base.Index && (index < s.first || s.last == 0) {
		*out = s.base
		return nil
	}
	for p := range s.pins {
		if index == p.index && index+1 == s.first {
			*out = raft.Log{Index: index, Term: p.term, Type: raft.LogNoop}
			return nil
		}
	}
	return err
}

// GetLog reads one entry. Its bytes may be shared with the cache: they are not
// to be changed.
func (s *Store) GetLog(index uint64, out *raft.Log) error {
	s.mu.Lock()
	if index < s.first || index > s.last || s.last == 0 {
		s.mu.Unlock()
		return raft.ErrLogNotFound
	}
	if s.cache.get(index, out) {
		s.mu.Unlock()
		return nil
	}
	var rec raft.Log
	pending := s.redo.findPending(index, &rec)
	s.mu.Unlock()
	s.stats.misses.Add(1)
	if !pending {
		if err := s.readLog(index, &rec); err != nil {
			return err
		}
	}
	plain, err := s.sealer.Open(nil, PurposeEntry, uint8(rec.Type), rec.Index, rec.Term, rec.Data)
	if err != nil {
		return s.fail(err)
	}
	n, used := binary.Uvarint(plain)
	if used <= 0 || n > uint64(len(plain)-used) {
		return s.fail(fmt.Errorf("%w: entry %d: length", ErrDamaged, index))
	}
	plain = plain[used:]
	rec.Data = plain[:n:n]
	rec.Extensions = nil
	if ext := plain[n:]; len(ext) > 0 {
		rec.Extensions = ext
	}
	*out = rec
	return nil
}

// readLog reads the sealed record of an entry from the file.
func (s *Store) readLog(index uint64, rec *raft.Log) error {
	s.handle.RLock()
	if s.db == nil {
		s.handle.RUnlock()
		return cluster.ErrStopped
	}
	err := s.db.GetLog(index, rec)
	s.handle.RUnlock()
	if errors.Is(err, raft.ErrLogNotFound) {
		err = s.readAgain(index, rec)
	}
	if errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	if err != nil {
		return s.fail(fmt.Errorf("%w: entry %d: %w", ErrDamaged, index, err))
	}
	if rec.Index != index {
		return s.fail(fmt.Errorf("%w: entry %d contains index %d", ErrDamaged, index, rec.Index))
	}
	return nil
}

// readAgain distinguishes an entry that was concurrently deleted, and perhaps stored
// again, from a hole in the file, which is damage. It compares the file with the
// expected range while neither can change.
func (s *Store) readAgain(index uint64, rec *raft.Log) error {
	s.redo.flushing.Lock()
	defer s.redo.flushing.Unlock()
	s.mu.Lock()
	first, last := s.first, s.last
	isInLog := last != 0 && index >= first && index <= last
	expected := isInLog && !s.redo.findPending(index, new(raft.Log))
	s.mu.Unlock()
	if !expected {
		return raft.ErrLogNotFound
	}
	s.handle.RLock()
	defer s.handle.RUnlock()
	if s.db == nil {
		return raft.ErrLogNotFound
	}
	err := s.db.GetLog(index, rec)
	if errors.Is(err, raft.ErrLogNotFound) {
		return fmt.Errorf("not in the file, which has [%d, %d]", first, last)
	}
	return err
}

// StoreLog stores one entry.
func (s *Store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs stores the entries at once: in one record of the journal or, if they are too
// large, in one transaction. They must follow the last entry without a gap. If all are
// commands, it may return when they are readable but not yet synced; the caller must not
// rely on them until WaitDurable returns.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	start := time.Now()
	s.busySince.Store(max(1, int64(start.Sub(s.epoch))))
	defer func() {
		s.busySince.Store(0)
		s.stats.recordStoreTime(time.Since(start))
	}()

	s.write.Lock()
	defer s.write.Unlock()
	if err := s.firstFailure(); err != nil {
		return err
	}
	s.mu.Lock()
	last := s.last
	s.mu.Unlock()
	for i, l := range logs {
		want := logs[0].Index + uint64(i)
		leavesGap := i == 0 && last != 0 && l.Index != last+1
		if l.Index != want || leavesGap {
			return s.fail(fmt.Errorf("%w: entry %d after %d", ErrGap, l.Index, max(last, want-1)))
		}
	}

	sealed, size, err := s.sealBatch(logs)
	if err != nil {
		return s.fail(err)
	}
	if err := s.injectedFault(OpStoreLogs); err != nil {
		return s.fail(fmt.Errorf("store log entries: %w", err))
	}
	if err := s.storeRedo(logs, sealed, size); err != nil {
		return s.fail(fmt.Errorf("store log entries: %w", err))
	}
	s.stats.batches.Add(1)
	s.stats.entries.Add(uint64(len(logs)))
	s.stats.bytes.Add(uint64(size))
	return nil
}

// publishEntries makes entries readable. mu is held.
func (s *Store) publishEntries(logs []*raft.Log) {
	if s.first == 0 {
		s.first = logs[0].Index
	}
	s.last = logs[len(logs)-1].Index
	for _, l := range logs {
		s.cache.add(l)
	}
}

// sealBatch seals the entries into one new buffer, which stays with them until they are
// in the file. It also returns their sealed size in bytes.
func (s *Store) sealBatch(logs []*raft.Log) ([]*raft.Log, int, error) {
	need := 0
	for _, l := range logs {
		need += sealOverhead + binary.MaxVarintLen64 + len(l.Data) + len(l.Extensions)
	}
	buf := make([]byte, 0, need)
	recs := make([]raft.Log, len(logs))
	out := make([]*raft.Log, len(logs))
	for i, l := range logs {
		s.plain = binary.AppendUvarint(s.plain[:0], uint64(len(l.Data)))
		s.plain = append(append(s.plain, l.Data...), l.Extensions...)
		at := len(buf)
		var err error
		buf, err = s.sealer.Seal(buf, PurposeEntry, uint8(l.Type), l.Index, l.Term, s.plain)
		if err != nil {
			return nil, 0, err
		}
		recs[i] = *l
		recs[i].Data = buf[at:len(buf):len(buf)]
		recs[i].Extensions = nil
		out[i] = &recs[i]
	}
	if cap(s.plain) > 1<<20 {
		s.plain = nil
	}
	return out, len(buf), nil
}

// Size returns the size of the log file, excluding entries that are only in the
// journal.
func (s *Store) Size() (int64, error) {
	info, err := os.Stat(s.path)
	if err != nil {
		return 0, fmt.Errorf("access log file: %w", err)
	}
	return info.Size(), nil
}

// Stats returns the counters.
func (s *Store) Stats() Stats {
	return Stats{
		Batches:      s.stats.batches.Load(),
		Entries:      s.stats.entries.Load(),
		Bytes:        s.stats.bytes.Load(),
		Misses:       s.stats.misses.Load(),
		Flushes:      s.stats.flushes.Load(),
		StoreTime:    time.Duration(s.stats.nanos.Load()),
		SlowestStore: time.Duration(s.stats.slowest.Load()),
	}
}

// MeasureCache returns the size of the cache of the newest entries. A single entry can exceed the limit.
func (s *Store) MeasureCache() ram.Cache {
	s.mu.Lock()
	defer s.mu.Unlock()
	return ram.Cache{Used: int64(s.cache.bytes), Limit: int64(s.cache.limit)}
}

// Sealer returns the sealer of this store, for the markers beside it.
func (s *Store) Sealer() *Sealer { return s.sealer }

// Close closes the file. Nothing else may be running.
func (s *Store) Close() error {
	s.write.Lock()
	defer s.write.Unlock()
	err := s.closeRedo()
	s.handle.Lock()
	defer s.handle.Unlock()
	if s.db == nil {
		return nil
	}
	err = errors.Join(err, s.db.Close())
	s.db = nil
	s.mu.Lock()
	if s.failed == nil {
		s.failed = cluster.ErrStopped
	}
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("close log file: %w", err)
	}
	return nil
}
