package repo

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"altmail.se/altmail/cluster/testkit"
)

// limitedStore is a storage in memory with a quota, a policy and counters.
type limitedStore struct {
	mu       sync.Mutex
	files    map[string][]byte
	quota    int // bytes; 0 is none
	noDelete bool
	killAt   int // this change and all later ones fail; 0 is none

	changes, written int
	reads            map[string]int // by file
}

func newLimitedStore() *limitedStore {
	return &limitedStore{files: map[string][]byte{}, reads: map[string]int{}}
}

// clone returns the same files without limits, and with new counters.
func (s *limitedStore) clone() *limitedStore {
	return &limitedStore{files: maps.Clone(s.files), reads: map[string]int{}}
}

func (s *limitedStore) countBytes() (n int) {
	for _, b := range s.files {
		n += len(b)
	}
	return n
}

// holds reports whether any file contains the bytes.
func (s *limitedStore) holds(data []byte) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.files)), func(b []byte) bool { return bytes.Contains(b, data) })
}

func (s *limitedStore) String() string { return "memory" }

func (s *limitedStore) Lock(context.Context) (func() error, error) {
	return func() error { return nil }, nil
}

func (s *limitedStore) List(_ context.Context, folder string) (files []File, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(s.files)) {
		if path.Dir(name) == path.Clean(folder) {
			files = append(files, File{path.Base(name), int64(len(s.files[name]))})
		}
	}
	return files, nil
}

func (s *limitedStore) Read(_ context.Context, name string, off, n int64) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads[name]++
	b, ok := s.files[name]
	switch {
	case !ok:
		return nil, ErrMissing
	case n < 0:
		return b[off:], nil
	case off+n > int64(len(b)):
		return nil, ErrDamaged
	}
	return b[off:][:n], nil
}

func (s *limitedStore) isKilled() bool {
	s.changes++
	return s.killAt > 0 && s.changes >= s.killAt
}

func (s *limitedStore) Write(_ context.Context, name string, parts ...[]byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := slices.Concat(parts...)
	if s.isKilled() {
		return errPower
	}
	if s.quota > 0 && s.countBytes()+len(b) > s.quota {
		return ErrFull
	}
	s.written += len(b)
	s.files[name] = b
	return nil
}

func (s *limitedStore) Remove(_ context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isKilled() {
		return errPower
	}
	if s.noDelete {
		return ErrDenied
	}
	delete(s.files, name)
	return nil
}

// history is a cluster whose mail changes between pulls.
type history struct {
	t     *testing.T
	a     *authority
	rng   *rand.Rand
	now   content
	pulls int64
}

func newHistory(t *testing.T) *history {
	return &history{t: t, a: newAuthority(t), rng: rand.New(rand.NewPCG(31, 32))}
}

// addPack adds bodies to the mail, and stores them in one pack.
func (h *history) addPack(st Storage, count, size int) (bodies [][]byte) {
	w, err := NewWriter(h.t.Context(), st, testCluster)
	testkit.NoError(h.t, err)
	for range count {
		b := append(noise(h.rng, 32), make([]byte, size-32)...)
		testkit.NoError(h.t, w.Put(h.t.Context(), KindBody, sha256.Sum256(b), b))
		bodies = append(bodies, b)
	}
	testkit.NoError(h.t, errors.Join(w.Flush(h.t.Context()), w.updateIndex(h.t.Context()), w.Close()))
	h.now.bodies = append(h.now.bodies, bodies...)
	return bodies
}

func (h *history) expunge(bodies ...[]byte) {
	for _, gone := range bodies {
		h.now.bodies = slices.DeleteFunc(h.now.bodies, func(b []byte) bool { return bytes.Equal(b, gone) })
	}
}

// pull commits a snapshot, and returns the piece of metadata that only this one has.
func (h *history) pull(st Storage) []byte {
	h.pulls++
	h.now.sealed = [][]byte{[]byte("the head"), noise(h.rng, 100)}
	w, err := NewWriter(h.t.Context(), st, testCluster)
	testkit.NoError(h.t, err)
	_, err = h.a.store(h.t.Context(), w, &h.now, time.UnixMilli(1700000000000+h.pulls))
	testkit.NoError(h.t, errors.Join(err, w.Close()))
	return h.now.sealed[1]
}

