package repo

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"
)

// Option changes how a repository is opened.
type Option func(*Repo)

// ByGroup keeps only the bodies of SelectBodies in memory; Has, Size and Get find no others.
// Commit and Verify select one group after the other. Prune and Forget need all bodies, and end
// this mode.
func ByGroup(r *Repo) { r.selected = newSelection(nil) }

// selection holds the locations of some bodies, in 45 bytes each.
type selection struct {
	bodies []selectedBody // ascending
	// starts has the first body of each range of ids. Ids are hashes, so equal ranges hold
	// about equally many.
	starts []uint32
}

type selectedBody struct {
	id              ID
	pack, off, size uint32 // off is 0 if the body is absent
}

func newSelection(list []Body) *selection {
	s := &selection{bodies: make([]selectedBody, len(list)), starts: make([]uint32, len(list)/4+2)}
	for i, b := range list {
		s.bodies[i].id = b.ID
		s.starts[s.rangeOf(b.ID)+1]++
	}
	for i := 1; i < len(s.starts); i++ {
		s.starts[i] += s.starts[i-1]
	}
	return s
}

// rangeOf scales the first 32 bits of an id to the number of ranges.
func (s *selection) rangeOf(id ID) uint64 {
	return uint64(binary.BigEndian.Uint32(id[:])) * uint64(len(s.starts)-1) >> 32
}

// findBody returns nil for a body that is not selected.
func (s *selection) findBody(id ID) *selectedBody {
	n := s.rangeOf(id)
	near := s.bodies[s.starts[n]:s.starts[n+1]]
	i, ok := slices.BinarySearchFunc(near, id, func(b selectedBody, id ID) int { return bytes.Compare(b.id[:], id[:]) })
	if ok {
		return &near[i]
	}
	return nil
}

// locateObject returns where an object is.
func (r *Repo) locateObject(k object) (loc, bool) {
	if r.selected == nil || k.kind != KindBody {
		l, ok := r.objects[k]
		return l, ok
	}
	if b := r.selected.findBody(k.id); b != nil && b.off != 0 {
		return loc{b.pack, b.off, b.size, k.id}, true
	}
	return loc{}, false
}

// forEachLocation calls fn for each object that locateObject finds.
func (r *Repo) forEachLocation(fn func(object, loc)) {
	for o, at := range r.objects {
		fn(o, at)
	}
	if r.selected == nil {
		return
	}
	for _, b := range r.selected.bodies {
		if b.off != 0 {
			fn(object{KindBody, b.id}, loc{b.pack, b.off, b.size, b.id})
		}
	}
}

// setLocation records where an object is, unless it is a body that is not selected.
func (r *Repo) setLocation(k object, l loc) {
	if r.selected == nil || k.kind != KindBody {
		r.objects[k] = l
	} else if b := r.selected.findBody(k.id); b != nil {
		b.pack = l.pack
		b.off = l.off
		b.size = l.size
	}
}

// SelectBodies makes the bodies of an ascending list known in place of the former ones, and reads
// the index again for that. It does nothing without ByGroup. It must not run concurrently with
// other methods.
func (r *Repo) SelectBodies(ctx context.Context, list []Body) error {
	if r.selected == nil || len(list) == 0 {
		return nil
	}
	isSame := func(a selectedBody, b Body) bool { return a.id == b.ID }
	if slices.EqualFunc(r.selected.bodies, list, isSame) {
		return nil
	}
	r.selected = newSelection(list)
	r.newer = nil
	err := r.loadIndex(ctx)
	if err != nil {
		r.selected = newSelection(nil) // so that a retry reads the index
	}
	return err
}

// SelectBodies is that of Repo, after a Flush.
func (w *Writer) SelectBodies(ctx context.Context, list []Body) error {
	if err := w.Flush(ctx); err != nil {
		return err
	}
	return w.Repo.SelectBodies(ctx, list)
}

// selectAll ends ByGroup.
func (w *Writer) selectAll(ctx context.Context) error {
	if w.selected == nil {
		return nil
	}
	if err := w.Flush(ctx); err != nil {
		return err
	}
	w.selected = nil
	return w.loadIndex(ctx)
}

// selectSame is the Option for another view of the bodies that r knows.
func (r *Repo) selectSame(other *Repo) {
	if r.selected != nil {
		other.selected = &selection{bodies: slices.Clone(r.selected.bodies), starts: r.selected.starts}
	}
}

// selectGroup selects the bodies that a group has in any of the snapshots. It skips unreadable
// lists, which the caller reports.
func (r *Repo) selectGroup(ctx context.Context, snaps []*Snapshot, group uint32) error {
	if r.selected == nil {
		return nil
	}
	var all []Body
	for _, s := range snaps {
		for i := range s.Core.Groups {
			if s.Core.Groups[i].Group != group {
				continue
			}
			list, err := r.Bodies(ctx, s, i)
			if err != nil {
				continue
			}
			all = mergeBodies(all, list)
		}
	}
	return r.SelectBodies(ctx, all)
}

// mergeBodies returns the union of two ascending lists.
func mergeBodies(a, b []Body) []Body {
	if len(a) == 0 {
		return b
	}
	out := make([]Body, 0, max(len(a), len(b))*9/8)
	for len(a) > 0 && len(b) > 0 {
		switch order := bytes.Compare(a[0].ID[:], b[0].ID[:]); {
		case order < 0:
			out, a = append(out, a[0]), a[1:]
		case order > 0:
			out, b = append(out, b[0]), b[1:]
		default:
			b = b[1:]
		}
	}
	return append(append(out, a...), b...)
}
