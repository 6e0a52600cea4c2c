package body

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/testkit"
)

// writeZeros is punchHole for file systems in memory.
func writeZeros(f vfs.File, off, n int64) error {
	st, err := f.Stat()
	if err != nil || off >= st.Size() {
		return err
	}
	_, err = f.WriteAt(make([]byte, min(n, st.Size()-off)), off)
	return err
}

// erasing is a store with one sealed segment of 220 bodies, whose index has three blocks.
type erasing struct {
	*testing.T
	s      *Store
	opts   Options
	state  *fakeState
	refs   []cluster.BodyRef
	data   [][]byte
	killed map[int]bool
	free   atomic.Uint64 // bytes on the disk
}

func newErasing(t *testing.T, fs vfs.FS, punch func(vfs.File, int64, int64) error) *erasing {
	e := &erasing{T: t, opts: testOpts(t), state: newState(), killed: map[int]bool{}}
	e.free.Store(1 << 40)
	e.opts.Live, e.opts.punchHole, e.opts.SegmentSize, e.opts.EraseAfter = e.state, punch, 1<<20, time.Hour
	e.opts.RefuseFree = 1 << 30
	e.opts.DiskUsage = func() (vfs.DiskUsage, error) { return vfs.DiskUsage{AvailBytes: e.free.Load()}, nil }
	e.open(fs)
	rng := seeded(60)
	for i := range 220 {
		size := 100
		if i == 100 {
			size = 5 * blockSize
		}
		data, ref := randBody(rng, size)
		mustPut(t, e.s, 1, data)
		e.refs, e.data = append(e.refs, ref), append(e.data, data)
	}
	e.state.apply(e.refs, nil)
	e.state.sync()
	testkit.NoError(t, only(t, e.s, 1).rotateSegment(t.Context()))
	return e
}

func (e *erasing) open(fs vfs.FS) {
	e.s = mustOpen(e, fs, e.opts)
	reconcile(e, e.s, e.state)
}

func (e *erasing) kill(numbers ...int) {
	for _, i := range numbers {
		e.s.Dead(1, e.state.apply(nil, e.refs[i:i+1]), e.refs[i].ID)
		e.killed[i] = true
	}
	e.state.sync()
}

func (e *erasing) makeShort() {
	e.free.Store(0)
	e.s.space.forgetMeasurement()
}

// reclaimAtDeadline makes a pass now and another at the deadline.
func (e *erasing) reclaimAtDeadline() Reclaimed {
	reclaim(e, e.s)
	emptyJournal(e, e.s)
	time.Sleep(e.opts.EraseAfter)
	return reclaim(e, e.s)
}

// checkErased expects the live bodies intact, and no trace of the others in the folder.
func (e *erasing) checkErased() {
	e.Helper()
	g := only(e, e.s, 1)
	awaitIndexes(e, e.s)
	names, err := e.s.fs.List(g.dir)
	testkit.NoError(e, err)
	var all []byte
	for _, name := range names {
		b, err := g.readFile(name)
		testkit.NoError(e, err)
		all = append(all, b...)
	}
	for i, ref := range e.refs {
		if !e.killed[i] {
			if err := readBody(e.s, 1, ref.ID); err != nil {
				e.Fatalf("live body %d: %v", i, err)
			}
			continue
		}
		for _, part := range [][]byte{ref.ID[:8], ref.ID[24:], e.data[i][:8], e.data[i][ref.Size/2:][:8], e.data[i][ref.Size-8:]} {
			if bytes.Contains(all, part) || e.s.Has(1, ref.ID) {
				e.Fatalf("a part of dead body %d is left", i)
			}
		}
	}
	if done, err := e.s.Scrub(e.Context(), 1); err != nil || done.Damaged > 0 || e.s.Stats().Damaged > 0 {
		e.Errorf("scrub: %+v, %v", done, err)
	}
	if since, err := e.s.OldestDead(e.Context(), true); err != nil || !since.IsZero() {
		e.Errorf("OldestDead: %v, %v", since, err)
	}
}

