package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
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
	written int64 // bytes of files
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
	w.appendObject(object{k, id}, sum, data)
	// Known from now on, so that the same is not asked for twice; readable
	// after Flush.
	w.setLocation(object{k, id}, loc{pendingPack, w.entries[len(w.entries)-1].off, uint32(len(data)), sum})
	return nil
}

// appendObject adds an object to the pack that is being filled.
func (w *Writer) appendObject(o object, sum ID, data []byte) {
	if len(w.buf) == 0 {
		w.buf = append(w.buf, packMagic...)
	}
	w.entries = append(w.entries, entry{o.kind, o.id, uint32(len(w.buf)), uint32(len(data)), sum})
	w.buf = append(w.buf, data...)
}

// writeFile is writeChecked, and counts the bytes.
func (w *Writer) writeFile(ctx context.Context, name string, existed bool, parts ...[]byte) error {
	if err := writeChecked(ctx, w.st, name, existed, parts...); err != nil {
		return err
	}
	for _, p := range parts {
		w.written += int64(len(p))
	}
	return nil
}

// removeFiles removes files concurrently.
func (w *Writer) removeFiles(ctx context.Context, names []string) error {
	removers, ctx := errgroup.WithContext(ctx)
	removers.SetLimit(ParallelRequests)
	for _, name := range names {
		removers.Go(func() error { return w.st.Remove(ctx, name) })
	}
	return removers.Wait()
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
	if err := w.writeFile(ctx, packName(id), existed, w.buf, tail); err != nil {
		return err
	}
	p := packIndex{id, slices.Clone(w.entries)}
	for _, e := range p.entries {
		w.setLocation(object{e.kind, e.id}, loc{uint32(len(w.packs)), e.off, e.size, e.sum})
	}
	w.sizes[id] = int64(len(w.buf) + len(tail))
	w.packs = append(w.packs, id)
	delete(w.Bad, packName(id))
	delete(w.unreadable, id)
	w.loose = append(w.loose, p)
	w.clearPack()
	return nil
}

// clearPack empties the pack that is being filled.
func (w *Writer) clearPack() { w.buf, w.entries = w.buf[:0], w.entries[:0] }