// tryPrune keeps only the newest snapshot.
func (h *history) tryPrune(st Storage, maxUnused float64) (Pruned, error) {
	w, err := NewWriter(h.t.Context(), st, "")
	testkit.NoError(h.t, err)
	defer w.Close()
	all, _, err := w.Snapshots(h.t.Context())
	testkit.NoError(h.t, err)
	return w.Prune(h.t.Context(), all[:len(all)-1], maxUnused, func(int, int) {})
}

func (h *history) prune(st Storage, maxUnused float64) Pruned {
	h.t.Helper()
	p, err := h.tryPrune(st, maxUnused)
	testkit.NoError(h.t, err)
	return p
}

// checkMail reads all of the newest snapshot.
func (h *history) checkMail(st Storage) *Repo {
	h.t.Helper()
	r, err := Open(h.t.Context(), st)
	testkit.NoError(h.t, err)
	s, err := r.Find(h.t.Context(), "latest")
	testkit.NoError(h.t, err)
	whole(h.t, r, s, &h.now)
	return r
}

// checkRepo also demands that no file is damaged.
func (h *history) checkRepo(st Storage) {
	h.t.Helper()
	if v := verify(h.t, h.checkMail(st), false); len(v.Problems)+len(v.Incomplete) > 0 {
		h.t.Fatalf("%+v", v)
	}
}

// TestPruneBoundsDeadBytes: only the most wasteful packs of bodies are rewritten, but all dead
// metadata goes.
func TestPruneBoundsDeadBytes(t *testing.T) {
	const size = 4000
	h, st := newHistory(t), newLimitedStore()
	one, two := h.addPack(st, 100, size), h.addPack(st, 100, size)
	keys := h.pull(st)
	h.expunge(one[0], two[0])
	h.pull(st)
	st = st.clone()
	first, second := h.prune(st, 0.05), h.prune(st, 0.05)
	if st.written > st.countBytes()/20 || first.Written+second.Written != int64(st.written) || second.Unused != 2*size {
		t.Errorf("%d bytes written: %+v, %+v", st.written, first, second)
	}
	if st.holds(keys) || !st.holds(one[0]) {
		t.Error("the metadata stays, or the body does not")
	}

	h.expunge(two[:10]...)
	h.pull(st)
	h.prune(st, 0.05)
	if p := h.prune(st, 0.05); p.Unused != size || st.holds(two[0]) || !st.holds(one[0]) {
		t.Errorf("above the limit: %+v", p)
	}
	h.prune(st, 0)
	id := sha256.Sum256(one[0])
	if p := h.prune(st, 0); p.Unused != 0 || st.holds(one[0]) || st.holds(id[:]) {
		t.Errorf("with the limit 0: %+v", p)
	}
	h.checkRepo(st)
}

func TestPruneReadsEachPackOnce(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	bodies := h.addPack(st, 300, 1000)
	h.pull(st)
	for i := range 100 {
		h.expunge(bodies[3*i])
	}
	h.pull(st)
	st = st.clone()
	if p := h.prune(st, 0.05); p.Rewritten != 2 {
		t.Errorf("%+v", p)
	}
	for name, n := range st.reads {
		if strings.HasPrefix(name, packFolder) && n > 3 { // its tail, a list of bodies, and its live objects
			t.Errorf("%d reads of %s", n, name)
		}
	}
}

