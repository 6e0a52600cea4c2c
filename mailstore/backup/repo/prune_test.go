package repo

import (
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestReadWhilePruned: prunes that rewrite packs do not disturb verification or
// readers of a retained snapshot.
func TestReadWhilePruned(t *testing.T) {
	ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
	a, rng := newAuthority(t), rand.New(rand.NewPCG(11, 12))
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	kept := someContent(rng)
	var snaps []*Snapshot
	for i := range 3 {
		// Add a body each time, so that every pack holds a live object.
		c := &content{sealed: someContent(rng).sealed, bodies: append(someContent(rng).bodies, kept.bodies[i])}
		if i == 2 {
			c = kept
		}
		s, err := a.store(ctx, w, c, time.UnixMilli(1700000000000+int64(i)))
		testkit.NoError(t, err)
		snaps = append(snaps, s)
	}
	r, err := Open(ctx, st)
	testkit.NoError(t, err)
	for i := range 2 {
		p, err := w.Prune(ctx, snaps[i:i+1], 0, func(int, int) {})
		if err != nil || p.Rewritten == 0 {
			t.Fatalf("%+v: %v", p, err)
		}
		mustPrune(t, w)
		whole(t, r, snaps[2], kept)
		if v := verify(t, r, true); len(v.Problems) > 0 || len(v.Incomplete) > 0 {
			t.Errorf("after %d prunes: %+v", i+1, v)
		}
	}
	// Pruned and lost objects are still reported.
	if _, err := r.Get(ctx, KindSealed, snaps[0].Core.Head); !errors.Is(err, ErrMissing) {
		t.Errorf("an object of a snapshot that was removed: %v", err)
	}
	id := snaps[2].Core.Head
	l := w.objects[object{KindSealed, id}]
	testkit.NoError(t, st.Remove(ctx, packFolder+"/"+w.packs[l.pack].String()))
	if _, err := r.Get(ctx, KindSealed, id); !errors.Is(err, ErrMissing) {
		t.Errorf("an object that is lost: %v", err)
	}
	if v := verify(t, w.Repo, false); len(v.Problems) != 1 || len(v.Incomplete) != 1 {
		t.Errorf("a pack that is lost: %+v", v)
	}
}

// busy is a storage in which something happens before a file of some folder is read.
type busy struct {
	Storage
	folder string
	do     func()
	once   sync.Once
}

func (b *busy) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	if strings.HasPrefix(name, b.folder+"/") {
		b.once.Do(b.do)
	}
	return b.Storage.Read(ctx, name, off, n)
}

// TestOpenWhilePruned: a prune between any two steps of Open and Verify is not
// reported as damage.
func TestOpenWhilePruned(t *testing.T) {
	for _, folder := range []string{indexFolder, packFolder, snapshotFolder} {
		t.Run(folder, func(t *testing.T) {
			ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
			a, rng := newAuthority(t), rand.New(rand.NewPCG(13, 14))
			w, err := NewWriter(ctx, st, testCluster)
			testkit.NoError(t, err)
			defer w.Close()
			var snaps []*Snapshot
			contents := []*content{someContent(rng), someContent(rng)}
			// The first pack holds a live object and is rewritten.
			contents[0].bodies = append(contents[0].bodies, contents[1].bodies[0])
			for i, c := range contents {
				s, err := a.store(ctx, w, c, time.UnixMilli(1700000000000+int64(i)))
				testkit.NoError(t, err)
				snaps = append(snaps, s)
			}
			r, err := Open(ctx, &busy{Storage: st, folder: folder, do: func() {
				if _, err := w.Prune(ctx, snaps[:1], 0, func(int, int) {}); err != nil {
					t.Error(err)
				}
				mustPrune(t, w)
			}})
			testkit.NoError(t, err)
			if v := verify(t, r, false); len(v.Problems) > 0 || len(v.Incomplete) > 0 || v.Snapshots != 1 {
				t.Errorf("%+v", v)
			}
			whole(t, r, snaps[1], contents[1])
		})
	}
}

// unindexed is a storage that takes no index file.
type unindexed struct{ Storage }

func (u unindexed) Write(ctx context.Context, name string, parts ...[]byte) error {
	if strings.HasPrefix(name, indexFolder+"/") {
		return errPower
	}
	return u.Storage.Write(ctx, name, parts...)
}

