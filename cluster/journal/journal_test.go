package journal

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func open(t testing.TB, fs vfs.FS, o Options) *Journal {
	t.Helper()
	if o.Fatal == nil {
		o.Fatal = func(err error) { t.Errorf("fatal: %v", err) }
	}
	j, err := Open(fs, "journal", o)
	testkit.NoError(t, err)
	return j
}

func stream(t testing.TB, j *Journal, g int, flush func()) *Writer {
	t.Helper()
	w, err := j.Stream(Stream{cluster.GroupID(g), KindLog}, flush)
	testkit.NoError(t, err)
	return w
}

func replay(t testing.TB, j *Journal, g int) (out [][]byte) {
	t.Helper()
	err := j.Replay(Stream{cluster.GroupID(g), KindLog}, func(_ uint64, b []byte) error {
		out = append(out, bytes.Clone(b))
		return nil
	})
	testkit.NoError(t, err)
	return out
}

// TestReopen: unflushed records are replayed in order, and only to their own stream.
func TestReopen(t *testing.T) {
	fs := vfs.NewMem()
	j := open(t, fs, Options{})
	a, b := stream(t, j, 1, nil), stream(t, j, 2, nil)
	var want [3][][]byte
	for i := range 200 {
		w, g := a, 1
		if i%3 == 0 {
			w, g = b, 2
		}
		rec := bytes.Repeat([]byte{byte(i)}, i*7)
		tk, err := w.Append(rec[:i], rec[i:])
		testkit.NoError(t, err)
		if i%10 == 0 {
			testkit.NoError(t, tk.Wait())
		}
		want[g] = append(want[g], rec)
	}
	testkit.NoError(t, j.Close())
	for range 2 { // finding them does not use them up
		j = open(t, fs, Options{})
		for g := 1; g <= 2; g++ {
			got := replay(t, j, g)
			if len(got) != len(want[g]) {
				t.Fatalf("group %d: %d records, want %d", g, len(got), len(want[g]))
			}
			for i := range got {
				if !bytes.Equal(got[i], want[g][i]) {
					t.Fatalf("group %d: record %d differs", g, i)
				}
			}
		}
		if got := replay(t, j, 3); got != nil {
			t.Fatal("a stream that wrote nothing has records")
		}
		testkit.NoError(t, j.Close())
	}
}

// TestReuse: files are used again once their records are home, their number is
// bounded, and Append waits for the owners when all are in use.
func TestReuse(t *testing.T) {
	fs := vfs.NewMem()
	j := open(t, fs, Options{SegmentSize: 4096, Segments: 3})
	asked := make(chan struct{}, 1)
	w := stream(t, j, 1, func() {
		select {
		case asked <- struct{}{}:
		default:
		}
	})
	testkit.NoError(t, j.Settle())
	done := make(chan uint64, 1000)
	go func() {
		defer close(done)
		for range 300 {
			tk, err := w.Append(make([]byte, 500))
			if err == nil {
				err = tk.Wait()
			}
			if err != nil {
				t.Error(err)
				return
			}
			done <- tk.End
		}
	}()
	var last uint64
	for n := 0; n < 300; {
		select {
		case end, ok := <-done:
			if !ok {
				t.Fatal("the writer ended early")
			}
			last = end
			n++
		case <-asked:
		}
		w.Home(last)
	}
	names, err := fs.List("journal")
	testkit.NoError(t, err)
	if len(names) > 5 { // Segments, the one Open begins with, and the extent
		t.Errorf("%d files: %v", len(names), names)
	}
	testkit.NoError(t, j.Close())
}

// TestRestarts: starting again and again does not collect files, and a journal
// that was lost is not taken for the one in its place.
func TestRestarts(t *testing.T) {
	fs := vfs.NewMem()
	var id ID
	for i := range 12 {
		j := open(t, fs, Options{SegmentSize: 4096})
		if i == 0 {
			id = j.ID()
		}
		if j.ID() != id || id == (ID{}) {
			t.Fatalf("start %d: journal %x, it was %x", i, j.ID(), id)
		}
		if got := replay(t, j, 1); len(got) < min(i, 1) || len(got) > keepFree+1 {
			t.Fatalf("start %d: %d records", i, len(got))
		}
		w := stream(t, j, 1, nil)
		tk, err := w.Append([]byte("x"))
		testkit.NoError(t, err)
		testkit.NoError(t, tk.Wait())
		testkit.NoError(t, j.Settle())
		testkit.NoError(t, j.Close())
		names, err := fs.List("journal")
		testkit.NoError(t, err)
		if len(names) > keepFree+2 { // with the active file and the extent
			t.Fatalf("start %d: %v", i, names)
		}
	}
	testkit.NoError(t, fs.RemoveAll("journal"))
	j := open(t, fs, Options{SegmentSize: 4096})
	if j.ID() == id {
		t.Error("a new journal has the name of the lost one")
	}
	testkit.NoError(t, j.Close())
	old := vfs.NewMem()
	k := open(t, old, Options{SegmentSize: 4096})
	testkit.NoError(t, k.Close())
	_, err := vfs.Clone(old, fs, "journal/00000001.journal", "journal/000000ff.journal")
	testkit.NoError(t, err)
	if _, err := Open(fs, "journal", Options{Fatal: func(error) {}, SegmentSize: 4096}); !errors.Is(err, ErrDamaged) {
		t.Errorf("files of two journals: %v", err)
	}
}

