package body

import (
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"altmail.se/altmail/cluster"
)

const (
	// maxMissing bounds the memory of the queue. The rest is found by going
	// on with the scan when the queue has shrunk.
	maxMissing     = 1 << 16
	backfillRest   = time.Second
	backfillMaxGap = time.Minute
	backfillGroups = 1 // groups filled concurrently; backfill is not urgent
	backfillCalls  = 2 // one keeps the link busy while the other stores its bodies and pauses
	backfillBatch  = 4 * maxItems
	// backfillTurn is how long the backfill asks the same member first. A new source takes a second or two
	// to fill the link.
	backfillTurn = time.Minute
)

// Live iterates over the bodies that a group's state refers to, in ascending
// order of their ids, from the first one greater than after.
type Live func(after cluster.BodyID) iter.Seq2[cluster.BodyRef, error]

// backfill is the set of a group's bodies that should be here and are not. It needs no
// file: Reconcile computes it again.
type backfill struct {
	n       atomic.Int64 // len(missing), for a look without the lock
	replays atomic.Int64 // len(replay), likewise

	mu      sync.Mutex
	missing map[cluster.BodyID]*lack
	// replay holds bodies that were pinned and missing when Reconcile began, because
	// unapplied log entries name them. Whether the state references them is known only
	// when their pin is released.
	replay  map[cluster.BodyID]struct{}
	limit   int // maxMissing
	live    Live
	scan    int // counts scans begun
	cursor  cluster.BodyID
	found   uint64 // bytes that the scan has found missing up to the cursor
	after   uint64 // the scan waits until this index is applied
	scanned bool   // the scan has come to the end
	begun   bool   // Reconcile was called: pins are in place
	gone    uint64 // whole only once this index is applied
	busy    bool   // a fill is running
}

// lack is one missing body.
type lack struct {
	ref   cluster.BodyRef
	index uint64 // at least the index of the entry that names the body
	heal  bool   // the body was stored here before
	tries int
	next  time.Time
}

func (b *backfill) init() {
	b.missing = make(map[cluster.BodyID]*lack)
	b.replay = make(map[cluster.BodyID]struct{})
	b.limit = maxMissing
}

// restartScan begins the scan again; called with the lock.
func (b *backfill) restartScan() {
	b.scan++
	b.found = 0
	b.scanned, b.cursor = false, cluster.BodyID{}
}

func (b *backfill) len() int { return int(b.n.Load()) }

// isQueued reports whether a body is known to be missing.
func (b *backfill) isQueued(id cluster.BodyID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.missing[id] != nil
}

// add queues bodies that are not queued yet; called without group.mu. A member below
// index cannot prove them gone (R8). For a body that the state references, index is
// this node's applied index.
func (b *backfill) add(s *Store, index uint64, heal bool, refs ...cluster.BodyRef) {
	b.mu.Lock()
	for _, r := range refs {
		if l := b.missing[r.ID]; l != nil {
			l.index = max(l.index, index)
			continue
		}
		if len(b.missing) >= b.limit && b.live != nil {
			// The queue is full. The scan finds the body once the entry that names it has
			// been applied.
			b.after = max(b.after, index)
			b.restartScan()
			break
		}
		b.missing[r.ID] = &lack{ref: r, index: index, heal: heal}
	}
	b.n.Store(int64(len(b.missing)))
	b.mu.Unlock()
	s.wakeFill()
}

// dequeueBody dequeues a body that has arrived or is no longer needed. It reports whether
// the body was stored here before.
func (b *backfill) dequeueBody(id cluster.BodyID) (healed bool) {
	if b.n.Load() == 0 && b.replays.Load() == 0 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	l := b.missing[id]
	delete(b.missing, id)
	b.n.Store(int64(len(b.missing)))
	b.markReplayed(id)
	return l != nil && l.heal
}

// dequeueGone dequeues a body that no member needs at index d, unless a later entry, such
// as a Recall, has named it since.
func (b *backfill) dequeueGone(id cluster.BodyID, d uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if l := b.missing[id]; l == nil || l.index <= d {
		delete(b.missing, id)
		b.n.Store(int64(len(b.missing)))
		b.markReplayed(id)
	}
}

// markReplayed takes a body off the replay set; called with the lock.
func (b *backfill) markReplayed(id cluster.BodyID) {
	delete(b.replay, id)
	b.replays.Store(int64(len(b.replay)))
}

// handleUnpinned handles missing bodies whose last pin was released. Before a restart, a
// committed entry may have been stored while its body was still in transit. That body
// is in no queue, and the scan may have run before the entry was applied.
func (g *group) handleUnpinned(refs []cluster.BodyRef) {
	b := &g.back
	if !b.ready() {
		return // the scan has yet to run and will see the applied entry
	}
	index := max(g.s.opts.Live.Applied(g.id), 1)
	for _, r := range refs {
		// stillWanted repeats the lookup and handles an error.
		if ref, err := g.s.opts.Live.Referenced(g.id, r.ID); ref || err != nil {
			b.add(g.s, index, false, r)
		}
		b.mu.Lock()
		b.markReplayed(r.ID)
		b.mu.Unlock()
	}
}

