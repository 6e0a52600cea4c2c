package repo

import (
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestDamagedEnd: the index still lists the objects of a pack with a damaged tail,
// even after a prune rewrites the index.
func TestDamagedEnd(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	a, rng := newAuthority(t), rand.New(rand.NewPCG(7, 8))
	w, err := NewWriter(ctx, NewDir(vfs.Default, dir), testCluster)
	testkit.NoError(t, err)
	var snaps []*Snapshot
	contents := []*content{someContent(rng), someContent(rng)}
	for i, c := range contents {
		s, err := a.store(ctx, w, c, time.UnixMilli(1700000000000+int64(i)))
		testkit.NoError(t, err)
		snaps = append(snaps, s)
	}
	l := w.objects[object{KindBody, sha256.Sum256(contents[1].bodies[0])}]
	path := filepath.Join(dir, packFolder, w.packs[l.pack].String())
	b, err := os.ReadFile(path)
	testkit.NoError(t, err)
	b[len(b)-tailLen-1] ^= 1
	testkit.NoError(t, os.WriteFile(path, b, 0o600))
	if _, err := w.Prune(ctx, snaps[:1], 0, func(int, int) {}); err != nil {
		t.Fatal(err)
	}
	testkit.NoError(t, w.Close())
	r, err := Open(ctx, NewDir(vfs.Default, dir))
	testkit.NoError(t, err)
	whole(t, r, snaps[1], contents[1])
}

// TestRepairCut: repair keeps the objects of a truncated pack that precede the cut.
func TestRepairCut(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	a, rng := newAuthority(t), rand.New(rand.NewPCG(9, 10))
	w, err := NewWriter(ctx, NewDir(vfs.Default, dir), testCluster)
	testkit.NoError(t, err)
	c := someContent(rng)
	if _, err := a.store(ctx, w, c, time.UnixMilli(1700000000000)); err != nil {
		t.Fatal(err)
	}
	body := ID(sha256.Sum256(c.bodies[1]))
	l := w.objects[object{KindBody, body}]
	path := filepath.Join(dir, packFolder, w.packs[l.pack].String())
	testkit.NoError(t, errors.Join(w.Close(), os.Truncate(path, int64(l.off+l.size))))
	w, err = NewWriter(ctx, NewDir(vfs.Default, dir), testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	testkit.NoError(t, w.Forget(ctx, verify(t, w.Repo, true)))
	if _, err := w.Get(ctx, KindBody, body); err != nil {
		t.Error(err)
	}
	if last := ID(sha256.Sum256(c.bodies[4])); w.Has(KindBody, last) {
		t.Error("what was cut off is said to be here")
	}
}

// TestRepairSame: if all objects of a damaged pack are intact, its replacement can
// have the same name and must not be removed.
func TestRepairSame(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	w, err := NewWriter(ctx, NewDir(vfs.Default, dir), testCluster)
	testkit.NoError(t, err)
	b := noise(rand.New(rand.NewPCG(15, 16)), 5000)
	id := ID(sha256.Sum256(b))
	testkit.NoError(t, errors.Join(w.Put(ctx, KindBody, id, b), w.Flush(ctx), w.updateIndex(ctx)))
	path := filepath.Join(dir, packFolder, w.packs[0].String())
	raw, err := os.ReadFile(path)
	testkit.NoError(t, err)
	raw[0] ^= 1
	testkit.NoError(t, errors.Join(w.Close(), os.WriteFile(path, raw, 0o600)))
	w, err = NewWriter(ctx, NewDir(vfs.Default, dir), testCluster)
	testkit.NoError(t, err)
	testkit.NoError(t, errors.Join(w.Forget(ctx, verify(t, w.Repo, true)), w.Close()))
	r, err := Open(ctx, NewDir(vfs.Default, dir))
	testkit.NoError(t, err)
	if _, err := r.Get(ctx, KindBody, id); err != nil {
		t.Error(err)
	}
	if v := verify(t, r, true); len(v.Problems) > 0 || v.Packs != 1 {
		t.Errorf("%+v", v)
	}
}

// TestPruneDamaged: damage stops a prune, and the remedy that the error names works.
func TestPruneDamaged(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	a, rng := newAuthority(t), rand.New(rand.NewPCG(17, 18))
	st := NewDir(vfs.Default, dir)
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	defer func() { w.Close() }()
	old, stays := someContent(rng), someContent(rng)
	old.bodies = append(old.bodies, stays.bodies[0], stays.bodies[1]) // in the pack that is written again
	for i, c := range []*content{old, stays} {
		if _, err := a.store(ctx, w, c, time.UnixMilli(1700000000000+int64(i))); err != nil {
			t.Fatal(err)
		}
	}
	l := w.objects[object{KindBody, sha256.Sum256(stays.bodies[0])}]
	path := filepath.Join(dir, packFolder, w.packs[l.pack].String())
	raw, err := os.ReadFile(path)
	testkit.NoError(t, err)
	raw[l.off] ^= 1
	testkit.NoError(t, os.WriteFile(path, raw, 0o600))
	all, _, err := w.Snapshots(ctx)
	testkit.NoError(t, err)
	if _, err := w.Prune(ctx, all[:1], 0, func(int, int) {}); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "--repair") {
		t.Errorf("pruned: %v", err)
	}
	w.Close()
	w, err = NewWriter(ctx, st, "")
	testkit.NoError(t, err)
	testkit.NoError(t, w.Forget(ctx, verify(t, w.Repo, true)))
	mustPrune(t, w)
	mustPrune(t, w)
	if _, err := w.Get(ctx, KindBody, sha256.Sum256(stays.bodies[1])); err != nil {
		t.Error(err)
	}
	if w.Has(KindBody, sha256.Sum256(old.bodies[0])) {
		t.Error("a body of a pruned snapshot is still here")
	}
}

// TestPruneListLost: a damaged body list cannot be fetched again, so its snapshot's
// objects are unknown. The prune explains how to continue without that snapshot.
func TestPruneListLost(t *testing.T) {
	ctx, rng := t.Context(), rand.New(rand.NewPCG(19, 20))
	a, st := newAuthority(t), NewDir(vfs.NewMem(), "r")
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	defer w.Close()
	s, err := a.store(ctx, w, someContent(rng), time.UnixMilli(1700000000000))
	testkit.NoError(t, err)
	delete(w.objects, object{KindList, IDs(s.Parts[0].Lists)[0]})
	if _, err := w.Prune(ctx, nil, 0, func(int, int) {}); !errors.Is(err, ErrMissing) || !strings.Contains(err.Error(), "remove that file") {
		t.Fatal(err)
	}
	testkit.NoError(t, st.Remove(ctx, s.Name))
	if _, err := w.Prune(ctx, nil, 0, func(int, int) {}); err != nil {
		t.Fatal(err)
	}
}
