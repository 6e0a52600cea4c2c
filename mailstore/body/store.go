package body

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/host/diskfull"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cluster/host/ram"
	"altmail.se/altmail/cluster/journal"
)

// Liveness is the store's view of the replicated state. Its methods are called under
// the store's locks, so they must not call the store and should be as fast as a point
// lookup.
type Liveness interface {
	// Referenced reports whether the state, as readers see it now, refers to
	// the body.
	Referenced(group cluster.GroupID, id cluster.BodyID) (bool, error)
	// Applied returns the index up to which readers see the state.
	Applied(group cluster.GroupID) uint64
	// DurableApplied returns the newest applied index known to be on disk.
	DurableApplied(group cluster.GroupID) uint64
}

// Options tune a Store. Fatal and Live are required; the zero value of the
// rest is a sensible default.
type Options struct {
	// Fatal is called once, from any goroutine, when a write or sync fails. It must end
	// the process, because the disk's content is then unknown. The store refuses all
	// further calls.
	Fatal func(error)
	// Live gives access to the replicated state.
	Live Liveness
	// VerifyState is called before an unusual share of a group's bodies is freed.
	// It recomputes the state's digest; after an error no body is freed.
	VerifyState func(context.Context, cluster.GroupID) error
	// Peers reaches the other nodes; nil for a store that stands alone.
	Peers cluster.Peers
	// Members lists the other members of a group.
	Members func(cluster.GroupID) []cluster.NodeID
	// Voters returns the members that count for a majority. Default: all.
	Voters func(cluster.GroupID) cluster.Voters
	// IsSick, if set, reports whether a member is much slower than the others.
	IsSick func(cluster.NodeID) bool
	Logger *slog.Logger
	// DiskUsage measures the file system; by default that of the store's
	// folder. vfs.ErrUnsupported means unlimited.
	DiskUsage func() (vfs.DiskUsage, error)
	// punchHole erases a range of a file; by default disk.PunchHole. If it returns
	// errors.ErrUnsupported, segments are rewritten instead.
	punchHole func(f vfs.File, off, n int64) error

	SegmentSize int64 // Bytes at which a segment is sealed. Default: 256 MiB.
	MaxBatch    int64 // Bytes of one group commit. Default: 16 MiB.
	MaxQueued   int64 // Bytes waiting to be written, over all groups. Default: 64 MiB.
	MaxFiles    int   // Segment files kept open. Default: 256.

	// MaxPushBytes limits the bytes on their way to one peer. Default: 32 MiB.
	MaxPushBytes int64
	// MaxPullBytes limits the bytes being pulled, separately for the gate, for reads and for
	// backfill. Default: 64 MiB.
	MaxPullBytes int64

	// RefuseFree is the free space, in bytes, below which new bodies are refused.
	// Default: 10 % of the disk, at most 20 GiB.
	RefuseFree uint64
	// ReserveFree is the free space that pushes and pulls leave alone. Default: 1/8 of RefuseFree.
	ReserveFree uint64

	// EraseAfter is how long a dead body may stay in a segment. Default: 72 h.
	EraseAfter time.Duration
	// OrphanAfter is how long a body that nothing refers to is kept for an
	// entry to name it. Default: 24 h.
	OrphanAfter time.Duration
	// ReclaimRate and ScrubRate are the bytes per second that reclaim copies and scrub reads,
	// unless their deadlines need more. Default: 20 MiB/s.
	ReclaimRate, ScrubRate int64

	// Healed, if set, is called when a damaged body is set aside and again when a member
	// has supplied a copy. It must not block.
	Healed func(group cluster.GroupID, id cluster.BodyID, done bool)
}