// TestEraseInPlace uses the real file system: neither the bytes nor the id stay, the
// space is free, and an erasure does not write earlier holes again.
func TestEraseInPlace(t *testing.T) {
	t.Chdir(t.TempDir())
	f, err := vfs.Default.Create("probe", vfs.WriteCategoryUnspecified)
	testkit.NoError(t, err)
	if err := errors.Join(disk.PunchHole(f, 0, 1), f.Close()); errors.Is(err, errors.ErrUnsupported) {
		t.Skip("this file system has no holes")
	}
	allocated := func() int64 {
		st, err := os.Stat("data/bodies/1/00000001.seg")
		testkit.NoError(t, err)
		return st.Sys().(*syscall.Stat_t).Blocks * 512
	}
	synctest.Test(t, func(t *testing.T) {
		e := newErasing(t, vfs.Default, nil)
		before, counted := allocated(), e.s.Stats().DiskBytes
		e.kill(0, 50, 100, 101, 150, 219)
		if done := e.reclaimAtDeadline(); done.Erased != 1 || done.Segments != 0 || done.Bytes < 4*blockSize || done.Bytes > before-allocated() {
			t.Errorf("%+v; the file shrank by %d", done, before-allocated())
		} else if counted -= done.Bytes; e.s.Stats().DiskBytes != counted {
			t.Errorf("%d bytes are counted, want %d", e.s.Stats().DiskBytes, counted)
		}
		e.checkErased()
		mustClose(t, e.s)
		e.open(vfs.Default)
		if st := e.s.Stats(); st.DiskBytes != counted || st.Recovered != 0 {
			t.Errorf("after a restart: %+v", st)
		}
		e.checkErased()
		e.kill(20)
		e.reclaimAtDeadline()
		if n := e.s.Stats().ReclaimWritten; n < 5*blockSize || n >= 7*blockSize {
			t.Errorf("%d bytes written for one body", n)
		}
		e.checkErased()
		mustClose(t, e.s)
	})
}

// TestEraseCrash cuts the power before every disk operation of an erasure. A body that the
// store then lists is intact, and the erasure completes in the next pass.
func TestEraseCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem, rng := vfs.NewCrashableMem(), seeded(61)
		var crashes []*vfs.MemFS
		var armed atomic.Bool
		e := newErasing(t, errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if armed.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				for _, kept := range []int{0, 50, 50, 100} {
					crashes = append(crashes, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rng}))
				}
			}
			return nil
		})), writeZeros)
		e.kill(7)
		e.reclaimAtDeadline()
		e.kill(0, 100, 150, 219)
		reclaim(t, e.s)
		time.Sleep(e.opts.EraseAfter)
		armed.Store(true)
		if done := reclaim(t, e.s); done.Erased != 1 {
			t.Fatalf("%+v", done)
		}
		armed.Store(false)
		crashes = append(crashes, mem.CrashClone(vfs.CrashCloneCfg{}))
		mustClose(t, e.s)
		for k, fs := range crashes {
			e.open(fs)
			for i, ref := range e.refs {
				if err := readBody(e.s, 1, ref.ID); err != nil && (!e.killed[i] || !errors.Is(err, cluster.ErrNotHere)) {
					t.Fatalf("crash %d, body %d: %v", k, i, err)
				}
			}
			reclaim(t, e.s)
			e.checkErased()
			mustClose(t, e.s)
		}
	})
}

// Without its index, a segment with holes is scanned and loses no body.
func TestScanAfterErasure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		e := newErasing(t, fs, writeZeros)
		e.kill(0, 100, 219)
		e.reclaimAtDeadline()
		mustClose(t, e.s)
		testkit.NoError(t, fs.Remove("data/bodies/1/00000001.idx"))
		e.open(fs)
		e.reclaimAtDeadline()
		e.checkErased()
		mustClose(t, e.s)
	})
}

