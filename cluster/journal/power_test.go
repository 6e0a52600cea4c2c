package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
)

// TestPowerLoss runs several seeded writers into a power loss. Every synced, unflushed
// record survives, in order, and no record appears that was not appended.
func TestPowerLoss(t *testing.T) {
	for seed := range uint64(60) {
		rng := rand.New(rand.NewPCG(seed, 1))
		fs := vfs.NewCrashableMem()
		size := []int64{4096, 12 << 10, 20 << 10}[seed%3]
		type kept struct {
			n    int // newest appended
			sure int // newest durable
			home int // newest flushed
		}
		have := map[int]*kept{1: {}, 2: {}, 3: {}}
		for life := range 4 {
			j := open(t, fs, Options{SegmentSize: size, Segments: 3, Linger: time.Microsecond})
			for g, k := range have {
				next := -1
				for _, rec := range replay(t, j, g) {
					n := int(binary.BigEndian.Uint32(rec))
					if next >= 0 && n != next {
						t.Fatalf("seed %d life %d group %d: %d after %d", seed, life, g, n, next-1)
					}
					if !bytes.Equal(rec[4:], content(g, n)) {
						t.Fatalf("seed %d: group %d record %d differs", seed, g, n)
					}
					next = n + 1
				}
				if next < 0 && k.sure > k.home {
					t.Fatalf("seed %d life %d group %d: nothing found, %d were durable and only %d home", seed, life, g, k.sure, k.home)
				}
				if next >= 0 && next-1 < k.sure {
					t.Fatalf("seed %d life %d group %d: ends at %d, %d was durable", seed, life, g, next-1, k.sure)
				}
				if next >= 0 {
					k.n = max(next-1, k.home)
				} else {
					k.n = k.home
				}
				k.sure, k.home = k.n, k.n
			}
			ws := map[int]*Writer{}
			var mu sync.Mutex // guards have and tickets
			tickets := map[int]map[int]SyncWaiter{1: {}, 2: {}, 3: {}}
			for g := range have {
				var w *Writer
				ready := make(chan struct{})
				k := have[g]
				w = stream(t, j, g, func() {
					<-ready
					mu.Lock()
					defer mu.Unlock()
					for ; k.home < k.n; k.home++ {
						tk, ok := tickets[g][k.home+1]
						if !ok {
							break
						}
						select {
						case <-tk.Done():
						default:
							return
						}
						k.sure = max(k.sure, k.home+1)
						w.Home(tk.End)
					}
				})
				close(ready)
				ws[g] = w
			}
			testkit.NoError(t, j.Settle())
			crashAt := rng.IntN(120)
			for range crashAt {
				g := 1 + rng.IntN(3)
				mu.Lock()
				k := have[g]
				k.n++
				n := k.n
				mu.Unlock()
				app := ws[g].Append
				if rng.IntN(2) == 0 {
					app = ws[g].AppendLazy
				}
				tk, err := app(binary.BigEndian.AppendUint32(nil, uint32(n)), content(g, n))
				testkit.NoError(t, err)
				mu.Lock()
				tickets[g][n] = tk
				mu.Unlock()
				if rng.IntN(3) == 0 {
					testkit.NoError(t, tk.Wait())
					mu.Lock()
					k.sure = max(k.sure, n)
					mu.Unlock()
				}
			}
			mu.Lock()
			after := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
			snap := map[int]kept{}
			for g, k := range have {
				snap[g] = *k
			}
			mu.Unlock()
			testkit.NoError(t, j.Close())
			for g := range have {
				k := snap[g]
				have[g] = &k
			}
			fs = after
		}
	}
}

// TestPowerLossAtEvery simulates a power loss before each disk operation of a run that
// reuses its files, and reopens the journal.
func TestPowerLossAtEvery(t *testing.T) {
	for dice := range uint64(4) {
		powerLossAtEvery(t, dice)
	}
}

