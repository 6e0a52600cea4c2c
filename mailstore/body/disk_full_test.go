package body

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestReclaimOnFullDisk: dead bodies release their space even on a completely full
// disk, whether or not the segment has an index.
func TestReclaimOnFullDisk(t *testing.T) {
	var full atomic.Bool
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt) {
			return syscall.ENOSPC
		}
		return nil
	}))
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, fs, opts)
	reconcile(t, s, state)
	rng := seeded(60)
	for i := range 2 {
		var refs []cluster.BodyRef
		for range 10 {
			data, _ := randBody(rng, 1000)
			refs = append(refs, mustPut(t, s, 1, data))
		}
		index := state.apply(refs, nil)
		full.Store(i == 1)
		testkit.NoError(t, only(t, s, 1).rotateSegment(t.Context()))
		state.apply(nil, refs)
		for _, r := range refs {
			s.Dead(1, index+1, r.ID)
		}
	}
	state.sync()
	awaitIndexes(t, s)
	done, err := s.Reclaim(t.Context(), 1)
	if done.Freed != 20 || done.Segments != 2 {
		t.Errorf("on a full disk: %+v, %v", done, err)
	}
	full.Store(false)
	reclaim(t, s)
	mustClose(t, s)
}

// TestRescueOnFullDisk: a segment that cannot be rewritten for lack of space does not
// block the removal of entirely dead ones.
func TestRescueOnFullDisk(t *testing.T) {
	var full atomic.Bool
	mem := vfs.NewMem()
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && (op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt) {
			return syscall.ENOSPC
		}
		return nil
	}))
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, fs, opts)
	defer mustClose(t, s)
	reconcile(t, s, state)
	g := only(t, s, 1)
	rng := seeded(65)
	var refs []cluster.BodyRef
	for range 2 {
		data, _ := randBody(rng, 1000)
		refs = append(refs, mustPut(t, s, 1, data))
		testkit.NoError(t, g.rotateSegment(t.Context()))
	}
	awaitIndexes(t, s)
	state.apply(refs, nil)
	path, at := g.segs[1].path, int64(segHeaderLen+recHeaderLen+77)
	flip(t, mem, path, at)
	if done, err := s.Scrub(t.Context(), 1); err != nil || done.Damaged != 1 {
		t.Fatalf("%+v, %v", done, err)
	}
	flip(t, mem, path, at) // the disk gives it again
	s.Dead(1, state.apply(nil, refs[1:]), refs[1].ID)
	state.sync()
	full.Store(true)
	if done, err := s.Reclaim(t.Context(), 1); done.Segments != 1 || !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("on a full disk: %+v, %v", done, err)
	}
	full.Store(false)
	reclaim(t, s)
	if err := readBody(s, 1, refs[0].ID); err != nil {
		t.Error(err)
	}
}

// TestScrubOnFullDisk: damage that cannot be noted does not end the search for more.
func TestScrubOnFullDisk(t *testing.T) {
	var full atomic.Bool
	mem := vfs.NewMem()
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpFileWrite {
			return syscall.ENOSPC
		}
		return nil
	}))
	s := mustOpen(t, fs, testOpts(t))
	defer mustClose(t, s)
	rng := seeded(62)
	for range 3 {
		data, _ := randBody(rng, 1000)
		mustPut(t, s, 1, data)
		testkit.NoError(t, only(t, s, 1).rotateSegment(t.Context()))
	}
	for _, seg := range only(t, s, 1).segs {
		flip(t, mem, seg.path, segHeaderLen+recHeaderLen)
	}
	full.Store(true)
	if done, err := s.Scrub(t.Context(), 1); err != nil || done.Damaged != 3 {
		t.Errorf("%+v, %v", done, err)
	}
	full.Store(false)
}