// TestPruneKilled stops a prune before each of its changes, with and without room. The next ones
// reach the same result, and do not rewrite the pack that may stay.
func TestPruneKilled(t *testing.T) {
	const size = 32 << 10
	h, start := newHistory(t), newLimitedStore()
	one, two := h.addPack(start, 11, size), h.addPack(start, 11, size)
	small, dead := h.addPack(start, 50, 100), h.addPack(start, 1, 100)
	keys := h.pull(start)
	h.expunge(one[0], one[5], two[0], two[5], small[0], dead[0])
	h.pull(start)
	for _, quota := range []int{0, start.countBytes() + 10*size} {
		for step, isDone := 1, false; !isDone; step++ {
			st := start.clone()
			st.quota, st.killAt = quota, step
			_, err := h.tryPrune(st, 0.05)
			isDone = err == nil
			if !isDone && !errors.Is(err, errPower) {
				t.Fatalf("quota %d, step %d: %v", quota, step, err)
			}
			if isDone && quota > 0 && st.countBytes() > 19*size {
				t.Errorf("one prune of a full store left %d bytes", st.countBytes())
			}
			h.checkRepo(st)
			st.killAt = 0
			h.prune(st, 0.05)
			p := h.prune(st, 0.05)
			h.checkRepo(st)
			if st.countBytes() > 19*size || st.holds(keys) || p.Unused != 100 || p.Rewritten > 0 {
				t.Fatalf("quota %d, step %d: %d bytes are left: %+v", quota, step, st.countBytes(), p)
			}
		}
	}
}

// TestPruneWithoutRoom: dead packs go although not even an index can be written.
func TestPruneWithoutRoom(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	kept, dead := h.addPack(st, 100, 100), h.addPack(st, 1, 50_000)
	h.pull(st)
	h.expunge(kept[0], dead[0])
	h.pull(st)
	st.quota = st.countBytes()
	h.prune(st, 0.05)
	h.checkRepo(st)
	if len(h.checkMail(st).loose) > 0 || st.holds(dead[0]) || h.prune(st, 0.05).Unused != 100 {
		t.Error("the index is incomplete, the dead pack stays, or the other was rewritten")
	}
}

// TestPullsWithoutDelete: pulls go on, also after damage, and the index does not repeat itself.
func TestPullsWithoutDelete(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	st.noDelete = true
	for i := range 100 {
		h.now.bodies = append(h.now.bodies, noise(h.rng, 50))
		h.pull(st)
		r := h.checkMail(st)
		if i%10 == 0 {
			clear(st.files[packName(r.packs[0])])
		}
	}
	r := h.checkMail(st)
	named := 0
	testkit.NoError(t, (&Writer{Repo: r}).forEachIndexed(t.Context(), r.indexes, func(packIndex) { named++ }))
	if named != 100 {
		t.Errorf("the index names %d packs", named)
	}
	done, err := r.Reading(t.Context(), time.Now(), &Snapshot{Name: "snapshots/a"})
	testkit.NoError(t, err)
	testkit.NoError(t, done())
	if _, err := h.tryPrune(st, 0); !errors.Is(err, ErrDenied) {
		t.Errorf("prune: %v", err)
	}
	st.noDelete = false
	h.prune(st, 0)
	if n := len(h.checkMail(st).indexes); n >= maxIndexes {
		t.Errorf("%d index files after a prune", n)
	}
}

// TestPruneIgnoresPlantedPlan: keys that may only add files cannot make a prune delete for them.
func TestPruneIgnoresPlantedPlan(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	h.pull(st)
	files, err := st.List(t.Context(), snapshotFolder)
	testkit.NoError(t, err)
	st.files[planName] = []byte(`{"version":5,"snapshots":["snapshots/` + files[0].Name + `"]}`)
	h.prune(st, 0)
	h.checkRepo(st)
}

// TestGetEach: objects come in the order asked for, with few requests, and damage costs only its object.
func TestGetEach(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	bodies := slices.Concat(h.addPack(st, 100, 100), h.addPack(st, 100, 100))
	r, err := Open(t.Context(), st)
	testkit.NoError(t, err)
	damaged, absent := ID(sha256.Sum256(bodies[7])), ID{1}
	at := r.objects[object{KindBody, damaged}]
	st.files[packName(r.packs[at.pack])][at.off]++
	ids := []ID{absent, sha256.Sum256(bodies[0])}
	for _, i := range h.rng.Perm(len(bodies)) {
		ids = append(ids, sha256.Sum256(bodies[i]))
	}
	clear(st.reads)
	var got []ID
	testkit.NoError(t, r.GetEach(t.Context(), KindBody, ids, func(f Fetched) error {
		got = append(got, f.ID)
		want := map[ID]error{damaged: ErrDamaged, absent: ErrMissing}[f.ID]
		if !errors.Is(f.Lost, want) || (want == nil && sha256.Sum256(f.Data) != f.ID) {
			t.Errorf("object %s: %v, want %v", f.ID, f.Lost, want)
		}
		return nil
	}))
	if reads := slices.Sorted(maps.Values(st.reads)); !slices.Equal(got, ids) || !slices.Equal(reads, []int{1, 2}) {
		t.Errorf("%d of %d objects or another order, and the reads %v", len(got), len(ids), reads)
	}
}