// TestEraseUnderReader checks that no hole is punched under a reader (R17). A reader of an expunged
// body finishes, and the deadline holds.
func TestEraseUnderReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newErasing(t, vfs.NewMem(), writeZeros)
		emptyJournal(t, e.s)
		var held [2]*Handle
		for i := range held {
			var err error
			held[i], err = e.s.Open(1, e.refs[i].ID)
			testkit.NoError(t, err)
		}
		e.kill(2)
		if done := e.reclaimAtDeadline(); done.Erased != 1 {
			t.Errorf("with readers of other bodies: %+v", done)
		}
		e.makeShort()
		e.kill(0)
		reclaim(t, e.s)
		if err := readHandle(held[0], e.refs[0].ID); err != nil {
			t.Error(err)
		}
		if done := reclaim(t, e.s); done.Erased != 1 {
			t.Errorf("after the reader: %+v", done)
		}
		e.kill(1)
		if done := e.reclaimAtDeadline(); done.Segments != 1 {
			t.Errorf("with a reader at the deadline: %+v", done)
		}
		e.checkErased()
		if err := readHandle(held[1], e.refs[1].ID); err != nil {
			t.Error(err)
		}
		mustClose(t, e.s)
	})
}

// A full disk gets its space at once, but not while the journal could restore the bytes.
func TestEraseOnFullDisk(t *testing.T) {
	mem := vfs.NewCrashableMem()
	var full atomic.Bool
	wrap := func(fs vfs.FS) vfs.FS {
		return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if full.Load() && strings.Contains(op.Path, "bodies") && !strings.Contains(op.Path, "00000001.") &&
				(op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt) {
				return syscall.ENOSPC
			}
			return nil
		}))
	}
	e := newErasing(t, wrap(mem), writeZeros)
	e.kill(219)
	for _, when := range []string{"before", "after"} {
		e.makeShort()
		if done := reclaim(t, e.s); done.Erased != 0 {
			t.Errorf("erased %s a crash, with records in the journal", when)
		}
		mem = mem.CrashClone(vfs.CrashCloneCfg{})
		if when == "before" {
			mustClose(t, e.s)
			e.open(wrap(mem))
		}
	}
	emptyJournal(t, e.s)
	for i := range 200 {
		e.kill(i)
	}
	full.Store(true)
	if done, err := e.s.Reclaim(t.Context(), 1); done.Erased != 1 || done.Bytes < 10*blockSize || !errors.Is(err, cluster.ErrNoSpace) {
		t.Errorf("%+v, %v", done, err)
	}
	e.checkErased()
	full.Store(false)
	if done := reclaim(t, e.s); done.Segments != 1 {
		t.Errorf("the mostly dead segment stays: %+v", done)
	}
	mustClose(t, e.s)
}

// If a hole cannot be punched, the segment is rewritten in the same pass.
func TestEraseFallsBack(t *testing.T) {
	for _, works := range []int{0, 2} {
		synctest.Test(t, func(t *testing.T) {
			e := newErasing(t, vfs.NewMem(), func(f vfs.File, off, n int64) error {
				if works--; works == -1 && off > 50_000 {
					return syscall.EOPNOTSUPP
				} else if works < 0 {
					return syscall.EIO
				}
				return writeZeros(f, off, n)
			})
			e.kill(3, 9)
			if done := e.reclaimAtDeadline(); done.Erased != 0 || done.Segments != 1 {
				t.Errorf("%+v", done)
			}
			e.checkErased()
			mustClose(t, e.s)
		})
	}
}

// After a restart, dead bodies are found again by the sweep and freed later. An erasure in
// between must not begin their deadline again.
func TestEraseKeepsDeadlineAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		e := newErasing(t, fs, writeZeros)
		e.kill(5)
		reclaim(t, e.s)
		mustClose(t, e.s)
		e.open(fs)
		e.state.apply(nil, nil) // not durable yet
		e.reclaimAtDeadline()
		e.state.sync()
		reclaim(t, e.s)
		e.checkErased()
		mustClose(t, e.s)
	})
}

// A body that is erased while the scrub reads it is not damaged.
func TestEraseDuringScrub(t *testing.T) {
	var hook atomic.Pointer[func()]
	e := newErasing(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, segSuffix) {
			if f := hook.Swap(nil); f != nil {
				(*f)()
			}
		}
		return nil
	})), writeZeros)
	emptyJournal(t, e.s)
	e.makeShort()
	hook.Store(new(func() { e.kill(0); reclaim(t, e.s) }))
	if done, err := e.s.Scrub(t.Context(), 1); err != nil || done.Damaged > 0 {
		t.Errorf("scrub: %+v, %v", done, err)
	}
	hook.Store(new(func() { e.kill(1); reclaim(t, e.s) }))
	if err := e.s.Verify(t.Context(), 1, e.refs[1].ID); !errors.Is(err, cluster.ErrNotHere) {
		t.Errorf("Verify: %v", err)
	}
	e.checkErased()
	mustClose(t, e.s)
}

