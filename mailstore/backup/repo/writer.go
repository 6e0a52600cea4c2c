package repo

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Size limits for writing.
const (
	// packSize is the size of a full pack, and the most that a killed puller must fetch
	// again.
	packSize = 16 << 20
	// maxIndexes is the number of small index files at which they are merged.
	maxIndexes = 32
	// largeIndex is the size from which an index file is read in pieces and is not merged.
	largeIndex = 4 << 20
	// indexEvery is the most packs per index file. It bounds the pack tails to read
	// after a puller has died.
	indexEvery = 64
)

// Writer adds to a repository. It holds its lock.
type Writer struct {
	*Repo
	release func() error

	buf     []byte // the objects of the pack being filled
	entries []entry
}

// NewWriter takes the lock of the repository in st and opens it; one that is
// not there is made, unless no cluster is named. It returns ErrLocked if somebody else writes,
// and ErrOther if it holds another cluster's backups. With a cluster, the objects of
// unreadable packs count as missing. Close it.
func NewWriter(ctx context.Context, st Storage, cluster string, options ...Option) (_ *Writer, err error) {
	// Locking writes, so a place that cannot be used is refused first.
	_, err = readConfig(ctx, st)
	mayCreate := cluster != "" && errors.Is(err, ErrNoRepo)
	if err != nil && !mayCreate {
		return nil, err
	}
	release, err := st.Lock(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, release())
		}
	}()
	r, err := Open(ctx, st, options...)
	if errors.Is(err, ErrNoRepo) && cluster != "" {
		if _, rerr := st.Read(ctx, configName, 0, -1); !errors.Is(rerr, ErrMissing) {
			return nil, err // something else lies there
		}
		if err := createRepo(ctx, st, cluster); err != nil {
			return nil, err
		}
		r, err = Open(ctx, st, options...)
	}
	if err != nil {
		return nil, err
	}
	if cluster != "" && r.Cluster() != Lineage(cluster) {
		return nil, fmt.Errorf("%w: it belongs to %s, not to %s", ErrOther, r.Cluster(), Lineage(cluster))
	}
	w := &Writer{Repo: r, release: release}
	if cluster != "" {
		if err := w.checkPacks(ctx); err != nil {
			return nil, err
		}
	}
	return w, nil
}

// Put adds an object that is not here. It may be lost until Flush. id and
// bytes of a body or a list must belong together (ErrDamaged).
func (w *Writer) Put(ctx context.Context, k Kind, id ID, data []byte) error {
	if w.Has(k, id) {
		return nil
	}
	if len(data) > maxObject || !k.valid() {
		return fmt.Errorf("cannot store an object of kind %d and %d bytes", k, len(data))
	}
	sum := ID(sha256.Sum256(data))
	if k != KindSealed && sum != id {
		return fmt.Errorf("%w: bytes do not match their id %s", ErrDamaged, id)
	}
	if len(w.buf) > 0 && len(w.buf)+len(data) > packSize {
		if err := w.Flush(ctx); err != nil {
			return err
		}
	}
	if len(w.buf) == 0 {
		w.buf = append(w.buf[:0], packMagic...)
	}
	w.entries = append(w.entries, entry{k, id, uint32(len(w.buf)), uint32(len(data)), sum})
	w.buf = append(w.buf, data...)
	// Known from now on, so that the same is not asked for twice; readable
	// after Flush.
	w.setLocation(object{k, id}, loc{pendingPack, w.entries[len(w.entries)-1].off, uint32(len(data)), sum})
	return nil
}

// pendingPack stands for the pack that is being filled.
const pendingPack = 1<<32 - 1

// Flush makes all objects added by Put durable, and reads them back.
func (w *Writer) Flush(ctx context.Context) error {
	if len(w.entries) > 0 {
		if err := w.writePack(ctx); err != nil {
			return err
		}
	}
	unindexed := 0
	for _, p := range w.loose {
		unindexed += len(p.entries)
	}
	if len(w.loose) >= indexEvery || unindexed*entryLen >= 2*largeIndex {
		return w.updateIndex(ctx)
	}
	return nil
}

// writePack writes the pack that is being filled, and begins a new one.
func (w *Writer) writePack(ctx context.Context) error {
	tail := packTail(w.entries)
	h := sha256.New()
	h.Write(w.buf)
	h.Write(tail)
	id := ID(h.Sum(nil))
	_, existed := w.sizes[id]
	if err := writeChecked(ctx, w.st, packFolder+"/"+id.String(), existed, w.buf, tail); err != nil {
		return err
	}
	p := packIndex{id, slices.Clone(w.entries)}
	for _, e := range p.entries {
		w.setLocation(object{e.kind, e.id}, loc{uint32(len(w.packs)), e.off, e.size, e.sum})
	}
	w.sizes[id] = int64(len(w.buf) + len(tail))
	w.packs = append(w.packs, id)
	delete(w.Bad, packFolder+"/"+id.String())
	delete(w.unreadable, id)
	w.loose = append(w.loose, p)
	w.buf, w.entries = w.buf[:0], w.entries[:0]
	return nil
}

