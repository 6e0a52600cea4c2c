package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Limits for reading many objects or files.
const (
	// ParallelRequests is how many requests a storage gets at once.
	ParallelRequests = 16
	// windowBytes and windowObjects bound what GetEach reads ahead.
	windowBytes   = 64 << 20
	windowObjects = 1 << 15
	// maxSpan is the size at which a request takes no further object.
	maxSpan = 4 << 20
	// maxGap is how many unwanted bytes between two objects are read to save a request.
	maxGap = 128 << 10
)

// Get reads and verifies an object. It returns ErrMissing if the object is absent and
// ErrDamaged if its bytes have changed. If several packs have the object, one intact copy suffices.
func (r *Repo) Get(ctx context.Context, k Kind, id ID) ([]byte, error) {
	o := object{k, id}
	first, ok := r.locateObject(o)
	if !ok {
		return nil, fmt.Errorf("%w: object %s", ErrMissing, id)
	}
	var failure error
	for _, l := range append([]loc{first}, r.copies[o]...) {
		b, err := r.readCopy(ctx, o, l)
		if err == nil {
			return b, nil
		}
		if failure == nil || isLoss(failure) { // the object is lost only if each copy is
			failure = err
		}
	}
	return nil, failure
}

// isLoss reports whether err means that data is gone, and not that the storage has failed.
func isLoss(err error) bool { return errors.Is(err, ErrMissing) || errors.Is(err, ErrDamaged) }

// readCopy reads and verifies the copy of an object at l.
func (r *Repo) readCopy(ctx context.Context, o object, l loc) ([]byte, error) {
	pack := r.packs[l.pack]
	b, err := r.st.Read(ctx, packName(pack), int64(l.off), int64(l.size))
	if errors.Is(err, ErrMissing) {
		// A prune may have written it elsewhere since this was opened.
		now, reopenErr := r.reopenIfPruned(ctx, pack)
		if reopenErr != nil {
			return nil, reopenErr
		}
		if now != nil {
			return now.Get(ctx, o.kind, o.id)
		}
	}
	if err != nil {
		return nil, err
	}
	if sha256.Sum256(b) != l.sum {
		return nil, fmt.Errorf("%w: object %s in pack %s", ErrDamaged, o.id, pack)
	}
	return b, nil
}

// Fetched is an object that GetEach has read.
type Fetched struct {
	ID   ID
	Data []byte
	// Lost is ErrMissing or ErrDamaged if the repository cannot supply the object.
	Lost error

	at loc
}

// GetEach calls fn for each of the objects, in order, and stops at the first error of fn or of the
// storage. It reads ahead with concurrent requests, and neighbours in a pack share a request.
// fn may keep the data.
func (r *Repo) GetEach(ctx context.Context, k Kind, ids []ID, fn func(Fetched) error) error {
	for len(ids) > 0 {
		window := r.locateWindow(k, ids)
		ids = ids[len(window):]
		readers, readCtx := errgroup.WithContext(ctx)
		readers.SetLimit(ParallelRequests)
		for _, span := range findSpans(window) {
			readers.Go(func() error { return r.readSpan(readCtx, k, span) })
		}
		if err := readers.Wait(); err != nil {
			return err
		}
		for _, f := range window {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := fn(f); err != nil {
				return err
			}
		}
	}
	return nil
}

// locateWindow returns as many of the first objects as may be in memory together, without data.
func (r *Repo) locateWindow(k Kind, ids []ID) []Fetched {
	var window []Fetched
	var size int64
	for _, id := range ids {
		at, ok := r.locateObject(object{k, id})
		f := Fetched{ID: id, at: at}
		if !ok {
			f.Lost = fmt.Errorf("%w: object %s", ErrMissing, id)
		}
		window = append(window, f)
		size += int64(at.size)
		if size >= windowBytes || len(window) == windowObjects {
			break
		}
	}
	return window
}

func (l loc) findEnd() int64 { return int64(l.off) + int64(l.size) }

func compareLocations(a, b loc) int {
	return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.off, b.off), cmp.Compare(a.size, b.size))
}

// findSpans divides the objects that are present into runs that one request reads.
func findSpans(window []Fetched) [][]*Fetched {
	var rest []*Fetched
	for i := range window {
		if window[i].Lost == nil {
			rest = append(rest, &window[i])
		}
	}
	slices.SortFunc(rest, func(a, b *Fetched) int { return compareLocations(a.at, b.at) })

	var spans [][]*Fetched
	for len(rest) > 0 {
		n := 1
		for n < len(rest) && extendsSpan(rest[0].at, rest[n-1].at, rest[n].at) {
			n++
		}
		spans = append(spans, rest[:n])
		rest = rest[n:]
	}
	return spans
}

// extendsSpan reports whether the request for the objects from first to last should also read next.
func extendsSpan(first, last, next loc) bool {
	return next.pack == first.pack && int64(next.off)-last.findEnd() <= maxGap && next.findEnd()-int64(first.off) <= maxSpan
}

// readSpan reads a run of objects. Those that it does not get intact it leaves to Get, which finds
// what a truncated pack still has, other copies, and what a prune has moved.
func (r *Repo) readSpan(ctx context.Context, k Kind, span []*Fetched) error {
	first, last := span[0].at, span[len(span)-1].at
	data, spanErr := r.st.Read(ctx, packName(r.packs[first.pack]), int64(first.off), last.findEnd()-int64(first.off))
	for _, f := range span {
		if spanErr == nil {
			b := data[f.at.off-first.off:][:f.at.size]
			if sha256.Sum256(b) == f.at.sum {
				f.Data = bytes.Clone(b) // so that the gaps do not stay in memory
				continue
			}
		}
		b, err := r.Get(ctx, k, f.ID)
		if err != nil && !isLoss(err) {
			return err
		}
		f.Data, f.Lost = b, err
	}
	return nil
}

// GetBodies is GetEach in the order of the packs, so that it reads each pack once.
func (r *Repo) GetBodies(ctx context.Context, list []Body, fn func(Fetched) error) error {
	type place struct{ pack, off, inList uint32 }
	places := make([]place, len(list))
	for i, b := range list {
		at, _ := r.locateObject(object{KindBody, b.ID}) // GetEach reports an absent one
		places[i] = place{at.pack, at.off, uint32(i)}
	}
	slices.SortFunc(places, func(a, b place) int {
		return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.off, b.off))
	})
	for batch := range slices.Chunk(places, windowObjects) {
		ids := make([]ID, len(batch))
		for i, p := range batch {
			ids[i] = list[p.inList].ID
		}
		if err := r.GetEach(ctx, KindBody, ids, fn); err != nil {
			return err
		}
	}
	return nil
}

// readConcurrently calls read for ParallelRequests items at a time, and use with each result, in
// order and on the caller's goroutine. It stops when use returns an error or ctx ends.
func readConcurrently[T, R any](ctx context.Context, items []T, read func(T) (R, error), use func(T, R, error) error) error {
	for batch := range slices.Chunk(items, ParallelRequests) {
		results := make([]R, len(batch))
		errs := make([]error, len(batch))
		var readers sync.WaitGroup
		for i, item := range batch {
			readers.Go(func() { results[i], errs[i] = read(item) })
		}
		readers.Wait()
		if err := ctx.Err(); err != nil {
			return err
		}
		for i, item := range batch {
			if err := use(item, results[i], errs[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
