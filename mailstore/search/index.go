package search

import (
	"container/list"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/host/ram"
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
	// Default: 1,000,000 (about 60 bytes each, and up to 130 with kept results and listings).
	Documents int
}

// Index is the full-text index of a node. It is safe for concurrent use.
type Index struct {
	fs   vfs.FS
	dir  string
	opts Options
	log  *slog.Logger
	// lost is called for an account whose index has gaps. It may be called under locks.
	lost atomic.Pointer[func(mailstore.AccountID)]

	mu       sync.Mutex
	closed   bool
	accounts map[mailstore.AccountID]*account
	open     *list.List                   // accounts that are open, most recently used first
	docs     int                          // of these
	broken   map[mailstore.AccountID]bool // get no index until the node restarts
	changed  map[mailstore.AccountID]bool // see TakeChangedAccounts

	stats counters
}

type counters struct {
	searches, failed                    atomic.Uint64
	indexed, merged, dropped, rewritten atomic.Uint64
	segments, bytes, behind             atomic.Int64
}

// Stats are counters since the start, and what there is now.
type Stats struct {
	Searches  uint64 // answered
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

// documentBytes is about the least memory of one document of an open account.
const documentBytes = 60

// MeasureCache estimates the memory of the open accounts. Those in use can exceed the limit.
func (x *Index) MeasureCache() ram.Cache {
	x.mu.Lock()
	defer x.mu.Unlock()
	return ram.Cache{Used: int64(x.docs) * documentBytes, Limit: int64(x.opts.Documents) * documentBytes}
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
		o.Documents = ram.Scale(1_000_000)
	}
	x := &Index{
		fs:       fs,
		dir:      dir,
		opts:     o,
		log:      o.Logger,
		changed:  map[mailstore.AccountID]bool{},
		broken:   map[mailstore.AccountID]bool{},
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
		x.changed[id] = true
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
	if x.closed || x.accounts[id] != nil || x.broken[id] {
		x.mu.Unlock()
		return nil
	}
	a := x.newAccount(id)
	x.accounts[id] = a
	x.changed[id] = true
	x.mu.Unlock()
	// The folder records this across restarts. If a crash loses it, the next call
	// recreates it.
	if err := x.fs.MkdirAll(a.dir, 0o700); err != nil {
		return fmt.Errorf("access search index: %w", err)
	}
	x.reportGaps(id)
	return nil
}

// TakeChangedAccounts returns the accounts that have got or lost their index since the last call.
func (x *Index) TakeChangedAccounts() []mailstore.AccountID {
	x.mu.Lock()
	defer x.mu.Unlock()
	ids := slices.Collect(maps.Keys(x.changed))
	x.changed = map[mailstore.AccountID]bool{}
	return ids
}

// IsIndexed reports whether an account is indexed.
func (x *Index) IsIndexed(id mailstore.AccountID) bool {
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
	x.changed[id] = true
	x.evictAccount(a)
	x.mu.Unlock()
	a.change.Lock()
	defer a.change.Unlock()
	return a.removeFiles()
}

// disableAccount makes Want ignore an account.
func (x *Index) disableAccount(id mailstore.AccountID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.broken[id] = true
}

// isDisabled reports whether disableAccount was called for an account.
func (x *Index) isDisabled(id mailstore.AccountID) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.broken[id]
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
