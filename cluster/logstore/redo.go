package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"altmail.se/altmail/cluster/journal"
)

const (
	recordHome  = "altmail/home"
	homeVersion = 1
	homeSize    = 1 + 16 + 8

	redoVersion = 1
	redoHeader  = 1 + 4 + 8             // version, count, index of the first
	redoEntry   = 8 + 8 + 4 + 1 + 4     // term, seconds, nanoseconds, type, size
	maxRedo     = 1 << 20               // a larger batch goes straight to the file
	pendingCost = entryCost + redoEntry // overhead per entry
)

// Pending records go to the file at flushBytes or flushCount, and StoreLogs waits for that at maxPending
// bytes. flushBytes is less than the 1 MiB that a group keeps when it trims its log. Otherwise a usual
// trim would have to flush, which blocks StoreLogs.
const (
	flushBytes = 896 << 10
	flushCount = 4096
	maxPending = 8 << 20
)

// redo tracks the records that are in the journal but not yet in the file.
type redo struct {
	w    *journal.Writer
	id   journal.ID
	wake chan struct{} // asks for a flush
	stop chan struct{}
	done chan struct{}

	// flushing orders everything that changes the bucket of entries.
	flushing sync.Mutex
	home     uint64 // under flushing: records up to here are in the file

	// under Store.mu
	flushed  sync.Cond
	pending  []raft.Log // contiguous, in the form stored in the file
	bytes    int
	synced   int        // length of the prefix of pending that is durable in the journal
	end      uint64     // of the newest durable record in pending
	underway []underway // journal records of the rest of pending

	oldest atomic.Int64 // underway[0].since, 0 without any
}

func (s *Store) journalStream() journal.Stream {
	return journal.Stream{Group: s.o.Group, Kind: journal.KindLog}
}

// openRedo replays the journal into the file. Records below the LSN in the file's home
// record are already in the file or have been deleted.
func (s *Store) openRedo() error {
	noted, id, home, err := s.readHome()
	if err != nil {
		return err
	}
	j, r := s.o.Journal, s.redo
	switch {
	case noted && id != r.id:
		return fmt.Errorf("%w: the journal that had the end of the log of group %s is gone", ErrDamaged, s.o.Group)
	case noted && home > j.LSN():
		return fmt.Errorf("%w: the journal ends at %d, before what the log of group %s has of it", ErrDamaged, j.LSN(), s.o.Group)
	case noted && j.Dropped(s.journalStream()):
		return fmt.Errorf("group %s: the journal was settled before the log was opened", s.o.Group)
	}
	if noted {
		if err := s.replayJournal(home); err != nil {
			return err
		}
	}
	r.w, err = j.Stream(s.journalStream(), r.requestFlush)
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	if !noted {
		if err := s.writeFirstHome(); err != nil {
			return errors.Join(fmt.Errorf("write log entries to journal: %w", err), r.w.Close())
		}
		j.ClearDropped(s.journalStream())
	}
	r.end = r.home
	return nil
}

// writeFirstHome gives a new file its home record. The journal's records for this group belong
// to an earlier file. A durable empty record yields an LSN that no later record can reuse.
func (s *Store) writeFirstHome() error {
	t, err := s.redo.w.Append()
	if err != nil {
		return err
	}
	if err := t.Wait(); err != nil {
		return err
	}
	return s.writeHome(t.End)
}

// replayJournal stores the records above home in the file, in pieces.
func (s *Store) replayJournal(home uint64) error {
	s.redo.home = home
	last, err := s.db.LastIndex()
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	replay := replayer{db: s.db, last: last}
	end := home
	err = s.o.Journal.Replay(s.journalStream(), func(recEnd uint64, content []byte) error {
		if recEnd <= home {
			return nil
		}
		end = recEnd
		return replay.addRecord(content)
	})
	if err != nil {
		return err
	}
	if err := replay.storeCollected(); err != nil {
		return err
	}
	if end == home {
		return nil
	}
	return s.writeHome(end)
}

// replayer collects entries from the journal and stores them in the file.
type replayer struct {
	db   *boltFile
	last uint64     // the newest index that is stored or collected, or 0
	logs []raft.Log // collected and not yet stored
	size int        // of logs, counted like redo.bytes
}

