package body

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// TestScrub damages bodies on one node and expects them to be noticed, set
// aside, healed from another node, and the damage to be gone from the disk.
func TestScrub(t *testing.T) {
	bubble(t, nil, func(t *testing.T, net *fakeNet, n []*node) {
		rng := seeded(45)
		var refs []cluster.BodyRef
		for range 20 {
			data, _ := randBody(rng, 3000)
			ref := mustPut(t, n[1].Store, 1, data)
			mustPut(t, n[0].Store, 1, data)
			refs = append(refs, ref)
		}
		for _, o := range n {
			o.state.apply(refs, nil)
			o.state.sync()
		}
		g := only(t, n[0].Store, 1)
		reconcile(t, n[0].Store, n[0].state)
		testkit.NoError(t, g.rotateSegment(t.Context()))
		if done, err := n[0].Scrub(t.Context(), 1); err != nil || done.Bodies != 20 || done.Damaged != 0 {
			t.Fatalf("%+v %v", done, err)
		}
		for i, at := range []int64{0, 3, recHeaderLen, recHeaderLen + 2999} {
			p, _ := g.tab.get(keyOf(refs[i*5].ID))
			flip(t, n[0].fs, g.segs[p.seq].path, int64(p.off)+at)
		}
		done, err := n[0].Scrub(t.Context(), 1)
		if err != nil || done.Damaged != 4 || n[0].Complete(1) {
			t.Fatalf("%+v %v, complete %v", done, err, n[0].Complete(1))
		}
		for i := range 4 {
			if n[0].Has(1, refs[i*5].ID) {
				t.Errorf("damaged body %d is still given out", i)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { n[0].runWithJobs(ctx) })
		waitBubble(t, "the bodies to heal", func() bool { return n[0].Complete(1) })
		stop()
		wg.Wait()
		for _, r := range refs {
			if err := readBody(n[0].Store, 1, r.ID); err != nil {
				t.Error(err)
			}
		}
		if h := n[0].Stats().Healed; h != 4 {
			t.Errorf("%d healed", h)
		}
		// Set aside also over a restart, and rewritten soon.
		if done := reclaim(t, n[0].Store); done.Segments != 1 {
			t.Errorf("%+v", done)
		}
		if done, err := n[0].Scrub(t.Context(), 1); err != nil || done.Damaged != 0 {
			t.Errorf("%+v %v", done, err)
		}
	})
}

func flip(t testing.TB, fs vfs.FS, path string, off int64) {
	t.Helper()
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	testkit.NoError(t, err)
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, off); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 1
	if _, err := f.WriteAt(b, off); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, errors.Join(f.Sync(), f.Close()))
}

// TestQuarantineSurvivesRestart: a body found damaged does not come back with
// the next start.
func TestQuarantineSurvivesRestart(t *testing.T) {
	fs := vfs.NewMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, fs, opts)
	data, _ := randBody(seeded(46), 500)
	ref := mustPut(t, s, 1, data)
	state.apply([]cluster.BodyRef{ref}, nil)
	testkit.NoError(t, s.Verify(t.Context(), 1, ref.ID))
	g := only(t, s, 1)
	flip(t, fs, g.segs[1].path, segHeaderLen+recHeaderLen+77)
	if err := s.Verify(t.Context(), 1, ref.ID); !errors.Is(err, mailstore.ErrDamaged) {
		t.Errorf("Verify: %v", err)
	}
	if err := s.Verify(t.Context(), 1, ref.ID); !errors.Is(err, cluster.ErrNotHere) {
		t.Errorf("Verify again: %v", err)
	}
	mustClose(t, s)
	s = mustOpen(t, fs, opts)
	if s.Has(1, ref.ID) {
		t.Error("the damaged body is back")
	}
	reconcile(t, s, state)
	if s.Complete(1) {
		t.Error("complete without it")
	}
	mustPut(t, s, 1, data)
	if err := readBody(s, 1, ref.ID); err != nil || !s.Complete(1) {
		t.Errorf("after it was put again: %v", err)
	}
	mustClose(t, s)
}

