package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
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

// plan is the file that lists the snapshots to remove. It is durable before the first
// removal and is deleted when nothing of them remains.
type plan struct {
	Version   int      `json:"version"`
	Snapshots []string `json:"snapshots"` // files
}

// Pruned is the result of Prune.
type Pruned struct {
	Snapshots int   `json:"snapshots"` // removed
	Packs     int   `json:"packs"`     // removed
	Rewritten int   `json:"rewritten"` // packs replaced by new ones; the next prune removes them
	Objects   int   `json:"objects"`   // dead ones
	Bytes     int64 `json:"bytes"`     // by which it shrank
}

// Prune removes snapshots and every object that no other snapshot needs. A pack with
// such an object is rewritten without it, and the next prune removes the old pack.
// Prune may be interrupted and repeated; it first completes an existing plan. It
// returns ErrDamaged if a retained snapshot is unreadable, because its objects are
// then unknown.
func (w *Writer) Prune(ctx context.Context, leave []*Snapshot, reportProgress func(done, all int)) (p Pruned, err error) {
	if err := w.selectAll(ctx); err != nil {
		return p, err
	}
	todo, err := w.readPlan(ctx)
	if err != nil {
		return p, err
	}
	todo.Version = Version
	for _, s := range leave {
		if !slices.Contains(todo.Snapshots, s.Name) {
			todo.Snapshots = append(todo.Snapshots, s.Name)
		}
	}
	// Everything that stays must be readable before anything goes.
	live, err := w.liveObjects(ctx, todo.Snapshots)
	if err != nil {
		return p, err
	}
	if len(live) == 0 && len(todo.Snapshots) == 0 {
		// The objects belong to an unfinished first pull, which may take days and will
		// resume from them.
		return p, nil
	}

	b, err := json.Marshal(todo)
	if err != nil {
		return p, err
	}
	if err := writeChecked(ctx, w.st, planName, false, b); err != nil {
		return p, err
	}
	for _, name := range todo.Snapshots {
		if err := w.st.Remove(ctx, name); err != nil {
			return p, err
		}
		p.Snapshots++
	}
	if err := w.repackLive(ctx, live, &p, reportProgress); err != nil {
		return p, err
	}
	return p, w.st.Remove(ctx, planName)
}

// readPlan returns the plan of an interrupted prune, or an empty one.
func (w *Writer) readPlan(ctx context.Context) (plan, error) {
	b, err := w.st.Read(ctx, planName, 0, -1)
	if errors.Is(err, ErrMissing) {
		return plan{}, nil
	}
	if err != nil {
		return plan{}, err
	}
	var todo plan
	if err := json.Unmarshal(b, &todo); err != nil || todo.Version > Version {
		return plan{}, fmt.Errorf("%w: cannot read the plan of an interrupted prune; remove the file %s and prune again",
			ErrDamaged, planName)
	}
	return todo, nil
}

// liveObjects returns the objects that the retained snapshots need.
func (w *Writer) liveObjects(ctx context.Context, leave []string) (map[object]bool, error) {
	snaps, bad, err := w.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	for name, err := range bad {
		if !slices.Contains(leave, name) {
			return nil, fmt.Errorf("cannot prune because %s is unreadable (%w); remove that file if you do not need the snapshot",
				name, err)
		}
	}
	snaps = slices.DeleteFunc(snaps, func(s *Snapshot) bool { return slices.Contains(leave, s.Name) })
	live := map[object]bool{}
	keep := func(k Kind, id ID, _ bool) { live[object{k, id}] = true }
	for _, s := range snaps {
		if err := w.forEachNeeded(ctx, s, keep); err != nil {
			return nil, fmt.Errorf("cannot determine which data %s needs (%w); remove that file if you do not need the snapshot",
				s.Name, err)
		}
		if next := nextSnapshot(snaps, s); next != nil {
			w.forEachLogObject(next, keep)
		}
	}
	return live, nil
}

