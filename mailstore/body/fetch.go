package body

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"altmail.se/altmail/cluster"
)

// callFetch asks a peer for ranges of bodies.
func (g *group) callFetch(ctx context.Context, peer cluster.NodeID, index uint64, items []fetchItem) ([]fetchState, error) {
	s := g.s
	ctx, cancel := cluster.WithStallTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := s.opts.Peers.Call(ctx, peer, cluster.MethodBodyFetch, appendFetch(nil, g.id, index, items))
	if err != nil {
		return nil, fmt.Errorf("fetch body: %w", err)
	}
	r, states, err := parseFetched(resp, len(items))
	if err != nil {
		return nil, err
	}
	s.space.recordReport(peer, r)
	return states, nil
}

// chooseConnection returns the context for a fetch of size bytes, so that a large one holds up no small one.
func chooseConnection(ctx context.Context, size int64) context.Context {
	if size > MaxSmall {
		return cluster.WithBulk(ctx)
	}
	return ctx
}

// unknownSize is the size assumed for a body of unknown size.
const unknownSize = 64 << 10

// bundleSize returns how many of refs are asked for at once, and their bytes.
func bundleSize(refs []cluster.BodyRef, limit int64) (n int, total int64) {
	for n < len(refs) && n < maxItems {
		size := int64(refs[n].Size)
		if size == 0 {
			size = unknownSize
		}
		if n > 0 && total+size > limit {
			break
		}
		total += size
		n++
	}
	return n, total
}

// fetchInto fetches bodies from a peer and stores them. It returns those it
// could not get; err says why if the peer or the disk failed. Bodies the peer
// proves to be gone for the entry at index are noted as such and not returned.
func (g *group) fetchInto(
	ctx context.Context, sem *semaphore.Weighted, peer cluster.NodeID, index uint64, want []cluster.BodyRef,
) (left []cluster.BodyRef, err error) {
	isBackfill := sem == g.s.net.backPulls
	for len(want) > 0 {
		limit := int64(maxRange)
		if isBackfill {
			limit = g.s.net.backBundle.Load()
		}
		n, total := bundleSize(want, limit)
		bundle, rest := want[:n], want[n:]
		weight := min(total, g.s.opts.MaxPullBytes)
		if err := sem.Acquire(ctx, weight); err != nil {
			return append(left, want...), err
		}
		began := time.Now()
		again, missed, err := g.fetchBundle(chooseConnection(ctx, total), peer, index, bundle)
		sem.Release(weight)
		if isBackfill {
			wasFull := len(rest) > 0 && len(missed) == 0
			g.s.net.backBundle.Store(adaptBundle(limit, time.Since(began), wasFull))
			pauseBackfill(ctx, (2*backfillCalls-1)*time.Since(began)) // together they work half of the time
		}
		left = append(left, missed...)
		if err != nil {
			return slices.Concat(left, again, rest), err
		}
		want = append(again, rest...)
	}
	return left, nil
}

// minBundle is the first and lowest limit on the bytes of a bundle of the backfill.
const minBundle = maxRange / 8

// adaptBundle returns the limit for the backfill's next bundle, so that one takes at most about two
// seconds. On a narrow link, one of maxRange would hold up other large fetches for long. A quick
// call proves nothing unless its bundle was full and has arrived.
func adaptBundle(limit int64, took time.Duration, wasFull bool) int64 {
	switch {
	case took < time.Second && wasFull:
		return min(2*limit, maxRange)
	case took > 2*time.Second:
		return max(limit/2, minBundle)
	}
	return limit
}

// maxYield bounds a backfill pause. Work that took longer was waiting for a peer.
const maxYield = 50 * time.Millisecond

