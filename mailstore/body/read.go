package body

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/mailstore"
)

// Handle reads one body. It stays readable until Close, whatever becomes of
// the body meanwhile. ReadAt may be called concurrently.
type Handle struct {
	size   int64
	mem    io.ReaderAt // a body in memory or in a bucket
	s      *Store
	seg    *segment
	file   io.ReaderAt
	off    int64
	closed atomic.Bool
	free   func() // releases the record, or a fetched body's memory reservation
}

var _ io.ReaderAt = (*Handle)(nil)

// Open returns a reader of a body on this node, or cluster.ErrNotHere.
func (s *Store) Open(group cluster.GroupID, id cluster.BodyID) (*Handle, error) {
	g := s.findGroup(group)
	if g == nil {
		return nil, cluster.ErrNotHere
	}
	for {
		g.mu.Lock()
		p, ok := g.locateBody(id)
		seg := g.segs[p.seq]
		if ok {
			g.readers[p]++ // no hole is punched under a reader (R17)
		}
		g.mu.Unlock()
		if !ok {
			return nil, cluster.ErrNotHere
		}
		h, err := s.openAt(seg, p)
		if err == nil {
			h.free = func() { g.removeReader(p) }
			return h, nil
		}
		g.removeReader(p)
		if !errors.Is(err, errSegmentGone) { // else reclaim moved it between the two locks
			return nil, err
		}
	}
}

func (g *group) removeReader(p place) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.readers[p]--
	if g.readers[p] == 0 {
		delete(g.readers, p)
	}
}

func (s *Store) openAt(seg *segment, p place) (*Handle, error) {
	f, err := s.files.acquire(seg)
	if err != nil {
		return nil, err
	}
	return &Handle{size: int64(p.size), s: s, seg: seg, file: f, off: int64(p.off) + recHeaderLen}, nil
}

// Size returns the length of the body in bytes.
func (h *Handle) Size() int64 { return h.size }