// requireApplied keeps the group from being complete until index d is applied.
func (b *backfill) requireApplied(d uint64) {
	b.mu.Lock()
	b.gone = max(b.gone, d)
	b.mu.Unlock()
}

func (b *backfill) ready() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.begun
}

// dueBodies returns at most n bodies that are due, and the highest index of an entry that
// names one of them.
func (b *backfill) dueBodies(now time.Time, n int) (refs []cluster.BodyRef, index uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.missing {
		if len(refs) >= n {
			break
		}
		if l.next.After(now) {
			continue
		}
		refs = append(refs, l.ref)
		index = max(index, l.index)
	}
	return refs, index
}

// Backfill implements cluster.Gate: bodies of a committed entry that are not
// here are fetched in the background.
func (s *Store) Backfill(group cluster.GroupID, index uint64, refs []cluster.BodyRef) {
	g, err := s.ensureGroup(group)
	if err != nil {
		return // closed or failed: Reconcile finds them after the restart
	}
	var missing []cluster.BodyRef
	g.mu.Lock()
	for _, r := range refs {
		if _, ok := g.locateBody(r.ID); !ok {
			missing = append(missing, r)
			continue
		}
		// The body arrived before its entry and is not pinned. It is still unreferenced but must not be
		// freed while an entry names it (R11), so check it only once the entry is durable.
		if _, hinted := g.dead[r.ID]; hinted || len(g.dead) < maxDead {
			g.dead[r.ID] = max(g.dead[r.ID], index)
		}
	}
	g.mu.Unlock()
	if len(missing) > 0 {
		g.back.add(s, index, false, missing...)
	}
}

// Reconcile compares the group's bodies with the references in its state. It queues
// missing bodies for backfill and allows unreferenced ones to be reclaimed from now
// on. Call it after every start, once the bodies named by log entries above the
// durable index are pinned, and after an install. It returns when the first scan ends
// or the queue is full; Run then continues the scan.
func (s *Store) Reconcile(ctx context.Context, group cluster.GroupID, live Live) error {
	g, err := s.ensureGroup(group)
	if err != nil {
		return err
	}
	g.markIncomplete(live)
	return g.scanLive(ctx)
}

// markIncomplete restarts the comparison and marks the node as not complete.
func (g *group) markIncomplete(live Live) {
	b := &g.back
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, seg := range g.segs {
		seg.swept = false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.live, b.begun = live, true
	b.restartScan()
	for id := range g.pins {
		if _, here := g.locateBody(id); !here {
			b.replay[id] = struct{}{}
		}
	}
	b.replays.Store(int64(len(b.replay)))
}

// scanLive goes on with the comparison until the queue is full.
func (g *group) scanLive(ctx context.Context) error {
	b := &g.back
	index := g.s.opts.Live.Applied(g.id)
	b.mu.Lock()
	live := b.live
	cursor := b.cursor
	found := b.found
	scan := b.scan
	idle := b.scanned || live == nil || index < b.after
	b.mu.Unlock()
	if idle {
		return nil
	}
	for ref, err := range live(cursor) {
		if err != nil {
			return fmt.Errorf("comparing with the state: %w", err)
		}
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("comparing with the state: %w", err)
		}
		g.mu.Lock()
		_, here := g.locateBody(ref.ID)
		g.mu.Unlock()
		if !here {
			if b.len() >= b.limit {
				b.pauseScan(scan, cursor, found)
				return nil
			}
			b.add(g.s, max(index, 1), false, ref)
			found += uint64(ref.Size)
		}
		cursor = ref.ID
	}
	b.mu.Lock()
	if b.scan == scan {
		b.scanned = true
	}
	b.mu.Unlock()
	return nil
}

// pauseScan notes where a scan stopped because the queue is full, unless another
// has begun meanwhile.
func (b *backfill) pauseScan(scan int, cursor cluster.BodyID, found uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.scan == scan {
		b.cursor = cursor
		b.found = found
	}
}

// estimateMissing returns the bytes of the missing bodies. Ids are hashes, so the part that a paused
// scan has seen is a fair sample of the rest.
func (b *backfill) estimateMissing() (size uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.missing {
		size += uint64(l.ref.Size)
	}
	seen := float64(binary.BigEndian.Uint64(b.cursor[:])) / (1 << 64)
	if b.scanned || seen == 0 {
		return size
	}
	return size + uint64(float64(b.found)*(1-seen)/seen)
}

// EstimateMissing returns about how many bytes of bodies this node still has to fetch.
func (s *Store) EstimateMissing() (size uint64) {
	for _, g := range s.sortedGroups() {
		size += g.back.estimateMissing()
	}
	return size
}