// repackLive copies live objects out of packs that hold dead ones. It removes only packs
// from which it copied nothing: some S3 servers answer before a write is on disk,
// so a replaced pack stays until the next sweep has read the copies back.
func (w *Writer) repackLive(ctx context.Context, live map[object]bool, p *Pruned, reportProgress func(done, all int)) error {
	if err := w.chooseCopies(ctx, live); err != nil {
		return err
	}
	leaving, err := w.findLeavingPacks(ctx, live, p)
	if err != nil {
		return err
	}
	if len(leaving) == 0 {
		return nil
	}

	r, err := w.rewritePacks(ctx, leaving, live, reportProgress)
	if err != nil {
		return err
	}
	p.Rewritten += len(r.replaced)

	var removedBytes int64
	for _, id := range r.unneeded {
		removedBytes += w.sizes[id]
		delete(w.sizes, id)
	}
	if err := w.rewriteIndex(ctx); err != nil {
		return err
	}
	for _, id := range r.unneeded {
		if err := w.st.Remove(ctx, packFolder+"/"+id.String()); err != nil {
			return err
		}
		p.Packs++
	}
	p.Bytes = max(0, removedBytes-r.copiedBytes)
	if err := w.writeReplaced(ctx, r.replaced); err != nil {
		return err
	}
	return w.loadIndex(ctx)
}

// rewrite is the result of rewritePacks.
type rewrite struct {
	replaced    []ID // the packs whose live objects were copied
	unneeded    []ID // the packs that had no live object
	copiedBytes int64
}

// rewritePacks copies the live objects of the leaving packs into new packs, and writes those.
//
// A pack is named after its content. After an interrupted prune, a new pack can therefore have the
// name of a leaving one. Such a pack stays, and is in neither list of the result.
func (w *Writer) rewritePacks(
	ctx context.Context, leaving []ID, live map[object]bool, reportProgress func(done, all int),
) (rewrite, error) {
	firstNew := len(w.packs)
	isNew := func(id ID) bool { return slices.Contains(w.packs[firstNew:], id) }

	var r rewrite
	for i, id := range leaving {
		if isNew(id) {
			continue
		}
		entries, err := w.readTail(ctx, id)
		if err != nil {
			return rewrite{}, err
		}
		objects, size, err := w.copyLiveObjects(ctx, id, entries, live)
		if err != nil {
			return rewrite{}, err
		}
		r.copiedBytes += size
		if objects > 0 {
			r.replaced = append(r.replaced, id)
		} else {
			r.unneeded = append(r.unneeded, id)
		}
		reportProgress(i+1, len(leaving))
	}
	if err := w.Flush(ctx); err != nil {
		return rewrite{}, err
	}
	r.replaced = slices.DeleteFunc(r.replaced, isNew)
	r.unneeded = slices.DeleteFunc(r.unneeded, isNew)
	return r, nil
}

// findLeavingPacks returns the packs that are empty or hold a dead object, ascending. It adds the
// dead objects to p.
func (w *Writer) findLeavingPacks(ctx context.Context, live map[object]bool, p *Pruned) ([]ID, error) {
	var leaving []ID
	for id := range w.sizes {
		entries, err := w.readTail(ctx, id)
		if errors.Is(err, ErrDamaged) {
			continue // Verify reports it; its intact objects may be needed
		}
		if err != nil {
			return nil, err
		}
		dead := 0
		for _, e := range entries {
			k := object{e.kind, e.id}
			if !live[k] || w.isIndexedElsewhere(k, id) {
				dead++
			}
		}
		if dead > 0 || len(entries) == 0 {
			leaving = append(leaving, id)
			p.Objects += dead
		}
	}
	slices.SortFunc(leaving, compareIDs)
	return leaving, nil
}

// copyLiveObjects puts the live objects among the entries of a pack into the pack being filled.
// It returns their number and their bytes.
func (w *Writer) copyLiveObjects(
	ctx context.Context, pack ID, entries []entry, live map[object]bool,
) (objects int, size int64, err error) {
	for _, e := range entries {
		k := object{e.kind, e.id}
		if !live[k] || w.isIndexedElsewhere(k, pack) {
			continue
		}
		b, err := w.Get(ctx, k.kind, k.id)
		if errors.Is(err, ErrDamaged) {
			return 0, 0, fmt.Errorf("%w; run altmail backup verify --read-data --repair, then pull again", err)
		}
		if err != nil {
			return 0, 0, fmt.Errorf("pack %s: %w", pack, err)
		}
		delete(w.objects, k)
		if err := w.Put(ctx, k.kind, k.id, b); err != nil {
			return 0, 0, err
		}
		objects++
		size += int64(len(b))
	}
	return objects, size, nil
}

