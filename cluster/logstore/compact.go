package logstore

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
)

const (
	compactSuffix = ".compact"
	compactTx     = 1 << 20
)

// Compact rewrites the file without the pages that deleted entries left behind,
// so that erased content leaves the disk and space comes back. Reads of the file
// and the vote wait meanwhile; call it after a truncation, when the file is small.
func (s *Store) Compact() (err error) {
	s.redo.flushing.Lock()
	defer s.redo.flushing.Unlock()
	if err := s.flushPending(); err != nil {
		return err
	}
	if err := s.firstFailure(); err != nil {
		return err
	}
	if err := s.injectedFault(OpCompact); err != nil {
		return fmt.Errorf("compact log file: %w", err)
	}
	s.handle.Lock()
	defer s.handle.Unlock()
	if err := s.db.Close(); err != nil {
		return s.fail(fmt.Errorf("compact log file: %w", err))
	}
	made, copyErr := s.replaceByCopy()
	if copyErr == nil {
		if err := disk.SyncDir(disk.System, s.o.Dir); err != nil {
			// A crash could undo the rename, so it is unknown which file is the log.
			return s.fail(err)
		}
		s.mu.Lock()
		s.made = made
		s.mu.Unlock()
	}
	// After a failed copy, the store goes on with the old file.
	s.db, err = s.openDB(false)
	if err != nil {
		return s.fail(errors.Join(copyErr, err))
	}
	return copyErr
}

// replaceByCopy renames a compact copy of the closed log file over it, and returns the time
// in its stamp. After an error the file is unchanged.
func (s *Store) replaceByCopy() (time.Time, error) {
	temporary := s.path + compactSuffix
	discard := func(cause error) (time.Time, error) {
		err := os.Remove(temporary)
		if errors.Is(err, os.ErrNotExist) {
			err = nil
		}
		return time.Time{}, errors.Join(fmt.Errorf("compact log file: %w", cause), err)
	}
	made, err := s.copyTo(temporary)
	if err != nil {
		return discard(err)
	}
	if err := os.Rename(temporary, s.path); err != nil {
		return discard(err)
	}
	return made, nil
}

// copyTo writes a compact copy of the log file, with a new stamp, and returns the stamp's time.
func (s *Store) copyTo(path string) (time.Time, error) {
	made, stamp, err := s.newStamp()
	if err != nil {
		return time.Time{}, err
	}
	records, err := s.resealConf(stamp)
	if err != nil {
		return time.Time{}, err
	}
	if err := s.writeCopy(path, records); err != nil {
		return time.Time{}, err
	}
	return made, nil
}

// confRecord is a sealed record of the bucket "conf".
type confRecord struct {
	key   string
	value []byte
}

// resealConf returns the records that a copy replaces. They are sealed under the newest key, so
// that old keys can be destroyed.
func (s *Store) resealConf(stamp []byte) ([]confRecord, error) {
	home, err := s.homeRecord(s.redo.home)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	v := s.vote
	s.mu.Unlock()
	voted, err := s.sealer.Seal(nil, PurposeVote, 0, 0, 0, v.encode())
	if err != nil {
		return nil, err
	}
	records := []confRecord{{recordStamp, stamp}, {recordVote, voted}}
	if b := s.Lineage(); b != nil {
		lineage, err := s.sealer.Seal(nil, PurposeLineage, 0, 0, 0, b)
		if err != nil {
			return nil, err
		}
		records = append(records, confRecord{recordLineage, lineage})
	}
	return append(records, confRecord{recordHome, home}), nil
}

// writeCopy compacts the closed log file into a new file, puts the records there and syncs it.
func (s *Store) writeCopy(path string, records []confRecord) (err error) {
	ro := s.boltOptions()
	ro.ReadOnly = true
	ro.InitialMmapSize = 0
	src, err := bbolt.Open(s.path, 0, ro)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()

	wo := s.boltOptions()
	wo.NoSync = true
	wo.InitialMmapSize = 0
	dst, err := bbolt.Open(path, 0o600, wo)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()

	if err := bbolt.Compact(dst, src, compactTx); err != nil {
		return err
	}
	err = dst.Update(func(tx *bbolt.Tx) error {
		conf := tx.Bucket([]byte("conf"))
		for _, r := range records {
			if err := conf.Put([]byte(r.key), r.value); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return dst.Sync()
}

// OldestEpoch returns the lowest key epoch that a record in the file, or pending in
// the journal, may use. It ignores free pages, which the next Compact removes. Epochs
// only grow, so the first entry has the lowest of all entries.
func (s *Store) OldestEpoch() (uint32, error) {
	s.handle.RLock()
	defer s.handle.RUnlock()
	if s.db == nil {
		return 0, cluster.ErrStopped
	}
	oldest, _ := s.o.Keys.LogKey()

	// Check the pending records first, because a flush moves them to the file.
	if pending := s.firstPendingRecord(); pending != nil {
		epoch, err := EpochOf(pending)
		if err != nil {
			return 0, err
		}
		oldest = min(oldest, epoch)
	}
	oldest, err := s.oldestEpochInFile(oldest)
	if err != nil {
		return 0, fmt.Errorf("access log file: %w", err)
	}
	return oldest, nil
}

// firstPendingRecord returns the oldest sealed entry that is only in the journal, or nil.
func (s *Store) firstPendingRecord() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.redo.pending) == 0 {
		return nil
	}
	return s.redo.pending[0].Data
}

// oldestEpochInFile returns the lowest key epoch in the file, or limit if that is lower. handle is
// held.
func (s *Store) oldestEpochInFile(limit uint32) (uint32, error) {
	oldest := limit
	for _, key := range []string{recordStamp, recordVote, recordHome, recordLineage} {
		rec, err := s.db.Get([]byte(key))
		if errors.Is(err, raftboltdb.ErrKeyNotFound) {
			continue
		}
		if err != nil {
			return 0, err
		}
		epoch, err := EpochOf(rec)
		if err != nil {
			return 0, err
		}
		oldest = min(oldest, epoch)
	}

	first, err := s.readFirstEntry()
	if err != nil {
		return 0, err
	}
	if first == nil {
		return oldest, nil
	}
	epoch, err := EpochOf(first.Data)
	if err != nil {
		return 0, err
	}
	return min(oldest, epoch), nil
}

// readFirstEntry returns the first sealed entry in the file, or nil if it has none. handle is held.
func (s *Store) readFirstEntry() (*raft.Log, error) {
	for {
		first, err := s.db.FirstIndex()
		if err != nil {
			return nil, err
		}
		if first == 0 {
			return nil, nil
		}
		var l raft.Log
		err = s.db.GetLog(first, &l)
		if errors.Is(err, raft.ErrLogNotFound) {
			continue // truncated in between
		}
		if err != nil {
			return nil, err
		}
		return &l, nil
	}
}