// updateIndex writes an index file for the unindexed packs, and merges the index files when
// there are many, or when readers must prefer new copies to those in unreadable packs.
func (w *Writer) updateIndex(ctx context.Context) error {
	many := len(w.indexes) >= maxIndexes
	cannotMerge := many && len(w.Bad) > 0
	hasNewCopies := len(w.unreadable) > 0 && len(w.loose) > 0
	if cannotMerge || hasNewCopies {
		return w.rewriteIndex(ctx)
	}
	if many {
		if err := w.mergeSmallIndexes(ctx); err != nil {
			return err
		}
	}
	if len(w.loose) == 0 {
		return nil
	}
	id, err := w.writeIndex(ctx, w.loose)
	if err != nil {
		return err
	}
	w.indexes = append(w.indexes, id)
	w.loose = nil
	return nil
}

// mergeSmallIndexes replaces the small index files by one, if there are maxIndexes of them. Unlike
// rewriteIndex, it needs a bounded amount of memory.
func (w *Writer) mergeSmallIndexes(ctx context.Context) error {
	files, err := w.st.List(ctx, indexFolder)
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(f File) bool { return f.Size >= largeIndex })
	if len(files) < maxIndexes {
		return nil
	}
	var ps []packIndex
	var old []ID
	for _, f := range files {
		id, err := parseID(f.Name)
		if err != nil {
			return err
		}
		err = w.readIndex(ctx, id, f.Size, func(p packIndex) { ps = append(ps, p) })
		if err != nil {
			return err
		}
		old = append(old, id)
	}
	merged, err := w.writeIndex(ctx, append(ps, w.loose...))
	if err != nil {
		return err
	}
	w.loose = nil
	w.indexes = append(slices.DeleteFunc(w.indexes, func(id ID) bool { return slices.Contains(old, id) }), merged)
	for _, id := range old {
		if id == merged {
			continue
		}
		if err := w.st.Remove(ctx, indexFolder+"/"+id.String()); err != nil {
			return err
		}
	}
	return nil
}

func (w *Writer) writeIndex(ctx context.Context, ps []packIndex) (ID, error) {
	b := encodeIndex(ps)
	id := ID(sha256.Sum256(b))
	return id, writeChecked(ctx, w.st, indexFolder+"/"+id.String(), slices.Contains(w.indexes, id), b)
}

// rewriteIndex writes one index file of all packs that are there, then removes the
// others, the unreadable ones too: what they said is in the new one.
func (w *Writer) rewriteIndex(ctx context.Context) error {
	var ps []packIndex
	last := map[ID]int{} // 1 for damaged packs: readers use the first copy of an object
	for id := range w.sizes {
		var es []entry
		err := ErrDamaged
		if w.unreadable[id] == nil {
			es, err = w.readTail(ctx, id)
		}
		if errors.Is(err, ErrDamaged) {
			// Verify reports this pack. Only the old index files still list its objects.
			last[id] = 1
			es, err = w.indexedEntries(ctx, id)
		}
		if err != nil {
			return err
		}
		if len(es) > 0 {
			ps = append(ps, packIndex{id, es})
		}
	}
	slices.SortFunc(ps, func(a, b packIndex) int {
		return cmp.Or(last[a.pack]-last[b.pack], slices.Compare(a.pack[:], b.pack[:]))
	})
	id, err := w.writeIndex(ctx, ps)
	if err != nil {
		return err
	}
	old, err := w.st.List(ctx, indexFolder)
	if err != nil {
		return err
	}
	for _, f := range old {
		if f.Name == id.String() {
			continue
		}
		if err := w.st.Remove(ctx, indexFolder+"/"+f.Name); err != nil {
			return err
		}
		delete(w.Bad, indexFolder+"/"+f.Name)
	}
	w.indexes, w.loose = []ID{id}, nil
	return nil
}

// indexedEntries returns the entries that the index files list for a pack, if any.
func (w *Writer) indexedEntries(ctx context.Context, pack ID) ([]entry, error) {
	for _, id := range w.indexes {
		b, err := w.st.Read(ctx, indexFolder+"/"+id.String(), 0, -1)
		if err != nil {
			return nil, err
		}
		ps, err := decodeIndex(id, b)
		if err != nil {
			return nil, err
		}
		for _, p := range ps {
			if p.pack == pack {
				return p.entries, nil
			}
		}
	}
	return nil, nil
}

