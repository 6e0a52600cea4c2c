package search

import (
	"cmp"
	"container/list"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/mailstore"
)

// Options configures an Index.
type Options struct {
	// Text is the version of the text extraction. Segments of another version are
	// rebuilt.
	Text uint32
	// Logger gets the warnings. Default: slog.Default.
	Logger *slog.Logger
	// Documents limits the total documents of accounts kept open, except those in use.
	// Default: 1,000,000 (about 40 bytes each).
	Documents int
}

// Index is the full-text index of a node. It is safe for concurrent use.
type Index struct {
	fs      vfs.FS
	dir     string
	opts    Options
	log     *slog.Logger
	running *semaphore.Weighted // limits concurrent segment searches to one per core
	// lost is called for an account whose index has gaps. It may be called under locks.
	lost atomic.Pointer[func(mailstore.AccountID)]

	mu       sync.Mutex
	closed   bool
	accounts map[mailstore.AccountID]*account
	open     *list.List // accounts that are open, most recently used first
	docs     int        // of these

	stats counters
}

type counters struct {
	searches, skipped, failed           atomic.Uint64
	indexed, merged, dropped, rewritten atomic.Uint64
	segments, bytes, behind             atomic.Int64
}

// Stats are counters since the start, and what there is now.
type Stats struct {
	Searches  uint64 // answered
	Skipped   uint64 // left to reading, which was less work
	Failed    uint64 // left to reading, because the index could not be read
	Indexed   uint64 // messages indexed
	Merged    uint64 // segments made of others
	Rewritten uint64 // segments rewritten without deleted messages, or under a new key
	Dropped   uint64 // segments that were damaged or of another version
	Behind    int64  // messages seen and not indexed yet
	Segments  int64
	Bytes     int64 // of the files
}

// Stats returns the index's counters.
func (x *Index) Stats() Stats {
	c := &x.stats
	return Stats{
		Searches:  c.searches.Load(),
		Skipped:   c.skipped.Load(),
		Failed:    c.failed.Load(),
		Indexed:   c.indexed.Load(),
		Merged:    c.merged.Load(),
		Rewritten: c.rewritten.Load(),
		Dropped:   c.dropped.Load(),
		Behind:    c.behind.Load(),
		Segments:  c.segments.Load(),
		Bytes:     c.bytes.Load(),
	}
}

const (
	segmentSuffix = ".seg"
	unfinished    = ".tmp"
)

// Open opens the index in a folder, which is made if it is not there. Segments
// are looked at when their account is.
func Open(fs vfs.FS, dir string, o Options) (*Index, error) {
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Documents == 0 {
		o.Documents = 1_000_000
	}
	x := &Index{
		fs:       fs,
		dir:      dir,
		opts:     o,
		log:      o.Logger,
		running:  semaphore.NewWeighted(int64(runtime.GOMAXPROCS(0))),
		accounts: map[mailstore.AccountID]*account{},
		open:     list.New(),
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("access search index: %w", err)
	}
	names, err := fs.List(dir)
	if err != nil {
		return nil, fmt.Errorf("access search index: %w", err)
	}
	for _, name := range names {
		id, err := strconv.ParseUint(name, 16, 64)
		if err != nil {
			continue
		}
		a := x.newAccount(mailstore.AccountID(id))
		x.accounts[a.id] = a
		files, err := fs.List(a.dir)
		if err != nil {
			return nil, fmt.Errorf("access search index: %w", err)
		}
		for _, f := range files {
			if strings.HasSuffix(f, segmentSuffix) {
				x.countFile(fs.PathJoin(a.dir, f))
			}
		}
	}
	return x, nil
}

// countFile adds a segment's file to the statistics, unless its size cannot be read.
func (x *Index) countFile(path string) {
	info, err := x.fs.Stat(path)
	if err != nil {
		return
	}
	x.stats.segments.Add(1)
	x.stats.bytes.Add(info.Size())
}

// Close closes the files. Running searches finish first.
func (x *Index) Close() error {
	x.mu.Lock()
	x.closed = true
	accounts := make([]*account, 0, len(x.accounts))
	for _, a := range x.accounts {
		accounts = append(accounts, a)
	}
	x.mu.Unlock()
	var errs []error
	for _, a := range accounts {
		a.change.Lock()
		errs = append(errs, a.closeSegments())
		a.change.Unlock()
	}
	return errors.Join(errs...)
}

// errClosed is returned when the index is used after Close.
var errClosed = errors.New("the search index is closed")

// Accounts returns the accounts that have an index.
func (x *Index) Accounts() []mailstore.AccountID {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := make([]mailstore.AccountID, 0, len(x.accounts))
	for id := range x.accounts {
		out = append(out, id)
	}
	slices.Sort(out)
	return out
}

// acquireAccount returns an account that stays open until release, or nil if it has no index
// and create is false.
func (x *Index) acquireAccount(id mailstore.AccountID, keys Keys, create bool) (*account, error) {
	x.mu.Lock()
	if x.closed {
		x.mu.Unlock()
		return nil, errClosed
	}
	a := x.accounts[id]
	if a == nil {
		if !create {
			x.mu.Unlock()
			return nil, nil
		}
		a = x.newAccount(id)
		x.accounts[id] = a
	}
	a.users++
	x.mu.Unlock()
	n, err := a.openSegments(keys)
	if err != nil {
		x.releaseAccount(a)
		return nil, err
	}
	x.mu.Lock()
	if a.place == nil {
		a.place = x.open.PushFront(a)
		a.counted = n
		x.docs += n
	} else {
		x.open.MoveToFront(a.place)
	}
	x.mu.Unlock()
	return a, nil
}

