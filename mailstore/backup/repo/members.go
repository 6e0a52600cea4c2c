package repo

import (
	"cmp"
	"context"
	"errors"
	"slices"
)

// maxMemberLookups bounds the snapshots that FindMembers reads.
const maxMemberLookups = 8

// FindMembers returns the sealed members of the newest snapshot for which canOpen is true, or nil. It
// skips damaged snapshots, which Verify reports.
func FindMembers(ctx context.Context, st Storage, canOpen func(sealed []byte) bool) ([]byte, error) {
	files, err := st.List(ctx, snapshotFolder)
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(f File) bool { return f.Size > maxSnapshot })
	slices.SortFunc(files, func(a, b File) int { return cmp.Compare(b.Name, a.Name) })
	r := &Repo{st: st}
	var newest *Snapshot
	for _, f := range files[:min(len(files), maxMemberLookups)] {
		// The names give no order within one second.
		if newest != nil && f.Name < newest.Time().Format(snapshotLayout) {
			break
		}
		s, err := r.readSnapshot(ctx, snapshotFolder+"/"+f.Name)
		if errors.Is(err, ErrDamaged) || errors.Is(err, ErrMissing) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if canOpen(s.Members) && (newest == nil || compareSnapshots(s, newest) > 0) {
			newest = s
		}
	}
	if newest == nil {
		return nil, nil
	}
	return newest.Members, nil
}
