package capacity

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"altmail.se/altmail/bench/lab/client"
)

const (
	erasedMessages = 100
	// quietTime is longer than a node takes to seal an idle segment at shortestDeadline.
	quietTime = 12 * time.Second
)

// measureErasure expunges messages that are spread evenly over the store, and counts the
// bytes written to the body files until the node reports them as erased. The sizes of the
// files miss writes in place, so the node's counter is used if it is larger.
func (s *store) measureErasure(ctx context.Context) (err error) {
	s.logStep("erasing %d messages", erasedMessages)
	w := &writeWatcher{dir: s.bodyDir()}
	defer func() { err = errors.Join(err, w.close()) }()
	// The short deadline causes writes of its own, which must end first.
	if err := s.setEraseWithin(ctx, shortestDeadline); err != nil {
		return err
	}
	if err := s.waitErased(ctx, w, quietTime, math.Inf(1)); err != nil {
		return err
	}
	bodies, err := s.node().ReadMetric(ctx, metricBodies)
	if err != nil {
		return err
	}
	before, err := s.node().ReadMetric(ctx, metricWritten)
	if err != nil {
		return err
	}
	w.written = 0
	if err := s.expungeScattered(); err != nil {
		return err
	}
	if err := s.waitErased(ctx, w, quietTime/4, bodies-erasedMessages); err != nil {
		return err
	}
	after, err := s.node().ReadMetric(ctx, metricWritten)
	if err != nil {
		return err
	}
	state, err := s.node().ReadMetric(ctx, metricStateBytes)
	if err != nil {
		return err
	}
	s.point.Figures[erasureBytes] = max(float64(w.written), after-before) / 1e6
	s.point.Figures[stateBytes] = state / 1e6
	return s.setEraseWithin(ctx, defaultDeadline)
}

func (s *store) bodyDir() string { return filepath.Join(s.node().DataDir, "bodies") }

// expungeScattered expunges erasedMessages messages.
func (s *store) expungeScattered() error {
	uids := map[int][]uint32{}
	for i := range erasedMessages {
		at := i * (len(s.accounts) * s.each) / erasedMessages
		uids[at/s.each] = append(uids[at/s.each], uint32(at%s.each+1))
	}
	for account, list := range uids {
		set := client.FormatSet(list)
		err := s.runCommands(account, "SELECT INBOX", "UID STORE "+set+` +FLAGS.SILENT (\Deleted)`, "UID EXPUNGE "+set)
		if err != nil {
			return err
		}
	}
	return nil
}

// waitErased waits until the node has at most maxBodies bodies and no dead one, and its
// body files have not changed for quiet.
func (s *store) waitErased(ctx context.Context, w *writeWatcher, quiet time.Duration, maxBodies float64) error {
	busy := time.Now()
	return s.cluster.WaitFor(ctx, "erasure", 100*time.Millisecond, func() (bool, error) {
		changed, err := w.scanFiles()
		if changed {
			busy = time.Now()
		}
		if err != nil || time.Since(busy) < quiet {
			return false, err
		}
		busy = time.Now()
		bodies, err := s.node().ReadMetric(ctx, metricBodies)
		if err != nil {
			return false, err
		}
		dead, err := s.node().ReadMetric(ctx, metricOldestDead)
		return bodies <= maxBodies && dead == 0, err
	})
}

// writeWatcher counts the bytes written below a directory: the size of each new file and
// the growth of the others. The kernel's counters would include the state's files. It
// misses a file that is created and removed between two scans.
type writeWatcher struct {
	dir     string
	written int64
	// The files stay open, so that a rename is no new file and no inode is reused.
	files []*watchedFile
}

type watchedFile struct {
	*os.File
	info fs.FileInfo // at the last scan
}

// scanFiles updates the counts and reports whether a file has changed since the last scan.
func (w *writeWatcher) scanFiles() (changed bool, err error) {
	present := map[*watchedFile]bool{}
	err = filepath.WalkDir(w.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		f, isNew, err := w.findFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed meanwhile
		}
		present[f], changed = true, changed || isNew
		return err
	})
	if err != nil {
		return false, err
	}
	for _, f := range w.files {
		info, err := f.Stat()
		if err != nil {
			return false, err
		}
		growth := info.Size() - f.info.Size()
		modified := !info.ModTime().Equal(f.info.ModTime())
		w.written += max(growth, 0)
		f.info = info
		changed = changed || modified || growth != 0 || !present[f]
	}
	w.files = slices.DeleteFunc(w.files, func(f *watchedFile) bool {
		// A file that was renamed during the walk is not present, but still has a name.
		if st, ok := f.info.Sys().(*syscall.Stat_t); present[f] || (ok && st.Nlink > 0) {
			return false
		}
		err = errors.Join(err, f.Close())
		return true
	})
	return changed, err
}

// findFile returns the watched file at path. It adds a new one and counts its size.
func (w *writeWatcher) findFile(path string) (_ *watchedFile, isNew bool, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, false, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, false, errors.Join(err, f.Close())
	}
	for _, known := range w.files {
		if os.SameFile(known.info, info) {
			return known, false, f.Close()
		}
	}
	added := &watchedFile{f, info}
	w.files, w.written = append(w.files, added), w.written+info.Size()
	return added, true, nil
}

func (w *writeWatcher) close() (err error) {
	for _, f := range w.files {
		err = errors.Join(err, f.Close())
	}
	return err
}
