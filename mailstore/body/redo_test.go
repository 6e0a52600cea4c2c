package body

import (
	"bytes"
	"context"
	"errors"
	"hash/crc32"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

// TestJournalSpares: small bodies need no segment sync, unlike large ones and the
// first. One sync on the journal's request covers many bodies.
func TestJournalSpares(t *testing.T) {
	fs := vfs.NewCrashableMem()
	opts := testOpts(t)
	opts.SegmentSize = 4 << 20
	s := mustOpen(t, fs, opts)
	rng := seeded(81)
	var refs []cluster.BodyRef
	for range 100 {
		data, _ := randBody(rng, 1000)
		refs = append(refs, mustPut(t, s, 1, data))
	}
	st := s.Stats()
	if st.Syncs != 1 || st.Journaled != 99 {
		t.Errorf("%d syncs of the segment, %d by the journal", st.Syncs, st.Journaled)
	}
	if st.Flushes == 0 || st.Flushes > 20 {
		t.Errorf("went home %d times for 100 kB in files of 16 kB", st.Flushes)
	}
	large, ref := randBody(rng, maxSmall+1)
	refs = append(refs, mustPut(t, s, 1, large))
	if held := s.journal.Stats().Held; held != 0 {
		t.Errorf("%d bytes are held behind a sync of the segment", held)
	}
	if got := s.Stats().Syncs; got != 2 {
		t.Errorf("a body of %d bytes: %d syncs", ref.Size, got)
	}
	data, _ := randBody(rng, 1000)
	refs = append(refs, mustPut(t, s, 1, data))
	crashed := fs.CrashClone(vfs.CrashCloneCfg{})
	mustClose(t, s)
	s = mustOpen(t, crashed, testOpts(t))
	for _, r := range refs {
		if err := readBody(s, 1, r.ID); err != nil {
			t.Errorf("%v", err)
		}
	}
	if s.Stats().Redone == 0 {
		t.Error("nothing was redone")
	}
	mustClose(t, s)
}

// TestJournalRenew: after Renew the journal holds nothing of the bodies, and
// they are in their segments.
func TestJournalRenew(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, fs, testOpts(t))
	rng := seeded(82)
	data, _ := randBody(rng, 3000)
	refs := []cluster.BodyRef{mustPut(t, s, 1, data)}
	for range 8 {
		data, _ = randBody(rng, 3000)
		refs = append(refs, mustPut(t, s, 1, data), mustPut(t, s, 2, data))
	}
	testkit.NoError(t, s.journal.Renew())
	names, err := fs.List("data/journal")
	testkit.NoError(t, err)
	for _, n := range names {
		if bytes.Contains(readAll(t, fs, "data/journal/"+n), data[:100]) {
			t.Errorf("%s holds a body", n)
		}
	}
	crashed := fs.CrashClone(vfs.CrashCloneCfg{})
	mustClose(t, s)
	s = mustOpen(t, crashed, testOpts(t))
	for _, r := range refs {
		if err := readBody(s, 1, r.ID); err != nil {
			t.Error(err)
		}
	}
	mustClose(t, s)
}

