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
)

// survey is what a prune finds out before it changes anything. It relies on the tails of the
// packs, so a wrong index cannot make it remove data.
type survey struct {
	packs []*packUse // with a readable tail; those whose copies are preferred come first
	// damaged has the packs with an unreadable tail. They stay, because their objects may be needed.
	damaged []packIndex
	// live has the objects that the kept snapshots need, each with the pack whose copy stays.
	live map[object]*packUse
	// keyless has the bodies that only the leaving snapshots list. Their keys go with the
	// metadata of those snapshots.
	keyless map[ID]bool
}

// packUse says how much of a pack is needed.
type packUse struct {
	packIndex
	liveObjects, deadObjects int
	liveBytes, deadBytes     int64
	// mustGo is set if the pack has a dead object other than a body without a key.
	mustGo bool
}

// surveyPacks finds out what is needed once the snapshots in leave are gone.
func (w *Writer) surveyPacks(ctx context.Context, leave []*Snapshot) (*survey, error) {
	s := &survey{live: map[object]*packUse{}, keyless: map[ID]bool{}}
	if err := w.findLiveObjects(ctx, s, leave); err != nil {
		return nil, err
	}
	if err := w.findKeylessBodies(ctx, s, leave); err != nil {
		return nil, err
	}
	intact, damaged, err := w.readTails(ctx)
	if err != nil {
		return nil, err
	}
	s.damaged = damaged
	replaced, err := w.readPackNames(ctx, replacedName)
	if err != nil {
		return nil, err
	}
	s.rankPacks(intact, replaced)
	if err := w.chooseCopies(ctx, s); err != nil {
		return nil, err
	}
	tolerated, err := w.readPackNames(ctx, unusedName)
	if err != nil {
		return nil, err
	}
	for _, p := range s.packs {
		s.measurePack(p, tolerated[p.pack.String()])
	}
	return s, nil
}

// findLiveObjects fills s.live. All snapshots that stay must be readable.
func (w *Writer) findLiveObjects(ctx context.Context, s *survey, leave []*Snapshot) error {
	leaves := map[string]bool{}
	for _, snap := range leave {
		leaves[snap.Name] = true
	}
	keep := func(k Kind, id ID, _ bool) { s.live[object{k, id}] = nil }
	snaps, bad, err := w.scanSnapshots(ctx, func(snap *Snapshot) {
		if !leaves[snap.Name] {
			w.forEachChunk(snap, keep)
		}
	})
	if err != nil {
		return err
	}
	for name, err := range bad {
		if !leaves[name] {
			return fmt.Errorf("cannot prune because %s is unreadable (%w); remove that file if you do not need the snapshot",
				name, err)
		}
	}
	snaps = slices.DeleteFunc(snaps, func(snap *Snapshot) bool { return leaves[snap.Name] })
	for _, snap := range snaps {
		if err := w.forEachNeeded(ctx, snap, keep); err != nil {
			return fmt.Errorf("cannot determine which data %s needs (%w); remove that file if you do not need the snapshot",
				snap.Name, err)
		}
		if next := nextSnapshot(snaps, snap); next != nil {
			w.forEachLogObject(next, keep)
		}
	}
	return nil
}

// findKeylessBodies fills s.keyless. A body that no snapshot ever listed does not belong there: an
// interrupted pull has copied it, and the log between two kept snapshots may hold its key.
func (w *Writer) findKeylessBodies(ctx context.Context, s *survey, leave []*Snapshot) error {
	lists := map[ID]bool{}
	for _, snap := range leave {
		for _, part := range snap.Parts {
			for _, id := range IDs(part.Lists) {
				if !s.isLive(object{KindList, id}) {
					lists[id] = true
				}
			}
		}
	}
	return w.GetEach(ctx, KindList, slices.Collect(maps.Keys(lists)), func(f Fetched) error {
		bodies, err := DecodeBodies(f.Data)
		if f.Lost != nil || err != nil {
			return nil // its dead bodies then go at once
		}
		for _, b := range bodies {
			if !s.isLive(object{KindBody, b.ID}) {
				s.keyless[b.ID] = true
			}
		}
		return nil
	})
}

func (s *survey) isLive(o object) bool {
	_, ok := s.live[o]
	return ok
}

// rankPacks fills s.packs. The replaced packs come last. An interrupted prune has not listed them,
// but they have more dead objects than the packs that replace them.
func (s *survey) rankPacks(packs []packIndex, replaced map[string]bool) {
	rank := map[ID]int{}
	for _, p := range packs {
		s.packs = append(s.packs, &packUse{packIndex: p})
		if replaced[p.pack.String()] {
			rank[p.pack] = maxEntries
		}
		for _, e := range p.entries {
			if !s.isLive(e.identifyObject()) {
				rank[p.pack]++
			}
		}
	}
	slices.SortStableFunc(s.packs, func(a, b *packUse) int { return cmp.Compare(rank[a.pack], rank[b.pack]) })
}