// writeReplaced writes the file that lists the replaced packs, or removes it if there are none.
func (w *Writer) writeReplaced(ctx context.Context, packs []ID) error {
	if len(packs) == 0 {
		return w.st.Remove(ctx, replacedName)
	}
	var list []byte
	for _, id := range packs {
		list = fmt.Appendln(list, id)
	}
	return writeChecked(ctx, w.st, replacedName, false, list)
}

// rankPacks returns the numbers of the packs that are there, the replaced ones last.
func (w *Writer) rankPacks(ctx context.Context) ([]int, error) {
	list, err := w.st.Read(ctx, replacedName, 0, -1)
	if err != nil && !errors.Is(err, ErrMissing) {
		return nil, err
	}
	isReplaced := map[string]bool{}
	for name := range bytes.FieldsSeq(list) {
		isReplaced[string(name)] = true
	}
	var current, replaced []int
	for n, id := range w.packs {
		if _, there := w.sizes[id]; !there {
			continue
		}
		if isReplaced[id.String()] {
			replaced = append(replaced, n)
		} else {
			current = append(current, n)
		}
	}
	return append(current, replaced...), nil
}

// chooseCopies decides which copy stays of each live object that is in several
// packs: one that reads back intact, if possible not in a replaced pack.
func (w *Writer) chooseCopies(ctx context.Context, live map[object]bool) error {
	order, err := w.rankPacks(ctx)
	if err != nil {
		return err
	}
	undecided, holders, err := w.findDuplicates(ctx, order, live)
	if err != nil {
		return err
	}

	var unreadErr error
	for _, number := range order {
		if !holders[w.packs[number]] {
			continue
		}
		err := w.chooseIntactCopies(ctx, number, undecided)
		if errors.Is(err, ErrDamaged) {
			unreadErr = err
			continue
		}
		if err != nil {
			return err
		}
	}
	if len(undecided) > 0 {
		return unreadErr // the only good copy may be in the pack that was not read
	}
	return nil
}

// findDuplicates returns the live objects that are in more than one of the numbered packs, and the
// packs that hold them.
func (w *Writer) findDuplicates(
	ctx context.Context, numbers []int, live map[object]bool,
) (duplicates map[object]bool, holders map[ID]bool, err error) {
	duplicates = map[object]bool{}
	holders = map[ID]bool{}
	for _, number := range numbers {
		pack := w.packs[number]
		entries, err := w.readTail(ctx, pack)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, nil, err
		}
		for _, e := range entries {
			k := object{e.kind, e.id}
			if !live[k] || !w.isIndexedElsewhere(k, pack) {
				continue
			}
			indexed := w.objects[k].pack
			if indexed == pendingPack {
				continue
			}
			duplicates[k] = true
			holders[pack] = true
			holders[w.packs[indexed]] = true
		}
	}
	return duplicates, holders, nil
}

// chooseIntactCopies points the index at the intact copies that one pack has of undecided objects,
// and removes those from undecided. It returns ErrDamaged if the pack has copies but cannot be read.
func (w *Writer) chooseIntactCopies(ctx context.Context, number int, undecided map[object]bool) error {
	pack := w.packs[number]
	entries, err := w.readTail(ctx, pack)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e entry) bool { return !undecided[object{e.kind, e.id}] })
	if len(entries) == 0 {
		return nil
	}
	data, err := w.st.Read(ctx, packFolder+"/"+pack.String(), 0, w.sizes[pack])
	if err != nil {
		return err
	}
	for _, e := range entries {
		if sha256.Sum256(data[e.off:][:e.size]) != e.sum {
			continue
		}
		k := object{e.kind, e.id}
		w.objects[k] = loc{uint32(number), e.off, e.size, e.sum}
		delete(undecided, k)
	}
	return nil
}

// isIndexedElsewhere reports whether the index takes an object from another pack than
// this one, which then holds a copy nobody reads.
func (w *Writer) isIndexedElsewhere(k object, pack ID) bool {
	l, ok := w.objects[k]
	return ok && (l.pack == pendingPack || w.packs[l.pack] != pack)
}