// TestDropped: records that nobody asked for before Settle are not forgotten
// without a trace.
func TestDropped(t *testing.T) {
	fs := vfs.NewMem()
	j := open(t, fs, Options{})
	for g := 1; g <= 2; g++ {
		tk, err := stream(t, j, g, nil).Append([]byte("x"))
		testkit.NoError(t, err)
		testkit.NoError(t, tk.Wait())
	}
	testkit.NoError(t, j.Close())
	j = open(t, fs, Options{})
	replay(t, j, 1)
	testkit.NoError(t, j.Settle())
	if j.Dropped(Stream{1, KindLog}) || !j.Dropped(Stream{2, KindLog}) {
		t.Error("group 2 was not asked for, group 1 was")
	}
	testkit.NoError(t, j.Close())
	if err := j.Renew(); err == nil {
		t.Error("renewed a closed journal")
	}
}

// TestCloseFull: a journal that is full because an owner stopped flushing can be
// closed, and its waiters get an error.
func TestCloseFull(t *testing.T) {
	j := open(t, vfs.NewMem(), Options{SegmentSize: 4096, Segments: 3, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	w := stream(t, j, 1, func() {})
	testkit.NoError(t, j.Settle())
	done := make(chan error)
	go func() {
		for {
			tk, err := w.Append(make([]byte, 1000))
			if err == nil {
				err = tk.Wait()
			}
			if err != nil {
				done <- err
				return
			}
		}
	}()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	deadline := time.After(20 * time.Second)
	for j.Stats().Waits == 0 {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatal("never full")
		}
	}
	testkit.NoError(t, j.Close())
	if err := <-done; !errors.Is(err, cluster.ErrStopped) {
		t.Errorf("the one who waited was told %v", err)
	}
}

// TestFull: tickets block while the journal is full and complete after Home.
func TestFull(t *testing.T) {
	j := open(t, vfs.NewMem(), Options{SegmentSize: 4096, Segments: 3})
	w := stream(t, j, 1, func() {})
	testkit.NoError(t, j.Settle())
	sent := make(chan SyncWaiter, 100)
	go func() {
		defer close(sent)
		for range 40 {
			tk, err := w.Append(make([]byte, 1000))
			if err != nil {
				t.Error(err)
				return
			}
			sent <- tk
		}
	}()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	deadline := time.After(20 * time.Second)
	for j.Stats().Waits == 0 {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatal("never full")
		}
	}
	for tk := range sent {
		testkit.NoError(t, tk.Wait())
		w.Home(tk.End)
	}
	if s := j.Stats(); s.Held != 0 {
		t.Errorf("held %d", s.Held)
	}
	testkit.NoError(t, j.Close())
}

// TestLazy: a lazy record waits a limited time for another record.
func TestLazy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := open(t, vfs.NewMem(), Options{Linger: time.Second})
		w := stream(t, j, 1, nil)
		begin := time.Now()
		lazy, err := w.AppendLazy([]byte("a"))
		testkit.NoError(t, err)
		synctest.Wait()
		select {
		case <-lazy.Done():
			t.Error("written at once")
		default:
		}
		second, err := w.Append([]byte("b"))
		testkit.NoError(t, err)
		testkit.NoError(t, second.Wait())
		testkit.NoError(t, lazy.Wait())
		if d := time.Since(begin); d != 0 {
			t.Errorf("took %v with company", d)
		}
		if n := j.Stats().Syncs; n != 1 {
			t.Errorf("%d syncs", n)
		}
		lazy, err = w.AppendLazy([]byte("c"))
		testkit.NoError(t, err)
		<-lazy.Done()
		if d := time.Since(begin); d != time.Second {
			t.Errorf("took %v alone", d)
		}
		lazy, err = w.AppendLazy([]byte("d"))
		testkit.NoError(t, err)
		testkit.NoError(t, lazy.Wait())
		if d := time.Since(begin); d != time.Second {
			t.Errorf("took %v waited for", d)
		}
		testkit.NoError(t, j.Close())
	})
}