func powerLossAtEvery(t *testing.T, dice uint64) {
	// Larger than a block, so that a part of it may reach the disk.
	large := func(i int) []byte { return bytes.Repeat(content(1, i)[:1], 500+i%4*2500) }
	const size, n = 16 << 10, 40
	done := false
	for k := 1; !done; k++ {
		mem := vfs.NewCrashableMem()
		rng := rand.New(rand.NewPCG(uint64(k), dice))
		var mu sync.Mutex
		var after *vfs.MemFS
		var sure, home, sureThen, homeThen, ops int
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(o errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if o.Kind.ReadOrWrite() == errorfs.OpIsWrite && o.Kind != errorfs.OpFileClose {
				if ops++; ops == k {
					after = mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 20 + rng.IntN(60), RNG: rng})
					sureThen, homeThen = sure, home
				}
			}
			return nil
		}))
		j := open(t, fs, Options{SegmentSize: size, Segments: 3})
		w := stream(t, j, 1, nil)
		testkit.NoError(t, j.Settle())
		for i := 1; i <= n; i++ {
			tk, err := w.Append(binary.BigEndian.AppendUint32(nil, uint32(i)), large(i))
			testkit.NoError(t, err)
			testkit.NoError(t, tk.Wait())
			mu.Lock()
			sure = i
			if i%5 == 0 {
				home = i
			}
			mu.Unlock()
			if i%5 == 0 {
				w.Home(tk.End)
			}
		}
		testkit.NoError(t, j.Close())
		mu.Lock()
		done = after == nil
		mu.Unlock()
		if done {
			if k < 100 {
				t.Fatalf("%d operations in all", k)
			}
			return
		}
		j, err := Open(after, "journal", Options{SegmentSize: size, Segments: 3, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
		if err != nil {
			t.Fatalf("before operation %d: %v", k, err)
		}
		next := 0
		for _, rec := range replay(t, j, 1) {
			i := int(binary.BigEndian.Uint32(rec))
			if next != 0 && i != next || !bytes.Equal(rec[4:], large(i)) {
				t.Fatalf("before operation %d: record %d, want %d", k, i, next)
			}
			if next == 0 && i > homeThen+1 {
				t.Fatalf("before operation %d: begins at %d, home is %d", k, i, homeThen)
			}
			next = i + 1
		}
		if next != 0 && next <= sureThen || next == 0 && sureThen > homeThen {
			t.Fatalf("before operation %d: ends before %d, %d were durable", k, next, sureThen)
		}
		testkit.NoError(t, j.Close())
	}
}

func content(g, n int) []byte {
	r := rand.New(rand.NewPCG(uint64(g), uint64(n)))
	b := make([]byte, 1+r.IntN(900))
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}

// TestDamage: a synced record that can't be read stops Open; a torn tail does
// not.
func TestDamage(t *testing.T) {
	build := func() (vfs.FS, string, int64) {
		fs := vfs.NewMem()
		j := open(t, fs, Options{SegmentSize: 1 << 16})
		w := stream(t, j, 1, nil)
		for i := range 5 {
			tk, err := w.Append(bytes.Repeat([]byte{byte(i)}, 1000))
			testkit.NoError(t, err)
			testkit.NoError(t, tk.Wait())
		}
		name := j.segs[len(j.segs)-1].name
		testkit.NoError(t, j.Close())
		return fs, "journal/" + name, int64(recordSize(1000))
	}
	flip := func(fs vfs.FS, name string, off int64) {
		f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
		testkit.NoError(t, err)
		b := make([]byte, 1)
		_, err = f.ReadAt(b, off)
		testkit.NoError(t, err)
		b[0] ^= 0x10
		_, err = f.WriteAt(b, off)
		testkit.NoError(t, err)
		testkit.NoError(t, f.Close())
	}
	o := Options{Fatal: func(error) {}, SegmentSize: 1 << 16}
	for i, at := range []int64{segHeader, segHeader + 1, segHeader + recHeader + 500} {
		fs, name, n := build()
		flip(fs, name, n*int64(i)+at)
		if _, err := Open(fs, "journal", o); !errors.Is(err, ErrDamaged) {
			t.Errorf("record %d flipped: %v", i, err)
		}
	}
	fs, name, n := build()
	flip(fs, name, segHeader+4*n+100)
	j := open(t, fs, o)
	if got := replay(t, j, 1); len(got) != 4 {
		t.Errorf("the torn tail left %d records of 4", len(got))
	}
	testkit.NoError(t, j.Close())
	fs, name, _ = build()
	flip(fs, name, 3) // one header of two
	j = open(t, fs, o)
	if got := replay(t, j, 1); len(got) != 5 {
		t.Errorf("one header flipped: %d records of 5", len(got))
	}
	testkit.NoError(t, j.Close())
}
