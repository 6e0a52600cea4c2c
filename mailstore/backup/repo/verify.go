package repo

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
)

// Problem is one thing that is wrong with a repository.
type Problem struct {
	File string `json:"file"` // below the repository
	What string `json:"what"`
}

// Verified is the result of Verify.
type Verified struct {
	Snapshots int       `json:"snapshots"`
	Packs     int       `json:"packs"`
	Bytes     int64     `json:"bytes"` // read
	Problems  []Problem `json:"problems"`
	// Incomplete maps each snapshot that cannot be fully restored to its number of missing
	// objects.
	Incomplete map[string]int `json:"incomplete"`
}

// Verify checks that all objects of the snapshots are present. It reads every
// snapshot, checks its signature, and checks the size and tail of every pack. With
// data, it reads every byte. The callback receives progress.
func (r *Repo) Verify(ctx context.Context, data bool, reportProgress func(done, all int64)) (*Verified, error) {
	v := &Verified{Incomplete: map[string]int{}}
	bad := map[string]string{}
	for name, err := range r.Bad {
		bad[name] = err.Error()
	}
	lost, err := r.verifyPacks(ctx, data, v, bad, reportProgress)
	if err != nil {
		return nil, err
	}

	snaps, unread, err := r.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	v.Snapshots = len(snaps) + len(unread)
	for name, err := range unread {
		bad[name] = err.Error()
		v.Incomplete[name] = 0
	}
	missing, err := r.countMissing(ctx, snaps, lost)
	if err != nil {
		return nil, err
	}
	for _, s := range snaps {
		if _, err := s.Check(); err != nil {
			bad[s.Name] = err.Error()
		}
		if n := missing[s]; n > 0 {
			if _, err := r.st.Read(ctx, s.Name, 0, 1); errors.Is(err, ErrMissing) {
				v.Snapshots-- // a concurrent prune removed the snapshot and then its objects
				continue
			}
			v.Incomplete[s.Name] = n
		}
	}
	for name, what := range bad {
		v.Problems = append(v.Problems, Problem{name, what})
	}
	slices.SortFunc(v.Problems, func(a, b Problem) int { return cmp.Compare(a.File, b.File) })
	return v, nil
}

// verifyPacks checks every pack, counts it in v and adds its problem to bad. It returns the packs
// that cannot be trusted.
func (r *Repo) verifyPacks(
	ctx context.Context, data bool, v *Verified, bad map[string]string, reportProgress func(done, all int64),
) (map[ID]bool, error) {
	lost := map[ID]bool{}
	var all, done int64
	for _, size := range r.sizes {
		all += size
	}
	check := func(id ID) (bytesRead int64, err error) {
		if data {
			return r.sizes[id], r.readPack(ctx, id, r.sizes[id])
		}
		if r.Bad[packName(id)] == nil {
			_, err = r.readTail(ctx, id)
		}
		return 0, err
	}
	err := readConcurrently(ctx, r.listPacks(), check, func(id ID, bytesRead int64, err error) error {
		v.Packs++
		v.Bytes += bytesRead
		if errors.Is(err, ErrMissing) {
			// A concurrent prune may have moved the objects, which is not damage.
			now, nerr := r.reopenIfPruned(ctx, id)
			if nerr != nil {
				return nerr
			}
			if now != nil {
				lost[id] = true
				err = nil
			}
		}
		if err != nil {
			bad[packName(id)] = err.Error()
			lost[id] = true
		}
		done += r.sizes[id]
		reportProgress(done, all)
		return nil
	})
	return lost, err
}

// countMissing counts the missing objects of each snapshot, one group after the other. It reads
// the objects that lie in lost packs.
func (r *Repo) countMissing(ctx context.Context, snaps []*Snapshot, lost map[ID]bool) (map[*Snapshot]int, error) {
	c := missingCounter{repo: r, lost: lost, intact: map[object]bool{}, missing: map[*Snapshot]int{}}
	groups := map[uint32]bool{}
	if err := c.readSuspects(ctx); err != nil {
		return nil, err
	}
	for _, s := range snaps {
		c.countHeadAndLogs(s, snaps)
		for _, g := range s.Core.Groups {
			groups[g.Group] = true
		}
	}
	for group := range groups {
		if err := r.selectGroup(ctx, snaps, group); err != nil {
			return nil, err
		}
		if err := c.readSuspects(ctx); err != nil {
			return nil, err
		}
		for _, s := range snaps {
			c.countGroup(ctx, s, group)
		}
	}
	if err := c.countChunks(ctx, snaps); err != nil {
		return nil, err
	}
	return c.missing, ctx.Err()
}