// TestMarks: while the journal is slow the writer goes on without marks, but not
// forever: what recovery must write again is bounded.
func TestMarks(t *testing.T) {
	mem := vfs.NewCrashableMem()
	var held atomic.Bool
	gate := make(chan struct{})
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if held.Load() && op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".journal") {
			<-gate
		}
		return nil
	}))
	j, err := journal.Open(fs, "data/journal", journal.Options{
		Fatal: func(err error) { t.Error(err) }, SegmentSize: 16 << 20, Segments: 3,
	})
	testkit.NoError(t, err)
	opts := testOpts(t)
	opts.SegmentSize = 64 << 20
	s := mustOpenWith(t, fs, j, opts)
	rng := seeded(87)
	data, _ := randBody(rng, 100)
	mustPut(t, s, 1, data)
	held.Store(true)
	var wg sync.WaitGroup
	path := "data/bodies/1/" + fileName(1, segSuffix)
	want := int64(segHeaderLen + recHeaderLen + 100)
	first := want
	for want < first+markEvery+200<<10 {
		data, ref := randBody(rng, 60<<10)
		wg.Go(func() {
			if err := s.Put(context.Background(), 1, ref.ID, data); err != nil {
				t.Error(err)
			}
		})
		if want < first+markEvery {
			want += recHeaderLen + 60<<10
			testkit.WaitUntil(t, time.Minute, "the writer to go on while the journal hangs", func() bool {
				st, err := mem.Stat(path)
				return err == nil && st.Size() >= want
			})
		} else {
			want += recHeaderLen + 60<<10
		}
	}
	held.Store(false)
	close(gate)
	wg.Wait()
	whole := readAll(t, mem, path)
	h, err := parseSegHeader(whole)
	testkit.NoError(t, err)
	var marks []int
	for off := segHeaderLen; off < len(whole); {
		r, err := parseRecHeader(whole[off:], h.salt, uint32(off))
		testkit.NoError(t, err)
		if r.flags&flagBatch != 0 {
			marks = append(marks, off)
		}
		off += recHeaderLen + int(r.size)
	}
	if len(marks) < 3 || marks[1] != segHeaderLen+recHeaderLen+100 {
		t.Fatalf("marks at %v", marks)
	}
	if d := marks[2] - marks[1]; d < markEvery || d > markEvery+maxTogether {
		t.Errorf("a mark after %d bytes", d)
	}
	mustClose(t, s)
}

