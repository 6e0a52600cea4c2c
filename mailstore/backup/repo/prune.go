package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// Keep says which snapshots stay. The newest one always does.
type Keep struct {
	Daily  int           // the last one of each of so many days
	Weekly int           // and of so many weeks
	Within time.Duration // and everything that is not older
}

// Choose sorts snapshots, oldest first, into those that stay and those that
// go. Days and weeks are those of UTC. Ages count from the newest snapshot if that is
// before now, so that a jump of this machine's clock removes nothing.
func (k Keep) Choose(all []*Snapshot, now time.Time) (stay, leave []*Snapshot) {
	if len(all) > 0 && all[len(all)-1].Time().Before(now) {
		now = all[len(all)-1].Time()
	}
	keep := map[ID]bool{}
	days := map[string]bool{}
	weeks := map[string]bool{}
	for i, s := range slices.Backward(all) {
		t := s.Time()
		year, week := t.ISOWeek()
		dayKey := t.Format(time.DateOnly)
		weekKey := fmt.Sprintf("%d-%d", year, week)
		if i == len(all)-1 || now.Sub(t) <= k.Within {
			keep[s.ID] = true
		}
		if !days[dayKey] && len(days) < k.Daily {
			days[dayKey] = true
			keep[s.ID] = true
		}
		if !weeks[weekKey] && len(weeks) < k.Weekly {
			weeks[weekKey] = true
			keep[s.ID] = true
		}
	}
	for _, s := range all {
		if keep[s.ID] {
			stay = append(stay, s)
		} else {
			leave = append(leave, s)
		}
	}
	return stay, leave
}

// Pruned is the result of Prune.
type Pruned struct {
	Snapshots int   `json:"snapshots"` // removed
	Packs     int   `json:"packs"`     // removed
	Rewritten int   `json:"rewritten"` // packs replaced by new ones; the next prune removes them
	Objects   int   `json:"objects"`   // dead ones in the removed and the replaced packs
	Bytes     int64 `json:"bytes"`     // by which it shrank; 0 if the storage keeps versions
	Written   int64 `json:"written"`   // bytes
	Unused    int64 `json:"unused"`    // bytes of dead bodies that stay, without their keys
	Retained  int64 `json:"retained"`  // bytes of the removed packs, if the storage keeps versions
	Damaged   int   `json:"damaged"`   // packs that stay because their contents are unknown
}

// Prune removes snapshots and all metadata that no other snapshot needs, which includes the keys
// of deleted messages. Dead bodies may stay, up to the share maxUnused (0 to 1) of all bytes.
//
// A pack that also has live objects is replaced by a new one. Some S3 servers answer before a write
// is on disk, so the old pack stays until the next prune has read the copies again, unless the
// storage is full.
//
// Prune may be interrupted and repeated. It returns ErrDamaged if a retained snapshot is
// unreadable, because its objects are then unknown.
func (w *Writer) Prune(
	ctx context.Context, leave []*Snapshot, maxUnused float64, reportProgress func(done, all int),
) (Pruned, error) {
	if err := w.selectAll(ctx); err != nil {
		return Pruned{}, err
	}
	s, err := w.surveyPacks(ctx, leave)
	if err != nil {
		return Pruned{}, err
	}
	if len(s.live) == 0 && len(leave) == 0 {
		// The objects belong to an unfinished first pull, which may take days and will
		// resume from them.
		return Pruned{}, nil
	}
	versions, err := findVersions(ctx, w.st)
	if err != nil {
		return Pruned{}, err
	}

	p := &pruner{
		w:             w,
		survey:        s,
		todo:          s.planPrune(maxUnused),
		keepsVersions: versions != nil,
		tails:         map[ID][]entry{},
		isNew:         map[ID]bool{},
	}
	for _, pack := range s.packs {
		p.tails[pack.pack] = pack.entries
	}
	w.written = 0
	if err := p.removeUnneeded(ctx, leave); err != nil {
		return Pruned{}, err
	}
	if err := p.repackAll(ctx, reportProgress); err != nil {
		return Pruned{}, err
	}
	if err := p.retryWithRoom(ctx, func() error { return p.recordNewPacks(ctx) }); err != nil {
		return Pruned{}, err
	}
	return p.buildResult(), w.loadIndex(ctx)
}

// pruner is one run of Prune.
type pruner struct {
	w             *Writer
	survey        *survey
	todo          plan
	keepsVersions bool

	tails        map[ID][]entry // of the intact packs that the index is to name
	isNew        map[ID]bool    // the packs that this run has written
	replaced     []*packUse     // their live objects are copied, and they are not removed yet
	lacksIndex   bool           // the index was removed to make room
	wasFull      bool           // so the replaced packs go in this run
	removedBytes int64
	result       Pruned
}