// TestRenew: no file that was there before is left.
func TestRenew(t *testing.T) {
	fs := vfs.NewMem()
	j := open(t, fs, Options{SegmentSize: 4096})
	var w *Writer
	var mu sync.Mutex
	var last uint64
	w = stream(t, j, 1, func() {
		mu.Lock()
		defer mu.Unlock()
		w.Home(last)
	})
	testkit.NoError(t, j.Settle())
	secret := []byte("the word that must be gone")
	for range 40 {
		tk, err := w.Append(secret, make([]byte, 400))
		testkit.NoError(t, err)
		testkit.NoError(t, tk.Wait())
		mu.Lock()
		last = tk.End
		mu.Unlock()
	}
	testkit.NoError(t, j.Renew())
	names, err := fs.List("journal")
	testkit.NoError(t, err)
	for _, n := range names {
		f, err := fs.Open("journal/" + n)
		testkit.NoError(t, err)
		b, err := readAll(f)
		testkit.NoError(t, err)
		if bytes.Contains(b, secret) {
			t.Errorf("%s still holds it", n)
		}
		testkit.NoError(t, f.Close())
	}
	tk, err := w.Append(secret)
	testkit.NoError(t, err)
	testkit.NoError(t, tk.Wait())
	testkit.NoError(t, j.Close())
	j = open(t, fs, Options{SegmentSize: 4096})
	if got := replay(t, j, 1); len(got) != 1 {
		t.Errorf("%d records after the renewal, want 1", len(got))
	}
	testkit.NoError(t, j.Close())
}

// TestFailure: the first failed write or sync ends everything, once, and every
// ticket says so.
func TestFailure(t *testing.T) {
	for _, op := range []errorfs.OpKind{errorfs.OpFileWriteAt, errorfs.OpFileSyncData} {
		var on bool
		var mu sync.Mutex
		fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(o errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if on && o.Kind == op {
				return os.ErrInvalid
			}
			return nil
		}))
		fatal := make(chan error, 2)
		j := open(t, fs, Options{Fatal: func(err error) { fatal <- err }})
		w := stream(t, j, 1, nil)
		mu.Lock()
		on = true
		mu.Unlock()
		tk, err := w.Append([]byte("x"))
		testkit.NoError(t, err)
		if err := tk.Wait(); err == nil {
			t.Error("a record is durable though the disk failed")
		}
		<-fatal
		if _, err := w.Append([]byte("y")); err == nil {
			t.Error("appended after the disk failed")
		}
		testkit.NoError(t, j.Close())
		if len(fatal) != 0 {
			t.Error("fatal twice")
		}
	}
}

// TestGolden pins the bytes.
func TestGolden(t *testing.T) {
	var h [segHeader]byte
	putSegHeader(h[:], ID{0xa0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, 0x1122334455667788)
	rec := make([]byte, recordSize(5))
	copy(rec[recHeader:], "hello")
	putRecord(rec, record{lsn: 7, durable: 3, stream: Stream{9, KindBody}, size: 5})
	got := fmt.Sprintf("%x\n%x\n%x\n", h, rec, extent{oldest: 3, newest: 7, serial: 9, size: 2 << 20}.encode())
	want, err := os.ReadFile("testdata/golden.txt")
	if err != nil || got != string(want) {
		t.Errorf("golden bytes differ (%v):\n%s", err, got)
	}
}

func FuzzRecord(f *testing.F) {
	rec := make([]byte, recordSize(5))
	copy(rec[recHeader:], "hello")
	putRecord(rec, record{lsn: 7, durable: 3, stream: Stream{9, KindBody}, size: 5})
	f.Add(rec)
	f.Add(rec[:recHeader])
	f.Fuzz(func(t *testing.T, b []byte) {
		r, c, ok := parseRecord(b)
		if !ok {
			return
		}
		again := make([]byte, recHeader+len(c))
		copy(again[recHeader:], c)
		putRecord(again, r)
		if !bytes.Equal(again, b[:len(again)]) {
			t.Fatal("a record that parses is not what would be written")
		}
	})
}

func BenchmarkAppend(b *testing.B) {
	for _, n := range []int{1, 16, 64} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			j := openDisk(b)
			w := stream(b, j, 1, nil)
			rec := make([]byte, 1000)
			b.SetParallelism(n)
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					tk, err := w.Append(rec)
					if err == nil {
						err = tk.Wait()
					}
					if err != nil {
						b.Error(err)
						return
					}
					w.Home(tk.End)
				}
			})
			b.ReportMetric(float64(j.Stats().Syncs)/float64(b.N), "syncs/op")
			testkit.NoError(b, j.Close())
		})
	}
}

func openDisk(b *testing.B) *Journal {
	j, err := Open(vfs.Default, b.TempDir(), Options{Fatal: func(err error) { b.Error(err) }})
	testkit.NoError(b, err)
	testkit.NoError(b, j.Settle())
	return j
}

// TestKeepsFileSize: the journal of a release with larger files keeps their size, also
// for new files, and replays a record that would not fit a file of today's size.
func TestKeepsFileSize(t *testing.T) {
	fs := vfs.NewMem()
	rec := bytes.Repeat([]byte{7}, 3<<20)
	for _, o := range []Options{{SegmentSize: 4 << 20}, {}} {
		j := open(t, fs, o)
		tk, err := stream(t, j, 1, nil).Append(rec)
		testkit.NoError(t, err)
		testkit.NoError(t, tk.Wait())
		testkit.NoError(t, j.Close())
	}
	j := open(t, fs, Options{})
	if got := replay(t, j, 1); len(got) != 2 || !bytes.Equal(got[0], rec) || !bytes.Equal(got[1], rec) {
		t.Errorf("replayed %d records, want both unchanged", len(got))
	}
	testkit.NoError(t, j.Close())
}
