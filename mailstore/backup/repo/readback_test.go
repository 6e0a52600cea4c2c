package repo

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
)

// fullStore behaves like Garage 2.2.0 on a full disk: it confirms and lists a file, but
// cannot return the blocks that it did not store.
type fullStore struct {
	Storage
	prefix    string              // of the files that lose blocks now; "": none
	first     bool                // they lose their first KiB, and otherwise their second half
	lost      map[string][2]int64 // the range that cannot be read, by file
	cached    bool                // lost blocks can still be read
	keepFiles bool                // Remove does nothing, as if the writer were killed before it
}

func (f *fullStore) Write(ctx context.Context, name string, parts ...[]byte) error {
	delete(f.lost, name)
	if f.prefix != "" && strings.HasPrefix(name, f.prefix) {
		size := int64(len(slices.Concat(parts...)))
		f.lost[name] = [2]int64{size / 2, size}
		if f.first {
			f.lost[name] = [2]int64{0, 1 << 10}
		}
	}
	return f.Storage.Write(ctx, name, parts...)
}

func (f *fullStore) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	b, err := f.Storage.Read(ctx, name, off, n)
	if at, ok := f.lost[name]; ok && !f.cached && off < at[1] && at[0] < off+int64(len(b)) {
		return nil, errors.Join(ErrDamaged, io.ErrUnexpectedEOF)
	}
	return b, err
}

func (f *fullStore) Remove(ctx context.Context, name string) error {
	if f.keepFiles {
		return nil
	}
	return f.Storage.Remove(ctx, name)
}

// TestFullStore: no snapshot is reported before its files have been read back, and the
// next one does not rely on what the store lost.
func TestFullStore(t *testing.T) {
	for name, full := range map[string]fullStore{
		"configuration":          {prefix: configName},
		"start of a pack":        {prefix: packFolder, first: true},
		"end of a pack":          {prefix: packFolder},
		"index":                  {prefix: indexFolder},
		"snapshot":               {prefix: snapshotFolder},
		"killed before removing": {prefix: packFolder, first: true, keepFiles: true},
		"lost afterwards":        {prefix: packFolder, cached: true},
	} {
		t.Run(name, func(t *testing.T) {
			// The names of the files decide which copy of an object is found first.
			for seed := range uint64(8) {
				st := full
				st.Storage, st.lost = NewDir(vfs.NewMem(), "r"), map[string][2]int64{}
				pullTwice(t, &st, rand.New(rand.NewPCG(seed, 1)))
			}
		})
	}
}

func pullTwice(t *testing.T, st *fullStore, rng *rand.Rand) {
	ctx, a, c := t.Context(), newAuthority(t), someContent(rng)
	c.bodies = append(c.bodies, noise(rng, 100<<10)) // reading the tail does not reach the start
	pull := func(at int64) (*Snapshot, error) {
		w, err := NewWriter(ctx, st, testCluster)
		if err != nil {
			return nil, err
		}
		s, err := a.store(ctx, w, c, time.UnixMilli(1700000000000+at))
		return s, errors.Join(err, w.Close())
	}
	if _, err := pull(0); (err == nil) != st.cached {
		t.Fatalf("pull to a full store: %v", err)
	}
	st.prefix, st.cached, st.keepFiles = "", false, false
	c.sealed = append(c.sealed, noise(rng, 100)) // the new pack has another name
	s, err := pull(1)
	testkit.NoError(t, err)
	r, err := Open(ctx, st)
	testkit.NoError(t, err)
	whole(t, r, s, c)

	w, err := NewWriter(ctx, st, "")
	testkit.NoError(t, err)
	defer w.Close()
	mustPrune(t, w)
	mustPrune(t, w)
	whole(t, w.Repo, s, c)
}