// removeUnneeded removes the snapshots, and the packs without a live object. It needs no free space.
func (p *pruner) removeUnneeded(ctx context.Context, leave []*Snapshot) error {
	// Only the leaving snapshots show which packs are tolerable, so that is recorded first.
	recordErr := p.w.writePackNames(ctx, unusedName, p.todo.tolerable)
	if recordErr != nil && !p.lacksRoom(recordErr) {
		return recordErr
	}
	if err := p.w.removeIfPresent(ctx, planName); err != nil {
		return err
	}
	for _, s := range leave {
		if err := p.w.st.Remove(ctx, s.Name); err != nil {
			return err
		}
		p.result.Snapshots++
	}

	for _, pack := range p.todo.remove {
		delete(p.tails, pack.pack)
	}
	if len(p.todo.remove) > 0 || len(p.w.Bad) > 0 {
		err := p.writeWholeIndex(ctx)
		if p.lacksRoom(err) {
			err = p.dropIndex(ctx)
		}
		if err != nil {
			return err
		}
	}
	if err := p.removePacks(ctx, p.todo.remove); err != nil {
		return err
	}
	if recordErr != nil {
		return p.w.writePackNames(ctx, unusedName, p.todo.tolerable)
	}
	return nil
}

// lacksRoom reports whether a write may succeed once files are removed.
func (p *pruner) lacksRoom(err error) bool {
	return !p.keepsVersions && (errors.Is(err, ErrFull) || errors.Is(err, ErrNotStored))
}

// writeWholeIndex replaces the index by one of the packs that stay.
func (p *pruner) writeWholeIndex(ctx context.Context) error {
	var packs []packIndex
	for _, id := range slices.SortedFunc(maps.Keys(p.tails), compareIDs) {
		packs = append(packs, packIndex{id, p.tails[id]})
	}
	return p.w.replaceIndex(ctx, append(packs, p.survey.damaged...))
}

// dropIndex removes the index, so that packs can be removed without room for a new one. Readers
// use the tails of the packs meanwhile, so only the damaged packs stay indexed.
func (p *pruner) dropIndex(ctx context.Context) error {
	p.lacksIndex = true
	return p.w.replaceIndex(ctx, p.survey.damaged)
}

// removePacks removes packs that no index file names.
func (p *pruner) removePacks(ctx context.Context, packs []*packUse) error {
	var names []string
	for _, pack := range packs {
		names = append(names, packName(pack.pack))
		p.removedBytes += p.w.sizes[pack.pack]
		p.result.Packs++
		delete(p.w.sizes, pack.pack)
		delete(p.tails, pack.pack)
	}
	return p.w.removeFiles(ctx, names)
}

// retryWithRoom calls write. If the storage says that it is full, it removes the replaced packs
// early and calls write again. A storage that loses writes silently is not trusted so far.
func (p *pruner) retryWithRoom(ctx context.Context, write func() error) error {
	err := write()
	if !errors.Is(err, ErrFull) || p.keepsVersions || len(p.replaced) == 0 {
		return err
	}
	p.wasFull = true
	if err := p.removeReplaced(ctx); err != nil {
		return err
	}
	return write()
}

// removeReplaced removes the packs that this prune has replaced so far.
func (p *pruner) removeReplaced(ctx context.Context) error {
	if err := p.dropIndex(ctx); err != nil {
		return err
	}
	packs := p.replaced
	p.replaced = nil
	return p.removePacks(ctx, packs)
}

// repackAll replaces the packs of the plan. Each batch fits into one new pack. If the storage has no
// room for that, the batches get smaller, down to the live objects of a single old pack. If even
// those do not fit, the packs with the fewest live bytes go first, and make room for the others.
func (p *pruner) repackAll(ctx context.Context, reportProgress func(done, all int)) error {
	packs := p.todo.repack
	limit := int64(packSize)
	for start := 0; start < len(packs); {
		size := packs[start].liveBytes
		end := start + 1
		for end < len(packs) && size+packs[end].liveBytes <= limit {
			size += packs[end].liveBytes
			end++
		}
		err := p.repackBatch(ctx, packs[start:end])
		isFull := errors.Is(err, ErrFull) && !p.keepsVersions
		if isFull && end-start > 1 {
			p.wasFull = true
			limit = size/2 - 1
			continue
		}
		if isFull && !slices.IsSortedFunc(packs[start:], compareByLiveBytes) {
			p.wasFull = true
			slices.SortStableFunc(packs[start:], compareByLiveBytes)
			continue
		}
		if err != nil {
			return err
		}
		reportProgress(end, len(packs))
		start = end
	}
	if p.wasFull {
		return p.removeReplaced(ctx) // the next pull needs the room
	}
	return nil
}