// releaseAccount releases an account, and closes the least recently used ones if too many
// documents are open.
func (x *Index) releaseAccount(a *account) {
	x.mu.Lock()
	defer x.mu.Unlock()
	a.users--
	for e := x.open.Back(); e != nil && x.docs > x.opts.Documents; {
		b := e.Value.(*account)
		e = e.Prev()
		if b.users > 0 {
			continue
		}
		// Its next user reopens it.
		x.evictAccount(b)
		if err := b.closeSegments(); err != nil {
			x.log.Warn("a search index was not closed", "err", err)
		}
	}
}

// evictAccount takes an account out of those that are open. x.mu is held.
func (x *Index) evictAccount(a *account) {
	if a.place != nil {
		x.open.Remove(a.place)
		x.docs -= a.counted
		a.place, a.counted = nil, 0
	}
}

// Want enables indexing for an account. Accounts that nobody searches are not indexed,
// because indexing costs as much as delivery.
func (x *Index) Want(id mailstore.AccountID) error {
	x.mu.Lock()
	if x.closed || x.accounts[id] != nil {
		x.mu.Unlock()
		return nil
	}
	a := x.newAccount(id)
	x.accounts[id] = a
	x.mu.Unlock()
	// The folder records this across restarts. If a crash loses it, the next search
	// recreates it.
	if err := x.fs.MkdirAll(a.dir, 0o700); err != nil {
		return fmt.Errorf("access search index: %w", err)
	}
	x.reportGaps(id)
	return nil
}

// isIndexed reports whether an account is indexed.
func (x *Index) isIndexed(id mailstore.AccountID) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.accounts[id] != nil
}

// Remove removes the index of an account that no longer exists.
func (x *Index) Remove(id mailstore.AccountID) error {
	x.mu.Lock()
	a := x.accounts[id]
	if a == nil {
		x.mu.Unlock()
		return nil
	}
	delete(x.accounts, id)
	x.evictAccount(a)
	x.mu.Unlock()
	a.change.Lock()
	defer a.change.Unlock()
	return a.removeFiles()
}

// reportGaps notifies the indexer that an account's index has gaps.
func (x *Index) reportGaps(id mailstore.AccountID) {
	if fn := x.lost.Load(); fn != nil {
		(*fn)(id)
	}
}

func (x *Index) newAccount(id mailstore.AccountID) *account {
	return &account{x: x, id: id, dir: x.fs.PathJoin(x.dir, fmt.Sprintf("%016x", uint64(id)))}
}

// account is the index of one account.
type account struct {
	x   *Index
	id  mailstore.AccountID
	dir string

	// Under x.mu.
	users   int
	place   *list.Element // in x.open
	counted int

	// change is held while segments are written, merged or removed; the list
	// of them is under mu.
	change sync.Mutex

	mu     sync.Mutex
	opened bool
	segs   []*segment // by their first document
	next   uint64     // number of the next segment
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
		docs += len(s.foot.docs)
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
	var segs []*segment
	defer func() {
		if err != nil {
			for _, s := range segs {
				err = errors.Join(err, s.file.Close())
			}
		}
	}()

	next := uint64(1)
	gaps := false
	for _, name := range names {
		path := fs.PathJoin(a.dir, name)
		num, ok := parseSegmentName(name)
		if !ok {
			if alone && strings.HasSuffix(name, unfinished) {
				if err := fs.Remove(path); err != nil {
					return err
				}
			}
			continue
		}
		next = max(next, num+1)
		s, err := a.openFile(path, num, keys)
		if isDamage(err) {
			a.x.log.Warn("a search segment is of no use and is made again", "err", err)
			a.x.stats.dropped.Add(1)
			gaps = true
			if err := a.removeFile(path); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		segs = append(segs, s)
	}

	segs, err = a.removeReplaced(segs)
	if err != nil {
		return err
	}
	a.segs = segs
	a.next = next
	a.opened = true
	a.sortSegments()
	if gaps {
		a.x.reportGaps(a.id)
	}
	return nil
}

// removeReplaced closes and removes the segments that others have replaced, which a crash leaves
// behind. It returns those that are still open, also after an error.
func (a *account) removeReplaced(segs []*segment) ([]*segment, error) {
	replaced := map[uint64]bool{}
	for _, s := range segs {
		for _, num := range s.foot.replaces {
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

// acquireSegments returns the segments, which stay readable until they are released.
func (a *account) acquireSegments() []*segment {
	a.mu.Lock()
	defer a.mu.Unlock()
	segs := slices.Clone(a.segs)
	for _, s := range segs {
		s.refs.Add(1)
	}
	return segs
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
		if slices.Contains(out, s) {
			taken = append(taken, s)
		} else {
			kept = append(kept, s)
		}
	}
	a.segs = append(kept, in...)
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
