package search

import (
	"cmp"
	"container/list"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/mailstore"
)

// account is the index of one account.
type account struct {
	x   *Index
	id  mailstore.AccountID
	dir string

	// Under x.mu.
	users   int
	place   *list.Element // in x.open
	counted int

	// change is held while the files of segments are written or removed; the list
	// of them is under mu.
	change sync.Mutex

	mu     sync.Mutex
	opened bool
	segs   []*segment // by their first document
	next   uint64     // number of the next segment
	// version rises whenever segs changes or the listings are dropped.
	version  uint64
	listings map[mailstore.MailboxID]*listing
}

func (a *account) path(num uint64, suffix string) string {
	return a.x.fs.PathJoin(a.dir, fmt.Sprintf("%016x", num)+suffix)
}

// openSegments opens the segments, unless they are open, and returns how many
// documents they have.
func (a *account) openSegments(keys Keys) (docs int, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.opened {
		if err := a.loadSegments(keys); err != nil {
			return 0, fmt.Errorf("access search index: %w", err)
		}
	}
	return countDocuments(a.segs), nil
}

func countDocuments(segs []*segment) int {
	docs := 0
	for _, s := range segs {
		docs += len(s.footer.docs)
	}
	return docs
}

// parseSegmentName returns the number of the segment that a file holds, and whether it holds one.
func parseSegmentName(name string) (num uint64, ok bool) {
	base, ok := strings.CutSuffix(name, segmentSuffix)
	if !ok {
		return 0, false
	}
	num, err := strconv.ParseUint(base, 16, 64)
	return num, err == nil
}

// loadSegments opens the segments in the folder and removes invalid files.
func (a *account) loadSegments(keys Keys) (err error) {
	fs := a.x.fs
	alone := a.change.TryLock() // else somebody is writing a file
	if alone {
		defer a.change.Unlock()
	}
	names, err := fs.List(a.dir)
	if errors.Is(err, os.ErrNotExist) {
		a.opened, a.next = true, 1
		return nil
	}
	if err != nil {
		return err
	}
	loaded := loadedSegments{next: 1}
	defer func() {
		if err != nil {
			for _, s := range loaded.segs {
				err = errors.Join(err, s.file.Close())
			}
		}
	}()

	for _, name := range names {
		if err := a.loadFile(name, keys, alone, &loaded); err != nil {
			return err
		}
	}
	loaded.segs, err = a.removeReplaced(loaded.segs)
	if err != nil {
		return err
	}
	a.segs = loaded.segs
	a.next = loaded.next
	a.opened = true
	a.version++
	a.sortSegments()
	if loaded.hasGaps {
		a.x.reportGaps(a.id)
	}
	return nil
}

// loadedSegments is what loadSegments has found so far.
type loadedSegments struct {
	segs    []*segment // open
	next    uint64     // above the number of every segment file
	hasGaps bool       // a damaged segment was removed
}

// loadFile adds the segment in a file to loaded, or removes the file if it is damaged. With
// removeUnfinished, it also removes a file that was not written to its end.
func (a *account) loadFile(name string, keys Keys, removeUnfinished bool, loaded *loadedSegments) error {
	path := a.x.fs.PathJoin(a.dir, name)
	num, ok := parseSegmentName(name)
	if !ok {
		if removeUnfinished && strings.HasSuffix(name, unfinished) {
			return a.x.fs.Remove(path)
		}
		return nil
	}
	loaded.next = max(loaded.next, num+1)
	s, err := a.openFile(path, num, keys)
	if isDamage(err) {
		a.x.log.Warn("a search segment is of no use and is made again", "err", err)
		a.x.stats.dropped.Add(1)
		loaded.hasGaps = true
		return a.removeFile(path)
	}
	if err != nil {
		return err
	}
	loaded.segs = append(loaded.segs, s)
	return nil
}

// removeReplaced closes and removes the segments that others have replaced, which a crash leaves
// behind. It returns those that are still open, also after an error.
func (a *account) removeReplaced(segs []*segment) ([]*segment, error) {
	replaced := map[uint64]bool{}
	for _, s := range segs {
		for _, num := range s.footer.replaces {
			replaced[num] = true
		}
	}
	var open []*segment
	for i, s := range segs {
		if !replaced[s.num] {
			open = append(open, s)
			continue
		}
		if err := errors.Join(s.file.Close(), a.removeFile(a.path(s.num, segmentSuffix))); err != nil {
			return append(open, segs[i+1:]...), err
		}
	}
	return open, nil
}