// TestPruneAgain interrupts a prune between writing a pack and its index. The next
// prune writes the same pack and keeps it.
func TestPruneAgain(t *testing.T) {
	ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
	a, rng := newAuthority(t), rand.New(rand.NewPCG(5, 6))
	old, stays := someContent(rng), someContent(rng)
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	for _, b := range stays.bodies { // into the pack of the first
		testkit.NoError(t, w.Put(ctx, KindBody, sha256.Sum256(b), b))
	}
	at := time.UnixMilli(1700000000000)
	for i, c := range []*content{old, stays} {
		if _, err := a.store(ctx, w, c, at.Add(time.Duration(i)*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	prune := func(st Storage) error {
		w, err := NewWriter(ctx, st, "")
		testkit.NoError(t, err)
		all, _, err := w.Snapshots(ctx)
		if err == nil {
			_, err = w.Prune(ctx, all[:len(all)-1], 0, func(int, int) {})
		}
		return errors.Join(err, w.Close())
	}
	testkit.NoError(t, w.Close())
	if err := prune(unindexed{st}); !errors.Is(err, errPower) {
		t.Fatal(err)
	}
	testkit.NoError(t, errors.Join(prune(st), prune(st)))
	r, err := Open(ctx, st)
	testkit.NoError(t, err)
	all, _, err := r.Snapshots(ctx)
	if err != nil || len(all) != 1 {
		t.Fatalf("%d snapshots, %v", len(all), err)
	}
	if v := verify(t, r, true); len(v.Problems) > 0 || len(v.Incomplete) > 0 {
		t.Fatalf("%+v", v)
	}
	whole(t, r, all[0], stays)
	if r.Has(KindBody, sha256.Sum256(old.bodies[0])) {
		t.Fatal("a body of a pruned snapshot is still here")
	}
}

// TestPruneFirst: a first pull that was interrupted goes on after a prune.
func TestPruneFirst(t *testing.T) {
	ctx := t.Context()
	w, err := NewWriter(ctx, NewDir(vfs.NewMem(), "r"), testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	b := []byte("a body")
	id := ID(sha256.Sum256(b))
	testkit.NoError(t, errors.Join(w.Put(ctx, KindBody, id, b), w.Flush(ctx)))
	p, err := w.Prune(ctx, nil, 0, func(int, int) {})
	testkit.NoError(t, err)
	if _, err := w.Get(ctx, KindBody, id); err != nil || p != (Pruned{}) {
		t.Errorf("%+v, and what was brought: %v", p, err)
	}
}

// TestReading: prune sees for several days that a snapshot is being read.
func TestReading(t *testing.T) {
	ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	r, err := Open(ctx, st)
	testkit.NoError(t, err)
	now := time.UnixMilli(1700000000000)
	indexed := func(at time.Time, want ...string) {
		t.Helper()
		read, err := w.BeingRead(ctx, at)
		if got := slices.Sorted(maps.Keys(read)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
	indexed(now)
	done, err := r.Reading(ctx, now, &Snapshot{Name: "snapshots/a"}, &Snapshot{Name: "snapshots/b"})
	testkit.NoError(t, err)
	if _, err := r.Reading(ctx, now.Add(time.Hour), &Snapshot{Name: "snapshots/c"}); err != nil {
		t.Fatal(err)
	}
	indexed(now.Add(readingFor), "snapshots/a", "snapshots/b", "snapshots/c")
	testkit.NoError(t, done())
	indexed(now, "snapshots/c")
	indexed(now.Add(readingFor + 2*time.Hour))
	indexed(now) // it went for good
}

func mustPrune(t *testing.T, w *Writer, leave ...*Snapshot) {
	t.Helper()
	_, err := w.Prune(t.Context(), leave, 0, func(int, int) {})
	testkit.NoError(t, err)
}

// lossy is a storage that confirms the write of a pack and keeps something else. It
// answers reads of whole files from its cache.
type lossy struct {
	Storage
	keep  func([]byte) []byte
	cache map[string][]byte
}

func (l lossy) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	if b, ok := l.cache[name]; ok && n < 0 {
		return b, nil
	}
	return l.Storage.Read(ctx, name, off, n)
}

func (l lossy) Write(ctx context.Context, name string, parts ...[]byte) error {
	b := slices.Concat(parts...)
	if strings.HasPrefix(name, packFolder+"/") {
		l.cache[name] = slices.Clone(b)
		b = l.keep(b)
	}
	return l.Storage.Write(ctx, name, b)
}

// No data is lost if the packs that a prune wrote never reach the server's disk.
func TestPruneLosesNewPacks(t *testing.T) {
	for name, keep := range map[string]func([]byte) []byte{
		"empty": func(b []byte) []byte { return b[:0] },
		"zeros": func(b []byte) []byte { clear(b); return b },
		"hole":  func(b []byte) []byte { clear(b[8:16]); return b },
	} {
		t.Run(name, func(t *testing.T) {
			ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
			a, rng := newAuthority(t), rand.New(rand.NewPCG(21, 22))
			w, err := NewWriter(ctx, st, testCluster)
			testkit.NoError(t, err)
			defer w.Close()
			old, stays := someContent(rng), someContent(rng)
			old.bodies = append(old.bodies, stays.bodies[0], stays.bodies[1])
			first, err := a.store(ctx, w, old, time.UnixMilli(1700000000000))
			testkit.NoError(t, err)
			second, err := a.store(ctx, w, stays, time.UnixMilli(1700000000001))
			testkit.NoError(t, err)
			w.st = lossy{st, keep, map[string][]byte{}}
			mustPrune(t, w, first)
			w.st = st
			mustPrune(t, w)
			mustPrune(t, w)
			whole(t, w.Repo, second, stays)
			if v := verify(t, w.Repo, true); len(v.Problems) > 0 || w.Has(KindBody, sha256.Sum256(old.bodies[0])) {
				t.Errorf("damaged or replaced packs are left: %+v", v)
			}
		})
	}
}

func TestHiddenFiles(t *testing.T) {
	ctx, fs := t.Context(), vfs.NewMem()
	for _, folder := range []string{"", packFolder, indexFolder, snapshotFolder} {
		testkit.NoError(t, fs.MkdirAll(fs.PathJoin("r", folder), 0o700))
		f, err := fs.Create(fs.PathJoin("r", folder, ".DS_Store"), vfs.WriteCategoryUnspecified)
		testkit.NoError(t, err)
		testkit.NoError(t, f.Close())
	}
	w, err := NewWriter(ctx, NewDir(fs, "r"), testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	mustPrune(t, w)
	if v := verify(t, w.Repo, true); len(v.Problems) > 0 {
		t.Errorf("%+v", v)
	}
}
