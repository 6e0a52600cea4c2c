package group

import (
	"errors"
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
	if last < s.end { // a suffix was removed
		n := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > last+1 })
		s.marks = s.marks[:n]
		if n == 0 {
			s.end, s.sum = first-1, 0
		} else {
			s.end = s.marks[n-1].index - 1
			s.sum = s.marks[n-1].sum
			s.marks = s.marks[:n-1] // made again below
		}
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
	low := ^uint64(0)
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

// trailingEntries returns how many entries stay in the log behind a marker: those that
// another member has not applied, and the newest keptFloor bytes. TrailingMax,
// TrailingBytes and the age limit (rule R16) bound the result. Before raft runs, the
// members are unknown and it returns TrailingMax.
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

// minTrailingEntries returns how many entries stay if all other members have applied low. It keeps
// at least minTrailing unless they have expired, plus the preceding entry, to which
// the next append refers.
func (g *Group) minTrailingEntries(low uint64) (uint64, error) {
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

	from := kept.suffixStart(keptFloor)
	if low < from { // without other members, low is above every index
		from = low + 1
	}
	from = max(from, kept.suffixStart(g.o.Tuning.TrailingBytes), first)
	// The log may grow or lose a suffix concurrently.
	from = max(min(from, last+1, last+1-min(last, minTrailing)), first)

	young, err := g.firstRetainable(from, last)
	if err != nil {
		return 0, err
	}
	if young > from {
		young--
	}
	return max(last+1-min(young, last), 1), nil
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