// TestLastCopy: an unreadable body that no other node has is not discarded with its
// segment, because a later read may succeed. Only the erasure deadline of dead bodies
// in the segment overrides that.
func TestLastCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		opts.EraseAfter = 10 * time.Hour
		s := mustOpen(t, fs, opts)
		defer mustClose(t, s)
		rng := seeded(48)
		var refs []cluster.BodyRef
		for range 3 {
			data, _ := randBody(rng, 500)
			refs = append(refs, mustPut(t, s, 1, data))
		}
		state.apply(refs, nil)
		state.sync()
		reconcile(t, s, state)
		g := only(t, s, 1)
		testkit.NoError(t, g.rotateSegment(t.Context()))
		path, at := g.segs[1].path, int64(segHeaderLen+recHeaderLen+77)
		flip(t, fs, path, at)
		if done, err := s.Scrub(t.Context(), 1); err != nil || done.Damaged != 1 {
			t.Fatalf("%+v, %v", done, err)
		}
		for range 2 {
			if done := reclaim(t, s); done.Segments != 0 {
				t.Errorf("%+v", done)
			}
		}
		flip(t, fs, path, at)
		if done := reclaim(t, s); done.Segments != 1 {
			t.Errorf("%+v", done)
		}
		for i, r := range refs {
			if err := readBody(s, 1, r.ID); err != nil {
				t.Errorf("body %d: %v", i, err)
			}
		}
		if !s.Complete(1) {
			t.Error("not complete with all bodies")
		}

		testkit.NoError(t, g.rotateSegment(t.Context()))
		flip(t, fs, g.segs[2].path, at)
		if done, err := s.Scrub(t.Context(), 1); err != nil || done.Damaged != 1 {
			t.Fatalf("%+v, %v", done, err)
		}
		time.Sleep(2 * opts.EraseAfter)
		if done := reclaim(t, s); done.Segments != 1 {
			t.Errorf("after the deadline: %+v", done)
		}
	})
}

// TestNotesOfAnother: notes on a removed segment do not apply to a new one with the
// same number.
func TestNotesOfAnother(t *testing.T) {
	fs := vfs.NewCrashableMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	s := mustOpen(t, fs, opts)
	rng := seeded(47)
	data, _ := randBody(rng, 500)
	ref := mustPut(t, s, 1, data)
	reconcile(t, s, state)
	flip(t, fs, only(t, s, 1).segs[1].path, segHeaderLen+recHeaderLen+77)
	if err := s.Verify(t.Context(), 1, ref.ID); !errors.Is(err, mailstore.ErrDamaged) {
		t.Errorf("Verify: %v", err)
	}
	testkit.NoError(t, only(t, s, 1).rotateSegment(t.Context()))
	if done := reclaim(t, s); done.Segments != 1 {
		t.Fatalf("%d segments rewritten", done.Segments)
	}
	crash := func() {
		crashed := fs.CrashClone(vfs.CrashCloneCfg{})
		mustClose(t, s)
		fs = crashed
		s = mustOpen(t, fs, opts)
	}
	crash()
	var refs []cluster.BodyRef
	for range 3 {
		data, _ := randBody(rng, 500)
		refs = append(refs, mustPut(t, s, 1, data))
	}
	crash()
	for i, r := range refs {
		if err := readBody(s, 1, r.ID); err != nil {
			t.Errorf("body %d: %v", i, err)
		}
	}
	mustClose(t, s)
}

// TestDamagedFiles: damage to whatever is not a body is survived at open.
func TestDamagedFiles(t *testing.T) {
	for _, c := range []struct {
		name        string
		bad         uint64
		lost        bool
		off         int64
		unindexed   bool
		wantScanned uint64
	}{
		{name: fileName(1, indexSuffix), off: 60, wantScanned: 1},
		{name: notesName, off: 5},
		{name: fileName(1, segSuffix), off: 3}, // the index has what the header says
		{name: fileName(1, segSuffix), off: 3, unindexed: true, bad: 1, lost: true},
	} {
		t.Run(fmt.Sprintf("%s,%v", c.name, c.unindexed), func(t *testing.T) {
			fs := vfs.NewMem()
			state := newState()
			opts := testOpts(t)
			opts.Live = state
			s := mustOpen(t, fs, opts)
			rng := seeded(47)
			var refs []cluster.BodyRef
			for range 10 {
				data, _ := randBody(rng, 100)
				refs = append(refs, mustPut(t, s, 1, data))
			}
			state.apply(refs, nil)
			reconcile(t, s, state)
			s.Dead(1, state.apply(nil, refs[9:]), refs[9].ID)
			state.sync()
			reclaim(t, s)
			mustClose(t, s)
			flip(t, fs, "data/bodies/1/"+c.name, c.off)
			if c.unindexed {
				testkit.NoError(t, fs.Remove("data/bodies/1/"+fileName(1, indexSuffix)))
			}
			s = mustOpen(t, fs, opts)
			for _, r := range refs[:9] {
				if err := readBody(s, 1, r.ID); (err != nil) != c.lost {
					t.Errorf("reading: %v", err)
				}
			}
			if st := s.Stats(); st.BadSegments != c.bad || st.Recovered != c.wantScanned {
				t.Errorf("%d bad, %d scanned", st.BadSegments, st.Recovered)
			}
			mustClose(t, s)
		})
	}
}