// pauseBackfill pauses the backfill for as long as it worked. The backfill is not urgent and
// shares cores and disks with deliveries and reads, here and on the peer.
func pauseBackfill(ctx context.Context, worked time.Duration) {
	t := time.NewTimer(min(worked, maxYield))
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// answer is what a peer's response means for one body of a bundle.
type answer int

const (
	answerGone      answer = iota // the peer proves that the body is dead
	answerAskAgain                // it will come if it is requested with its real size
	answerMissing                 // this peer cannot supply it
	answerWhole                   // the response holds all of it
	answerFirstPart               // the response holds its first range
)

// classifyAnswer interprets a peer's state of a body that was requested for the entry at index.
// isFirst says whether the body was the first of its bundle.
func classifyAnswer(f *fetchState, ref cluster.BodyRef, index uint64, isFirst bool) answer {
	sizeAgrees := ref.Size == 0 || ref.Size == f.size
	switch {
	case f.state == stGone && f.at >= index:
		return answerGone
	case f.state == stLater && !isFirst && sizeAgrees:
		// The response was full. The first body always fits, so asking again cannot loop.
		return answerAskAgain
	case f.state != stDurable:
		return answerMissing
	case len(f.data) == int(f.size):
		return answerWhole
	case len(f.data) == 0 || !sizeAgrees:
		return answerMissing
	case ref.Size == 0:
		// The body exceeds one range. With its real size it gets a bundle of its own.
		return answerAskAgain
	}
	return answerFirstPart
}

// fetchBundle fetches and stores one bundle. The bodies in again can be requested from the same
// peer immediately; those in missed cannot.
func (g *group) fetchBundle(
	ctx context.Context, peer cluster.NodeID, index uint64, refs []cluster.BodyRef,
) (again, missed []cluster.BodyRef, err error) {
	items := make([]fetchItem, len(refs))
	for i := range refs {
		items[i] = fetchItem{id: refs[i].ID, max: maxRange}
	}
	states, err := g.callFetch(ctx, peer, index, items)
	if err != nil {
		return nil, refs, err
	}

	var got fetchedBodies
	for i := range states {
		f := &states[i]
		ref := refs[i]
		switch classifyAnswer(f, ref, index, i == 0) {
		case answerGone:
			g.proveGone(ref.ID, f.at)
			g.back.dequeueGone(ref.ID, f.at)
		case answerAskAgain:
			ref.Size = f.size
			again = append(again, ref)
		case answerMissing:
			missed = append(missed, ref)
		case answerWhole:
			got.add(ref, f.data)
		case answerFirstPart: // such a body is alone in its bundle
			data, err := g.fetchRest(ctx, peer, index, ref, f.data)
			if err != nil {
				return again, append(missed, ref), err
			}
			got.add(ref, data)
		}
	}
	unstored, err := g.storeFetched(ctx, got)
	return again, append(missed, unstored...), err
}

// fetchedBodies holds whole bodies that are not stored yet. refs[i] belongs to items[i].
type fetchedBodies struct {
	refs  []cluster.BodyRef
	items []pushItem
}

func (b *fetchedBodies) add(ref cluster.BodyRef, data []byte) {
	b.refs = append(b.refs, ref)
	b.items = append(b.items, pushItem{ref.ID, data})
}

// storeFetched stores bodies, and returns those that it could not store. The error is the last
// failure on this node. A body that is damaged on the peer is no such failure.
func (g *group) storeFetched(ctx context.Context, got fetchedBodies) (unstored []cluster.BodyRef, lastErr error) {
	for i, err := range g.putMany(ctx, got.items) {
		if err != nil {
			unstored = append(unstored, got.refs[i])
			if !errors.Is(err, errFormat) {
				lastErr = err
			}
			continue
		}
		g.s.stats.pulled.Add(1)
		g.s.stats.pulledBytes.Add(uint64(min(len(got.items[i].data), maxRange))) // fetchRest has counted the rest
	}
	return unstored, lastErr
}

// fetchRest fetches the ranges after the first of a large body.
func (g *group) fetchRest(
	ctx context.Context, peer cluster.NodeID, index uint64, ref cluster.BodyRef, first []byte,
) ([]byte, error) {
	data := make([]byte, 0, ref.Size)
	data = append(data, first...)
	for len(data) < int(ref.Size) {
		states, err := g.callFetch(ctx, peer, index, []fetchItem{{id: ref.ID, off: uint32(len(data)), max: maxRange}})
		if err != nil {
			return nil, err
		}
		f := &states[0]
		isSameBody := f.state == stDurable && f.size == ref.Size
		rangeFits := len(f.data) > 0 && len(data)+len(f.data) <= int(ref.Size)
		if !isSameBody || !rangeFits {
			return nil, fmt.Errorf("a member stopped in the middle of a body: %w", cluster.ErrNotHere)
		}
		data = append(data, f.data...)
		g.s.stats.pulledBytes.Add(uint64(len(f.data))) // the status shows the progress within a large body
	}
	return data, nil
}

// Fetch returns a reader of a body. A body that is missing here is read from a member
// into memory, verified and also stored. ref.Size may be 0 if unknown. cluster.ErrGone
// means that a member proved the body dead, cluster.ErrNotHere that no reachable
// member has it.
func (s *Store) Fetch(ctx context.Context, group cluster.GroupID, ref cluster.BodyRef) (*Handle, error) {
	h, err := s.Open(group, ref.ID)
	if !errors.Is(err, cluster.ErrNotHere) || s.opts.Peers == nil {
		return h, err
	}
	g, err := s.ensureGroup(group)
	if err != nil {
		return nil, err
	}
	if err := g.awaitArrival(ctx, ref.ID); err != nil {
		return nil, err
	}
	if h, err := s.Open(group, ref.ID); !errors.Is(err, cluster.ErrNotHere) {
		return h, err
	}
	index := max(s.opts.Live.Applied(group), 1)
	g.back.add(s, index, false, ref)
	cause := error(cluster.ErrNotHere)
	for _, peer := range g.fetchSources(cluster.NodeID{}, int(ref.ID[0])) {
		h, err := g.fetchOne(ctx, peer, index, ref)
		if err == nil {
			s.stats.readThrough.Add(1)
			return h, nil
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("reading from a member: %w", ctx.Err())
		}
		// A proof that the body is gone outranks a failure, which outranks ErrNotHere.
		if errors.Is(err, cluster.ErrGone) {
			cause = err
		} else if !errors.Is(cause, cluster.ErrGone) && !errors.Is(err, cluster.ErrNotHere) {
			cause = err
		}
	}
	if errors.Is(cause, cluster.ErrGone) || errors.Is(cause, cluster.ErrNotHere) {
		return nil, cause
	}
	return nil, fmt.Errorf("%w: %w", cluster.ErrNotHere, cause)
}

// fetchOne reads a whole body from a peer into memory. Its share of the
// memory for reads is given back when the handle is closed.
func (g *group) fetchOne(ctx context.Context, peer cluster.NodeID, index uint64, ref cluster.BodyRef) (*Handle, error) {
	sem := g.s.net.readPulls
	for {
		weight := min(max(int64(ref.Size), unknownSize), g.s.opts.MaxPullBytes)
		if err := sem.Acquire(ctx, weight); err != nil {
			return nil, err
		}
		data, size, err := g.fetchData(chooseConnection(ctx, int64(ref.Size)), peer, index, ref)
		if err != nil {
			sem.Release(weight)
			return nil, err
		}
		if data == nil {
			sem.Release(weight)
			ref.Size = size // the size is now known
			continue
		}
		if sha256.Sum256(data) != ref.ID {
			sem.Release(weight)
			g.s.stats.badHash.Add(1)
			return nil, fmt.Errorf("%w: bytes do not match their id", errFormat)
		}
		g.s.spawn(func() {
			// Best effort: if it fails the body stays queued for backfill.
			if err := g.putBody(g.s.ctx, ref.ID, data, putMember); err != nil {
				g.s.log.Debug("could not store a body fetched from another node", "group", g.id, "err", err)
			}
		})
		return &Handle{
			size: int64(len(data)),
			mem:  bytes.NewReader(data),
			s:    g.s,
			free: func() { sem.Release(weight) },
		}, nil
	}
}

// fetchData returns the body, or only its size if that was not known and is
// more than one range.
func (g *group) fetchData(
	ctx context.Context, peer cluster.NodeID, index uint64, ref cluster.BodyRef,
) ([]byte, uint32, error) {
	states, err := g.callFetch(ctx, peer, index, []fetchItem{{id: ref.ID, max: maxRange}})
	if err != nil {
		return nil, 0, err
	}
	f := &states[0]
	switch {
	case f.state == stGone:
		return nil, 0, cluster.ErrGone
	case f.state != stDurable:
		return nil, 0, cluster.ErrNotHere
	case len(f.data) == int(f.size):
		return f.data, f.size, nil
	case len(f.data) == 0 || (ref.Size != 0 && ref.Size != f.size):
		return nil, 0, cluster.ErrNotHere
	case ref.Size == 0:
		return nil, f.size, nil
	}
	data, err := g.fetchRest(ctx, peer, index, ref, f.data)
	return data, f.size, err
}