// TestRedoIdentity: redo writes nothing into a different segment of the same name or
// into an unreadable or rewritten one, and it repairs damaged records.
func TestRedoIdentity(t *testing.T) {
	build := func() (*vfs.MemFS, []cluster.BodyRef) {
		fs := vfs.NewCrashableMem()
		s := mustOpen(t, fs, testOpts(t))
		rng := seeded(83)
		var refs []cluster.BodyRef
		for range 6 {
			data, _ := randBody(rng, 1000)
			refs = append(refs, mustPut(t, s, 1, data))
		}
		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng})
		mustClose(t, s)
		return crashed, refs
	}
	path := "data/bodies/1/" + fileName(1, segSuffix)
	have := func(fs vfs.FS, refs []cluster.BodyRef) (n int, st Stats) {
		s := mustOpen(t, fs, testOpts(t))
		for _, r := range refs {
			if !s.Has(1, r.ID) {
				continue
			}
			n++
			if err := readBody(s, 1, r.ID); err != nil {
				t.Error(err)
			}
		}
		st = s.Stats()
		mustClose(t, s)
		return n, st
	}
	t.Run("whole", func(t *testing.T) {
		fs, refs := build()
		if n, st := have(fs, refs); n != 6 || st.Redone != 5 || st.RedoStale != 0 {
			t.Errorf("%d bodies, %+v", n, st)
		}
	})
	t.Run("cut and damaged", func(t *testing.T) {
		const rec = recHeaderLen + 1000
		for _, size := range []int{segHeaderLen + rec, segHeaderLen + rec + 10, segHeaderLen + 3*rec - 1} {
			fs, refs := build()
			whole := readAll(t, fs, path)
			writeAll(t, fs, "data/bodies/1", fileName(1, segSuffix), whole[:size])
			if n, _ := have(fs, refs); n != 6 {
				t.Errorf("cut to %d: %d bodies", size, n)
			}
		}
		for i := range 6 {
			fs, refs := build()
			flip(t, fs, path, int64(segHeaderLen+i*rec+500))
			want := 6
			if i == 0 { // synced in the segment, and only there
				want = 5
			}
			if n, _ := have(fs, refs); n != want {
				t.Errorf("record %d damaged: %d bodies", i, n)
			}
		}
	})
	t.Run("indexed with another journal", func(t *testing.T) {
		fs, refs := build()
		whole := readAll(t, fs, path)
		writeAll(t, fs, "data/bodies/1", fileName(1, segSuffix), whole[:segHeaderLen+2*(recHeaderLen+1000)])
		mustClose(t, mustOpenWith(t, fs, newJournal(t, vfs.NewMem(), "other"), testOpts(t)))
		n, st := have(fs, refs)
		if n != 6 || st.Recalled != 4 {
			t.Errorf("%d bodies, %+v", n, st)
		}
	})
	t.Run("gone", func(t *testing.T) {
		fs, refs := build()
		testkit.NoError(t, fs.Remove(path))
		if n, st := have(fs, refs); n != 0 || st.Redone != 0 || st.RedoStale != 5 {
			t.Errorf("%d bodies, %+v", n, st)
		}
	})
	t.Run("unreadable", func(t *testing.T) {
		fs, refs := build()
		flip(t, fs, path, 3)
		if n, st := have(fs, refs); n != 0 || st.Redone != 0 || st.BadSegments != 1 {
			t.Errorf("%d bodies, %+v", n, st)
		}
	})
	t.Run("another life", func(t *testing.T) {
		fs, refs := build()
		rng := seeded(84)
		other := appendSegHeader(nil, segHeader{group: 1, seq: 1, salt: 77})
		var theirs []cluster.BodyRef
		for i := range 6 {
			data, ref := randBody(rng, 1000)
			theirs = append(theirs, ref)
			h := recHeader{size: 1000, crc: crc32.Checksum(data, castagnoli), id: ref.ID}
			if i == 0 {
				h.flags = flagBatch
			}
			other = append(appendRecHeader(other, h, 77, uint32(len(other))), data...)
		}
		writeAll(t, fs, "data/bodies/1", fileName(1, segSuffix), other)
		if n, st := have(fs, append(refs, theirs...)); n != 6 || st.RedoStale != 5 {
			t.Errorf("%d bodies, %+v", n, st)
		}
	})
	t.Run("again", func(t *testing.T) {
		// Settle is never reached: everything is found and redone again, also after its
		// segment was sealed, or rewritten and its name used again.
		fs, refs := build()
		for range 3 {
			j := newJournal(t, fs, "data/journal")
			opts := testOpts(t)
			state := newState()
			state.apply(refs, nil)
			opts.Live = state
			s := mustOpenWith(t, fs, j, opts)
			reconcile(t, s, state)
			reclaim(t, s)
			for _, r := range refs {
				if err := readBody(s, 1, r.ID); err != nil {
					t.Error(err)
				}
			}
			if err := errors.Join(s.Close(), j.Close()); err != nil {
				t.Error(err)
			}
			checkStore(t, s)
		}
	})
}

// TestRedoMalformed: a record of the journal that can't be redone stops Open;
// it holds bodies that were answered.
func TestRedoMalformed(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, fs, testOpts(t))
	data, _ := randBody(seeded(85), 100)
	mustPut(t, s, 1, data)
	testkit.NoError(t, s.Close())
	j := s.journal
	w, err := j.Stream(journal.Stream{Group: 1, Kind: journal.KindBody}, nil)
	testkit.NoError(t, err)
	tk, err := w.Append([]byte("from a later version"))
	if err == nil {
		err = tk.Wait()
	}
	testkit.NoError(t, err)
	testkit.NoError(t, j.Close())
	if _, err := openStore(fs, testOpts(t)); !errors.Is(err, errFormat) {
		t.Errorf("Open: %v", err)
	}
}