// TestPruneWithLittleRoom: a pull that fills the storage leaves less room than a full pack needs.
// That is enough if the live part of one old pack fits.
func TestPruneWithLittleRoom(t *testing.T) {
	const size = 10_000
	h, start := newHistory(t), newLimitedStore()
	var dead [][]byte
	for range 8 {
		dead = append(dead, h.addPack(start, 4, size)[:2]...)
	}
	keys := h.pull(start)
	h.expunge(dead...)
	h.pull(start)
	for step, isDone := 1, false; !isDone; step++ {
		st := start.clone()
		st.quota, st.killAt = start.countBytes()+3*size, step
		_, err := h.tryPrune(st, 0)
		isDone = err == nil
		if !isDone && !errors.Is(err, errPower) {
			t.Fatalf("step %d: %v", step, err)
		}
		h.checkRepo(st)
		if !isDone {
			st.killAt = 0
			h.prune(st, 0)
			h.prune(st, 0)
			h.checkRepo(st)
		}
		if st.countBytes() > 17*size || st.holds(keys) {
			t.Fatalf("step %d: %d bytes are left", step, st.countBytes())
		}
	}

	start.quota = start.countBytes() + size
	if _, err := h.tryPrune(start, 0); !errors.Is(err, ErrFull) {
		t.Errorf("without room for any pack: %v", err)
	}
	h.checkRepo(start)
}

// TestPackNamesFormat has the bytes of the files "unused" and "replaced".
func TestPackNamesFormat(t *testing.T) {
	const want = "ab00000000000000000000000000000000000000000000000000000000000000\n" +
		"0100000000000000000000000000000000000000000000000000000000000000\n"
	st := newLimitedStore()
	w := &Writer{Repo: &Repo{st: st}}
	packs := []*packUse{{packIndex: packIndex{pack: ID{0xab}}}, {packIndex: packIndex{pack: ID{1}}}}
	testkit.NoError(t, w.writePackNames(t.Context(), unusedName, packs))
	if got := string(st.files["unused"]); got != want {
		t.Errorf("got %q", got)
	}
}

// TestPruneMakesRoomForLargePack: the most urgent pack does not fit until a later one is replaced.
func TestPruneMakesRoomForLargePack(t *testing.T) {
	const size = 10_000
	h, st := newHistory(t), newLimitedStore()
	large, small := h.addPack(st, 6, size), h.addPack(st, 10, size)
	h.expunge(large[0]) // no snapshot lists it, so its pack must go
	h.pull(st)
	h.expunge(small[1:]...)
	h.pull(st)
	st.quota = st.countBytes() + 2*size
	h.prune(st, 0.05)
	h.checkRepo(st)
	if st.countBytes() > 7*size {
		t.Errorf("%d bytes are left", st.countBytes())
	}
}

// TestSnapshotsHoldNoChunks: the ids take megabytes for each of hundreds of snapshots.
func TestSnapshotsHoldNoChunks(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	h.pull(st)
	all, _, err := h.checkMail(st).Snapshots(t.Context())
	testkit.NoError(t, err)
	for _, part := range all[0].Parts {
		if part.Chunks != nil {
			t.Errorf("%d bytes of ids stay in memory", len(part.Chunks))
		}
	}
}

func TestVerifyCountsDamagedChunk(t *testing.T) {
	h, st := newHistory(t), newLimitedStore()
	h.pull(st)
	r := h.checkMail(st)
	s, err := r.Find(t.Context(), "latest")
	testkit.NoError(t, err)
	at := r.objects[object{KindSealed, IDs(s.Parts[0].Chunks)[0]}]
	st.files[packName(r.packs[at.pack])][at.off]++
	if v := verify(t, r, true); v.Incomplete[s.Name] != 1 {
		t.Errorf("%+v", v)
	}
}
