package logstore

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

func openJournal(t testing.TB, fs vfs.FS, o journal.Options) *journal.Journal {
	t.Helper()
	if o.Fatal == nil {
		o.Fatal = func(err error) { t.Errorf("journal: %v", err) }
	}
	j, err := journal.Open(fs, "journal", o)
	testkit.NoError(t, err)
	return j
}

// TestDeletedStaysDeleted: a suffix that was deleted and stored anew is the new
// one after a crash, wherever its entries were when they were deleted.
func TestDeletedStaysDeleted(t *testing.T) {
	for _, flushed := range []bool{false, true} {
		dir, mem := t.TempDir(), vfs.NewCrashableMem()
		o := baseOptions(dir)
		o.Journal = openJournal(t, mem, journal.Options{})
		s, err := Open(o)
		testkit.NoError(t, err)
		testkit.NoError(t, storeSynced(s, entries(1, 10, 1, "old")))
		if flushed {
			s.redo.flushing.Lock()
			testkit.NoError(t, s.flushPending())
			s.redo.flushing.Unlock()
		}
		testkit.NoError(t, storeSynced(s, entries(11, 5, 1, "old")))
		testkit.NoError(t, s.DeleteRange(4, 15))
		open := func(when string, last uint64, data string) {
			t.Helper()
			o := baseOptions(t.TempDir())
			o.Create, o.CacheBytes = false, 1
			o.Journal = openJournal(t, mem.CrashClone(vfs.CrashCloneCfg{}), journal.Options{})
			b, err := os.ReadFile(filepath.Join(dir, FileName))
			testkit.NoError(t, err)
			testkit.NoError(t, os.WriteFile(filepath.Join(o.Dir, FileName), b, 0o600))
			s, err := Open(o)
			testkit.NoError(t, err)
			if got, _ := s.LastIndex(); got != last {
				t.Errorf("flushed %t, %s: the log ends at %d, want %d", flushed, when, got, last)
			}
			var l raft.Log
			if err := s.GetLog(last, &l); err != nil || string(l.Data) != fmt.Sprintf("%s %d", data, last) {
				t.Errorf("flushed %t, %s: entry %d is %q, %v", flushed, when, last, l.Data, err)
			}
			testkit.NoError(t, s.Close())
			testkit.NoError(t, o.Journal.Close())
		}
		open("deleted", 3, "old")
		testkit.NoError(t, storeSynced(s, entries(4, 2, 2, "new")))
		open("stored anew", 5, "new")
		testkit.NoError(t, s.Close())
		testkit.NoError(t, o.Journal.Close())
	}
}

// TestOtherJournal: a log whose journal is not the one it had is not
// opened as if it were whole.
func TestOtherJournal(t *testing.T) {
	dir, fs := t.TempDir(), vfs.NewMem()
	// A log from before there were journals gets one.
	o := testOptions(t, dir)
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(1, 3, 1, "x")))
	testkit.NoError(t, s.Close())
	db, err := bbolt.Open(filepath.Join(dir, FileName), 0o600, nil)
	testkit.NoError(t, err)
	testkit.NoError(t, db.Update(func(tx *bbolt.Tx) error { return tx.Bucket([]byte("conf")).Delete([]byte(recordHome)) }))
	testkit.NoError(t, db.Close())
	o.Create = false
	o.Journal = openJournal(t, fs, journal.Options{})
	s, err = Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(4, 3, 1, "x")))
	if n := s.Stats().Flushes; n != 0 {
		t.Errorf("%d flushes", n)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())

	p := o
	p.Journal = openJournal(t, vfs.NewMem(), journal.Options{})
	if _, err := Open(p); !errors.Is(err, ErrDamaged) {
		t.Errorf("opened with another journal: %v", err)
	}
	testkit.NoError(t, p.Journal.Close())
	p.Journal = openJournal(t, fs, journal.Options{})
	s, err = Open(p)
	testkit.NoError(t, err)
	if last, _ := s.LastIndex(); last != 6 {
		t.Errorf("the log ends at %d", last)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, p.Journal.Close())
}