// TestSetAside: a segment that nobody can read is kept for EraseAfter, however old
// it is.
func TestSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		state := newState()
		opts := testOpts(t)
		opts.Live = state
		opts.EraseAfter = 10 * time.Hour
		s := mustOpen(t, fs, opts)
		data, _ := randBody(seeded(49), 100)
		state.apply([]cluster.BodyRef{mustPut(t, s, 1, data)}, nil)
		mustClose(t, s)
		time.Sleep(100 * time.Hour)
		flip(t, fs, "data/bodies/1/"+fileName(1, segSuffix), 3)
		time.Sleep(100 * time.Hour)
		testkit.NoError(t, fs.Remove("data/bodies/1/"+fileName(1, indexSuffix)))
		s = mustOpen(t, fs, opts)
		defer mustClose(t, s)
		reconcile(t, s, state)
		for _, kept := range []bool{true, false} {
			reclaim(t, s)
			if onDisk(t, fs, string(data)) != kept {
				t.Errorf("it is there: %v", !kept)
			}
			time.Sleep(opts.EraseAfter)
		}
	})
}

// sickFS fails to read a file, as a disk with a bad sector does.
type sickFS struct {
	vfs.FS
	name string
}

func (s *sickFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := s.FS.Open(name, opts...)
	if err == nil && s.PathBase(name) == s.name {
		f = sickFile{f}
	}
	return f, err
}

type sickFile struct{ vfs.File }

func (sickFile) Read([]byte) (int, error) { return 0, syscall.EIO }

// TestUnreadableIndex: scanning the segment replaces an unreadable index, at startup
// and later, and the notes are dispensable.
func TestUnreadableIndex(t *testing.T) {
	for _, name := range []string{fileName(1, indexSuffix), notesName} {
		t.Run(name, func(t *testing.T) {
			fs := &sickFS{FS: vfs.NewMem()}
			state := newState()
			opts := testOpts(t)
			opts.Live = state
			s := mustOpen(t, fs, opts)
			rng := seeded(51)
			var refs []cluster.BodyRef
			for range 10 {
				data, _ := randBody(rng, 100)
				refs = append(refs, mustPut(t, s, 1, data))
			}
			state.apply(refs, nil)
			reconcile(t, s, state)
			s.Dead(1, state.apply(nil, refs[:1]), refs[0].ID)
			state.sync()
			reclaim(t, s)
			mustClose(t, s)

			fs.name = name
			s = mustOpen(t, fs, opts)
			defer func() { mustClose(t, s) }()
			for _, r := range refs[1:] {
				if err := readBody(s, 1, r.ID); err != nil {
					t.Error(err)
				}
			}
			reconcile(t, s, state)
			s.Dead(1, state.apply(nil, refs[1:]), refs[9].ID)
			state.sync()
			if done := reclaim(t, s); done.Freed != 10 || done.Segments == 0 {
				t.Errorf("%+v", done)
			}
		})
	}
}

// TestReclaimPassesOver: a segment of which neither index nor all records can be read
// does not keep reclaim from the others.
func TestReclaimPassesOver(t *testing.T) {
	fs := vfs.NewMem()
	state := newState()
	opts := testOpts(t)
	opts.Live = state
	opts.EraseAfter = time.Nanosecond
	s := mustOpen(t, fs, opts)
	defer mustClose(t, s)
	reconcile(t, s, state)
	rng := seeded(64)
	g := only(t, s, 1)
	for _, n := range []int{3, 10} {
		var refs []cluster.BodyRef
		for range n {
			data, _ := randBody(rng, 1000)
			refs = append(refs, mustPut(t, s, 1, data))
		}
		state.apply(refs, nil)
		testkit.NoError(t, g.rotateSegment(t.Context()))
		s.Dead(1, state.apply(nil, refs[:1]), refs[0].ID)
	}
	state.sync()
	flip(t, fs, fs.PathJoin(g.dir, fileName(1, indexSuffix)), 50)
	flip(t, fs, g.segs[1].path, segHeaderLen+recHeaderLen+1000)
	done, err := s.Reclaim(t.Context(), 1)
	if done.Segments != 1 || g.segs[2] != nil || err == nil {
		t.Errorf("%+v, %v", done, err)
	}
}