// Commit makes all objects durable and then writes the snapshot. It refuses a snapshot
// that names a missing object other than those in s.Unavailable.
func (w *Writer) Commit(ctx context.Context, s *Snapshot) error {
	if err := w.Flush(ctx); err != nil {
		return err
	}
	if err := w.updateIndex(ctx); err != nil {
		return err
	}
	b, err := encodeSnapshot(s)
	if err != nil {
		return err
	}
	read, err := decodeSnapshot(b)
	if err != nil {
		return err
	}
	if _, err := read.Check(); err != nil {
		return err
	}
	lost := 0
	count := func(k Kind, id ID, here bool) {
		if !here && (k != KindBody || !s.Unavailable[id]) {
			lost++
		}
	}
	count(KindSealed, read.Core.Head, w.Has(KindSealed, read.Core.Head))
	for i := range slices.Backward(read.Parts) { // the last group is still selected
		bodies, err := w.Bodies(ctx, read, i)
		if err != nil {
			return err
		}
		if err := w.SelectBodies(ctx, bodies); err != nil {
			return err
		}
		w.forEachInPart(read.Parts[i], bodies, count)
	}
	w.forEachLogObject(read, count)
	if lost > 0 {
		return fmt.Errorf("%w: %d objects of the snapshot", ErrMissing, lost)
	}
	if err := writeChecked(ctx, w.st, snapshotName(read), false, b); err != nil {
		return err
	}
	*s = *read
	s.Name = snapshotName(read)
	return nil
}

// forEachNeeded calls fn for every object that a snapshot needs. An unreadable list is
// reported as missing and also causes an error.
func (r *Repo) forEachNeeded(ctx context.Context, s *Snapshot, fn func(k Kind, id ID, here bool)) error {
	fn(KindSealed, s.Core.Head, r.Has(KindSealed, s.Core.Head))
	var errs []error
	for i, p := range s.Parts {
		bodies, err := r.Bodies(ctx, s, i)
		errs = append(errs, err)
		r.forEachInPart(p, bodies, fn)
	}
	return errors.Join(errs...)
}

// forEachInPart calls fn for every object of one group, whose bodies are selected.
func (r *Repo) forEachInPart(p Parts, bodies []Body, fn func(k Kind, id ID, here bool)) {
	for _, id := range IDs(p.Chunks) {
		fn(KindSealed, id, r.Has(KindSealed, id))
	}
	for _, id := range IDs(p.Lists) {
		fn(KindList, id, r.Has(KindList, id))
	}
	gone := goneOf(p)
	for _, b := range bodies {
		if here := r.Has(KindBody, b.ID); here || !gone[b.ID] {
			fn(KindBody, b.ID, here)
		}
	}
}

// forEachLogObject calls fn for every object that holds a snapshot's logs. They are useful only
// while the preceding snapshot exists.
func (r *Repo) forEachLogObject(s *Snapshot, fn func(k Kind, id ID, here bool)) {
	for _, p := range s.Parts {
		for _, id := range IDs(p.Log) {
			fn(KindSealed, id, r.Has(KindSealed, id))
		}
	}
}

func goneOf(p Parts) map[ID]bool {
	gone := map[ID]bool{}
	for _, id := range IDs(p.Gone) {
		gone[id] = true
	}
	return gone
}

// Close flushes nothing and releases the lock.
func (w *Writer) Close() error { return w.release() }

// Forget removes from the index the objects that a full Verify found damaged, so that
// the next pull fetches them again.
func (w *Writer) Forget(ctx context.Context, v *Verified) error {
	if err := w.selectAll(ctx); err != nil {
		return err
	}
	for _, p := range v.Problems {
		name, ok := strings.CutPrefix(p.File, packFolder+"/")
		if !ok {
			continue
		}
		id, err := parseID(name)
		if err != nil {
			continue
		}
		if err := w.salvagePack(ctx, id); err != nil {
			return err
		}
	}
	if err := w.Flush(ctx); err != nil {
		return err
	}
	return w.rewriteIndex(ctx)
}

// damaged stands for the size of a pack that salvagePack replaces.
const damaged = -1

// salvagePack copies the intact objects out of a damaged pack and removes it.
func (w *Writer) salvagePack(ctx context.Context, pack ID) error {
	if _, there := w.sizes[pack]; !there {
		return nil
	}
	// Open skipped the pack if its size was wrong.
	es, err := w.indexedEntries(ctx, pack)
	if err != nil {
		return err
	}
	w.addPack(packIndex{pack, es})
	w.sizes[pack] = damaged
	var of []object
	for k, l := range w.objects {
		if l.pack != pendingPack && w.packs[l.pack] == pack {
			of = append(of, k)
		}
	}
	for _, k := range of {
		b, err := w.Get(ctx, k.kind, k.id)
		delete(w.objects, k)
		if errors.Is(err, ErrDamaged) || errors.Is(err, ErrMissing) {
			continue
		}
		if err != nil {
			return err
		}
		if err := w.Put(ctx, k.kind, k.id, b); err != nil {
			return err
		}
	}
	if err := w.Flush(ctx); err != nil {
		return err
	}
	if w.sizes[pack] != damaged {
		return nil // all of it was intact, and lies under the same name now
	}
	delete(w.sizes, pack)
	delete(w.Bad, packFolder+"/"+pack.String())
	return w.st.Remove(ctx, packFolder+"/"+pack.String())
}
