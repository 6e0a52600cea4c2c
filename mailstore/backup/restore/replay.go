package restore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore/backup/repo"
	"altmail.se/altmail/mailstore/backup/wire"
	"altmail.se/altmail/mailstore/state"
	"altmail.se/altmail/mailstore/state/machine"
)

// later describes the logs to replay on top of a source's snapshot.
type later struct {
	snap *repo.Snapshot // its logs follow the source's snapshot
	open *wire.Opener
	to   time.Time
}

// Until advances the source to time t, using the logs of the next snapshot. Call it
// before reading.
func (s *Source) Until(ctx context.Context, next *repo.Snapshot, t time.Time) error {
	if next.Since == nil || *next.Since != s.Snap.ID {
		return fmt.Errorf("%w: the logs do not follow this snapshot", repo.ErrMissing)
	}
	fp, err := next.Check()
	if err != nil {
		return fmt.Errorf("%s: %w", next.Name, err)
	}
	if own, err := s.Snap.Check(); err != nil || own != fp {
		return ErrForeign
	}
	o, err := openSnapshotKeys(ctx, s.Repo, next, s.ids)
	if err != nil {
		return err
	}
	// Log entries may be sealed under a root key newer than the snapshot. The snapshot's
	// current key may be destroyed by then, but the next snapshot's is not.
	maps.Copy(s.Head.Roots, o.Head.Roots)
	s.Head.Current = o.Head.Current
	s.later = &later{next, o, t}
	return nil
}

// Time returns the point in time that the source restores.
func (s *Source) Time() time.Time {
	if s.later != nil {
		return s.later.to.UTC()
	}
	return s.Snap.Time()
}

// replayLog applies the i-th group's log up to the source's time. It cannot continue past
// a gap in the log.
func (s *Source) replayLog(ctx context.Context, i int, m cluster.Machine) error {
	l := s.later
	index, _ := m.Applied()
	group := s.Snap.Core.Groups[i].Group
	at := slices.IndexFunc(l.snap.Core.Groups, func(g repo.Group) bool { return g.Group == group })
	if at < 0 {
		return fmt.Errorf("%w: group %d has no log", repo.ErrMissing, group)
	}
	for _, id := range repo.IDs(l.snap.Parts[at].Log) {
		b, err := s.Repo.Get(ctx, repo.KindSealed, id)
		if err != nil {
			return fmt.Errorf("the log: %w", err)
		}
		entries, err := l.open.Log(group, id, b)
		if err != nil {
			return err
		}
		n, err := countEntriesUntil(entries, index+1, l.to)
		if err != nil {
			return err
		}
		index += uint64(n)
		if n > 0 {
			if _, err := m.Apply(entries[:n]); err != nil {
				return err
			}
		}
		if n < len(entries) {
			return nil // the rest is later
		}
	}
	return nil
}

// countEntriesUntil returns how many entries come before the first that is later than t. Their
// indexes must count up from first.
func countEntriesUntil(entries []cluster.Entry, first uint64, t time.Time) (int, error) {
	for i := range entries {
		e := &entries[i]
		if e.Time > uint64(t.UnixMilli()) {
			return i, nil
		}
		if want := first + uint64(i); e.Index != want {
			return 0, fmt.Errorf("%w: found log entry %d, expected %d", wire.ErrSealed, e.Index, want)
		}
	}
	return len(entries), nil
}

// neededBodies lists the bodies of a state that replay has changed, and those that were
// expunged before any pull could copy them.
func (s *Source) neededBodies(
	ctx context.Context, i int, m cluster.Machine,
) (list []repo.Body, gone map[repo.ID]bool, err error) {
	group := s.Snap.Core.Groups[i].Group
	copied := map[repo.ID]bool{}
	for _, snap := range []*repo.Snapshot{s.Snap, s.later.snap} {
		if err := s.addCopiedBodies(ctx, snap, group, copied); err != nil {
			return nil, nil, err
		}
	}
	gone = map[repo.ID]bool{}
	if group == uint32(cluster.Directory) {
		return nil, gone, nil
	}
	v, err := m.View()
	if err != nil {
		return nil, nil, err
	}
	rows, ok := v.(machine.RowView)
	if !ok {
		return nil, nil, errors.Join(fmt.Errorf("a view of type %T", v), v.Close())
	}
	err = state.BodiesIn(rows, func(ref cluster.BodyRef) error {
		id := repo.ID(ref.ID)
		list = append(list, repo.Body{ID: id, Size: ref.Size})
		if !copied[id] {
			gone[id] = true
		}
		return nil
	})
	return list, gone, errors.Join(err, v.Close())
}

// addCopiedBodies adds to copied the bodies of a group that a snapshot lists, except those that
// were expunged before its pull could copy them.
func (s *Source) addCopiedBodies(
	ctx context.Context, snap *repo.Snapshot, group uint32, copied map[repo.ID]bool,
) error {
	for at := range snap.Core.Groups {
		if snap.Core.Groups[at].Group != group {
			continue
		}
		bodies, err := s.Repo.Bodies(ctx, snap, at)
		if err != nil {
			return err
		}
		missed := map[repo.ID]bool{}
		for _, id := range repo.IDs(snap.Parts[at].Gone) {
			missed[id] = true
		}
		for _, b := range bodies {
			if !missed[b.ID] {
				copied[b.ID] = true
			}
		}
	}
	return nil
}