// missingCounter counts the objects that snapshots need and the repository cannot supply.
type missingCounter struct {
	repo    *Repo
	lost    map[ID]bool     // the packs that cannot be trusted
	intact  map[object]bool // for the objects in those packs, whether they can be read
	missing map[*Snapshot]int
}

// readSuspects reads the selected objects that lie in lost packs, unless it has done so before.
func (c *missingCounter) readSuspects(ctx context.Context) error {
	if len(c.lost) == 0 {
		return nil
	}
	type source struct {
		pack uint32
		kind Kind
	}
	suspects := map[source][]ID{}
	c.repo.forEachLocation(func(o object, at loc) {
		if _, isKnown := c.intact[o]; !isKnown && c.lost[c.repo.packs[at.pack]] {
			c.intact[o] = false
			from := source{at.pack, o.kind}
			suspects[from] = append(suspects[from], o.id)
		}
	})
	for from, ids := range suspects {
		err := c.repo.GetEach(ctx, from.kind, ids, func(f Fetched) error {
			c.intact[object{from.kind, f.ID}] = f.Lost == nil
			return nil
		})
		// If the storage does not supply this pack, its objects count as missing.
		if err != nil && ctx.Err() != nil {
			return err
		}
	}
	return nil
}

// countHeadAndLogs checks a snapshot's head. It checks the logs only if the snapshot that they
// follow is among all.
func (c *missingCounter) countHeadAndLogs(s *Snapshot, all []*Snapshot) {
	count := func(k Kind, id ID, here bool) { c.countObject(s, object{k, id}, here) }
	count(KindSealed, s.Core.Head, c.repo.Has(KindSealed, s.Core.Head))
	isPredecessor := func(o *Snapshot) bool { return s.Since != nil && o.ID == *s.Since }
	if slices.ContainsFunc(all, isPredecessor) {
		c.repo.forEachLogObject(s, count)
	}
}

// countChunks reads the snapshots again, for the ids of their chunks, and checks those.
func (c *missingCounter) countChunks(ctx context.Context, snaps []*Snapshot) error {
	read := func(s *Snapshot) (*Snapshot, error) { return c.repo.readSnapshot(ctx, s.Name) }
	return readConcurrently(ctx, snaps, read, func(s, whole *Snapshot, err error) error {
		if isLoss(err) {
			c.missing[s]++ // Verify finds out whether a prune has removed it
			return nil
		}
		if err != nil {
			return err
		}
		c.repo.forEachChunk(whole, func(k Kind, id ID, here bool) { c.countObject(s, object{k, id}, here) })
		return nil
	})
}

// countGroup checks a snapshot's lists and bodies of the group that is selected.
func (c *missingCounter) countGroup(ctx context.Context, s *Snapshot, group uint32) {
	count := func(k Kind, id ID, here bool) { c.countObject(s, object{k, id}, here) }
	for i, part := range s.Parts {
		if s.Core.Groups[i].Group != group {
			continue
		}
		bodies, err := c.repo.Bodies(ctx, s, i)
		c.repo.forEachInPart(part, bodies, count)
		if err != nil {
			// A list of bodies is unreadable, even if no object was found missing.
			c.missing[s] = max(c.missing[s], 1)
		}
	}
}

// countObject counts an object of s if it is not here, or lies in a lost pack and is unreadable.
func (c *missingCounter) countObject(s *Snapshot, o object, here bool) {
	isIntact, isSuspect := c.intact[o]
	if !here || (isSuspect && !isIntact) {
		c.missing[s]++
	}
}

// readPack compares the bytes of a pack with its name.
func (r *Repo) readPack(ctx context.Context, id ID, size int64) error {
	const step = 4 << 20
	h := sha256.New()
	for off := int64(0); off < size; off += step {
		b, err := r.st.Read(ctx, packName(id), off, min(step, size-off))
		if err != nil {
			return err
		}
		h.Write(b)
	}
	if ID(h.Sum(nil)) != id {
		return fmt.Errorf("%w: the checksum does not match the file name", ErrDamaged)
	}
	if _, err := r.readTail(ctx, id); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
