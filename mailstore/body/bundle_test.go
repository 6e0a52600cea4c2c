package body

import (
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
)

// TestBundle: each body of a bundle gets its own result, and the new ones share one
// write. Without room, a body that is already here still counts as stored.
func TestBundle(t *testing.T) {
	var free atomic.Uint64
	free.Store(1 << 30)
	bubble(t, func(o *Options) {
		o.DiskUsage = func() (vfs.DiskUsage, error) {
			return vfs.DiskUsage{AvailBytes: free.Load(), TotalBytes: 1 << 31}, nil
		}
	}, func(t *testing.T, _ *fakeNet, n []*node) {
		rng, s := seeded(59), n[0].Store
		item := func() pushItem { data, ref := randBody(rng, 100); return pushItem{ref.ID, data} }
		old, a, b, bad, late := item(), item(), item(), item(), item()
		bad.data = a.data
		mustPut(t, s, 1, old.data)
		push := func(want []byte, items ...pushItem) {
			t.Helper()
			for i, err := range only(t, s, 1).putMany(t.Context(), items) {
				if got := pushState(err); got != want[i] {
					t.Errorf("body %d: state %d, want %d: %v", i, got, want[i], err)
				}
				refs := []cluster.BodyRef{{ID: old.id}, {ID: items[i].id}}
				if got := s.Present(1, refs); got != (err == nil) {
					t.Errorf("body %d: Present is %v after %v", i, got, err)
				}
			}
		}
		before := s.Stats()
		push([]byte{stDurable, stDurable, stBadHash, stDurable, stDurable}, a, old, bad, b, a)
		after := s.Stats()
		if puts, writes := after.Puts-before.Puts, after.Syncs+after.Journaled-before.Syncs-before.Journaled; puts != 2 || writes != 1 {
			t.Errorf("%d bodies in %d writes, want 2 in 1", puts, writes)
		}
		free.Store(0)
		s.space.forgetMeasurement()
		push([]byte{stDurable}, old)
		if got := s.stats.refusedForSpace.Load(); got != 0 {
			t.Errorf("%d refusals counted for a body that is here", got)
		}
		push([]byte{stNoSpace, stDurable}, late, old)
	})
}
