package mailstore

import (
	"cmp"
	"slices"
	"sort"
)

// UIDSet is a set of UIDs as ascending, disjoint ranges. Nil is the empty set.
// Add and AddRange may modify the receiver's array, as append does; no other
// method modifies a set.
type UIDSet []Range

// UIDSetOf returns the set of the given ascending UIDs.
func UIDSetOf(uids []UID) (s UIDSet) {
	for _, u := range uids {
		s = s.Add(u)
	}
	return s
}

// MergeRanges returns the union of ranges in any order, in as few ranges as
// possible. It drops UID 0 and ranges with First > Last. It does not modify
// ranges, and returns that same slice if there is nothing to change.
func MergeRanges(ranges []Range) UIDSet {
	if isMerged(ranges) {
		return ranges
	}
	sorted := slices.Clone(ranges)
	slices.SortFunc(sorted, func(a, b Range) int { return cmp.Compare(a.First, b.First) })
	s := UIDSet(sorted[:0])
	for _, r := range sorted {
		r.First = max(r.First, 1)
		if r.First > r.Last {
			continue
		}
		if k := len(s) - 1; k >= 0 && r.First-1 <= s[k].Last {
			s[k].Last = max(s[k].Last, r.Last)
		} else {
			s = append(s, r)
		}
	}
	return s
}

func isMerged(ranges []Range) bool {
	for i, r := range ranges {
		if r.First == 0 || r.First > r.Last {
			return false
		}
		if i > 0 && r.First-1 <= ranges[i-1].Last {
			return false
		}
	}
	return true
}

// Add appends a UID that is greater than all UIDs of the set.
func (s UIDSet) Add(u UID) UIDSet { return s.AddRange(Range{u, u}) }

// AddRange appends a range that lies above all UIDs of the set.
func (s UIDSet) AddRange(r Range) UIDSet {
	if k := len(s) - 1; k >= 0 && s[k].Last+1 == r.First {
		s[k].Last = r.Last
		return s
	}
	return append(s, r)
}

// Contains reports whether u is in the set.
func (s UIDSet) Contains(u UID) bool {
	i := sort.Search(len(s), func(i int) bool { return s[i].Last >= u })
	return i < len(s) && s[i].First <= u
}

// Count returns the number of UIDs in the set.
func (s UIDSet) Count() (n uint64) {
	for _, r := range s {
		n += uint64(r.Last-r.First) + 1
	}
	return n
}

// UIDs lists the set. Check Count first if the set comes from a client.
func (s UIDSet) UIDs() []UID {
	out := make([]UID, 0, s.Count())
	for _, r := range s {
		for u := uint64(r.First); u <= uint64(r.Last); u++ {
			out = append(out, UID(u))
		}
	}
	return out
}

// Filter returns those of the ascending uids that are in the set.
func (s UIDSet) Filter(uids []UID) []UID {
	out := make([]UID, 0, min(uint64(len(uids)), s.Count()))
	for _, r := range s {
		i, _ := slices.BinarySearch(uids, r.First)
		uids = uids[i:]
		n := sort.Search(len(uids), func(i int) bool { return uids[i] > r.Last })
		out, uids = append(out, uids[:n]...), uids[n:]
	}
	return out
}

// After returns the UIDs of the set that are greater than u.
func (s UIDSet) After(u UID) UIDSet {
	for i, r := range s {
		if r.Last > u {
			rest := slices.Clone(s[i:])
			rest[0].First = max(r.First, u+1)
			return rest
		}
	}
	return nil
}

// Intersect returns the UIDs that are in both sets.
func (s UIDSet) Intersect(t UIDSet) (out UIDSet) {
	for len(s) > 0 && len(t) > 0 {
		r := Range{max(s[0].First, t[0].First), min(s[0].Last, t[0].Last)}
		if r.First <= r.Last {
			out = append(out, r)
		}
		if s[0].Last < t[0].Last {
			s = s[1:]
		} else {
			t = t[1:]
		}
	}
	return out
}

// Without returns the UIDs of s that are not in t.
func (s UIDSet) Without(t UIDSet) UIDSet {
	out := make(UIDSet, 0, len(s)+len(t))
next:
	for _, r := range s {
		for ; len(t) > 0 && t[0].First <= r.Last; t = t[1:] {
			if t[0].First > r.First {
				out = append(out, Range{r.First, t[0].First - 1})
			}
			if t[0].Last >= r.Last {
				continue next // t[0] may reach into the next range
			}
			r.First = max(r.First, t[0].Last+1)
		}
		out = append(out, r)
	}
	if len(out) == 0 {
		return nil
	}
	return out
}
