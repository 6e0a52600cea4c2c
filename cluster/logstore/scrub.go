package logstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/host/disk"
)

// condemnedName is the file that marks a log found damaged at run time. The next start
// might not read the damaged part, but the member must not vote again (R25).
const condemnedName = "damaged"

func (s *Store) markDamaged() error {
	f, err := os.OpenFile(filepath.Join(s.o.Dir, condemnedName), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("could not mark the Raft log as damaged: %w", err)
	}
	if err := errors.Join(f.Close(), disk.SyncDir(disk.System, s.o.Dir)); err != nil {
		return fmt.Errorf("could not mark the Raft log as damaged: %w", err)
	}
	return nil
}

// checkDamageMark returns ErrDamaged if the log in dir was found damaged before.
func checkDamageMark(dir string) error {
	_, err := os.Stat(filepath.Join(dir, condemnedName))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("access log file: %w", err)
	}
	return fmt.Errorf("%w: found while it was in use", ErrDamaged)
}

// Scrub reads every entry from the file, bypassing the cache, and returns their
// number. It calls rest periodically so that the caller can throttle it. A damaged
// entry fails the store and is reported to Options.OnError.
func (s *Store) Scrub(ctx context.Context, rest func()) (int, error) {
	first, err := s.FirstIndex()
	if err != nil {
		return 0, err
	}
	if first == 0 {
		return 0, nil
	}
	last, err := s.LastIndex()
	if err != nil {
		return 0, err
	}
	n := 0
	for i := first; i <= last; i++ {
		if i%256 == 0 {
			if err := ctx.Err(); err != nil {
				return n, err
			}
			rest()
		}
		var rec raft.Log
		s.mu.Lock()
		pending := s.redo.findPending(i, &rec)
		s.mu.Unlock()
		if pending {
			break // the rest is in the journal
		}
		err := s.readLog(i, &rec)
		if errors.Is(err, raft.ErrLogNotFound) {
			continue // truncated meanwhile
		}
		if err != nil {
			return n, err
		}
		if _, err := s.sealer.Open(nil, PurposeEntry, uint8(rec.Type), rec.Index, rec.Term, rec.Data); err != nil {
			return n, s.fail(err)
		}
		n++
	}
	return n, nil
}
