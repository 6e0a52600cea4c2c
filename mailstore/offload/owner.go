package offload

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/job"
)

// Mark is the name of an object in the folder "owner". A cluster commits a mark before it
// stores it, so a mark that it does not know proves that a copy of it is running (O6).
type Mark struct{ Number, Random uint64 }

// String returns NUMBER-RANDOM in hexadecimal.
func (k Mark) String() string { return fmt.Sprintf("%016x-%016x", k.Number, k.Random) }

// MarshalText implements encoding.TextMarshaler.
func (k Mark) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText accepts exactly what String returns.
func (k *Mark) UnmarshalText(name []byte) (err error) {
	var number [8]byte
	k.Random, err = parseName(string(name), number[:])
	k.Number = binary.BigEndian.Uint64(number[:])
	return err
}

const (
	ownerFolder = "owner"
	keptMarks   = 8
	// probeEvery is the time between two listings of the marks. A cluster answers a foreign
	// mark with one of its own that soon, which is before the shortest tenure has passed.
	probeEvery = 3 * time.Second
)

var errForeign = errors.New("another cluster uses the same objects")

// errUnmarked means that the store lists objects but takes no mark. A copy of the cluster could not
// show itself either, so deleting is not safe.
var errUnmarked = errors.New("nothing is deleted until the store accepts writes again; " +
	"if the bucket is over its quota, lift the quota until this warning ends")

func (f *Folder) listMarks(ctx context.Context) (marks []Mark, err error) {
	names, _, err := f.listNames(ctx, ownerFolder, "")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		var k Mark
		if err := k.UnmarshalText([]byte(name)); err != nil {
			continue // not a mark
		}
		marks = append(marks, k)
	}
	return marks, nil
}

// putMark stores an empty object, which still fits into a bucket that has reached its quota.
func (f *Folder) putMark(ctx context.Context, k Mark) error {
	return f.putKey(ctx, ownerFolder+"/"+k.String(), nil)
}

func (f *Folder) deleteMarks(ctx context.Context, marks []Mark) error {
	errs := runBatch(len(marks), func(i int) error {
		return f.deleteKey(ctx, ownerFolder+"/"+marks[i].String())
	})
	return findFailure(errs)
}

// hasForeignMark reports whether a listing, which must be older than s, shows another cluster.
// Marks up to the floor do not count: Garage 2.2.0 lists deleted objects again after one of
// its nodes returns.
func (s *Settings) hasForeignMark(listed []Mark) bool {
	return slices.ContainsFunc(listed, func(k Mark) bool { return k.Number > s.Floor && !slices.Contains(s.Marks, k) })
}

// findHighest returns the highest number of all marks.
func (s *Settings) findHighest(listed []Mark) uint64 {
	highest := s.Floor
	for _, k := range slices.Concat(s.Marks, listed) {
		highest = max(highest, k.Number)
	}
	return highest
}

// inspectMarks lists the marks and then reads the settings, so that these know every own mark
// of the listing.
func (m *Manager) inspectMarks(ctx context.Context, was *Settings, f *Folder) (s Settings, listed []Mark, err error) {
	listed, err = f.listMarks(ctx)
	if err != nil {
		return Settings{}, nil, err
	}
	s, err = m.syncSettings(ctx)
	if err != nil {
		return Settings{}, nil, err
	}
	if s.Generation != was.Generation {
		return Settings{}, nil, errChanged
	}
	return s, listed, nil
}

// tenure is the time for which this process has watched the marks of one generation.
type tenure struct {
	generation uint64
	number     uint64 // the highest mark at its start
	since      time.Time
}

func (m *Manager) observeTenure(s *Settings) tenure {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tenure.generation < s.Generation {
		m.tenure = tenure{s.Generation, s.findHighest(nil), m.cfg.Now()}
	}
	return m.tenure
}

// checkOwner is inspectMarks, but returns errForeign if this cluster must not write.
func (m *Manager) checkOwner(ctx context.Context, was *Settings, f *Folder) (s Settings, listed []Mark, err error) {
	s, listed, err = m.inspectMarks(ctx, was, f)
	if err != nil {
		return Settings{}, nil, err
	}
	if s.Foreign || s.hasForeignMark(listed) {
		return Settings{}, nil, errForeign
	}
	return s, listed, nil
}

// checkTenure reports whether this cluster has been alone for two marks, in which a running copy
// would have shown itself. It returns the errors of checkOwner, and errUnmarked if those marks are
// overdue because the store refuses them.
func (m *Manager) checkTenure(ctx context.Context, was *Settings, f *Folder) (mayDelete bool, err error) {
	s, listed, err := m.checkOwner(ctx, was, f)
	if err != nil {
		return false, err
	}
	t := m.observeTenure(&s)
	watched := m.cfg.Now().Sub(t.since)
	isRefused := !s.isLastMarkListed(listed)
	later := slices.DeleteFunc(listed, func(k Mark) bool { return k.Number <= max(t.number, s.Floor) })
	if len(later) < 2 && isRefused && watched >= 3*m.SettleTime() {
		return false, errUnmarked
	}
	return len(later) >= 2 && watched >= 2*m.SettleTime(), nil
}