// ReadAt implements io.ReaderAt. Disk errors are wrapped in mailstore.ErrDamaged;
// Store.Verify then confirms the damage and starts the repair.
func (h *Handle) ReadAt(p []byte, off int64) (int, error) {
	if h.mem != nil {
		return h.mem.ReadAt(p, off)
	}
	if off < 0 {
		return 0, errors.New("negative offset")
	}
	if off >= h.size {
		return 0, io.EOF
	}
	want := p[:min(int64(len(p)), h.size-off)]
	n, err := h.file.ReadAt(want, h.off+off)
	h.s.stats.readBytes.Add(uint64(n))
	if n < len(want) {
		h.s.readFailed()
		if errors.Is(err, io.EOF) { // a reader would take it for the end of the body
			err = errors.New("the file ends too early")
		}
		return n, fmt.Errorf("read body: %w: %w", mailstore.ErrDamaged, err)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Close releases the body. Closing twice is allowed.
func (h *Handle) Close() error {
	h.release()
	return nil
}

func (h *Handle) release() {
	if h.closed.Swap(true) {
		return
	}
	if h.seg != nil {
		h.s.files.release(h.seg)
	}
	if h.free != nil {
		h.free()
	}
}

// Verify reads a body on this node whole and compares it with its id. When it
// is damaged it is set aside, fetched again from a member in the background,
// and the error is mailstore.ErrDamaged. Readers call it when a body does not
// open.
func (s *Store) Verify(ctx context.Context, group cluster.GroupID, id cluster.BodyID) error {
	g := s.findGroup(group)
	if g == nil {
		return cluster.ErrNotHere
	}
	for {
		g.mu.Lock()
		p, ok := g.tab.get(keyOf(id))
		seg := g.segs[p.seq]
		g.mu.Unlock()
		if !ok {
			return cluster.ErrNotHere
		}
		err := g.verifyRecord(ctx, seg, indexEntry{id, p.off, p.size}, nil)
		switch {
		case errors.Is(err, errSegmentGone):
			continue // reclaim moved it meanwhile
		case errors.Is(err, mailstore.ErrDamaged):
			if !g.quarantineBody(cluster.BodyRef{ID: id, Size: p.size}, p) {
				continue
			}
			return errors.Join(err, g.saveNotes())
		}
		return err
	}
}

// verifyRecord reads one record and checks header and hash. With pace it goes no
// faster than that allows.
func (g *group) verifyRecord(ctx context.Context, seg *segment, e indexEntry, pace *rate.Limiter) error {
	f, err := g.s.files.acquire(seg)
	if err != nil {
		return err
	}
	defer g.s.files.release(seg)
	sum := sha256.New()
	buf := make([]byte, min(recHeaderLen+int64(e.size), 256<<10))
	off := int64(e.off)
	left := recHeaderLen + int64(e.size)
	for first := true; left > 0; first = false {
		b := buf[:min(left, int64(len(buf)))]
		if err := waitBytes(ctx, pace, len(b)); err != nil {
			return err
		}
		if n, err := f.ReadAt(b, off); n < len(b) {
			g.s.readFailed()
			return fmt.Errorf("%w: %w", mailstore.ErrDamaged, err)
		}
		off += int64(len(b))
		left -= int64(len(b))
		if first {
			if err := checkRecord(b, seg, e); err != nil {
				return err
			}
			b = b[recHeaderLen:]
		}
		sum.Write(b)
	}
	return checkSum(sum, e.id)
}

// checkRecord compares a record's header with what the index says of it.
func checkRecord(b []byte, seg *segment, e indexEntry) error {
	h, err := parseRecHeader(b, seg.salt, e.off)
	if err != nil {
		return fmt.Errorf("%w: %w", mailstore.ErrDamaged, err)
	}
	if h.id != e.id || h.size != e.size {
		return fmt.Errorf("%w: the record holds a different body", mailstore.ErrDamaged)
	}
	return nil
}

func checkSum(sum hash.Hash, id cluster.BodyID) error {
	var got cluster.BodyID
	sum.Sum(got[:0])
	if got != id {
		return fmt.Errorf("%w: hash differs", mailstore.ErrDamaged)
	}
	return nil
}

// quarantineBody takes a damaged body out of the table, so that it counts as
// missing and is fetched again. Its segment is rewritten soon, without it. It returns
// false if the body is no longer at p, whose record may then have been erased.
func (g *group) quarantineBody(ref cluster.BodyRef, p place) bool {
	g.mu.Lock()
	if cur, ok := g.tab.get(keyOf(ref.ID)); !ok || cur != p {
		g.mu.Unlock()
		return false
	}
	g.tab.del(keyOf(ref.ID))
	g.markDead(p, time.Now())
	seg := g.segs[p.seq]
	if seg.damaged == nil {
		seg.damaged = make(map[uint32]struct{})
	}
	seg.damaged[p.off] = struct{}{}
	g.mu.Unlock()
	g.s.stats.damaged.Add(1)
	g.s.log.Error("damaged body set aside", "group", g.id, "segment", p.seq, "offset", p.off)
	if g.s.opts.Healed != nil {
		g.s.opts.Healed(g.id, ref.ID, false)
	}
	g.back.add(g.s, max(g.s.opts.Live.Applied(g.id), 1), true, ref)
	return true
}

// Pin keeps bodies from being reclaimed until release is called. The gate's
// caller and the proposer pin before they check that a body is here, until the
// entry that names it is durably applied or overwritten. Bodies need not be
// here yet.
func (s *Store) Pin(group cluster.GroupID, refs []cluster.BodyRef) (release func()) {
	g, err := s.ensureGroup(group)
	if err != nil || len(refs) == 0 {
		return func() {} // closed or failed: nothing is reclaimed any more
	}
	refs = slices.Clone(refs)
	g.mu.Lock()
	for i := range refs {
		g.pins[refs[i].ID]++
	}
	g.mu.Unlock()
	var once atomic.Bool
	return func() {
		if once.Swap(true) {
			return
		}
		var absent []cluster.BodyRef
		g.mu.Lock()
		for _, r := range refs {
			g.pins[r.ID]--
			if g.pins[r.ID] > 0 {
				continue
			}
			delete(g.pins, r.ID)
			if _, here := g.locateBody(r.ID); !here {
				absent = append(absent, r)
			}
		}
		g.mu.Unlock()
		if len(absent) > 0 {
			g.handleUnpinned(absent)
		}
	}
}

// paceBurst is how many bytes a background job may read without a pause.
const paceBurst = 256 << 10

// waitBytes waits until pace allows n bytes. A nil pace sets no limit.
func waitBytes(ctx context.Context, pace *rate.Limiter, n int) error {
	job.ReportProgress(ctx)
	for ; pace != nil && n > 0; n -= paceBurst {
		if err := pace.WaitN(ctx, min(n, paceBurst)); err != nil {
			return err
		}
	}
	return ctx.Err()
}
