// Package scriptcache compiles Sieve scripts for deliveries and for checks, and caches the
// results. It bounds the memory and the number of expensive runs of the whole process.
package scriptcache

import (
	"context"
	"crypto/sha256"
	"fmt"
	"runtime"
	"slices"
	"sync"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/frontend/sieve"
	"altmail.se/altmail/mailstore"
)

const (
	// maxWeight bounds the bytes of the scripts of one run, which must be the same on all nodes.
	// With ample memory, it is also the size of the cache.
	maxWeight = 64 << 20
	// A run that compiles up to smallSource bytes into up to smallWeight bytes needs no slot.
	smallSource = 16 << 10
	smallWeight = 2 << 20
)

// shared is the one cache of the process, because it bounds the process's memory.
var shared = newCache(maxWeight, max(2, runtime.GOMAXPROCS(0)/4))

// cache holds compiled scripts by the hash of their text, so an entry is never out of
// date. It also limits expensive work to one run for each account and a few in all.
type cache struct {
	limit int
	slots chan struct{}

	mu      sync.Mutex
	entries map[digest]*entry
	size    int
	turns   map[mailstore.AccountID]chan struct{} // closed when the turn ends
}

type digest = [sha256.Size]byte

// Info is what the compiler found in a script. Its slices are shared: do not change them.
type Info struct {
	Err                error // why the script is not valid
	Includes, Warnings []string
	Sends              bool // see sieve.Script.Sends
	// Optional and Targets are those of sieve.Script.OptionalIncludes and Targets.
	Optional, Targets []string
	Mailboxes         []string // see sieve.Script.Mailboxes
	Replies           bool     // see sieve.Script.Replies
}

// entry is the result of a compilation. Only users changes.
type entry struct {
	Info
	script *sieve.Script // nil if no run has needed it
	weight int           // of the script, even if it is nil
	size   int           // of the entry
	users  int           // runs that keep it from being evicted
}

func newCache(limit, slots int) *cache {
	return &cache{
		limit:   limit,
		slots:   make(chan struct{}, slots),
		entries: map[digest]*entry{},
		turns:   map[mailstore.AccountID]chan struct{}{},
	}
}

// newEntry compiles a script, and keeps its tree if that takes at most limit bytes.
func newEntry(src []byte, limit int) *entry {
	s, err := sieve.Compile(src)
	e := &entry{Info: Info{Err: err}, size: 512}
	if err != nil {
		e.size += len(err.Error())
		return e
	}
	e.Includes = s.Includes()
	e.Warnings = s.Warnings()
	e.Sends = s.Sends()
	e.Optional = s.OptionalIncludes()
	e.Targets = s.Targets()
	e.Mailboxes = s.Mailboxes()
	e.Replies = s.Replies()
	e.weight = s.Weight()
	for _, text := range slices.Concat(e.Includes, e.Warnings, e.Optional, e.Targets, e.Mailboxes) {
		e.size += 32 + len(text)
	}
	if e.weight <= limit {
		e.script = s
		e.size += e.weight
	}
	return e
}

// acquireEntry returns the entry for a caller with limit bytes to spare, or nil. The caller
// must release it.
func (c *cache) acquireEntry(key digest, limit int) *entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e == nil {
		return nil
	}
	lacksTree := e.script == nil && e.Err == nil
	if lacksTree && e.weight <= limit {
		return nil // the caller must compile it again
	}
	e.users++
	return e
}

// addEntry caches an entry, unless the entries in use leave no space for it. The caller
// must release it.
func (c *cache) addEntry(key digest, e *entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e.users++
	if old := c.entries[key]; old != nil {
		if old.script != nil {
			return
		}
		delete(c.entries, key)
		c.size -= old.size
	}
	capacity := ram.Scale(c.limit)
	for k, old := range c.entries { // in random order
		if c.size+e.size <= capacity {
			break
		}
		if old.users == 0 {
			delete(c.entries, k)
			c.size -= old.size
		}
	}
	if c.size+e.size <= capacity {
		c.entries[key] = e
		c.size += e.size
	}
}