// Complete implements cluster.Gate: every body that the group's state refers to
// is durable here, as far as Reconcile and the gate know.
func (s *Store) Complete(group cluster.GroupID) bool {
	g := s.findGroup(group)
	if g == nil {
		return false
	}
	applied := s.opts.Live.Applied(group)
	b := &g.back
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.scanned && len(b.missing) == 0 && len(b.replay) == 0 && applied >= b.gone
}

// wakeFill makes Run look at the queues.
func (s *Store) wakeFill() {
	select {
	case s.fillKick <- struct{}{}:
	default:
	}
}

// fillLoop runs the backfill of all groups until ctx ends.
func (s *Store) fillLoop(ctx context.Context) {
	slots := make(chan struct{}, backfillGroups)
	var wg sync.WaitGroup
	for ctx.Err() == nil {
		for _, g := range s.sortedGroups() {
			if s.opts.Peers == nil || !g.beginFill() {
				continue
			}
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				g.releaseFill()
				continue
			}
			wg.Go(func() {
				defer func() {
					g.releaseFill()
					<-slots
				}()
				g.fetchDue(ctx)
			})
		}
		select {
		case <-ctx.Done():
		case <-cluster.Tick(backfillRest):
		case <-s.fillKick:
		}
	}
	wg.Wait() // not deferred, because that would hold back a panic
}

func (g *group) beginFill() bool {
	b := &g.back
	b.mu.Lock()
	defer b.mu.Unlock()
	mustScan := !b.scanned && b.live != nil
	hasWork := len(b.missing) > 0 || mustScan
	if b.busy || !hasWork {
		return false
	}
	b.busy = true
	return true
}

func (g *group) releaseFill() {
	g.back.mu.Lock()
	g.back.busy = false
	g.back.mu.Unlock()
}

// fetchDue fetches the bodies that are due. The members take turns as their source, to share the load.
func (g *group) fetchDue(ctx context.Context) {
	begun := time.Now()
	firstTurn := int(g.s.opts.Peers.Self()[0]) // so that nodes that copy at once may use different sources
	for ctx.Err() == nil {
		if g.back.len() <= g.back.limit/2 {
			if err := g.scanLive(ctx); err != nil {
				g.s.log.Warn("could not scan for missing bodies", "group", g.id, "err", err)
				return
			}
		}
		refs, index := g.back.dueBodies(time.Now(), backfillBatch)
		refs = g.stillWanted(refs, index)
		if len(refs) == 0 || len(g.s.opts.Members(g.id)) == 0 {
			return
		}
		turn := firstTurn + int(time.Since(begun)/backfillTurn)
		var calls sync.WaitGroup
		for share := range slices.Chunk(refs, (len(refs)+backfillCalls-1)/backfillCalls) {
			calls.Go(func() { g.fillShare(ctx, turn, index, share) })
		}
		calls.Wait()
	}
}

// fillShare asks the members in turn for bodies, and postpones those that none supplies.
func (g *group) fillShare(ctx context.Context, turn int, index uint64, refs []cluster.BodyRef) {
	asked := len(refs)
	allAnswered := true
	for _, peer := range g.fetchSources(cluster.NodeID{}, turn) {
		if len(refs) == 0 || ctx.Err() != nil {
			break
		}
		var err error
		refs, err = g.fetchInto(ctx, g.s.net.backPulls, peer, index, refs)
		if err != nil {
			allAnswered = false
			g.s.stats.pullFailed.Add(1)
			g.s.log.Debug("backfill failed", "group", g.id, "peer", peer, "err", err)
		}
	}
	g.s.stats.backfilled.Add(uint64(asked - len(refs)))
	if len(refs) > 0 && allAnswered && ctx.Err() == nil {
		g.s.stats.noGive.Add(1)
	}
	now := time.Now()
	b := &g.back
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range refs {
		if l := b.missing[r.ID]; l != nil {
			backoff := backfillRest << min(l.tries, 6)
			l.next = now.Add(min(backoff, backfillMaxGap))
			l.tries++
		}
	}
}

// stillWanted removes bodies that have arrived or died from the queue and from refs. Those that are
// on their way stay in the queue only.
func (g *group) stillWanted(refs []cluster.BodyRef, index uint64) []cluster.BodyRef {
	applied := g.s.opts.Live.Applied(g.id)
	keep := refs[:0]
	for _, r := range refs {
		g.mu.Lock()
		_, here := g.tab.get(keyOf(r.ID))
		pinned := g.pins[r.ID] > 0 // an entry still to be applied names it
		_, isPulled := g.pulling[r.ID]
		isWritten := g.inflight[r.ID] != nil
		g.mu.Unlock()
		dead := false
		if !here && !pinned && applied >= index {
			referenced, err := g.s.opts.Live.Referenced(g.id, r.ID)
			dead = err == nil && !referenced
		}
		if here || dead {
			g.back.dequeueBody(r.ID)
			continue
		}
		if !isPulled && !isWritten && !g.isArriving(r.ID) {
			keep = append(keep, r)
		}
	}
	return keep
}
