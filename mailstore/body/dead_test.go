package body

import (
	"crypto/sha256"
	"errors"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

// TestErasureDeadline checks that deleted bytes leave the files in time (P6, R17). A dead body in
// an otherwise living segment leaves the disk when it has been dead for EraseAfter, also when it
// died in the segment that is being written, and also when the node is restarted now and then.
func TestErasureDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		opts.EraseAfter = 10 * time.Hour
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		rng := seeded(42)
		secret := "the bytes that have to go"
		ref := mustPut(t, s, 1, []byte(secret))
		state.apply([]cluster.BodyRef{ref}, nil)
		for range 20 {
			data, _ := randBody(rng, 1000)
			state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		}
		s.Dead(1, state.apply(nil, []cluster.BodyRef{ref}), ref.ID)
		state.sync()
		for hour := range 10 {
			reclaim(t, s)
			if !onDisk(t, fs, secret) {
				t.Fatalf("erased after %d h: the test proves nothing", hour)
			}
			if hour%3 == 2 {
				mustClose(t, s)
				s = mustOpen(t, fs, opts)
				reconcile(t, s, state)
			}
			time.Sleep(time.Hour)
		}
		reclaim(t, s)
		if onDisk(t, fs, secret) {
			t.Error("a dead body is on the disk after the deadline")
		}
		mustClose(t, s)
	})
}

// TestErasureAfterCrash: recovery writes the last batch of a segment again. When
// a body of it dies, both copies leave the disk in time, also when the node was
// stopped again before it had noted anything.
func TestErasureAfterCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		opts.EraseAfter = 10 * time.Hour
		s := mustOpen(t, fs, opts)
		rng := seeded(43)
		for range 20 {
			data, _ := randBody(rng, 1000)
			state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		}
		secret := "the bytes that have to go"
		ref := mustPut(t, s, 1, []byte(secret))
		state.apply([]cluster.BodyRef{ref}, nil)
		for range 2 {
			crashed := fs.CrashClone(vfs.CrashCloneCfg{})
			mustClose(t, s)
			fs = crashed
			s = mustOpen(t, fs, opts)
		}
		reconcile(t, s, state)
		s.Dead(1, state.apply(nil, []cluster.BodyRef{ref}), ref.ID)
		state.sync()
		reclaim(t, s)
		if !onDisk(t, fs, secret) {
			t.Fatal("erased at once: the test proves nothing")
		}
		time.Sleep(opts.EraseAfter)
		reclaim(t, s)
		if onDisk(t, fs, secret) {
			t.Error("a dead body is on the disk after the deadline")
		}
		mustClose(t, s)
	})
}

// TestErasureAfterFullDisk: a body that was partly written when the disk filled up is
// erased too.
func TestErasureAfterFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := false
		fs := &hookFS{FS: vfs.NewMem(), syncData: func() error { return nil }, written: func() error {
			if full {
				return syscall.ENOSPC
			}
			return nil
		}}
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		opts.EraseAfter = 10 * time.Hour
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		rng := seeded(44)
		for range 20 {
			data, _ := randBody(rng, 1000)
			state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		}
		secret := []byte("the bytes that have to go")
		full = true
		if err := s.Put(t.Context(), 1, sha256.Sum256(secret), secret); !errors.Is(err, cluster.ErrNoSpace) {
			t.Fatalf("Put on a full disk: %v", err)
		}
		full = false
		ref := mustPut(t, s, 1, secret)
		state.apply([]cluster.BodyRef{ref}, nil)
		s.Dead(1, state.apply(nil, []cluster.BodyRef{ref}), ref.ID)
		state.sync()
		reclaim(t, s)
		time.Sleep(opts.EraseAfter)
		reclaim(t, s)
		if onDisk(t, fs, string(secret)) {
			t.Error("a dead body is on the disk after the deadline")
		}
		mustClose(t, s)
	})
}

func onDisk(t testing.TB, fs vfs.FS, what string) bool {
	t.Helper()
	names, err := fs.List("data/bodies/1")
	testkit.NoError(t, err)
	for _, name := range names {
		if strings.Contains(string(readAll(t, fs, "data/bodies/1/"+name)), what) {
			return true
		}
	}
	return false
}

// TestLookWhileReclaimed: a search for dead bodies does not fail when reclaim removes
// a segment concurrently.
func TestLookWhileReclaimed(t *testing.T) {
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, vfs.NewMem(), opts)
	defer mustClose(t, s)
	data, ref := randBody(seeded(59), 100)
	mustPut(t, s, 1, data)
	reconcile(t, s, state)
	g := only(t, s, 1)
	seg := g.segs[1]
	testkit.NoError(t, g.rotateSegment(t.Context()))
	s.Dead(1, state.apply(nil, nil), ref.ID)
	state.sync()
	if done := reclaim(t, s); done.Segments != 1 {
		t.Fatalf("%+v", done)
	}
	if found, err := g.hasUnrecordedDead(t.Context(), seg); found || err != nil {
		t.Errorf("%v, %v", found, err)
	}
}

// TestErasureWithClockSetBack: bodies that died while the clock was years ahead are
// still erased on time.
func TestErasureWithClockSetBack(t *testing.T) {
	fs := vfs.NewMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	secret := []byte("the bytes that have to go")
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(10 * 365 * 24 * time.Hour)
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		ref := mustPut(t, s, 1, secret)
		rng := seeded(63)
		for range 20 {
			data, _ := randBody(rng, 1000)
			state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		}
		s.Dead(1, state.apply(nil, nil), ref.ID)
		state.sync()
		reclaim(t, s)
		mustClose(t, s)
	})
	synctest.Test(t, func(t *testing.T) { // begins in the year 2000, as each
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		reclaim(t, s)
		time.Sleep(2 * s.opts.EraseAfter)
		reclaim(t, s)
		if onDisk(t, fs, string(secret)) {
			t.Error("a dead body is on the disk after the deadline")
		}
		mustClose(t, s)
	})
}

// TestLastCopyWithClockSetBack: nor does it stay because a body beside it cannot be
// read.
func TestLastCopyWithClockSetBack(t *testing.T) {
	fs := vfs.NewMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	secret := []byte("the bytes that have to go")
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(10 * 365 * 24 * time.Hour)
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		data, _ := randBody(seeded(64), 1000)
		state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		dead := mustPut(t, s, 1, secret)
		s.Dead(1, state.apply(nil, nil), dead.ID)
		state.sync()
		g := only(t, s, 1)
		testkit.NoError(t, g.rotateSegment(t.Context()))
		flip(t, fs, g.segs[1].path, segHeaderLen+recHeaderLen+77)
		if done, err := s.Scrub(t.Context(), 1); err != nil || done.Damaged != 1 {
			t.Fatalf("%+v, %v", done, err)
		}
		reclaim(t, s)
		if !onDisk(t, fs, string(secret)) {
			t.Error("the last copy of a body went before the deadline")
		}
		mustClose(t, s)
	})
	synctest.Test(t, func(t *testing.T) {
		s := mustOpen(t, fs, opts)
		reconcile(t, s, state)
		time.Sleep(2 * s.opts.EraseAfter)
		reclaim(t, s)
		if onDisk(t, fs, string(secret)) {
			t.Error("a dead body is on the disk after the deadline")
		}
		mustClose(t, s)
	})
}