// MeasureCache returns the size of the cache.
func MeasureCache() ram.Cache {
	shared.mu.Lock()
	defer shared.mu.Unlock()
	return ram.Cache{Used: int64(shared.size), Limit: int64(ram.Scale(shared.limit))}
}

// Loader provides the compiled scripts of one run. Until Close, they stay in the cache or
// the Loader holds its account's turn, so waiting runs hold no scripts of their own. It is
// not safe for concurrent use.
type Loader struct {
	// Compiled counts the bytes of source that were not found in the cache.
	Compiled int

	cache      *cache
	ctx        context.Context
	account    mailstore.AccountID
	used       []*entry
	weight     int
	turn, slot bool
}

// NewLoader returns a Loader whose waits end with ctx. The caller must call Close.
func NewLoader(ctx context.Context, account mailstore.AccountID) *Loader {
	return &Loader{cache: shared, ctx: ctx, account: account}
}

// Load returns a compiled script. Its errors are a *sieve.Error, also if the scripts of the
// run need too much memory together, and those of Reserve.
func (l *Loader) Load(src []byte) (*sieve.Script, error) {
	limit := l.cache.limit - l.weight
	e, err := l.findEntry(src, limit)
	switch {
	case err != nil:
		return nil, err
	case e.Err != nil:
		return nil, e.Err
	case e.weight > limit:
		return nil, &sieve.Error{Line: 1, Text: "the scripts together need too much memory"}
	}
	// Regular expressions make even a short script large.
	l.weight += e.weight
	if l.turn && l.weight > smallWeight {
		if err := l.Reserve(); err != nil {
			return nil, err
		}
	}
	return e.script, nil
}

// findEntry returns a script's entry, which has the tree if that takes at most limit bytes.
func (l *Loader) findEntry(src []byte, limit int) (*entry, error) {
	c := l.cache
	key := sha256.Sum256(src)
	e := c.acquireEntry(key, limit)
	if e == nil {
		if err := l.awaitTurn(); err != nil {
			return nil, err
		}
		e = c.acquireEntry(key, limit) // the run before may have compiled it
	}
	if e == nil {
		if l.Compiled+len(src) > smallSource {
			if err := l.Reserve(); err != nil {
				return nil, err
			}
		}
		e = newEntry(src, limit)
		c.addEntry(key, e)
		l.Compiled += len(src)
	}
	l.used = append(l.used, e)
	return e, nil
}

// awaitTurn waits until no other run has the account's turn, and takes it.
func (l *Loader) awaitTurn() error {
	c := l.cache
	for !l.turn {
		c.mu.Lock()
		ended, taken := c.turns[l.account]
		if !taken {
			c.turns[l.account] = make(chan struct{})
			l.turn = true
		}
		c.mu.Unlock()
		if taken {
			select {
			case <-ended:
			case <-l.ctx.Done():
				return errBusy
			}
		}
	}
	return nil
}

var errBusy = fmt.Errorf("%w: too many expensive Sieve scripts are running", cluster.ErrUnavailable)

// Reserve waits until the run may do expensive work until Close. An account has at most one
// run in the line for a slot, so accounts take turns. If the context ends first, the error
// matches cluster.ErrUnavailable.
func (l *Loader) Reserve() error {
	if err := l.awaitTurn(); err != nil {
		return err
	}
	if l.slot {
		return nil
	}
	select {
	case l.cache.slots <- struct{}{}:
		l.slot = true
		return nil
	case <-l.ctx.Done():
		return errBusy
	}
}

// Close releases the scripts. The Loader must not be used afterwards.
func (l *Loader) Close() {
	c := l.cache
	if l.slot {
		<-c.slots
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range l.used {
		e.users--
	}
	if l.turn {
		close(c.turns[l.account])
		delete(c.turns, l.account)
	}
}

// Inspect returns a script's error, includes and warnings. It caches no tree, so
// checks do not evict the scripts that deliveries need.
func Inspect(ctx context.Context, account mailstore.AccountID, src []byte) (*Info, error) {
	l := NewLoader(ctx, account)
	defer l.Close()
	e, err := l.findEntry(src, 0)
	if err != nil {
		return nil, err
	}
	return &e.Info, nil
}
