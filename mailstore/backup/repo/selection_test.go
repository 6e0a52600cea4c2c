package repo

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestByGroup: a repository finds exactly the selected bodies, also through an index file that
// is read in pieces, and also if that file is damaged in its first piece.
func TestByGroup(t *testing.T) {
	ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	var groups [2][]Body
	for i := range uint64(largeIndex/entryLen + 10_000) {
		b := binary.BigEndian.AppendUint64(nil, i)
		testkit.NoError(t, w.Put(ctx, KindBody, sha256.Sum256(b), b))
		if i%100 < 2 {
			groups[i%2] = append(groups[i%2], Body{sha256.Sum256(b), 8})
		}
		if i%5000 == 0 {
			testkit.NoError(t, w.Flush(ctx))
		}
	}
	testkit.NoError(t, w.Flush(ctx))
	testkit.NoError(t, w.updateIndex(ctx))
	testkit.NoError(t, w.Close())
	for _, list := range groups {
		slices.SortFunc(list, func(a, b Body) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	}
	for bad := range 2 {
		r, err := Open(ctx, st, ByGroup)
		testkit.NoError(t, err)
		for g, list := range groups {
			testkit.NoError(t, r.SelectBodies(ctx, list))
			for _, b := range list {
				_, err := r.Get(ctx, KindBody, b.ID)
				testkit.NoError(t, err)
			}
			if r.Has(KindBody, groups[1-g][0].ID) || len(r.objects) > 0 || len(r.Bad) != bad || len(r.indexes) != 1-bad {
				t.Fatalf("group %d: %d objects outside the selection, %d index files, bad %v", g, len(r.objects), len(r.indexes), r.Bad)
			}
		}
		name := indexFolder + "/" + w.indexes[0].String()
		index, err := st.Read(ctx, name, 0, -1)
		testkit.NoError(t, err)
		index[len(indexMagic)+36+5]++ // the id of the first body
		testkit.NoError(t, st.Write(ctx, name, index))
	}
}

// TestPruneByGroup: bodies outside the selection survive a prune, and Verify finds those of
// every snapshot.
func TestPruneByGroup(t *testing.T) {
	ctx, st := t.Context(), NewDir(vfs.NewMem(), "r")
	a, rng := newAuthority(t), rand.New(rand.NewPCG(1, 2))
	w, err := NewWriter(ctx, st, testCluster)
	testkit.NoError(t, err)
	for range 3 {
		_, err := a.store(ctx, w, someContent(rng), time.Now())
		testkit.NoError(t, err)
	}
	testkit.NoError(t, w.Close())
	w, err = NewWriter(ctx, st, "", ByGroup)
	testkit.NoError(t, err)
	defer w.Close()
	if p, err := w.Prune(ctx, nil, 0, func(int, int) {}); err != nil || p.Objects > 0 {
		t.Fatalf("pruned %+v: %v", p, err)
	}
	r, err := Open(ctx, st, ByGroup)
	testkit.NoError(t, err)
	if v := verify(t, r, true); v.Snapshots != 3 || len(v.Incomplete)+len(v.Problems) > 0 {
		t.Errorf("%+v", v)
	}
}