func compareByLiveBytes(a, b *packUse) int { return cmp.Compare(a.liveBytes, b.liveBytes) }

// parallelPacks is how many packs a prune downloads at once.
const parallelPacks = 4

// storedObject is an object with its bytes.
type storedObject struct {
	entry
	data []byte
}

// repackBatch copies the live objects of some packs. Bodies and metadata get separate packs,
// because metadata is rewritten much more often.
func (p *pruner) repackBatch(ctx context.Context, batch []*packUse) error {
	objects := make([][]storedObject, len(batch))
	readers, readCtx := errgroup.WithContext(ctx)
	readers.SetLimit(parallelPacks)
	for i, pack := range batch {
		readers.Go(func() (err error) {
			objects[i], err = p.readLiveObjects(readCtx, pack)
			return err
		})
	}
	err := readers.Wait()
	if errors.Is(err, ErrDamaged) {
		return fmt.Errorf("%w; run altmail backup verify --read-data --repair, then pull again", err)
	}
	if err != nil {
		return err
	}

	var bodies, metadata []storedObject
	for _, o := range slices.Concat(objects...) {
		if o.kind == KindBody {
			bodies = append(bodies, o)
		} else {
			metadata = append(metadata, o)
		}
	}
	if err := p.writeObjects(ctx, metadata); err != nil {
		return err
	}
	if err := p.writeObjects(ctx, bodies); err != nil {
		return err
	}
	for _, pack := range batch {
		// A pack is named after its content, so a new one can have repaired a damaged one.
		if !p.isNew[pack.pack] {
			p.replaced = append(p.replaced, pack)
		}
	}
	return nil
}

// readLiveObjects reads and verifies the live objects of a pack, with one request.
func (p *pruner) readLiveObjects(ctx context.Context, pack *packUse) ([]storedObject, error) {
	live := slices.DeleteFunc(slices.Clone(pack.entries), func(e entry) bool { return p.survey.live[e.identifyObject()] != pack })
	if len(live) == 0 {
		return nil, nil // a larger batch has copied them before it ran out of room
	}
	start := live[0].off
	span, err := p.w.st.Read(ctx, packName(pack.pack), int64(start), objectsEnd(live)-int64(start))
	if err != nil {
		return nil, err
	}
	var objects []storedObject
	for _, e := range live {
		data := span[e.off-start:][:e.size]
		if sha256.Sum256(data) != e.sum {
			return nil, fmt.Errorf("%w: object %s in pack %s", ErrDamaged, e.id, pack.pack)
		}
		objects = append(objects, storedObject{e, bytes.Clone(data)})
	}
	return objects, nil
}

// writeObjects writes a pack of the objects, if there are any.
func (p *pruner) writeObjects(ctx context.Context, objects []storedObject) error {
	if len(objects) == 0 {
		return nil
	}
	for _, o := range objects {
		p.w.appendObject(o.identifyObject(), o.sum, o.data)
	}
	if err := p.retryWithRoom(ctx, func() error { return p.w.writePack(ctx) }); err != nil {
		p.w.clearPack()
		return err
	}
	written := &packUse{packIndex: p.w.loose[len(p.w.loose)-1]}
	for _, o := range objects {
		p.survey.live[o.identifyObject()] = written
	}
	p.isNew[written.pack] = true
	p.tails[written.pack] = written.entries
	p.survey.damaged = slices.DeleteFunc(p.survey.damaged, func(d packIndex) bool { return d.pack == written.pack })
	return nil
}

// recordNewPacks lists the replaced packs for the next prune, and completes the index.
func (p *pruner) recordNewPacks(ctx context.Context) error {
	if err := p.w.writePackNames(ctx, replacedName, p.replaced); err != nil {
		return err
	}
	if p.lacksIndex {
		return p.writeWholeIndex(ctx)
	}
	return p.w.updateIndex(ctx)
}

// buildResult returns the figures of a finished prune.
func (p *pruner) buildResult() Pruned {
	result := p.result
	result.Rewritten = len(p.replaced)
	result.Written = p.w.written
	result.Unused = p.todo.unused
	result.Damaged = len(p.survey.damaged)
	for _, pack := range slices.Concat(p.todo.remove, p.todo.repack) {
		result.Objects += pack.deadObjects
	}
	if p.keepsVersions {
		result.Retained = p.removedBytes
		return result
	}
	freed := p.removedBytes
	for _, pack := range p.todo.repack {
		freed -= pack.liveBytes
	}
	result.Bytes = max(0, freed)
	return result
}
