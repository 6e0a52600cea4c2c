package offload

import (
	"context"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/boundary"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state"
)

// The budgets of an account and of the node for bodies that no reader has opened yet.
const (
	accountBlocks   = 2 * maxRun      // 4 MiB
	nodeBlocks      = cacheBlocks / 4 // 32 MiB
	accountRequests = 16
	nodeRequests    = 128
)

// abandonAfter is the time after which a body that is no longer announced gives way to others.
// Wrong guesses thus download at most one budget in this time.
const abandonAfter = 15 * time.Second

// Prefetch announces that an account's reader will open a body. If that is offloaded, it begins to
// read the first block into the cache, or with whole the first run. It does not wait, and the
// request ends with ctx. more is false if further calls are useless for now, because the budget is
// used up or the store cannot be reached.
func (m *Manager) Prefetch(
	ctx context.Context, g cluster.GroupID, account mailstore.AccountID, id cluster.BodyID, whole bool,
) (offloaded, more bool) {
	if m.Has(g, id) {
		return false, true
	}
	mail, ok := m.cfg.States.Mail(g)
	if !ok || m.isDown.Load() {
		return false, false
	}
	b, _, err := mail.Body(id)
	if err != nil || b.Suffix == 0 {
		return false, true // the reader meets the same error
	}
	p, more := m.prefetches.announceBody(account, b, countFirstBlocks(b, whole))
	if p == nil {
		return true, more
	}
	// The request must not read the state: it may outlive its caller, and a node that stops does not wait for it.
	_, f, err := m.findFolder()
	if err != nil {
		m.prefetches.endRequest(p, false)
		return true, false // the reader meets the same error
	}
	go func() {
		err := boundary.Run(boundary.Job, func() error { return m.loadAhead(ctx, f, g, p) })
		if err != nil {
			m.cfg.Log.Debug("could not read a body ahead", "group", g, "err", err)
		}
		m.prefetches.endRequest(p, err != nil && ctx.Err() != nil)
	}()
	return true, true
}

// countFirstBlocks returns the length of the first request for a body.
func countFirstBlocks(b state.Body, whole bool) int64 {
	if !whole {
		return 1
	}
	return min((int64(b.Size)+blockSize-1)/blockSize, maxRun)
}

func (m *Manager) loadAhead(ctx context.Context, f *Folder, g cluster.GroupID, p *prefetch) error {
	r := &objectReader{m: m, ctx: ctx, folder: f, group: g, body: p.body, next: p.end - p.first}
	_, err := r.loadRun(p.first*blockSize, 0)
	return err
}

// prefetch is a run of blocks that is read ahead. It is charged to its account until the request
// has ended and a reader has opened the body.
type prefetch struct {
	account    mailstore.AccountID
	body       state.Body
	first, end int64         // the blocks, without end
	ended      chan struct{} // closed when the request ends

	// The mutex of the table guards these.
	announced           time.Time // for the last time
	isRunning, isOpened bool
}

// prefetchTable divides the read-ahead between the accounts. It has at most nodeBlocks entries.
type prefetchTable struct {
	cache *blockCache

	mu      sync.Mutex
	entries map[Object]*prefetch
	opening map[Object]int // the readers that wait for their first run
}

func newPrefetchTable(cache *blockCache) *prefetchTable {
	return &prefetchTable{cache: cache, entries: map[Object]*prefetch{}, opening: map[Object]int{}}
}

// announceBody returns the prefetch that the caller must run for the first blocks of a body, or nil.
// fits is false if one is needed but exceeds a budget.
func (t *prefetchTable) announceBody(account mailstore.AccountID, b state.Body, blocks int64) (p *prefetch, fits bool) {
	key := Object{b.ID, b.Suffix}
	now := t.cache.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	cached := t.cache.renewBlocks(b, blocks)
	if known := t.entries[key]; known != nil {
		known.announced = now
		return nil, true
	}
	if cached == blocks || t.opening[key] > 0 {
		return nil, true
	}
	if !t.hasRoom(account, blocks-cached) {
		t.dropUnannounced(abandonAfter)
		if !t.hasRoom(account, blocks-cached) {
			return nil, false
		}
	}
	p = &prefetch{account: account, body: b, first: cached, end: blocks, ended: make(chan struct{}), announced: now, isRunning: true}
	t.entries[key] = p
	return p, true
}

// usage is what some prefetches take of a budget.
type usage struct{ blocks, requests int64 }

func (u *usage) addPrefetch(p *prefetch) {
	u.blocks += p.end - p.first
	if p.isRunning {
		u.requests++
	}
}

// hasRoom reports whether an account may request so many more blocks. It must leave as much of the
// node's budget free as it then holds, so a few accounts cannot take all. The caller holds t.mu.
func (t *prefetchTable) hasRoom(account mailstore.AccountID, blocks int64) bool {
	own := usage{blocks: blocks, requests: 1}
	all := own
	for _, p := range t.entries {
		all.addPrefetch(p)
		if p.account == account {
			own.addPrefetch(p)
		}
	}
	return own.blocks <= min(accountBlocks, ram.Scale[int64](nodeBlocks)-all.blocks) &&
		own.requests <= min(accountRequests, nodeRequests-all.requests)
}

// dropUnannounced frees the bodies that nobody has announced for some time. The caller holds t.mu.
func (t *prefetchTable) dropUnannounced(age time.Duration) {
	now := t.cache.now()
	for key, p := range t.entries {
		if !p.isRunning && now.Sub(p.announced) >= age {
			t.cache.dropBody(p.body)
			delete(t.entries, key)
		}
	}
}

// dropExpired forgets the bodies whose time in the cache is over.
func (t *prefetchTable) dropExpired() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dropUnannounced(cacheTime)
}

// endRequest records the end of a prefetch's request. One that has failed stays in the table, so
// that each further announcement does not repeat it.
func (t *prefetchTable) endRequest(p *prefetch, isCanceled bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.isRunning = false
	close(p.ended)
	if p.isOpened || isCanceled {
		delete(t.entries, Object{p.body.ID, p.body.Suffix})
	}
}

// beginOpen hands a body over to a reader, and returns its prefetch or nil. No other one begins
// until endOpen.
func (t *prefetchTable) beginOpen(b state.Body) *prefetch {
	key := Object{b.ID, b.Suffix}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opening[key]++
	p := t.entries[key]
	if p == nil {
		return nil
	}
	p.isOpened = true
	if !p.isRunning {
		delete(t.entries, key)
	}
	return p
}

func (t *prefetchTable) endOpen(b state.Body) {
	key := Object{b.ID, b.Suffix}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opening[key]--
	if t.opening[key] == 0 {
		delete(t.opening, key)
	}
}

// awaitEnd waits for the request, but only for a second and one more for each MiB. The reader then
// makes its own.
func (p *prefetch) awaitEnd(ctx context.Context) {
	const timePerBlock = time.Second * blockSize / (1 << 20)
	select {
	case <-p.ended:
	case <-ctx.Done():
	case <-time.After(time.Second + time.Duration(p.end-p.first)*timePerBlock):
	}
}
