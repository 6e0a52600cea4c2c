package body

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// degraded is a disk that sometimes fails reads or is full.
type degraded struct {
	reads, full atomic.Bool
	n           atomic.Int64
}

func (a *degraded) String() string { return "degraded" }

func (a *degraded) MaybeError(op errorfs.Op) error {
	switch {
	case !strings.Contains(op.Path, "bodies"): // the journal ends the process
	case op.Kind == errorfs.OpFileReadAt && a.reads.Load() && a.n.Add(1)%11 == 0:
		return syscall.EIO
	case (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt) && a.full.Load() && a.n.Add(1)%3 == 0:
		return syscall.ENOSPC
	}
	return nil
}

// TestDegradedDisk: despite temporary disk faults and power losses, every acknowledged,
// referenced body is readable once the disk recovers.
func TestDegradedDisk(t *testing.T) {
	testkit.MarkSlow(t)
	for seed := range uint64(24) {
		degradedDisk(t, seed)
	}
}

func degradedDisk(t *testing.T, seed uint64) {
	rng := seeded(100 + seed)
	state, sick, mem := newState(), new(degraded), vfs.NewCrashableMem()
	opts := testOpts(t)
	opts.Live, opts.SegmentSize = state, 16<<10
	if seed%2 == 1 { // short of space, so that holes are punched at once
		opts.punchHole, opts.RefuseFree = writeZeros, 2<<30
		opts.DiskUsage = func() (vfs.DiskUsage, error) { return vfs.DiskUsage{AvailBytes: 3 << 30}, nil }
	}
	s := mustOpen(t, errorfs.Wrap(mem, sick), opts)
	reconcile(t, s, state)
	live := make(map[cluster.BodyID]cluster.BodyRef)
	for range 60 {
		sick.full.Store(rng.IntN(4) == 0)
		sick.reads.Store(rng.IntN(2) == 0)
		switch rng.IntN(6) {
		case 0, 1:
			for range 8 {
				data, ref := randBody(rng, 1+rng.IntN(3000))
				if err := s.Put(t.Context(), 1, ref.ID, data); err == nil {
					live[ref.ID] = ref
					state.apply([]cluster.BodyRef{ref}, nil)
				} else if !errors.Is(err, cluster.ErrNoSpace) {
					t.Fatalf("seed %d: Put: %v", seed, err)
				}
			}
		case 2:
			for id, ref := range live {
				if rng.IntN(4) == 0 {
					s.Dead(1, state.apply(nil, []cluster.BodyRef{ref}), id)
					delete(live, id)
				}
			}
			state.sync()
		case 3: // what they cannot do now is done later
			if opts.punchHole != nil {
				emptyJournal(t, s)
			}
			_, _ = s.Reclaim(t.Context(), 1)
		case 4:
			_, _ = s.Scrub(t.Context(), 1)
		case 5:
			sick.full.Store(false)
			sick.reads.Store(false)
			crashed := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * rng.IntN(3), RNG: rng})
			mustClose(t, s)
			mem = crashed
			s = mustOpen(t, errorfs.Wrap(mem, sick), opts)
			reconcile(t, s, state)
		}
	}
	sick.full.Store(false)
	sick.reads.Store(false)
	reclaim(t, s)
	for id := range live {
		if err := readBody(s, 1, id); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	mustClose(t, s)
}