// addRecord collects the entries of a journal record. Once there are enough, it stores them.
func (r *replayer) addRecord(content []byte) error {
	batch, err := decodeRedo(content)
	if err != nil {
		return err
	}
	for _, l := range batch {
		if err := r.addEntry(l); err != nil {
			return err
		}
	}
	if r.size >= flushBytes {
		return r.storeCollected()
	}
	return nil
}

// addEntry collects an entry, unless the file has it already.
func (r *replayer) addEntry(l raft.Log) error {
	if r.last != 0 && l.Index <= r.last {
		// A flush was interrupted before it wrote its home record.
		var have raft.Log
		err := r.db.GetLog(l.Index, &have)
		if err != nil || have.Term != l.Term || !bytes.Equal(have.Data, l.Data) {
			return fmt.Errorf("%w: entry %d differs from its copy in the journal: %v", ErrDamaged, l.Index, err)
		}
		return nil
	}
	if r.last != 0 && l.Index != r.last+1 {
		return fmt.Errorf("%w: the journal has entry %d directly after %d", ErrDamaged, l.Index, r.last)
	}
	l.Data = bytes.Clone(l.Data) // the journal reuses its buffer
	r.logs = append(r.logs, l)
	r.last = l.Index
	r.size += len(l.Data) + pendingCost
	return nil
}

// storeCollected writes the collected entries to the file.
func (r *replayer) storeCollected() error {
	if len(r.logs) == 0 {
		return nil
	}
	if err := r.db.StoreLogs(pointers(r.logs)); err != nil {
		return fmt.Errorf("replay log entries: %w", err)
	}
	r.logs = r.logs[:0]
	r.size = 0
	return nil
}

// requestFlush wakes the flusher. It is also the journal's flush callback.
func (r *redo) requestFlush() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// runFlusher takes pending records into the file when asked to.
func (s *Store) runFlusher() {
	r := s.redo
	defer close(r.done)
	for {
		select {
		case <-r.stop:
			return
		case <-r.wake:
		}
		r.flushing.Lock()
		err := s.flushPending()
		r.flushing.Unlock()
		if err != nil {
			return // already reported; StoreLogs returns the error from now on
		}
	}
}

// flushPending moves the pending entries that are durable in the journal to the file, in one
// transaction, and releases them in the journal. It skips unsynced entries, because
// their bodies may be unsynced too. It does not wait for them, because the journal may
// be waiting for this flush. flushing is held.
func (s *Store) flushPending() error {
	r := s.redo
	s.mu.Lock()
	_ = r.recordDurable() // waiters on the failed record get the error
	logs := r.pending[:r.synced]
	end := r.end
	failed := s.failed
	s.mu.Unlock()
	if failed != nil {
		return failed
	}
	if len(logs) == 0 {
		return nil
	}
	if err := s.storeHome(logs, end); err != nil {
		return err
	}
	s.mu.Lock()
	r.dropPending(len(logs))
	s.mu.Unlock()
	return nil
}

// storeHome stores entries in the file and then writes the home record for end. That
// takes a second transaction, because raft-boltdb does not expose its own. A crash in
// between is harmless, since replay is idempotent. flushing is held.
func (s *Store) storeHome(logs []raft.Log, end uint64) error {
	if err := s.injectedFault(OpFlush); err != nil {
		return s.fail(fmt.Errorf("flush log entries: %w", err))
	}
	s.handle.RLock()
	err := s.db.StoreLogs(pointers(logs))
	s.handle.RUnlock()
	if err != nil {
		return s.fail(fmt.Errorf("flush log entries: %w", err))
	}
	s.stats.flushes.Add(1)
	if err := s.injectedFault(OpFlush); err != nil {
		return s.fail(fmt.Errorf("flush log entries: %w", err))
	}
	if err := s.writeHome(end); err != nil {
		return s.fail(fmt.Errorf("flush log entries: %w", err))
	}
	return nil
}

// dropPending forgets the first n pending records. Store.mu is held.
func (r *redo) dropPending(n int) {
	for i := range r.pending[:n] {
		r.bytes -= len(r.pending[i].Data) + pendingCost
	}
	r.pending = slices.Clone(r.pending[n:]) // a new one: GetLog may read the old
	r.synced -= n
	r.flushed.Broadcast()
}