// Scrub and reclaim exceed their configured rates to meet their deadlines.
func TestRatesFollowSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state, opts, rng := newState(), testOpts(t), seeded(62)
		opts.Live, opts.ScrubRate, opts.ReclaimRate, opts.EraseAfter = state, 1, 1, time.Hour
		s := mustOpen(t, vfs.NewMem(), opts)
		reconcile(t, s, state)
		for i := range 200 {
			data, ref := randBody(rng, 20_000)
			mustPut(t, s, 1, data)
			if state.apply([]cluster.BodyRef{ref}, nil); i%3 == 0 {
				s.Dead(1, state.apply(nil, []cluster.BodyRef{ref}), ref.ID)
			}
		}
		state.sync()
		reclaim(t, s)
		begun := time.Now()
		if _, err := s.Scrub(t.Context(), 1); err != nil || time.Since(begun) > ScrubEvery/2 || time.Since(begun) < ScrubEvery/4 {
			t.Errorf("the scrub took %v: %v", time.Since(begun), err)
		}
		begun = time.Now()
		if done := reclaim(t, s); done.Segments < 60 || time.Since(begun) > opts.EraseAfter/2 || time.Since(begun) < opts.EraseAfter/4 {
			t.Errorf("reclaim took %v: %+v", time.Since(begun), done)
		}
		mustClose(t, s)
	})
}

// BenchmarkErase erases 100 scattered bodies of a million, with holes and by rewriting.
// It needs 5 GB of disk. kernel-B is what Linux counts as written, which may be whole
// folios of the page cache where the device gets one block.
func BenchmarkErase(b *testing.B) {
	b.Chdir(b.TempDir())
	state, opts := newState(), testOpts(b)
	opts.Live, opts.SegmentSize, opts.EraseAfter = state, 0, time.Nanosecond
	s := mustOpen(b, vfs.Default, opts)
	reconcile(b, s, state)
	g, err := s.ensureGroup(1)
	testkit.NoError(b, err)
	var refs []cluster.BodyRef
	filler, _ := randBody(seeded(63), 2040)
	for range 1000 {
		items := make([]pushItem, 1000)
		for i := range items {
			data := append(fmt.Appendf(nil, "%8d", len(refs)), filler...)
			items[i] = pushItem{sha256.Sum256(data), data}
			refs = append(refs, cluster.BodyRef{ID: items[i].id, Size: uint32(len(data))})
		}
		if _, err := g.storeBodies(b.Context(), items, putNew); err != nil {
			b.Fatal(err)
		}
	}
	state.apply(refs, nil)
	kernel := func() (n float64) {
		stats, _ := os.ReadFile("/proc/self/io") // absent on other systems
		_, rest, _ := strings.Cut(string(stats), "\nwrite_bytes:")
		if _, err := fmt.Sscan(rest, &n); err != nil && !errors.Is(err, io.ErrUnexpectedEOF) && err != io.EOF {
			b.Fatal(err)
		}
		return n
	}
	rng := seeded(64)
	for _, way := range []string{"holes", "rewrite"} {
		b.Run(way, func(b *testing.B) {
			if way == "rewrite" {
				s.opts.punchHole = func(vfs.File, int64, int64) error { return errors.ErrUnsupported }
			}
			testkit.NoError(b, g.rotateSegment(b.Context()))
			emptyJournal(b, s)
			counted, written := s.Stats().ReclaimWritten, kernel()
			for b.Loop() {
				for range 100 {
					i := rng.IntN(len(refs))
					s.Dead(1, state.apply(nil, refs[i:i+1]), refs[i].ID)
				}
				state.sync()
				reclaim(b, s)
			}
			b.ReportMetric(float64(s.Stats().ReclaimWritten-counted)/float64(b.N), "counted-B/op")
			b.ReportMetric((kernel()-written)/float64(b.N), "kernel-B/op")
		})
	}
	mustClose(b, s)
}
