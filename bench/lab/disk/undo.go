//go:build linux

package disk

import (
	"maps"
	"slices"
)

// sector is the size of an atomic disk write.
const sector = 512

// layer records a file's changes between two syncs, so that blocks and size can be
// restored.
type layer struct {
	seq  uint64
	size int64 // when the layer began
	low  int64 // the smallest since
	// old holds the contents of each changed block at the start of the layer, truncated
	// to the file size at that time. A block that did not exist is empty.
	old map[int64][]byte
}

// undo is the volatile part of one file. Layers lie one on another, oldest
// first: there is more than one while an fsync is under way or after it failed.
type undo struct {
	layers []*layer
	next   uint64
	sealed uint64 // layers up to here belong to an fsync that has begun
	// poison holds the on-disk contents of blocks whose fsync failed. The kernel
	// considers them clean, so only a new write can make them durable.
	poison map[int64][]byte
}

func (u *undo) empty() bool { return len(u.layers) == 0 && len(u.poison) == 0 }

// top returns the layer that takes the next change.
func (u *undo) top(size int64) *layer {
	if n := len(u.layers); n > 0 && u.layers[n-1].seq > u.sealed {
		return u.layers[n-1]
	}
	u.next++
	l := &layer{seq: u.next, size: size, low: size, old: map[int64][]byte{}}
	u.layers = append(u.layers, l)
	return l
}

// beginSync begins an fsync that covers all writes so far.
func (u *undo) beginSync() uint64 {
	u.sealed = u.next
	return u.sealed
}

// endSync ends an fsync: its layers can't be taken back any more.
func (u *undo) endSync(seq uint64) (freed weight) {
	keep := u.layers[:0]
	for _, l := range u.layers {
		if l.seq > seq {
			keep = append(keep, l)
			continue
		}
		freed = freed.plus(l.weight())
		for b := range l.old {
			if p, ok := u.poison[b]; ok {
				freed = freed.plus(weight{1, int64(len(p))})
				delete(u.poison, b)
			}
		}
	}
	clear(u.layers[len(keep):])
	u.layers = keep
	return freed
}

// failSync ends a failed fsync. Its blocks count as clean but are not durable.
func (u *undo) failSync(seq uint64) (freed weight) {
	var rest *layer
	var keep []*layer
	for _, l := range u.layers {
		if l.seq > seq {
			keep = append(keep, l)
			continue
		}
		if rest == nil {
			rest = &layer{seq: l.seq, size: l.size, low: l.low, old: map[int64][]byte{}}
		}
		rest.seq = l.seq
		rest.low = min(rest.low, l.low)
		for b, old := range l.old {
			if _, ok := u.poison[b]; ok {
				freed = freed.plus(weight{1, int64(len(old))})
				continue
			}
			if u.poison == nil {
				u.poison = map[int64][]byte{}
			}
			u.poison[b] = old
		}
	}
	if rest != nil {
		keep = append([]*layer{rest}, keep...)
	}
	u.layers = keep
	return freed
}

// weight is the size of undo data in blocks and bytes.
type weight struct{ blocks, bytes int64 }

func (w weight) plus(o weight) weight { return weight{w.blocks + o.blocks, w.bytes + o.bytes} }

func (l *layer) weight() weight {
	w := weight{blocks: int64(len(l.old))}
	for _, b := range l.old {
		w.bytes += int64(len(b))
	}
	return w
}

func (u *undo) weight() weight {
	var w weight
	for _, l := range u.layers {
		w = w.plus(l.weight())
	}
	w.blocks += int64(len(u.poison))
	for _, b := range u.poison {
		w.bytes += int64(len(b))
	}
	return w
}

// fate is the effect of a power loss on one unsynced change.
type fate int

const (
	keep fate = iota
	drop
	tear
)

// chance decides fates.
type chance interface {
	// block decides the fate of one block.
	block() fate
	// tornAt returns how much of a torn block is new, in whole sectors.
	tornAt(block int) int
	// size picks the file size after a power loss: either start, with back set, or a
	// size between low and now.
	size(start, low, now int64, block int) (size int64, back bool)
	// prefix returns how many of n operations in order are kept.
	prefix(n int) int
	// op decides independently whether one operation survives.
	op() bool
}

// patch is a block's contents after the loss, without trailing zeros that the file
// size implies.
type patch struct {
	block int64
	data  []byte
}

// revert simulates a power loss on a file of the given size. read returns a block's
// current contents at full block length. revert returns the blocks to write and the
// new size.
func (u *undo) revert(now int64, block int, ordered bool, c chance, read func(int64) ([]byte, error)) (patches []patch, size int64, r Report, err error) {
	bs := int64(block)
	size = now
	final := false           // the size is decided
	kept := map[int64]bool{} // blocks that reached the disk in a later layer
	found := map[int64][]byte{}
	put := func(b int64, old []byte, how fate) error {
		data := make([]byte, block)
		copy(data, old)
		if how == tear {
			cur, ok := found[b]
			if !ok {
				cur, err = read(b)
				if err != nil {
					return err
				}
			}
			n := c.tornAt(block)
			copy(data[:n], cur[:n])
		}
		found[b] = data
		return nil
	}
	for _, l := range slices.Backward(u.layers) {
		back := false
		if !final {
			if was := size; l.size != was || l.low != was {
				size, back = c.size(l.size, l.low, was, block)
				if size != was {
					r.Sizes = 1
				}
				final = !back
			}
		}
		for _, b := range slices.Sorted(maps.Keys(l.old)) {
			if kept[b] {
				continue
			}
			r.Blocks++
			at, old := b*bs, l.old[b]
			if l.low < l.size && at+bs > l.low {
				if back {
					// The truncation never happened, so nothing was freed.
					if err := put(b, old, drop); err != nil {
						return nil, 0, r, err
					}
					r.Dropped++
					continue
				}
				// The truncation survived, so data beyond it is not restored.
				old = old[:max(0, min(int64(len(old)), l.low-at))]
			}
			how := c.block()
			if ordered && at >= l.size && at < size {
				how = keep
			}
			if how == keep {
				kept[b] = true
				continue
			}
			if how == tear {
				r.Torn++
				// Part of the block reached the disk and supersedes older layers.
				kept[b] = true
			} else {
				r.Dropped++
			}
			if err := put(b, old, how); err != nil {
				return nil, 0, r, err
			}
		}
	}
	for _, b := range slices.Sorted(maps.Keys(u.poison)) {
		if kept[b] {
			continue
		}
		r.Blocks++
		if c.block() == keep {
			continue
		}
		r.Dropped++
		if err := put(b, u.poison[b], drop); err != nil {
			return nil, 0, r, err
		}
	}
	for _, b := range slices.Sorted(maps.Keys(found)) {
		if b*bs < size {
			patches = append(patches, patch{b, found[b]})
		}
	}
	return patches, size, r, nil
}
