package offload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
	"altmail.se/altmail/mailstore/state"
)

const (
	// readTimeout is how long a client waits for the next block. If it fails, a listing within
	// downTimeout shows whether the whole store is down.
	readTimeout = 6 * time.Second
	downTimeout = 2 * time.Second

	// A reader asks for one block at first, which holds a message's header and usually its
	// text. Each further request is four times as long, up to maxRun blocks. A reader of the whole
	// body begins with that many.
	blockSize = 64 << 10
	maxRun    = 32

	cacheBlocks = 2048 // 128 MiB
	cacheTime   = 2 * time.Minute
	// maxDownloading limits the bytes of the readers' requests in flight.
	maxDownloading = body.MaxBody
)

// Fetch returns a reader of a body from this node, a member or the bucket. Reads of an
// offloaded body end with ctx and fail with mailstore.ErrBucket. cluster.ErrGone means that
// the body is dead, never that it is offloaded (O7).
func (m *Manager) Fetch(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error) {
	return m.fetchBody(ctx, g, ref, false)
}

// FetchWhole is Fetch for a caller that will read all of the body. It makes fewer requests.
func (m *Manager) FetchWhole(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef) (*body.Handle, error) {
	return m.fetchBody(ctx, g, ref, true)
}

func (m *Manager) fetchBody(ctx context.Context, g cluster.GroupID, ref cluster.BodyRef, whole bool) (h *body.Handle, err error) {
	h, err = m.Open(g, ref.ID)
	if !errors.Is(err, cluster.ErrNotHere) {
		return h, err
	}
	local := func() (err error) {
		h, err = m.Store.Fetch(ctx, g, ref)
		return err
	}
	offloaded := func(f *Folder, b state.Body) error {
		p := m.prefetches.beginOpen(b)
		defer m.prefetches.endOpen(b)
		if p != nil {
			p.awaitEnd(ctx)
		}
		if m.isDown.Load() {
			return errDown // although the first block may be cached: the reader would fail later
		}
		r := &objectReader{m: m, ctx: ctx, folder: f, group: g, body: b, next: countFirstBlocks(b, whole)}
		h = body.InBucket(r, int64(b.Size))
		_, err := r.loadRun(0, 0)
		return err
	}
	if err := m.locateBody(ctx, g, ref.ID, local, offloaded); err != nil {
		return nil, err
	}
	return h, nil
}

// Verify is body.Store.Verify for a body on this node. An offloaded body is downloaded again
// in place of its cached blocks, or else the error is mailstore.ErrBucket.
func (m *Manager) Verify(ctx context.Context, g cluster.GroupID, id cluster.BodyID) error {
	if m.Has(g, id) {
		return m.Store.Verify(ctx, g, id)
	}
	local := func() error { return m.Store.Verify(ctx, g, id) }
	return m.locateBody(ctx, g, id, local, func(f *Folder, b state.Body) error {
		m.cache.dropBody(b)
		data, err := m.downloadNow(ctx, f, g, b)
		if err != nil {
			return err
		}
		m.cache.addRun(b, 0, data)
		return nil
	})
}

// Download returns the whole of an offloaded body for a backup, checked against its id. It takes
// nothing from the readers' cache and limit, so the caller bounds its calls. A missing object is
// reported. The errors are those of Fetch; a local body is cluster.ErrNotHere.
func (m *Manager) Download(ctx context.Context, g cluster.GroupID, id cluster.BodyID) (data []byte, err error) {
	local := func() error { return cluster.ErrNotHere }
	err = m.locateBody(ctx, g, id, local, func(f *Folder, b state.Body) (err error) {
		data, err = m.downloadForBackup(ctx, f, g, b)
		return err
	})
	return data, err
}

func (m *Manager) downloadForBackup(ctx context.Context, f *Folder, g cluster.GroupID, b state.Body) ([]byte, error) {
	s, err := m.readSettings()
	if err != nil {
		return nil, err
	}
	if m.isDown.Load() {
		return nil, errDown
	}
	m.stats.reads.Add(1)
	data, err := m.downloadOrReport(ctx, &s, f, g, b)
	if err != nil {
		m.stats.readFailures.Add(1)
		if !errors.Is(err, errWrongObject) && m.checkDown(ctx, f) {
			return nil, errDown
		}
		return nil, fmt.Errorf("%w: %w", mailstore.ErrBucket, err)
	}
	m.stats.readBytes.Add(uint64(b.Size))
	return data, nil
}

func (m *Manager) downloadNow(ctx context.Context, f *Folder, g cluster.GroupID, b state.Body) (data []byte, err error) {
	err = m.sendRead(ctx, f, g, b, int(b.Size), func(ctx context.Context) (err error) {
		data, err = f.Download(ctx, g, Object{b.ID, b.Suffix}, b.Size)
		return err
	})
	return data, err
}

