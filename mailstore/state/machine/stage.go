package machine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/zstd"

	"altmail.se/altmail/cluster"
)

// stageFile is the size in bytes at which a new staged table begins.
const stageFile = 32 << 20

// ErrStage means that a stage was used out of order, or is closed.
var ErrStage = errors.New("invalid staged state")

// stage receives a state as finished tables beside the database, which one
// ingest later puts in the place of the group's rows.
type stage struct {
	Keys
	m           *Machine
	index, term uint64
	dir         string
	dec         *zstd.Decoder

	mu       sync.Mutex
	files    []string
	w        tableWriter
	written  int    // bytes in the open table
	last     []byte // newest key, without the prefix
	verified bool
	sum      Sum
	closed   bool
}

func removeStage(fs vfs.FS, dir string) error {
	if err := fs.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove staged tables: %w", err)
	}
	return nil
}

// Stage implements cluster.Machine.
func (m *Machine) Stage(index, term uint64) (cluster.Stage, error) {
	m.mu.Lock()
	old, stopped := m.stage, m.stopped
	m.stage = nil
	m.mu.Unlock()
	if old != nil {
		if err := old.Abort(); err != nil {
			return nil, err
		}
	}
	if errors.Is(stopped, errStopped) {
		return nil, stopped
	}
	fs := m.db.fs
	s := &stage{Keys: m.Keys, m: m, index: index, term: term, dir: fs.PathJoin(m.db.stage, m.group.String())}
	if err := removeStage(fs, s.dir); err != nil {
		return nil, err
	}
	if err := fs.MkdirAll(s.dir, 0o700); err != nil {
		return nil, fmt.Errorf("make stage: %w", err)
	}
	var err error
	s.dec, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxBlock))
	if err != nil {
		return nil, fmt.Errorf("stage state: %w", err)
	}
	m.mu.Lock()
	m.stage = s
	m.mu.Unlock()
	return s, nil
}

// Index implements cluster.Stage.
func (s *stage) Index() (index, term uint64) { return s.index, s.term }

// Next implements cluster.Stage.
func (s *stage) Next() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Clone(s.last)
}

// Write implements cluster.Stage. A block that is refused has changed nothing.
func (s *stage) Write(block []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.verified {
		return fmt.Errorf("%w: closed for writing", ErrStage)
	}
	raw, err := openBlock(s.dec, block)
	if err != nil {
		return err
	}
	last := s.last
	err = forEachRecord(raw, func(k, _ []byte) error {
		if len(k) == 0 || k[0] == tabApplied || !s.m.tables[k[0]] || bytes.Compare(k, last) <= 0 {
			return fmt.Errorf("%w: key out of order or unknown", ErrBadBlock)
		}
		last = k
		return nil
	})
	if err != nil {
		return err
	}
	return forEachRecord(raw, s.add)
}

func (s *stage) add(k, v []byte) error {
	if s.w == nil || s.written >= stageFile {
		if err := s.closeTable(); err != nil {
			return err
		}
		if err := s.openTable(); err != nil {
			return err
		}
	}
	key := slices.Concat(s.prefix[:], k)
	if err := s.w.Set(key, v); err != nil {
		return fmt.Errorf("stage row: %w", err)
	}
	s.written += len(key) + len(v)
	s.last = key[PrefixLen:]
	return nil
}

func (s *stage) openTable() error {
	fs := s.m.db.fs
	name := fs.PathJoin(s.dir, fmt.Sprintf("%06d.sst", len(s.files)))
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("make staged table: %w", err)
	}
	s.files = append(s.files, name)
	s.written = 0
	s.w = sstable.NewWriter(objstorageprovider.NewFileWritable(f), sstable.WriterOptions{
		TableFormat:  Pebble(s.m.db).FormatMajorVersion().MaxTableFormat(),
		FilterPolicy: bloom.FilterPolicy(10),
	})
	return nil
}

// closeTable finishes the open table; the writer syncs it.
func (s *stage) closeTable() error {
	if s.w == nil {
		return nil
	}
	w := s.w
	s.w = nil
	if err := w.Close(); err != nil {
		return fmt.Errorf("finish staged table: %w", err)
	}
	return nil
}

// Verify implements cluster.Stage. It rereads the tables from disk, so that it checks exactly the
// data to be installed. Only a recomputed digest detects damage on disk (R6).
func (s *stage) Verify(want cluster.Digest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return fmt.Errorf("%w: closed", ErrStage)
	}
	if err := s.closeTable(); err != nil {
		return err
	}
	s.sum = Absent
	for _, name := range s.files {
		if err := s.sumTable(name); err != nil {
			return err
		}
	}
	if got := s.sum.digest(); got != want {
		return fmt.Errorf("%w: digest is %s, want %s", ErrBadBlock, got, want)
	}
	s.verified = true
	return nil
}

