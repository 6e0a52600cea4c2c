package offline

import (
	"cmp"
	"math"
	"slices"

	"altmail.se/altmail/cluster"
)

// position names an entry of a log.
type position struct{ term, index uint64 }

// isAfter compares the ends of two logs as an election does.
func (p position) isAfter(other position) bool {
	return cmp.Or(cmp.Compare(p.term, other.term), cmp.Compare(p.index, other.index)) > 0
}

func (g GroupReport) locateEnd() position { return position{g.Term, g.Index} }

// locateUsableEnd returns how far a replica gets without help.
func (g GroupReport) locateUsableEnd() position {
	if g.StateLost {
		return position{}
	}
	return g.locateEnd()
}

// canContinue reports whether the bundle leads from an older replica to the end of this one.
func (r *replica) canContinue(older GroupReport) bool {
	switch {
	case r.Index < older.Applied: // the histories have forked
		return false
	case r.hasState:
		return true
	case r.first == 0:
		return false
	case r.first <= older.Applied+1: // applied entries are committed, so both have the same
		return true
	}
	// The older log must fill the gap. If two logs have entries of one term, they agree up to the
	// lower one, because a single leader wrote both.
	return !older.StateLost && r.first <= older.Index+1 && r.findStamp(max(r.first, older.Index)).term == older.Term
}

// contradicts reports whether the carried entries show that an older replica has another history.
func (r *replica) contradicts(older *replica) bool {
	for i, theirs := range older.stamps {
		index := older.first + uint64(i)
		ours := r.findStamp(index)
		if ours.term != 0 && ours != theirs && (ours.term == theirs.term || index <= older.Applied) {
			return true
		}
	}
	return false
}

// Remainder is what another survivor holds and a recovery would not get.
type Remainder struct {
	Name   string
	Groups []cluster.GroupID // in which it has newer entries
	Bodies int
	// IsUnmergeable means that no export helps, because those entries are of another history or need a
	// newer root key.
	IsUnmergeable bool
}

// Forecast is the outcome of a recovery at one survivor, with the bundles of the others.
type Forecast struct {
	// Groups are those of the recovered cluster, and Empty those of which it would have nothing.
	Groups, Empty []cluster.GroupID
	// Replicas describes the replica that each group continues from, with the bodies that stay missing.
	Replicas   []GroupReport
	Remainders []Remainder

	sources map[cluster.GroupID]*Survivor // of the groups that continue from another survivor
	// These count how far the survivor itself is from the newest replicas.
	missedRoots, lackedBodies, olderGroups int
}

// ForecastRecovery returns the outcome of a recovery at base, which is one of all.
func ForecastRecovery(base *Survivor, all []*Survivor) Forecast {
	f := Forecast{sources: map[cluster.GroupID]*Survivor{}}
	for _, s := range all {
		f.Remainders = append(f.Remainders, Remainder{Name: s.Name})
		if !base.hasRootOf(s) {
			f.missedRoots++
		}
	}
	for _, g := range listAllGroups(all) {
		f.addGroup(g, base, all)
	}
	f.Remainders = slices.DeleteFunc(f.Remainders, func(r Remainder) bool { return len(r.Groups)+r.Bodies == 0 })
	return f
}

// hasRootOf reports whether s can read the directory of other. Only a disk from the past cannot,
// because a root key is used when every member holds it.
func (s *Survivor) hasRootOf(other *Survivor) bool {
	return s.open == nil || other.Root <= s.NewestRoot
}

// canMerge reports whether s could take the newer entries that other has of a group, given an export.
func (s *Survivor) canMerge(other *Survivor, g cluster.GroupID) bool {
	own, newer := s.findReplica(g), other.findReplica(g)
	isForked := newer.Index < own.Applied || newer.contradicts(own)
	return !isForked && (g != cluster.Directory || s.hasRootOf(other))
}

func listAllGroups(all []*Survivor) (groups []cluster.GroupID) {
	for _, s := range all {
		for _, r := range s.replicas {
			groups = append(groups, cluster.GroupID(r.Group))
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

func (f *Forecast) addGroup(g cluster.GroupID, base *Survivor, all []*Survivor) {
	own := base.findReplica(g)
	chosen, newest, end := own, own, own.locateUsableEnd()
	for _, s := range all {
		r := s.findReplica(g)
		if r.locateEnd().isAfter(newest.locateEnd()) {
			newest = r
		}
		if r.locateEnd().isAfter(end) && r.canContinue(own.GroupReport) && base.canMerge(s, g) {
			chosen, end = r, r.locateEnd()
			f.sources[g] = s
		}
	}
	if newest != own {
		f.olderGroups++
	}
	if base.open == nil {
		f.lackedBodies += own.Missing
	} else {
		f.lackedBodies += max(own.Missing, len(newest.needed.subtract(own.held)))
	}

	missing := chosen.needed.subtract(own.held)
	for _, s := range all {
		missing = missing.subtract(s.findReplica(g).carried)
	}
	for i, s := range all {
		if s.findReplica(g).locateEnd().isAfter(end) {
			f.Remainders[i].Groups = append(f.Remainders[i].Groups, g)
			f.Remainders[i].IsUnmergeable = f.Remainders[i].IsUnmergeable || !base.canMerge(s, g)
		}
		f.Remainders[i].Bodies += s.countHeld(g, missing)
	}
	switch {
	case end.index > 0:
		report := chosen.GroupReport
		report.Missing = len(missing)
		f.Groups = append(f.Groups, g)
		f.Replicas = append(f.Replicas, report)
	case slices.Contains(base.replicas, own):
		f.Empty = append(f.Empty, g)
	}
}

// countHeld returns how many of the bodies the survivor holds. Without a bundle, it may hold all.
func (s *Survivor) countHeld(g cluster.GroupID, bodies bodySet) int {
	if s.open == nil {
		return len(bodies)
	}
	return len(bodies) - len(bodies.subtract(s.findReplica(g).held))
}

// ChooseSurvivor returns the first of the survivors that need the least from the others.
func ChooseSurvivor(all []*Survivor) *Survivor {
	costs := map[*Survivor][]int{}
	for _, s := range all {
		f := ForecastRecovery(s, all)
		needsExport := min(len(f.Remainders), 1)
		costs[s] = []int{f.missedRoots, len(f.Empty), needsExport, f.lackedBodies, f.olderGroups}
		if s.Removed {
			costs[s] = []int{math.MaxInt}
		}
	}
	return slices.MinFunc(all, func(a, b *Survivor) int { return slices.Compare(costs[a], costs[b]) })
}
