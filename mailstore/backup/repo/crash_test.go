package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestCrash loses power after every step of a pull and of a prune: the
// repository is valid, what a committed snapshot needs is there, and the next
// writer goes on.
func TestCrash(t *testing.T) {
	a := newAuthority(t)
	contents := func() []*content {
		rng := rand.New(rand.NewPCG(3, 4))
		cs := []*content{someContent(rng), someContent(rng), someContent(rng)}
		cs[1].bodies = append(cs[1].bodies, cs[0].bodies[0])
		cs[2].bodies = append(cs[2].bodies, cs[1].bodies[1], cs[0].bodies[2])
		return cs
	}()
	base := time.UnixMilli(1700000000000)
	// work is three pulls with a flush in their middle, then a prune of all but
	// the last.
	work := func(fs vfs.FS, done *int) error {
		ctx := context.Background()
		for i, c := range contents {
			w, err := NewWriter(ctx, NewDir(fs, "r"), testCluster)
			if err != nil {
				return err
			}
			half := &content{sealed: c.sealed, bodies: c.bodies[:2]}
			for _, b := range half.bodies {
				if err := w.Put(ctx, KindBody, sha256.Sum256(b), b); err != nil {
					return errors.Join(err, w.Close())
				}
			}
			if err := w.Flush(ctx); err != nil {
				return errors.Join(err, w.Close())
			}
			if _, err := a.store(ctx, w, c, base.Add(time.Duration(i)*time.Hour)); err != nil {
				return errors.Join(err, w.Close())
			}
			*done = i + 1
			if i == 2 {
				all, _, err := w.Snapshots(ctx)
				if err != nil {
					return errors.Join(err, w.Close())
				}
				*done = 10
				if _, err := w.Prune(ctx, all[:len(all)-1], 0, func(int, int) {}); err != nil {
					return errors.Join(err, w.Close())
				}
				if _, err := w.Prune(ctx, nil, 0, func(int, int) {}); err != nil {
					return errors.Join(err, w.Close())
				}
				*done = 11
			}
			if err := w.Close(); err != nil {
				return err
			}
		}
		return nil
	}
	for step := 0; ; step++ {
		mem := vfs.NewCrashableMem()
		stop := &stopFS{FS: mem, mem: mem, left: step, rng: rand.New(rand.NewPCG(uint64(step), 9)), cut: step%3 - 1}
		done := 0
		err := work(stop, &done)
		if err == nil && stop.clone == nil {
			if step < 60 {
				t.Fatalf("only %d steps", step)
			}
			break
		}
		left := stop.clone
		r, err := Open(t.Context(), NewDir(left, "r"))
		if errors.Is(err, ErrNoRepo) && done == 0 {
			continue
		}
		if err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
		v := verify(t, r, true)
		if len(v.Problems) > 0 || len(v.Incomplete) > 0 {
			t.Fatalf("step %d: %+v", step, v)
		}
		snaps, _, err := r.Snapshots(t.Context())
		testkit.NoError(t, err)
		for _, s := range snaps {
			whole(t, r, s, contents[s.Time().Sub(base)/time.Hour])
		}
		// A second run after the crash gives the same result as an undisturbed one.
		if err := work(left, &done); err != nil {
			t.Fatalf("step %d: the next writer: %v", step, err)
		}
		r, err = Open(t.Context(), NewDir(left, "r"))
		testkit.NoError(t, err)
		if v := verify(t, r, true); len(v.Problems) > 0 || len(v.Incomplete) > 0 || v.Snapshots != 1 {
			t.Fatalf("step %d, after all: %+v", step, v)
		}
		if r.Has(KindBody, sha256.Sum256(contents[0].bodies[1])) {
			t.Fatalf("step %d: a body of a pruned snapshot is still here", step)
		}
		if files, err := NewDir(left, "r").List(t.Context(), ""); err != nil || slices.ContainsFunc(files, func(f File) bool { return f.Name == planName }) {
			t.Fatalf("step %d: the plan is still here (%v)", step, err)
		}
	}
}

// stopFS clones the disk as a power loss would leave it before the n-th
// change, and fails every one from then on.
type stopFS struct {
	vfs.FS
	mem *vfs.MemFS
	cut int // how many unsynced bytes survive: -1 none, 0 some, 1 all

	mu    sync.Mutex // a writer removes files concurrently
	left  int
	rng   *rand.Rand
	clone *vfs.MemFS
}

var errPower = errors.New("power lost")

func (s *stopFS) step() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clone != nil {
		return errPower
	}
	if s.left == 0 {
		s.clone = s.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 50, 100}[s.cut+1], RNG: s.rng})
		return errPower
	}
	s.left--
	return nil
}

func (s *stopFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := s.step(); err != nil {
		return nil, err
	}
	f, err := s.FS.Create(name, c)
	return &stopFile{f, s}, err
}

func (s *stopFS) Rename(from, to string) error {
	if err := s.step(); err != nil {
		return err
	}
	return s.FS.Rename(from, to)
}

func (s *stopFS) Remove(name string) error {
	if err := s.step(); err != nil {
		return err
	}
	return s.FS.Remove(name)
}

func (s *stopFS) OpenDir(name string) (vfs.File, error) {
	f, err := s.FS.OpenDir(name)
	return &stopFile{f, s}, err
}

type stopFile struct {
	vfs.File
	s *stopFS
}

func (f *stopFile) Write(b []byte) (int, error) {
	if err := f.s.step(); err != nil {
		return 0, err
	}
	return f.File.Write(b)
}

func (f *stopFile) Sync() error {
	if err := f.s.step(); err != nil {
		return err
	}
	return f.File.Sync()
}