func (o *Options) setDefaults() error {
	if o.Fatal == nil || o.Live == nil {
		return errors.New("Options.Fatal and Options.Live are required")
	}
	if o.Members == nil {
		o.Members = func(cluster.GroupID) []cluster.NodeID { return nil }
	}
	if o.Voters == nil {
		o.Voters = func(g cluster.GroupID) cluster.Voters { return cluster.Voters{Others: o.Members(g), HasSelf: true} }
	}
	if o.IsSick == nil {
		o.IsSick = func(cluster.NodeID) bool { return false }
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.punchHole == nil {
		o.punchHole = disk.PunchHole
	}
	setDefault(&o.SegmentSize, 256<<20)
	setDefault(&o.MaxBatch, 16<<20)
	setDefault(&o.MaxQueued, ram.Scale[int64](64<<20))
	setDefault(&o.MaxFiles, 256)
	setDefault(&o.MaxPushBytes, ram.Scale[int64](32<<20))
	setDefault(&o.MaxPullBytes, ram.Scale[int64](64<<20))
	setDefault(&o.EraseAfter, 72*time.Hour)
	setDefault(&o.OrphanAfter, 24*time.Hour)
	setDefault(&o.ReclaimRate, 20<<20)
	setDefault(&o.ScrubRate, 20<<20)
	if o.SegmentSize > maxSegment {
		return fmt.Errorf("segments of %d bytes are over the limit of %d", o.SegmentSize, maxSegment)
	}
	return nil
}

func setDefault[T int | int64 | time.Duration](v *T, d T) {
	if *v <= 0 {
		*v = d
	}
}

// Store holds the bodies of every group on one node. All methods are safe for
// concurrent use.
type Store struct {
	fs      vfs.FS
	dir     string
	journal *journal.Journal
	opts    Options
	log     *slog.Logger
	// eraseAfter and orphanAfter begin as in opts.
	eraseAfter, orphanAfter atomic.Int64
	deadlineKick            job.Signal
	reclaimBegun            atomic.Bool

	mu     sync.RWMutex
	groups map[cluster.GroupID]*group
	closed bool

	files  fileCache
	queued *semaphore.Weighted // bytes waiting to be written
	space  space
	net    network
	stats  stats

	unread   atomic.Int64  // when the disk last failed to read a body, ns since the Unix epoch
	fillKick chan struct{} // wakes the backfill
	failed   atomic.Pointer[error]
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc
	workers  sync.WaitGroup
}

// Open opens or creates the store in dir and registers the body RPC methods with
// opts.Peers. It recovers every body whose Put succeeded and ignores torn tails. Until
// Run is called, only requested pushes and pulls run in the background.
//
// j is the node's journal. It must be open until Close, and its Settle must follow Open.
// A store opened with another journal lacks the bodies that are only in its own. Every
// group must store its entries through j, or else make them durable only after all
// earlier records of j, because Ensure does not wait for the sync of a small body.
func Open(fs vfs.FS, dir string, j *journal.Journal, opts Options) (*Store, error) {
	if err := opts.setDefaults(); err != nil {
		return nil, err
	}
	s := &Store{
		fs:           fs,
		dir:          dir,
		journal:      j,
		opts:         opts,
		log:          opts.Logger,
		groups:       make(map[cluster.GroupID]*group),
		queued:       semaphore.NewWeighted(opts.MaxQueued),
		fillKick:     make(chan struct{}, 1),
		deadlineKick: job.NewSignal(),
	}
	s.eraseAfter.Store(int64(opts.EraseAfter))
	s.orphanAfter.Store(int64(opts.OrphanAfter))
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.files.init(fs, opts.MaxFiles)
	s.space.init(s)
	s.net.init(s)
	if err := s.openGroups(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.registerHandlers()
	return s, nil
}

func (s *Store) openGroups() error {
	if err := s.failIfSync(disk.MakeDir(s.fs, s.dir)); err != nil {
		return fmt.Errorf("making the folder: %w", err)
	}
	names, err := s.fs.List(s.dir)
	if err != nil {
		return fmt.Errorf("listing groups: %w", err)
	}
	var eg errgroup.Group
	eg.SetLimit(4)
	for _, name := range names {
		n, err := strconv.ParseUint(name, 10, 32)
		if err != nil || strconv.FormatUint(n, 10) != name {
			continue // not ours
		}
		gid := cluster.GroupID(n)
		eg.Go(func() error {
			g, err := s.openGroup(gid)
			if err != nil {
				return fmt.Errorf("bodies of group %v: %w", gid, err)
			}
			s.mu.Lock()
			s.groups[gid] = g
			s.mu.Unlock()
			return nil
		})
	}
	return eg.Wait()
}

// ensureGroup returns the group's part of the store, making it if it is new.
func (s *Store) ensureGroup(gid cluster.GroupID) (*group, error) {
	s.mu.RLock()
	g, closed := s.groups[gid], s.closed
	s.mu.RUnlock()
	if closed {
		return nil, cluster.ErrStopped
	}
	if g != nil {
		return g, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, cluster.ErrStopped
	}
	if g := s.groups[gid]; g != nil {
		return g, nil
	}
	g, err := s.openGroup(gid)
	if err != nil {
		return nil, fmt.Errorf("bodies of group %v: %w", gid, err)
	}
	s.groups[gid] = g
	return g, nil
}

// findGroup returns the group if the store holds it, without making it.
func (s *Store) findGroup(gid cluster.GroupID) *group {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.groups[gid]
}

// sortedGroups returns the groups in order of their number.
func (s *Store) sortedGroups() []*group {
	s.mu.RLock()
	defer s.mu.RUnlock()
	gs := make([]*group, 0, len(s.groups))
	for _, g := range s.groups {
		gs = append(gs, g)
	}
	slices.SortFunc(gs, func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	return gs
}

// ListActiveFiles returns the paths of the segments that new bodies are written to. The store
// removes a file only after it has left this list.
func (s *Store) ListActiveFiles() []string {
	var paths []string
	for _, g := range s.sortedGroups() {
		g.mu.Lock()
		if g.active != nil {
			paths = append(paths, g.active.path)
		}
		g.mu.Unlock()
	}
	return paths
}

// Close stops all work, writes queued bodies, seals the segments and closes the files.
// Open handles stay readable until they are closed.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.net.close()
	s.workers.Wait()
	var errs []error
	for _, g := range s.sortedGroups() {
		errs = append(errs, g.close())
	}
	errs = append(errs, s.files.close())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close body store: %w", err)
	}
	return nil
}

// fail records the first failed write or sync and ends the process through
// Options.Fatal. The file is never written or synced again: the kernel may have
// dropped the dirty pages and a second fsync would succeed.
func (s *Store) fail(err error) error {
	err = fmt.Errorf("write bodies: the disk failed: %w", err)
	if s.failed.CompareAndSwap(nil, &err) {
		s.opts.Fatal(err)
	}
	return err
}

func (s *Store) failure() error {
	if p := s.failed.Load(); p != nil {
		return *p
	}
	return nil
}

// putClass is the origin of a write, which decides how much of the disk it may fill.
type putClass int

const (
	putNew    putClass = iota // from a client: stops at Options.RefuseFree
	putMember                 // by push, pull or backfill: may use the space down to Options.ReserveFree
	putMove                   // by reclaim and recovery: may use all remaining space
)

// Put stores a body and returns once it is durable on this node. data must be
// what id names (it is not hashed again here); it is not kept, and must not
// change until Put returns. A body that is here already costs nothing.
// cluster.ErrNoSpace is returned when the disk is too full for new bodies.
func (s *Store) Put(ctx context.Context, group cluster.GroupID, id cluster.BodyID, data []byte) error {
	g, err := s.ensureGroup(group)
	if err != nil {
		return err
	}
	return g.putBody(ctx, id, data, putNew)
}

// PutVerified is Put for bytes that came from another node: they are hashed
// first, and a mismatch is an error.
func (s *Store) PutVerified(ctx context.Context, group cluster.GroupID, id cluster.BodyID, data []byte) error {
	if sha256.Sum256(data) != id {
		s.stats.badHash.Add(1)
		return fmt.Errorf("%w: bytes do not match their id", errFormat)
	}
	g, err := s.ensureGroup(group)
	if err != nil {
		return err
	}
	return g.putBody(ctx, id, data, putMember)
}

func (g *group) putBody(ctx context.Context, id cluster.BodyID, data []byte, class putClass) error {
	if len(data) > MaxBody {
		return fmt.Errorf("body of %d bytes: %w", len(data), cluster.ErrTooLarge)
	}
	for {
		if done, err := g.joinPendingPut(ctx, id); done {
			return err
		}
		stored, err := g.storeBodies(ctx, []pushItem{{id, data}}, class)
		if err != nil {
			return err
		}
		if stored > 0 {
			return nil
		}
		// Another call has begun to write the body meanwhile.
	}
}

// storeBodies writes bodies in as few batches as possible. It skips those that are here or
// being written, and returns the number of the others and their first error.
func (g *group) storeBodies(ctx context.Context, items []pushItem, class putClass) (int, error) {
	s := g.s
	if err := s.space.admitBody(class); err != nil {
		return 0, err
	}
	weight := int64(0)
	rs := make([]*request, len(items))
	for i, it := range items {
		weight += int64(len(it.data)) + recHeaderLen
		rs[i] = &request{
			id:    it.id,
			data:  it.data,
			crc:   crc32.Checksum(it.data, castagnoli),
			class: class,
			done:  make(chan struct{}),
		}
	}
	weight = min(weight, s.opts.MaxQueued)
	if err := s.queued.Acquire(ctx, weight); err != nil {
		return 0, fmt.Errorf("waiting to write: %w", err)
	}
	defer s.queued.Release(weight)
	queued, firstErr := g.enqueueRequests(rs)
	// Wait for all, even after a failure: the writer may still use their data.
	for _, r := range queued {
		err := g.waitDurable(ctx, r)
		if firstErr == nil {
			firstErr = err
		}
	}
	return len(queued), firstErr
}

// Has reports whether the body is durable on this node.
func (s *Store) Has(group cluster.GroupID, id cluster.BodyID) bool {
	g := s.findGroup(group)
	return g != nil && g.has(id)
}

func (g *group) has(id cluster.BodyID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, ok := g.tab.get(keyOf(id))
	return ok
}

// failIfSync makes a failed sync of package disk fatal. It returns any other error as
// it is.
func (s *Store) failIfSync(err error) error {
	if errors.Is(err, disk.ErrSync) {
		return s.fail(err)
	}
	return err
}

// replaceFile writes a small file durably under its name, whole or not at all.
func (s *Store) replaceFile(dir, name string, data []byte) error {
	path := s.fs.PathJoin(dir, name)
	err := disk.ReplaceFile(s.fs, path, path+tempSuffix, data)
	if errors.Is(err, disk.ErrSync) {
		return s.fail(err)
	}
	if err != nil {
		return s.smallWriteError(err)
	}
	return nil
}

// smallWriteError handles a failed write of a small file. A full disk leaves the old file in
// place, and the write can be tried again. Any other error is fatal.
func (s *Store) smallWriteError(err error) error {
	if diskfull.Is(err) {
		return fmt.Errorf("%w: %w", cluster.ErrNoSpace, err)
	}
	return s.fail(err)
}