// chooseCopies decides which copy of each live object stays. Among several, that is the first
// that reads back intact.
func (w *Writer) chooseCopies(ctx context.Context, s *survey) error {
	undecided := map[object]bool{}
	for _, p := range s.packs {
		for _, e := range p.entries {
			holder, isLive := s.live[e.identifyObject()]
			if holder != nil {
				undecided[e.identifyObject()] = true
			} else if isLive {
				s.live[e.identifyObject()] = p
			}
		}
	}

	var unreadErr error
	for _, p := range s.packs {
		if !slices.ContainsFunc(p.entries, func(e entry) bool { return undecided[e.identifyObject()] }) {
			continue
		}
		data, err := w.st.Read(ctx, packName(p.pack), 0, w.sizes[p.pack])
		if errors.Is(err, ErrDamaged) {
			unreadErr = err
			continue
		}
		if err != nil {
			return err
		}
		for _, e := range p.entries {
			if undecided[e.identifyObject()] && sha256.Sum256(data[e.off:][:e.size]) == e.sum {
				s.live[e.identifyObject()] = p
				delete(undecided, e.identifyObject())
			}
		}
	}
	if len(undecided) > 0 {
		return unreadErr // the only good copy may be in the pack that was not read
	}
	return nil
}

// measurePack counts the live and dead objects of p. wasTolerated means that an earlier prune has
// found each of its bodies in a snapshot.
func (s *survey) measurePack(p *packUse, wasTolerated bool) {
	for _, e := range p.entries {
		holder, isLive := s.live[e.identifyObject()]
		if holder == p {
			p.liveObjects++
			p.liveBytes += int64(e.size)
			continue
		}
		p.deadObjects++
		p.deadBytes += int64(e.size)
		isKeyless := e.kind == KindBody && !isLive && (wasTolerated || s.keyless[e.id])
		if !isKeyless {
			p.mustGo = true
		}
	}
}

// plan says what a prune does with the packs that have dead objects.
type plan struct {
	remove []*packUse // they have no live object
	repack []*packUse // the most urgent first
	// tolerable has the packs whose dead objects are all bodies without a key, repacked or not.
	tolerable []*packUse
	unused    int64 // the dead bytes that stay
}

// planPrune repacks all that must go, and then the packs with the largest share of dead bytes,
// until at most maxUnused of the remaining bytes are dead.
func (s *survey) planPrune(maxUnused float64) plan {
	var todo plan
	var liveBytes int64
	for _, p := range s.packs {
		liveBytes += p.liveBytes
		switch {
		case p.liveObjects == 0:
			todo.remove = append(todo.remove, p)
		case p.mustGo:
			todo.repack = append(todo.repack, p)
		case p.deadObjects > 0:
			todo.tolerable = append(todo.tolerable, p)
			todo.unused += p.deadBytes
		}
	}
	slices.SortFunc(todo.repack, compareByWaste)
	slices.SortFunc(todo.tolerable, compareByWaste)
	for _, p := range todo.tolerable {
		if float64(todo.unused) <= maxUnused*float64(liveBytes+todo.unused) {
			break
		}
		todo.repack = append(todo.repack, p)
		todo.unused -= p.deadBytes
	}
	return todo
}

// compareByWaste sorts the pack with the larger share of dead bytes first.
func compareByWaste(a, b *packUse) int {
	return cmp.Or(cmp.Compare(b.deadBytes*a.liveBytes, a.deadBytes*b.liveBytes), compareIDs(a.pack, b.pack))
}

// readPackNames reads a file that lists packs. A missing file lists none.
func (w *Writer) readPackNames(ctx context.Context, file string) (map[string]bool, error) {
	list, err := w.st.Read(ctx, file, 0, -1)
	if err != nil && !isLoss(err) {
		return nil, err
	}
	names := map[string]bool{}
	for name := range bytes.FieldsSeq(list) {
		names[string(name)] = true
	}
	return names, nil
}

// writePackNames writes a file that lists packs, or removes it if there are none.
func (w *Writer) writePackNames(ctx context.Context, file string, packs []*packUse) error {
	if len(packs) == 0 {
		return w.removeIfPresent(ctx, file)
	}
	var list []byte
	for _, p := range packs {
		list = fmt.Appendln(list, p.pack)
	}
	return w.writeFile(ctx, file, false, list)
}

// removeIfPresent removes a file. A bucket with versions would add a delete marker even for a file
// that it does not have.
func (w *Writer) removeIfPresent(ctx context.Context, file string) error {
	if _, err := w.st.Read(ctx, file, 0, 1); errors.Is(err, ErrMissing) {
		return nil
	}
	return w.st.Remove(ctx, file)
}