// locateBody calls offloaded or local, by what this node's state says of a body. If the
// answer suggests that the body has moved or died, it catches up and tries once more.
func (m *Manager) locateBody(
	ctx context.Context, g cluster.GroupID, id cluster.BodyID, local func() error, offloaded func(*Folder, state.Body) error,
) error {
	mail, err := m.findMail(g)
	if err != nil {
		return err
	}
	try := func(b state.Body) error {
		if b.Suffix == 0 {
			return local()
		}
		_, f, err := m.findFolder()
		if err != nil {
			return fmt.Errorf("%w: %w", mailstore.ErrBucket, err)
		}
		return offloaded(f, b)
	}
	was, _, err := mail.Body(id)
	if err != nil {
		return err
	}
	begun := time.Now()
	failed := try(was)
	if !errors.Is(failed, cluster.ErrGone) && !errors.Is(failed, errWrongObject) && !errors.Is(failed, ErrNoBucket) {
		return failed
	}
	// Members also answer "gone" for an offloaded body.
	syncCtx, cancel := context.WithDeadline(ctx, begun.Add(readTimeout))
	defer cancel()
	if err := m.syncGroupAndDirectory(syncCtx, g); err != nil {
		if was.Suffix != 0 {
			return failed
		}
		return fmt.Errorf("%w: %w", cluster.ErrNotHere, err)
	}
	b, found, err := mail.Body(id)
	switch {
	case err != nil:
		return err
	case !found:
		return cluster.ErrGone
	case b == was && errors.Is(failed, errWrongObject):
		return failed
	}
	err = try(b)
	if errors.Is(err, cluster.ErrGone) {
		return cluster.ErrNotHere
	}
	return err
}

// syncGroupAndDirectory brings both states up to date, even if the first fails.
func (m *Manager) syncGroupAndDirectory(ctx context.Context, g cluster.GroupID) error {
	groupErr := m.lookup.Sync(ctx, g)
	directoryErr := m.lookup.SyncDirectory(ctx)
	if groupErr != nil {
		return groupErr
	}
	return directoryErr
}

var errDown = fmt.Errorf("%w: the store is down", mailstore.ErrBucket)

// sendRead makes a request for size bytes of an object, for a client that waits. While the store
// is down it fails at once, so a command on many messages takes no longer than on one.
func (m *Manager) sendRead(
	ctx context.Context, f *Folder, g cluster.GroupID, b state.Body, size int, send func(context.Context) error,
) error {
	if m.isDown.Load() {
		return errDown
	}
	bytesOverRun := max(size-maxRun*blockSize, 0)
	limited, cancel := cluster.WithStallTimeout(ctx, readTimeout+time.Duration(bytesOverRun/slowRate)*time.Second)
	defer cancel()
	if err := m.cache.downloading.Acquire(limited, int64(size)); err != nil {
		return fmt.Errorf("%w: too many reads wait for it: %w", mailstore.ErrBucket, err)
	}
	m.stats.reads.Add(1)
	err := send(limited)
	m.cache.downloading.Release(int64(size))
	switch {
	case err == nil:
		m.stats.readBytes.Add(uint64(size))
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%w: %w", mailstore.ErrBucket, ctx.Err())
	}
	m.stats.readFailures.Add(1)
	if !errors.Is(err, errWrongObject) {
		// Do not wrap it: a closed connection is io.EOF, which a reader takes for the end of the message.
		err = errors.New(err.Error())
		if limited.Err() != nil {
			err = limited.Err()
		}
		if m.checkDown(ctx, f) {
			return errDown
		}
	}
	select {
	case m.suspects <- suspect{g, b}:
	default: // the sweep and its read-back find the rest
	}
	return fmt.Errorf("%w: %w", mailstore.ErrBucket, err)
}

// checkDown probes the store after a failed read, because one bad object must not stop the
// reads of all others. watchStore finds out when the store is back.
func (m *Manager) checkDown(ctx context.Context, f *Folder) bool {
	if m.isDown.Load() {
		return true
	}
	limited, cancel := context.WithTimeout(ctx, downTimeout)
	defer cancel()
	if _, err := f.listMarks(limited); err != nil && ctx.Err() == nil {
		m.isDown.Store(true)
	}
	return m.isDown.Load()
}

// objectReader reads an object in runs of blocks. It does not check the bytes, because each
// chunk of a sealed body authenticates itself.
type objectReader struct {
	m      *Manager
	ctx    context.Context
	folder *Folder
	group  cluster.GroupID
	body   state.Body

	mu    sync.Mutex
	run   []byte // the last request, which the cache may have dropped
	start int64  // its offset
	next  int64  // blocks of the next request
}