// updateIndex writes an index file for the unindexed packs, and merges the index files when
// there are many.
func (w *Writer) updateIndex(ctx context.Context) error {
	if len(w.indexes) >= maxIndexes {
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

// mergeSmallIndexes replaces maxIndexes small index files by one, as long as there are so many. Unlike
// rewriteIndex, it needs a bounded amount of memory. Without the right to delete it does nothing.
func (w *Writer) mergeSmallIndexes(ctx context.Context) error {
	files, err := w.st.List(ctx, indexFolder)
	if err != nil {
		return err
	}
	isSmall := map[string]bool{}
	for _, f := range files {
		isSmall[f.Name] = f.Size < largeIndex
	}
	small := slices.DeleteFunc(slices.Clone(w.indexes), func(id ID) bool { return !isSmall[id.String()] })
	if len(small) < maxIndexes {
		return nil
	}
	err = w.mergeInBatches(ctx, small)
	if errors.Is(err, ErrDenied) {
		return nil // a prune merges them
	}
	return err
}

// mergeInBatches merges maxIndexes index files at a time, and leaves the remainder.
func (w *Writer) mergeInBatches(ctx context.Context, indexes []ID) error {
	// Removing a file that does not exist shows whether the keys may delete.
	if err := w.st.Remove(ctx, indexName(ID{})); err != nil {
		return err
	}
	for ; len(indexes) >= maxIndexes; indexes = indexes[maxIndexes:] {
		if err := w.mergeIndexes(ctx, indexes[:maxIndexes]); err != nil {
			return err
		}
	}
	return nil
}

// mergeIndexes replaces some index files by one, which also names the unindexed packs.
func (w *Writer) mergeIndexes(ctx context.Context, old []ID) error {
	var packs []packIndex
	seen := map[ID]bool{}
	err := w.forEachIndexed(ctx, old, func(p packIndex) {
		if !seen[p.pack] {
			seen[p.pack] = true
			packs = append(packs, p)
		}
	})
	if err != nil {
		return err
	}
	merged, err := w.writeIndex(ctx, append(packs, w.loose...))
	if err != nil {
		return err
	}
	w.loose = nil
	w.indexes = append(slices.DeleteFunc(w.indexes, func(id ID) bool { return slices.Contains(old, id) }), merged)
	var names []string
	for _, id := range old {
		if id != merged {
			names = append(names, indexName(id))
		}
	}
	return w.removeFiles(ctx, names)
}

// forEachIndexed calls fn for the packs that some index files name.
func (w *Writer) forEachIndexed(ctx context.Context, files []ID, fn func(packIndex)) error {
	read := func(id ID) ([]byte, error) { return w.st.Read(ctx, indexName(id), 0, -1) }
	return readConcurrently(ctx, files, read, func(id ID, content []byte, err error) error {
		if err != nil {
			return err
		}
		packs, err := decodeIndex(id, content)
		if err != nil {
			return err
		}
		for _, p := range packs {
			fn(p)
		}
		return nil
	})
}

func (w *Writer) writeIndex(ctx context.Context, ps []packIndex) (ID, error) {
	b := encodeIndex(ps)
	id := ID(sha256.Sum256(b))
	return id, w.writeFile(ctx, indexName(id), slices.Contains(w.indexes, id), b)
}

// rewriteIndex replaces the index by one of all packs that are there.
func (w *Writer) rewriteIndex(ctx context.Context) error {
	intact, damaged, err := w.readTails(ctx)
	if err != nil {
		return err
	}
	return w.replaceIndex(ctx, append(intact, damaged...)) // readers try the first copy first
}

// readTails returns the entries of all packs, ascending. For a pack whose tail is damaged, they are
// those that the index files list, if any.
func (w *Writer) readTails(ctx context.Context) (intact, damaged []packIndex, err error) {
	read := func(id ID) ([]entry, error) { return w.readTail(ctx, id) }
	err = readConcurrently(ctx, w.listPacks(), read, func(id ID, entries []entry, err error) error {
		if errors.Is(err, ErrDamaged) {
			entries, err = w.indexedEntries(ctx, id)
			damaged = append(damaged, packIndex{id, entries})
		} else {
			intact = append(intact, packIndex{id, entries})
		}
		return err
	})
	return intact, damaged, err
}

// replaceIndex writes one index file of the packs, unless they have no entries. Then it removes
// the other index files, the unreadable ones too.
func (w *Writer) replaceIndex(ctx context.Context, packs []packIndex) error {
	files, err := w.st.List(ctx, indexFolder)
	if err != nil {
		return err
	}
	var indexes []ID
	packs = slices.DeleteFunc(slices.Clone(packs), func(p packIndex) bool { return len(p.entries) == 0 })
	if len(packs) > 0 {
		id, err := w.writeIndex(ctx, packs)
		if err != nil {
			return err
		}
		indexes = []ID{id}
		files = slices.DeleteFunc(files, func(f File) bool { return f.Name == id.String() })
	}
	w.indexes, w.loose = indexes, nil
	var old []string
	for _, f := range files {
		old = append(old, indexFolder+"/"+f.Name)
		delete(w.Bad, indexFolder+"/"+f.Name)
	}
	return w.removeFiles(ctx, old)
}

// indexedEntries returns the entries that the index files list for a pack, if any.
func (w *Writer) indexedEntries(ctx context.Context, pack ID) (entries []entry, err error) {
	err = w.forEachIndexed(ctx, w.indexes, func(p packIndex) {
		if p.pack == pack {
			entries = p.entries
		}
	})
	return entries, err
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
	w.forEachChunk(read, count)
	w.forEachLogObject(read, count)
	if lost > 0 {
		return fmt.Errorf("%w: %d objects of the snapshot", ErrMissing, lost)
	}
	if err := w.writeFile(ctx, snapshotName(read), false, b); err != nil {
		return err
	}
	*s = *read
	s.Name = snapshotName(read)
	return nil
}

// forEachNeeded calls fn for the head, the lists and the bodies of a snapshot. An unreadable list is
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

// forEachChunk calls fn for the chunks of a whole snapshot, which is not one from Snapshots.
func (r *Repo) forEachChunk(s *Snapshot, fn func(k Kind, id ID, here bool)) {
	for _, p := range s.Parts {
		for _, id := range IDs(p.Chunks) {
			fn(KindSealed, id, r.Has(KindSealed, id))
		}
	}
}

// forEachInPart calls fn for the lists and bodies of one group, whose bodies are selected.
func (r *Repo) forEachInPart(p Parts, bodies []Body, fn func(k Kind, id ID, here bool)) {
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
	byKind := map[Kind][]ID{}
	for k, l := range w.objects {
		if l.pack != pendingPack && w.packs[l.pack] == pack {
			byKind[k.kind] = append(byKind[k.kind], k.id)
		}
	}
	for kind, ids := range byKind {
		err := w.GetEach(ctx, kind, ids, func(f Fetched) error {
			delete(w.objects, object{kind, f.ID})
			if f.Lost != nil {
				return nil
			}
			return w.Put(ctx, kind, f.ID, f.Data)
		})
		if err != nil {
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
	delete(w.Bad, packName(pack))
	return w.st.Remove(ctx, packName(pack))
}
