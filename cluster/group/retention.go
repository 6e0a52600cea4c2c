package group

import (
	"errors"
	"math"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// keptFloor is how many bytes of log stay behind a marker when all members have
// applied them. Entries that a member lacks stay up to Tuning.TrailingBytes. Both
// count entry sizes as raft sees them.
const keptFloor = 1 << 20

// The step constants bound the entries and (roughly) the bytes between two marks of
// logSizes. sizeOver is the file overhead per entry.
const (
	sizeStep      = 64
	sizeStepBytes = 64 << 10
	sizeOver      = 96
)

// logSizes finds the index at which the newest n bytes of the log begin. It reads each
// entry once, while the store still caches it. A suffix that is replaced between two
// updates may be counted with its old sizes.
type logSizes struct {
	mu    sync.Mutex
	marks []sizeMark // ascending; the first begins the log, or close to it
	end   uint64     // last entry counted
	sum   int64      // total size of the counted entries
}

// sizeMark records that the entries before index add up to sum.
type sizeMark struct {
	index uint64
	sum   int64
}

// countAppended counts the entries appended since the last call.
func (s *logSizes) countAppended(log raft.LogStore) error {
	first, err := log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if first == 0 || s.end+1 < first {
		s.marks = nil
		s.end = 0
		s.sum = 0
	}
	if first == 0 {
		return nil
	}
	if s.end == 0 {
		s.end = first - 1
	}
	if last < s.end {
		s.forgetSuffix(first, last)
	}
	var l raft.Log
	for i := s.end + 1; i <= last; i++ {
		if s.needsMark(i) {
			s.marks = append(s.marks, sizeMark{i, s.sum})
		}
		err := log.GetLog(i, &l)
		switch {
		case errors.Is(err, raft.ErrLogNotFound): // truncated meanwhile
		case err != nil:
			return err
		default:
			s.sum += int64(len(l.Data) + len(l.Extensions) + sizeOver)
		}
		s.end = i
	}
	// One mark at or below the first entry is enough.
	if n := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > first }); n > 1 {
		s.marks = slices.Delete(s.marks, 0, n-1)
	}
	return nil
}

// forgetSuffix goes back to the newest mark that is still valid after the log has lost the entries
// behind last. Counting resumes there, and makes that mark again. mu is held.
func (s *logSizes) forgetSuffix(first, last uint64) {
	valid := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > last+1 })
	if valid == 0 {
		s.marks = s.marks[:0]
		s.end = first - 1
		s.sum = 0
		return
	}
	newest := s.marks[valid-1]
	s.marks = s.marks[:valid-1]
	s.end = newest.index - 1
	s.sum = newest.sum
}

// needsMark reports whether the entry at index is a step away from the last mark. mu is held.
func (s *logSizes) needsMark(index uint64) bool {
	if len(s.marks) == 0 {
		return true
	}
	last := s.marks[len(s.marks)-1]
	return index >= last.index+sizeStep || s.sum-last.sum >= sizeStepBytes
}

// suffixStart returns the first index of a log suffix of at most limit bytes, accurate to the
// distance between two marks. The suffix always includes the last entry.
func (s *logSizes) suffixStart(limit int64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := sort.Search(len(s.marks), func(i int) bool { return s.sum-s.marks[i].sum <= limit })
	if n == len(s.marks) {
		return s.end
	}
	return s.marks[n].index
}

// lowestApplied returns the lowest index that another member has applied, as far as
// this node knows: 0 if it has not heard of one of them since it started.
func (h *health) lowestApplied(members []raft.Server, self raft.ServerID) uint64 {
	low := uint64(math.MaxUint64)
	for _, s := range members {
		if s.ID == self {
			continue
		}
		p, ok := h.get(nodeOf(s.ID))
		if !ok || p.server != s.ID {
			return 0
		}
		low = min(low, p.applied)
	}
	return low
}

// trailingEntries returns how many entries stay in the log behind a marker: those that another
// member has not applied, and the newest keptFloor bytes. TrailingMax and TrailingBytes bound the
// result, and so does age, because log entries expire (R16). Before raft runs, the members are
// unknown and it returns TrailingMax.
func (g *Group) trailingEntries() uint64 {
	most := max(g.retention.Load().TrailingMax, minTrailing)
	r := g.raft.Load()
	if r == nil {
		return most
	}
	members := r.GetConfiguration().Configuration().Servers
	n, err := g.minTrailingEntries(g.health.lowestApplied(members, g.self))
	if err != nil {
		// The store has reported its failure. Excess entries are deleted once it works
		// again.
		g.o.Log.Warn("length of the log", "err", err)
		return most
	}
	return min(n, most)
}

// minTrailingEntries returns how many entries stay if all other members have applied the log up to
// the index applied. It finds the first entry that stays by a series of rules, of which each overrides
// those before it.
func (g *Group) minTrailingEntries(applied uint64) (uint64, error) {
	kept := &g.health.kept
	if err := kept.countAppended(g.store); err != nil {
		return 0, err
	}
	first, err := g.store.FirstIndex()
	if err != nil {
		return 0, err
	}
	last, err := g.store.LastIndex()
	if err != nil {
		return 0, err
	}
	if last == 0 {
		return minTrailing, nil
	}

	// The newest keptFloor bytes stay, and all that a member lacks.
	from := kept.suffixStart(keptFloor)
	if applied < from { // without other members, applied is above every index
		from = applied + 1
	}
	// No more than TrailingBytes stay.
	from = max(from, kept.suffixStart(g.o.Tuning.TrailingBytes))
	// At least minTrailing entries stay, as far as the log has them. This also keeps from within
	// first and last if the log has grown or lost a suffix meanwhile.
	from = min(from, last+1-min(last, minTrailing))
	from = max(from, first)

	// Expired entries go, except the newest one, because the next append refers to it.
	firstYoung, err := g.firstRetainable(from, last)
	if err != nil {
		return 0, err
	}
	if firstYoung > from {
		from = firstYoung - 1
	}
	// The last entry always stays.
	from = min(from, last)
	return last - from + 1, nil
}

// keepFor is the maximum time that an entry stays in the log. The rest of the erasure
// deadline is needed to make a marker, rewrite the file and destroy the key.
func (t *Tuning) keepFor() time.Duration { return t.EraseWithin / 8 * 3 }

// firstRetainable returns the first entry from an index on that may stay, last+1 if
// there is none.
func (g *Group) firstRetainable(from, last uint64) (uint64, error) {
	lo, hi := from, last+1
	for lo < hi {
		mid := lo + (hi-lo)/2
		old, err := g.isOlderThan(mid, g.retention.Load().keepFor())
		switch {
		case err != nil:
			return 0, err
		case old:
			lo = mid + 1
		default:
			hi = mid
		}
	}
	return lo, nil
}

// isOlderThan reports whether an entry is older than d or no longer in the log.
func (g *Group) isOlderThan(index uint64, d time.Duration) (bool, error) {
	var l raft.Log
	err := g.store.GetLog(index, &l)
	if errors.Is(err, raft.ErrLogNotFound) {
		return true, nil // truncated meanwhile
	}
	if err != nil {
		return false, err
	}
	return isFurtherThan(l.AppendedAt, d), nil
}

// isFurtherThan reports whether at is more than d in the past or the future. A future time
// means that the clock is or was wrong and the age is unknown; the data must not stay
// on disk until that time.
func isFurtherThan(at time.Time, d time.Duration) bool { return time.Since(at).Abs() > d }