// TestEnsureShares: Ensure accepts a body in the journal, which an entry cannot
// overtake, and one sync serves both.
func TestEnsureShares(t *testing.T) {
	mem := vfs.NewCrashableMem()
	var held atomic.Bool
	gate := make(chan struct{})
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if held.Load() && op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".journal") {
			<-gate
		}
		return nil
	}))
	s := mustOpen(t, fs, testOpts(t))
	entries, err := s.journal.Stream(journal.Stream{Group: 1, Kind: journal.KindLog}, nil)
	testkit.NoError(t, err)
	rng := seeded(86)
	data, _ := randBody(rng, 500)
	mustPut(t, s, 1, data)
	held.Store(true)
	data, ref := randBody(rng, 500)
	put := make(chan error, 1)
	go func() { put <- s.Put(context.Background(), 1, ref.ID, data) }()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	ensured := make(chan error, 1)
	go func() { ensured <- s.Ensure(ctx, 1, cluster.NodeID{}, 7, []cluster.BodyRef{ref}) }()
	if err := <-ensured; err != nil {
		t.Errorf("Ensure: %v", err)
	}
	if s.Has(1, ref.ID) {
		t.Error("Has is true before the sync")
	}
	select {
	case err := <-put:
		t.Errorf("Put returned %v before the sync", err)
	default:
	}
	// The body is readable as soon as the entry is stored.
	if err := readBody(s, 1, ref.ID); err != nil {
		t.Errorf("reading: %v", err)
	}
	tk, err := entries.Append([]byte("entry"))
	testkit.NoError(t, err)
	held.Store(false)
	close(gate)
	testkit.NoError(t, tk.Wait())
	crashed := mem.CrashClone(vfs.CrashCloneCfg{}) // the entry is acknowledged
	if err := errors.Join(<-put); err != nil {
		t.Errorf("Put: %v", err)
	}
	cancel()
	entries.Home(tk.End)
	mustClose(t, s)
	s = mustOpen(t, crashed, testOpts(t))
	if err := readBody(s, 1, ref.ID); err != nil {
		t.Errorf("the body of an acknowledged entry: %v", err)
	}
	mustClose(t, s)
}

// TestEnsureThenCrash loses power before each operation of a run in which
// bodies are put, ensured and named by entries in the same journal: an entry
// whose ticket was answered is never there without its body.
func TestEnsureThenCrash(t *testing.T) {
	for k := int64(1); ; k++ {
		c := &crasher{mem: vfs.NewCrashableMem(), k: k}
		var mu sync.Mutex
		acked := make(map[cluster.BodyID]bool)
		var promised []cluster.BodyID
		c.taken = func(crash func()) {
			mu.Lock()
			defer mu.Unlock()
			crash()
			for id := range acked {
				promised = append(promised, id)
			}
		}
		opts := testOpts(t)
		opts.SegmentSize = 32 << 10
		s := mustOpen(t, errorfs.Wrap(c.mem, c), opts)
		entries, err := s.journal.Stream(journal.Stream{Group: 1, Kind: journal.KindLog}, nil)
		testkit.NoError(t, err)
		var wg sync.WaitGroup
		for i := range 3 {
			wg.Go(func() {
				rng := seeded(uint64(90 + i))
				for range 8 {
					data, ref := randBody(rng, 100+rng.IntN(3000))
					put := make(chan error, 1)
					go func() { put <- s.Put(context.Background(), 1, ref.ID, data) }()
					err := s.Ensure(t.Context(), 1, cluster.NodeID{}, 1, []cluster.BodyRef{ref})
					var tk journal.SyncWaiter
					if err == nil {
						tk, err = entries.Append(ref.ID[:])
					}
					if err == nil {
						err = tk.Wait()
					}
					if err != nil {
						t.Error(err)
						return
					}
					mu.Lock()
					acked[ref.ID] = true
					mu.Unlock()
					entries.Home(tk.End)
					if err := <-put; err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		mustClose(t, s)
		if c.clone == nil {
			if k < 60 {
				t.Fatalf("only %d operations", k)
			}
			return
		}
		s, err = openStore(c.clone, testOpts(t))
		if err != nil {
			t.Fatalf("crash at %d: %v", k, err)
		}
		for _, id := range promised {
			if err := readBody(s, 1, id); err != nil {
				t.Errorf("crash at %d: an acknowledged entry's body: %v", k, err)
			}
		}
		mustClose(t, s)
		if t.Failed() {
			return
		}
	}
}