func (s *stage) sumTable(name string) error {
	f, err := s.m.db.fs.Open(name)
	if err != nil {
		return fmt.Errorf("open staged table: %w", err)
	}
	rd, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(fmt.Errorf("open staged table: %w", err), f.Close())
	}
	ctx := context.Background()
	r, err := sstable.NewReader(ctx, rd, sstable.ReaderOptions{})
	if err != nil {
		return errors.Join(fmt.Errorf("open staged table: %w", err), rd.Close())
	}
	if err := sumRows(s, r); err != nil {
		return errors.Join(fmt.Errorf("read staged table: %w", err), r.Close())
	}
	if err := r.Close(); err != nil {
		return fmt.Errorf("close staged table: %w", err)
	}
	return nil
}

// sumRows adds the hashes of a table's rows to s.sum.
func sumRows(s *stage, r *sstable.Reader) error {
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	var h hasher
	for kv := it.First(); kv != nil; kv = it.Next() {
		v, _, err := kv.Value(nil)
		if err != nil {
			return errors.Join(err, it.Close())
		}
		s.sum.add(h.Hash(kv.K.UserKey, v))
	}
	if err := it.Error(); err != nil {
		return errors.Join(err, it.Close())
	}
	return it.Close()
}

// Install implements cluster.Stage. Afterwards the machine is durably at the staged
// index, and subscribers get a reset event (R20). Open readers keep their snapshot.
func (s *stage) Install() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || !s.verified {
		return fmt.Errorf("%w: not verified, or closed", ErrStage)
	}
	if at := s.m.appliedIndex(); s.index < at {
		return fmt.Errorf("%w: index %d would lower the applied index %d", ErrStage, s.index, at)
	}
	applied, err := s.writeAppliedTable()
	if err != nil {
		return err
	}
	p := Pebble(s.m.db)
	s.m.recent.clear()
	if err := s.replaceRows(append([]string{applied}, s.files...)); err != nil {
		return s.m.halt(fmt.Errorf("install state: %w", err))
	}
	// An ingest may be logged rather than flushed: sync the log it is in.
	if err := p.LogData(nil, pebble.Sync); err != nil {
		return s.m.halt(fmt.Errorf("sync install: %w", err))
	}
	// A flush retires the log, so filesComplete notices a manifest that lost the ingest.
	if err := p.Flush(); err != nil {
		return s.m.halt(fmt.Errorf("flush install: %w", err))
	}
	if err := s.m.loadInstalled(s.index); err != nil {
		return s.m.halt(err)
	}
	return s.close()
}

// replaceRows swaps the group's rows for those of the tables.
func (s *stage) replaceRows(tables []string) error {
	s.m.excising.Lock()
	defer s.m.excising.Unlock()
	span := pebble.KeyRange{Start: s.prefix[:], End: Upper(s.prefix[:])}
	_, err := Pebble(s.m.db).IngestAndExcise(context.Background(), tables, nil, nil, span)
	return err
}

// writeAppliedTable writes the applied row, which sorts first but is known only now.
func (s *stage) writeAppliedTable() (string, error) {
	at := appliedRow{s.index, s.term, s.sum}
	if err := s.openTable(); err != nil {
		return "", err
	}
	name := s.files[len(s.files)-1]
	s.files = s.files[:len(s.files)-1]
	if err := s.w.Set(s.TableKey(nil, tabApplied), at.encode(nil)); err != nil {
		return "", fmt.Errorf("stage row: %w", err)
	}
	return name, s.closeTable()
}

// halt stops the machine, because its disk and memory may now differ.
func (m *Machine) halt(err error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stopped = err
	return err
}

// loadInstalled loads the state that Install swapped in. It also revives a stopped
// machine, because its rows were replaced.
func (m *Machine) loadInstalled(index uint64) error {
	if err := m.loadCachedRows(); err != nil {
		return err
	}
	m.mu.Lock()
	if !errors.Is(m.stopped, errStopped) {
		m.stopped = nil
	}
	m.durable = max(m.durable, index)
	m.stage = nil
	m.mu.Unlock()
	m.exec.Reset()
	return nil
}

// Abort implements cluster.Stage. It may be called after Install.
func (s *stage) Abort() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.m.mu.Lock()
	if s.m.stage == s {
		s.m.stage = nil
	}
	s.m.mu.Unlock()
	return s.close()
}

func (s *stage) close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	s.dec.Close()
	err := s.closeTable()
	return errors.Join(err, removeStage(s.m.db.fs, s.dir))
}