func (a *account) openFile(path string, num uint64, keys Keys) (*segment, error) {
	f, err := a.x.fs.Open(path, vfs.RandomReadsOption)
	if err != nil {
		return nil, err
	}
	s, err := openSegment(f, num, keys, a.x.opts.Text)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	s.close = f.Close
	return s, nil
}

// removeFile removes a segment's file.
func (a *account) removeFile(path string) error {
	info, err := a.x.fs.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	err = a.x.fs.Remove(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	a.x.stats.segments.Add(-1)
	a.x.stats.bytes.Add(-info.Size())
	return nil
}

func (a *account) sortSegments() {
	slices.SortFunc(a.segs, func(s, t *segment) int {
		return cmp.Or(slices.Compare(s.firstID()[:], t.firstID()[:]), cmp.Compare(s.num, t.num))
	})
}

// acquireSegments returns the segments, which stay readable until they are released, and their version.
func (a *account) acquireSegments() ([]*segment, uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	segs := slices.Clone(a.segs)
	for _, s := range segs {
		s.refs.Add(1)
	}
	return segs, a.version
}

func (a *account) releaseAll(segs []*segment) {
	for _, s := range segs {
		if err := s.release(); err != nil {
			a.x.log.Warn("a search segment was not closed", "err", err)
		}
	}
}

// replaceSegments takes segments out of the list and puts others in. The files of
// those taken out are removed, unless keep is set.
func (a *account) replaceSegments(out, in []*segment, keep bool) error {
	a.mu.Lock()
	var kept, taken []*segment
	for _, s := range a.segs {
		// Renew may have opened a segment again since the caller got it.
		if slices.ContainsFunc(out, func(o *segment) bool { return o.num == s.num }) {
			taken = append(taken, s)
		} else {
			kept = append(kept, s)
		}
	}
	a.segs = append(kept, in...)
	a.version++
	a.sortSegments()
	docs := countDocuments(a.segs)
	a.mu.Unlock()
	a.x.mu.Lock()
	if a.place != nil {
		a.x.docs += docs - a.counted
		a.counted = docs
	}
	a.x.mu.Unlock()
	var errs []error
	for _, s := range taken {
		if !keep {
			errs = append(errs, a.removeFile(a.path(s.num, segmentSuffix)))
		}
		errs = append(errs, s.release())
	}
	return errors.Join(errs...)
}

// dropDamaged forgets a segment that turned out to be damaged.
func (a *account) dropDamaged(s *segment, cause error) {
	a.x.log.Warn("a search segment is damaged and is made again", "err", cause)
	a.x.stats.dropped.Add(1)
	if err := a.replaceSegments([]*segment{s}, nil, false); err != nil {
		a.x.log.Warn("a damaged search segment was not removed", "err", err)
	}
	a.x.reportGaps(a.id)
}

// closeSegments closes the segments.
func (a *account) closeSegments() error {
	a.mu.Lock()
	segs := a.segs
	a.segs, a.opened = nil, false
	a.listings = nil
	a.version++
	a.mu.Unlock()
	var errs []error
	for _, s := range segs {
		errs = append(errs, s.release())
	}
	return errors.Join(errs...)
}

// removeFiles closes the segments and removes the account's folder. a.change is held.
func (a *account) removeFiles() error {
	err := a.closeSegments()
	fs := a.x.fs
	names, listErr := fs.List(a.dir)
	if errors.Is(listErr, os.ErrNotExist) {
		return err
	}
	err = errors.Join(err, listErr)
	for _, name := range names {
		path := fs.PathJoin(a.dir, name)
		if strings.HasSuffix(name, segmentSuffix) {
			err = errors.Join(err, a.removeFile(path))
		} else {
			err = errors.Join(err, fs.Remove(path))
		}
	}
	return errors.Join(err, fs.Remove(a.dir))
}

// listSegmentFiles returns the numbers of the segments in the folder.
func (a *account) listSegmentFiles() ([]uint64, error) {
	names, err := a.x.fs.List(a.dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var nums []uint64
	for _, name := range names {
		if num, ok := parseSegmentName(name); ok {
			nums = append(nums, num)
		}
	}
	slices.Sort(nums)
	return nums, nil
}