// TestMadeAnew: what the journal holds of a member that was removed does not
// get into the log of the one that comes after it.
func TestMadeAnew(t *testing.T) {
	dir, mem := t.TempDir(), vfs.NewCrashableMem()
	o := baseOptions(dir)
	o.Journal = openJournal(t, mem, journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(1, 10, 1, "old")))
	left := mem.CrashClone(vfs.CrashCloneCfg{})
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())

	testkit.NoError(t, os.RemoveAll(dir))
	o.Journal = openJournal(t, left, journal.Options{})
	s, err = Open(o)
	testkit.NoError(t, err)
	if last, _ := s.LastIndex(); last != 0 {
		t.Fatalf("a new log ends at %d", last)
	}
	testkit.NoError(t, storeSynced(s, entries(7, 2, 5, "new")))
	left = left.CrashClone(vfs.CrashCloneCfg{})
	file, err := os.ReadFile(filepath.Join(dir, FileName))
	testkit.NoError(t, err)
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())

	testkit.NoError(t, os.WriteFile(filepath.Join(dir, FileName), file, 0o600))
	o.Create = false
	o.Journal = openJournal(t, left, journal.Options{})
	s, err = Open(o)
	testkit.NoError(t, err)
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	if first != 7 || last != 8 {
		t.Fatalf("the log is [%d, %d]", first, last)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// TestJournalFails: a journal that can't write ends the store as a file that
// can't be written does.
func TestJournalFails(t *testing.T) {
	var on bool
	var mu sync.Mutex
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if on && op.Kind == errorfs.OpFileWriteAt {
			return os.ErrInvalid
		}
		return nil
	}))
	ended := 0
	o := baseOptions(t.TempDir())
	o.Journal = openJournal(t, fs, journal.Options{Fatal: func(error) { ended++ }})
	reports := 0
	o.OnError = func(error) { reports++ }
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(1, 1, 1, "x")))
	mu.Lock()
	on = true
	mu.Unlock()
	if err := storeSynced(s, entries(2, 1, 1, "x")); err == nil {
		t.Fatal("stored")
	}
	if last := s.Durable(); last != 1 {
		t.Errorf("the log is durable up to %d", last)
	}
	if err := storeSynced(s, entries(3, 1, 1, "x")); err == nil {
		t.Fatal("stored after a failure")
	}
	if reports != 1 || ended != 1 {
		t.Errorf("reported %d times by the store, %d by the journal", reports, ended)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// TestFlushFails: a failed flush stops the store, also while StoreLogs waits for it.
func TestFlushFails(t *testing.T) {
	broken := errors.New("disk")
	o := baseOptions(t.TempDir())
	o.Fault = func(op Op) error {
		if op == OpFlush {
			return broken
		}
		return nil
	}
	reports := make(chan error, 9)
	o.OnError = func(err error) { reports <- err }
	o.Journal = openJournal(t, vfs.NewMem(), journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	next := uint64(1)
	for ; err == nil; next++ {
		err = storeSynced(s, entries(next, 1, 1, strings.Repeat("x", 100<<10)))
	}
	if !errors.Is(err, broken) || !errors.Is(<-reports, broken) || len(reports) != 0 {
		t.Errorf("stored %d: %v", next, err)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// TestBounded: pending entries are bounded, and a batch too large for the journal
// stays in order.
func TestBounded(t *testing.T) {
	dir, fs := t.TempDir(), vfs.NewMem()
	o := baseOptions(dir)
	o.CacheBytes = 1
	gate := make(chan struct{}, 1)
	o.Fault = func(op Op) error {
		if op == OpFlush {
			<-gate
			gate <- struct{}{}
		}
		return nil
	}
	o.Journal = openJournal(t, fs, journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	body := strings.Repeat("x", 64<<10)
	const n = 300
	done := make(chan error)
	go func() {
		for i := uint64(1); i <= n; i++ {
			if i%50 == 0 { // beyond maxRedo
				body := strings.Repeat("y", 300<<10)
				if err := storeSynced(s, entries(i, 5, 1, body)); err != nil {
					done <- err
					return
				}
				i += 4
				continue
			}
			if err := storeSynced(s, entries(i, 1, 1, body)); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	gate <- struct{}{}
	most := 0
	for end := false; !end; {
		select {
		case err := <-done:
			testkit.NoError(t, err)
			end = true
		default:
		}
		s.mu.Lock()
		most = max(most, s.redo.bytes)
		s.mu.Unlock()
	}
	if most == 0 || most > maxPending+maxRedo+(1<<16) {
		t.Errorf("%d bytes were pending", most)
	}
	check := func() {
		t.Helper()
		last, _ := s.LastIndex()
		for i := uint64(1); i <= last; i++ {
			var l raft.Log
			testkit.NoError(t, s.GetLog(i, &l))
			if !bytes.HasSuffix(l.Data, fmt.Appendf(nil, " %d", i)) {
				t.Fatalf("entry %d", i)
			}
		}
		if last < n {
			t.Fatalf("the log ends at %d", last)
		}
	}
	check()
	if s.Stats().Flushes == 0 {
		t.Error("nothing was flushed")
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
	o.Create = false
	o.Journal = openJournal(t, fs, journal.Options{})
	s, err = Open(o)
	testkit.NoError(t, err)
	check()
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// TestPendingEpoch: a log key is in use while an entry under it is only in the
// journal, and the note does not keep one in use for ever.
func TestPendingEpoch(t *testing.T) {
	keys := &testKeys{epoch: 1}
	o := baseOptions(t.TempDir())
	o.Keys = keys
	o.Journal = openJournal(t, vfs.NewMem(), journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	oldest := func() uint32 {
		t.Helper()
		e, err := s.OldestEpoch()
		testkit.NoError(t, err)
		return e
	}
	keys.epoch = 2
	testkit.NoError(t, storeSynced(s, entries(1, 1, 1, "x")))
	keys.epoch = 3
	testkit.NoError(t, s.Compact()) // flushes the entry and rewrites the home record
	testkit.NoError(t, storeSynced(s, entries(2, 1, 1, "x")))
	if e := oldest(); e != 2 {
		t.Errorf("oldest epoch %d, want 2", e)
	}
	keys.epoch = 4
	testkit.NoError(t, s.DeleteRange(1, 1))
	testkit.NoError(t, s.Compact())
	if e := oldest(); e != 3 {
		t.Errorf("oldest epoch %d, want 3", e)
	}
	testkit.NoError(t, s.Empty())
	testkit.NoError(t, storeSynced(s, entries(3, 1, 1, "x")))
	keys.epoch = 5
	testkit.NoError(t, storeSynced(s, entries(4, 1, 1, "x")))
	if len(s.redo.pending) != 2 {
		t.Fatalf("%d pending", len(s.redo.pending))
	}
	if e := oldest(); e != 4 {
		t.Errorf("oldest epoch %d, want 4", e)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// TestRenewTakesHome: when the journal is renewed nothing of the store is left
// in it.
func TestRenewTakesHome(t *testing.T) {
	o := baseOptions(t.TempDir())
	o.Journal = openJournal(t, vfs.NewMem(), journal.Options{})
	s, err := Open(o)
	testkit.NoError(t, err)
	testkit.NoError(t, o.Journal.Settle())
	testkit.NoError(t, storeSynced(s, entries(1, 20, 1, "x")))
	testkit.NoError(t, o.Journal.Renew())
	if n := s.Stats().Flushes; n != 1 {
		t.Errorf("%d flushes", n)
	}
	if n := o.Journal.Stats().Held; n != 0 {
		t.Errorf("the journal holds %d bytes", n)
	}
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}

// goldenRedo is a record of the journal as it is in testdata/redo.txt.
func goldenRedo() []*raft.Log {
	logs := entries(42, 2, 7, "sealed")
	logs[1].Type, logs[1].Data = raft.LogConfiguration, nil
	return logs
}

func TestGoldenRedo(t *testing.T) {
	b, err := os.ReadFile("testdata/redo.txt")
	testkit.NoError(t, err)
	got := hex.EncodeToString(bytes.Join(encodeRedo(goldenRedo()), nil))
	if got != strings.TrimSpace(string(b)) {
		t.Errorf("golden bytes differ:\n%s", got)
	}
	raw, err := hex.DecodeString(strings.TrimSpace(string(b)))
	testkit.NoError(t, err)
	logs, err := decodeRedo(raw)
	testkit.NoError(t, err)
	for i, want := range goldenRedo() {
		l := logs[i]
		if l.Index != want.Index || l.Term != want.Term || l.Type != want.Type || !bytes.Equal(l.Data, want.Data) || !l.AppendedAt.Equal(want.AppendedAt) {
			t.Errorf("entry %d: %+v", i, l)
		}
	}
	var zero raft.Log
	zero.Index = 1
	logs, err = decodeRedo(bytes.Join(encodeRedo([]*raft.Log{&zero}), nil))
	if err != nil || !logs[0].AppendedAt.IsZero() {
		t.Errorf("no time became %v, %v", logs[0].AppendedAt, err)
	}
}

// FuzzRedo: decoded input encodes to the same bytes.
func FuzzRedo(f *testing.F) {
	f.Add(bytes.Join(encodeRedo(goldenRedo()), nil))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		logs, err := decodeRedo(b)
		if err != nil || len(b) == 0 {
			return
		}
		if got := bytes.Join(encodeRedo(pointers(logs)), nil); !bytes.Equal(got, b) {
			t.Fatalf("%x became %x", b, got)
		}
	})
}

// FuzzHome: no note makes decodeHome panic.
func FuzzHome(f *testing.F) {
	s := &Store{sealer: testSealer(), redo: &redo{id: journal.ID{1}}}
	rec, err := s.homeRecord(7)
	testkit.NoError(f, err)
	plain, err := s.sealer.Open(nil, PurposeHome, 0, 0, 0, rec)
	testkit.NoError(f, err)
	f.Add(plain)
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		noted, _, _, err := decodeHome(b)
		if noted == (err != nil) {
			t.Fatalf("%x: %t, %v", b, noted, err)
		}
	})
}

func BenchmarkStoreLogsGroups(b *testing.B) {
	for _, groups := range []int{1, 3} {
		b.Run(fmt.Sprintf("groups=%d", groups), func(b *testing.B) {
			dir := b.TempDir()
			j, err := journal.Open(vfs.Default, filepath.Join(dir, "journal"), journal.Options{Fatal: func(err error) { b.Error(err) }})
			testkit.NoError(b, err)
			var stores []*Store
			for g := range groups {
				o := baseOptions(filepath.Join(dir, fmt.Sprint(g)))
				o.NoSync, o.Group, o.Journal = false, cluster.GroupID(g), j
				s, err := Open(o)
				testkit.NoError(b, err)
				stores = append(stores, s)
			}
			testkit.NoError(b, j.Settle())
			body := strings.Repeat("x", 1500)
			b.ResetTimer()
			var wg sync.WaitGroup
			for g, s := range stores {
				wg.Go(func() {
					for i := range b.N / groups {
						if err := storeSynced(s, entries(uint64(i+1), 1, 1, body)); err != nil {
							b.Errorf("group %d: %v", g, err)
							return
						}
					}
				})
			}
			wg.Wait()
			b.StopTimer()
			for _, s := range stores {
				testkit.NoError(b, s.Close())
			}
			testkit.NoError(b, j.Close())
		})
	}
}

// TestLargeComesAfter: entries that go around the journal are durable only after
// everything that was appended to it: the bodies they name may be there.
func TestLargeComesAfter(t *testing.T) {
	dir := t.TempDir()
	o := baseOptions(dir)
	o.Journal = openJournal(t, vfs.NewMem(), journal.Options{Linger: time.Hour})
	s, err := Open(o)
	testkit.NoError(t, err)
	w, err := o.Journal.Stream(journal.Stream{Group: o.Group, Kind: journal.KindBody}, nil)
	testkit.NoError(t, err)
	lazy, err := w.AppendLazy([]byte("body"))
	testkit.NoError(t, err)
	testkit.NoError(t, storeSynced(s, entries(1, 1, 1, strings.Repeat("x", maxRedo+1))))
	select {
	case <-lazy.Done():
	default:
		t.Error("the entry is durable, what was appended before it is not")
	}
	w.Home(lazy.End)
	testkit.NoError(t, w.Close())
	testkit.NoError(t, s.Close())
	testkit.NoError(t, o.Journal.Close())
}