// ReadAt implements io.ReaderAt.
func (r *objectReader) ReadAt(p []byte, off int64) (n int, err error) {
	if off < 0 {
		return 0, errors.New("negative offset")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for n < len(p) {
		at := off + int64(n)
		if at >= int64(r.body.Size) {
			return n, io.EOF
		}
		run, err := r.loadRun(at, int64(len(p)-n))
		if err != nil {
			return n, err
		}
		n += copy(p[n:], run)
	}
	return n, nil
}

// loadRun returns at least one byte from an offset. The caller wants about want bytes.
func (r *objectReader) loadRun(off, want int64) ([]byte, error) {
	if off >= r.start && off < r.start+int64(len(r.run)) {
		return r.run[off-r.start:], nil
	}
	first := off / blockSize
	start := first * blockSize
	if block, ok := r.m.cache.findBlock(r.body, first); ok {
		r.m.stats.cacheHits.Add(1)
		return block[off-start:], nil
	}
	wantedBlocks := (off - start + want + blockSize - 1) / blockSize
	blocks := min(max(r.next, wantedBlocks), maxRun)
	run := make([]byte, min(blocks*blockSize, int64(r.body.Size)-start))
	err := r.m.sendRead(r.ctx, r.folder, r.group, r.body, len(run), func(ctx context.Context) error {
		return r.folder.readRange(ctx, objectKey(r.group, Object{r.body.ID, r.body.Suffix}), run, start)
	})
	if err != nil {
		return nil, err
	}
	r.m.cache.addRun(r.body, first, run)
	r.run = run
	r.start = start
	r.next = 4 * blocks
	return run[off-start:], nil
}

// blockCache keeps recently read blocks in memory, sealed as they are.
type blockCache struct {
	now         func() time.Time
	downloading *semaphore.Weighted

	mu     sync.Mutex
	blocks *simplelru.LRU[blockKey, cachedBlock]
}

type blockKey struct {
	object Object
	block  int64
}

type cachedBlock struct {
	data []byte
	used time.Time
}

func newBlockCache(now func() time.Time) *blockCache {
	blocks, err := simplelru.NewLRU[blockKey, cachedBlock](ram.Scale(cacheBlocks), nil)
	if err != nil {
		panic(err) // only for a size below 1
	}
	return &blockCache{
		now:         now,
		downloading: semaphore.NewWeighted(maxDownloading),
		blocks:      blocks,
	}
}

// renewBlocks returns how many of a body's first n blocks are cached without a gap, and keeps those
// as if they had been read.
func (c *blockCache) renewBlocks(b state.Body, n int64) int64 {
	for block := range n {
		if _, ok := c.findBlock(b, block); !ok {
			return block
		}
	}
	return n
}

func (c *blockCache) findBlock(b state.Body, block int64) ([]byte, bool) {
	key := blockKey{Object{b.ID, b.Suffix}, block}
	c.mu.Lock()
	defer c.mu.Unlock()
	v, ok := c.blocks.Peek(key)
	if ok {
		c.blocks.Add(key, cachedBlock{v.data, c.now()})
	}
	return v.data, ok
}

// addRun copies the blocks, so that a single one does not keep its whole run in memory.
func (c *blockCache) addRun(b state.Body, first int64, run []byte) {
	for block := range slices.Chunk(run, blockSize) {
		v := cachedBlock{slices.Clone(block), c.now()}
		c.mu.Lock()
		c.blocks.Add(blockKey{Object{b.ID, b.Suffix}, first}, v)
		c.mu.Unlock()
		first++
	}
}

func (c *blockCache) dropBody(b state.Body) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for block := range int64(b.Size)/blockSize + 1 {
		c.blocks.Remove(blockKey{Object{b.ID, b.Suffix}, block})
	}
}

// dropExpired removes the blocks that nobody has read for cacheTime, or all.
func (c *blockCache) dropExpired(all bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		_, oldest, ok := c.blocks.GetOldest()
		if !ok {
			return
		}
		if !all && c.now().Sub(oldest.used) < cacheTime {
			return
		}
		c.blocks.RemoveOldest()
	}
}

// MeasureCache returns the size of the cache of offloaded bodies.
func (m *Manager) MeasureCache() ram.Cache {
	c := m.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	size := ram.Cache{Limit: int64(ram.Scale(cacheBlocks)) * blockSize}
	for _, block := range c.blocks.Values() {
		size.Used += int64(len(block.data))
	}
	return size
}