// findPending returns a pending record. Store.mu is held.
func (r *redo) findPending(index uint64, out *raft.Log) bool {
	if len(r.pending) == 0 || index < r.pending[0].Index || index-r.pending[0].Index >= uint64(len(r.pending)) {
		return false
	}
	*out = r.pending[index-r.pending[0].Index]
	return true
}

// storeRedo writes the sealed entries to the journal, or to the file if they are too large for
// it. It may return before they are durable; see mayGoAhead. write is held.
func (s *Store) storeRedo(logs, sealed []*raft.Log, size int) error {
	r := s.redo
	if size+redoHeader+len(sealed)*redoEntry > min(maxRedo, s.o.Journal.MaxRecord()) {
		return s.storeLarge(logs, sealed)
	}
	if err := s.waitForFlush(); err != nil {
		return err
	}
	since := int64(time.Since(s.epoch))
	t, err := r.w.Append(encodeRedo(sealed)...)
	if err != nil {
		return err
	}
	ahead := mayGoAhead(logs)
	if !ahead {
		if err := t.Wait(); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range sealed {
		r.pending = append(r.pending, *l)
		r.bytes += len(l.Data) + pendingCost
	}
	r.underway = append(r.underway, underway{t: t, first: logs[0].Index, n: len(logs), since: since})
	r.noteOldest()
	if !ahead {
		// This cannot fail: t.Wait above returns the error of any record up to this one, because
		// the journal fails all records after a failed one.
		_ = r.recordDurable()
	}
	s.publishEntries(logs)
	if r.bytes >= flushBytes || len(r.pending) >= flushCount {
		r.requestFlush()
	}
	return nil
}

// waitForFlush waits for the file when too much is pending. write is held.
func (s *Store) waitForFlush() error {
	r := s.redo
	full := func() bool { return r.bytes >= maxPending && s.failed == nil }
	s.mu.Lock()
	wait := full()
	s.mu.Unlock()
	if wait { // only durable entries are flushed
		if err := s.WaitDurable(allEntries); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for full() {
		r.requestFlush()
		r.flushed.Wait()
	}
	return s.failed
}

// storeLarge writes the pending entries and then logs directly to the file. It syncs
// the journal first, because that holds the bodies that these entries name
// (see body.Open).
func (s *Store) storeLarge(logs, sealed []*raft.Log) error {
	r := s.redo
	if err := s.WaitDurable(allEntries); err != nil {
		return err
	}
	r.flushing.Lock()
	defer r.flushing.Unlock()
	if err := s.flushPending(); err != nil {
		return err
	}
	t, err := r.w.Append()
	if err != nil {
		return err
	}
	if err := t.Wait(); err != nil {
		return err
	}
	s.mu.Lock()
	r.end = t.End
	s.mu.Unlock()
	s.handle.RLock()
	err = s.db.StoreLogs(sealed)
	s.handle.RUnlock()
	if err != nil {
		return err
	}
	if err := s.writeHome(t.End); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishEntries(logs)
	return nil
}

// flushThrough flushes the pending entries if any is at or below hi. It runs before a
// deletion, so that the home record is past the deleted entries and replay cannot
// restore them. All entries up to hi are durable, and flushing is held.
func (s *Store) flushThrough(hi uint64) error {
	s.mu.Lock()
	need := len(s.redo.pending) > 0 && hi >= s.redo.pending[0].Index
	s.mu.Unlock()
	if !need {
		return nil
	}
	return s.flushPending()
}

// closeRedo stops the flusher and, unless the store has failed, flushes the pending
// entries. write is held.
func (s *Store) closeRedo() error {
	r := s.redo
	if r.stop != nil {
		close(r.stop)
		<-r.done
		r.stop = nil
	}
	var err error
	if s.firstFailure() == nil {
		err = s.WaitDurable(allEntries)
	}
	if s.firstFailure() == nil {
		r.flushing.Lock()
		err = s.flushPending()
		r.flushing.Unlock()
	}
	return errors.Join(err, r.w.Close())
}

func pointers(logs []raft.Log) []*raft.Log {
	out := make([]*raft.Log, len(logs))
	for i := range logs {
		out[i] = &logs[i]
	}
	return out
}

// encodeRedo encodes consecutive sealed entries as the parts of a journal record.
func encodeRedo(logs []*raft.Log) [][]byte {
	parts := make([][]byte, 0, 2*len(logs))
	b := make([]byte, 0, redoHeader+len(logs)*redoEntry)
	b = append(b, redoVersion)
	b = binary.BigEndian.AppendUint32(b, uint32(len(logs)))
	b = binary.BigEndian.AppendUint64(b, logs[0].Index)
	at := 0
	for _, l := range logs {
		b = binary.BigEndian.AppendUint64(b, l.Term)
		b = binary.BigEndian.AppendUint64(b, uint64(l.AppendedAt.Unix()))
		b = binary.BigEndian.AppendUint32(b, uint32(l.AppendedAt.Nanosecond()))
		b = append(b, byte(l.Type))
		b = binary.BigEndian.AppendUint32(b, uint32(len(l.Data)))
		parts = append(parts, b[at:len(b):len(b)], l.Data)
		at = len(b)
	}
	return parts
}

// decodeRedo reverses encodeRedo. An empty record has no entries. The entries share b.
func decodeRedo(b []byte) ([]raft.Log, error) {
	if len(b) == 0 {
		return nil, nil
	}
	bad := fmt.Errorf("%w: a record of the journal", ErrDamaged)
	if len(b) < redoHeader || b[0] != redoVersion {
		return nil, bad
	}
	n := binary.BigEndian.Uint32(b[1:])
	index := binary.BigEndian.Uint64(b[5:])
	b = b[redoHeader:]
	if n == 0 || uint64(n) > uint64(len(b)/redoEntry) || index == 0 || index+uint64(n) < index {
		return nil, bad
	}
	out := make([]raft.Log, n)
	for i := range out {
		if len(b) < redoEntry {
			return nil, bad
		}
		size := binary.BigEndian.Uint32(b[21:])
		nanos := binary.BigEndian.Uint32(b[16:])
		if uint64(size) > uint64(len(b)-redoEntry) || nanos >= 1e9 {
			return nil, bad
		}
		out[i] = raft.Log{
			Index:      index + uint64(i),
			Term:       binary.BigEndian.Uint64(b),
			Type:       raft.LogType(b[20]),
			AppendedAt: time.Unix(int64(binary.BigEndian.Uint64(b[8:])), int64(nanos)),
			Data:       b[redoEntry : redoEntry+int(size) : redoEntry+int(size)],
		}
		b = b[redoEntry+int(size):]
	}
	if len(b) > 0 {
		return nil, bad
	}
	return out, nil
}

// homeRecord encodes the home record, which states that the file has all journal
// records below end. It is sealed under the newest key.
func (s *Store) homeRecord(end uint64) ([]byte, error) {
	plain := append(make([]byte, 0, homeSize), homeVersion)
	plain = append(plain, s.redo.id[:]...)
	plain = binary.BigEndian.AppendUint64(plain, end)
	return s.sealer.Seal(nil, PurposeHome, 0, 0, 0, plain)
}

// writeHome notes durably that all records below end are in the file, and gives
// them up in the journal. flushing is held, or nothing else runs yet.
func (s *Store) writeHome(end uint64) error {
	rec, err := s.homeRecord(end)
	if err != nil {
		return err
	}
	s.handle.RLock()
	err = s.db.Set([]byte(recordHome), rec)
	s.handle.RUnlock()
	if err != nil {
		return err
	}
	s.redo.home = end
	if s.redo.w != nil {
		s.redo.w.Home(end)
	}
	return nil
}

// readHome reads the home record. noted is false if the file never had a journal.
func (s *Store) readHome() (noted bool, id journal.ID, end uint64, err error) {
	rec, err := s.db.Get([]byte(recordHome))
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, id, 0, nil
	}
	if err != nil {
		return false, id, 0, fmt.Errorf("write log entries to journal: %w", err)
	}
	plain, err := s.sealer.Open(nil, PurposeHome, 0, 0, 0, rec)
	if err != nil {
		return false, id, 0, err
	}
	return decodeHome(plain)
}

func decodeHome(plain []byte) (noted bool, id journal.ID, end uint64, err error) {
	if len(plain) != homeSize || plain[0] != homeVersion {
		return false, id, 0, fmt.Errorf("%w: note of the journal", ErrDamaged)
	}
	copy(id[:], plain[1:])
	return true, id, binary.BigEndian.Uint64(plain[1+len(id):]), nil
}