// outage describes this node's failures to reach the store.
type outage struct {
	since  time.Time
	probes int
	cause  string // the first error
}

// watchStore is the task that probes the store. On the directory's leader it also keeps the
// marks and ends a detach.
func (m *Manager) watchStore(ctx context.Context, s *Settings, f *Folder) (job.Result, error) {
	m.observeTenure(s)
	m.cache.dropExpired(false)
	now := m.cfg.Now()
	if now.Sub(m.probed) < min(probeEvery, m.SettleTime()/3) {
		return job.Result{Idle: true}, nil
	}
	m.probed = now

	detached, err := m.probeStore(ctx, s, f)
	if detached || errors.Is(err, errChanged) {
		return job.Result{}, nil
	}
	if errors.Is(err, cluster.ErrUnavailable) || ctx.Err() != nil {
		return job.Result{}, err // says nothing about the store
	}
	m.recordProbe(now, err)
	return job.Result{}, job.Tolerate(err) // it has a condition of its own
}

// probeStore lists the marks, and does the work of the directory's leader if this node is that.
// It reports whether a detach has ended.
func (m *Manager) probeStore(ctx context.Context, s *Settings, f *Folder) (detached bool, err error) {
	listed, listErr := f.listMarks(ctx)
	if listErr == nil {
		m.isDown.Store(false)
	}
	if !m.isLeader(cluster.Directory) {
		return false, listErr
	}

	// A detach that keeps the objects can end although the store is down.
	detached, detachErr := m.finishDetach(ctx, s, f)
	if detached {
		return true, nil
	}
	if listErr != nil {
		return false, listErr
	}
	if err := m.keepMarks(ctx, s, f, listed); err != nil {
		return false, err
	}
	return false, detachErr
}

// recordProbe ends the outage, or begins or continues it if the probe has failed.
func (m *Manager) recordProbe(now time.Time, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		m.outage = outage{}
		return
	}
	m.outage.probes++
	if m.outage.probes == 1 {
		m.outage.since = now
		m.outage.cause = fmt.Sprintf("%.300s", err)
		m.cfg.Log.Warn("the bucket fails", "err", err)
	}
}

// keepMarks adds a mark when one is due, and deletes forgotten ones. A cluster that has seen a
// foreign mark goes on marking, or else the other cluster would begin to delete.
func (m *Manager) keepMarks(ctx context.Context, was *Settings, f *Folder, listed []Mark) error {
	now := m.cfg.Now()
	if was.isLastMarkListed(listed) && !m.isMarkDue(was, listed, now) {
		return nil
	}
	s, listed, err := m.inspectMarks(ctx, was, f)
	if err != nil {
		return err
	}
	foreign := s.isNewlyForeign(listed)
	if !s.isLastMarkListed(listed) && !foreign {
		return f.putMark(ctx, s.Marks[len(s.Marks)-1]) // the floor must not rise while marks fail
	}
	if !m.isMarkDue(&s, listed, now) {
		return nil
	}
	if foreign {
		m.cfg.Log.Error("another cluster uses the same objects; offloading and deleting stop until altmail bucket claim")
	}

	var mark Mark
	err = m.changeSettings(ctx, &s, func(s *Settings) {
		mark = Mark{s.findHighest(listed) + 1, newRandom()}
		s.Foreign = s.Foreign || foreign
		s.Marks = append(s.Marks, mark)
		if len(s.Marks) > keptMarks {
			s.Floor = s.Marks[0].Number
			s.Marks = s.Marks[1:]
		}
	})
	if err != nil {
		return err
	}
	m.marked = now
	if err := f.putMark(ctx, mark); err != nil {
		return err
	}
	forgotten := slices.DeleteFunc(listed, func(k Mark) bool { return k.Number > s.Floor })
	return f.deleteMarks(ctx, forgotten)
}

// isLastMarkListed reports whether the store has this cluster's newest mark, if there is one.
func (s *Settings) isLastMarkListed(listed []Mark) bool {
	return len(s.Marks) == 0 || slices.Contains(listed, s.Marks[len(s.Marks)-1])
}

// isNewlyForeign reports whether a listing is the first to show another cluster.
func (s *Settings) isNewlyForeign(listed []Mark) bool {
	return !s.Foreign && s.hasForeignMark(listed)
}

func (m *Manager) isMarkDue(s *Settings, listed []Mark, now time.Time) bool {
	return now.Sub(m.marked) >= m.SettleTime() || s.isNewlyForeign(listed)
}
