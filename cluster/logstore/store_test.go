package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

type testKeys struct {
	epoch uint32
	gone  map[uint32]bool
}

func (k *testKeys) LogKey() (uint32, *[32]byte) {
	key, _ := k.LogKeyAt(k.epoch)
	return k.epoch, key
}

func (k *testKeys) LogKeyAt(e uint32) (*[32]byte, error) {
	if k.gone[e] {
		return nil, fmt.Errorf("epoch %d is destroyed", e)
	}
	var key [32]byte
	for i := range key {
		key[i] = byte(e) + byte(i)
	}
	return &key, nil
}

// baseOptions leaves the journal to the test.
func baseOptions(dir string) Options {
	return Options{Dir: dir, Node: cluster.NodeID{1}, Group: 7, Keys: &testKeys{epoch: 1}, Create: true, NoSync: true}
}

// testOptions has a journal in memory, which is closed when the test ends.
func testOptions(t testing.TB, dir string) Options {
	o := baseOptions(dir)
	restartJournal(t, &o)
	return o
}

// restartJournal gives o a journal in memory, and returns a function that closes it
// and opens it again, as a new process does.
func restartJournal(t testing.TB, o *Options) (restart func()) {
	fs := vfs.NewMem()
	j := openJournal(t, fs, journal.Options{})
	t.Cleanup(func() { testkit.NoError(t, j.Close()) })
	o.Journal = j
	return func() {
		testkit.NoError(t, j.Close())
		j = openJournal(t, fs, journal.Options{})
		o.Journal = j
	}
}

func mustOpen(t testing.TB, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// storeSynced stores entries and waits until they are durable.
func storeSynced(s *Store, logs []*raft.Log) error {
	if err := s.StoreLogs(logs); err != nil {
		return err
	}
	return s.WaitDurable(allEntries)
}

func entries(from, n uint64, term uint64, body string) []*raft.Log {
	out := make([]*raft.Log, n)
	for i := range out {
		idx := from + uint64(i)
		out[i] = &raft.Log{Index: idx, Term: term, Type: raft.LogCommand, Data: fmt.Appendf(nil, "%s %d", body, idx), AppendedAt: time.Unix(int64(idx), 0)}
	}
	return out
}

func TestRoundTrip(t *testing.T) {
	dir := t.TempDir()
	o := testOptions(t, dir)
	o.CacheBytes = 1 // everything comes from the disk
	s := mustOpen(t, o)
	logs := []*raft.Log{
		{Index: 5, Term: 2, Type: raft.LogConfiguration, Data: []byte("conf"), AppendedAt: time.Unix(9, 0)},
		{Index: 6, Term: 2, Type: raft.LogNoop},
		{Index: 7, Term: 3, Type: raft.LogCommand, Data: []byte("d"), Extensions: []byte("ext")},
	}
	testkit.NoError(t, storeSynced(s, logs))
	for _, want := range logs {
		var got raft.Log
		testkit.NoError(t, s.GetLog(want.Index, &got))
		if got.Index != want.Index || got.Term != want.Term || got.Type != want.Type ||
			!bytes.Equal(got.Data, want.Data) || !bytes.Equal(got.Extensions, want.Extensions) || !got.AppendedAt.Equal(want.AppendedAt) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
	var l raft.Log
	for _, i := range []uint64{0, 4, 8} {
		if err := s.GetLog(i, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Fatalf("entry %d: %v", i, err)
		}
	}
}

// TestTwin runs random operations against the store and against a map, with a
// cache too small for all of it, and reopens now and then.
func TestTwin(t *testing.T) {
	testkit.MarkSlow(t)
	if testing.Short() {
		t.Skip("long and sequential")
	}
	rapid.Check(t, func(r *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "twin")
		if err != nil {
			r.Fatal(err)
		}
		o := testOptions(t, dir)
		o.CacheBytes = rapid.SampledFrom([]int{1, 1500, 1 << 20}).Draw(r, "cache")
		s, err := Open(o)
		if err != nil {
			r.Fatal(err)
		}
		defer func() {
			if err := s.Close(); err != nil {
				r.Fatal(err)
			}
		}()
		twin := map[uint64]string{}
		var first, last uint64
		term := uint64(1)
		check := func() {
			if f, _ := s.FirstIndex(); f != first {
				r.Fatalf("first %d, want %d", f, first)
			}
			if l, _ := s.LastIndex(); l != last {
				r.Fatalf("last %d, want %d", l, last)
			}
			for i := first; i <= last && last > 0; i++ {
				var l raft.Log
				if err := s.GetLog(i, &l); err != nil {
					r.Fatal(err)
				}
				if string(l.Data) != twin[i] {
					r.Fatalf("entry %d is %q, want %q", i, l.Data, twin[i])
				}
			}
		}
		r.Repeat(map[string]func(*rapid.T){
			"": func(*rapid.T) {},
			"store": func(r *rapid.T) {
				from := last + 1
				if last == 0 {
					from = rapid.Uint64Range(1, 50).Draw(r, "from")
				}
				logs := entries(from, rapid.Uint64Range(1, 20).Draw(r, "n"), term, rapid.StringN(0, 40, -1).Draw(r, "data"))
				if err := storeSynced(s, logs); err != nil {
					r.Fatal(err)
				}
				if first == 0 {
					first = from
				}
				for _, l := range logs {
					twin[l.Index], last = string(l.Data), l.Index
				}
			},
			"truncate front": func(r *rapid.T) {
				if last == 0 {
					return
				}
				to := rapid.Uint64Range(first, last).Draw(r, "to")
				if err := s.DeleteRange(first, to); err != nil {
					r.Fatal(err)
				}
				if first = to + 1; to == last {
					first, last = 0, 0
				}
			},
			"truncate back": func(r *rapid.T) {
				if last == 0 {
					return
				}
				from := rapid.Uint64Range(first, last).Draw(r, "from")
				if err := s.DeleteRange(from, last); err != nil {
					r.Fatal(err)
				}
				term++
				if last = from - 1; from == first {
					first, last = 0, 0
				}
			},
			"reopen": func(r *rapid.T) {
				if err := s.Close(); err != nil {
					r.Fatal(err)
				}
				o.Create = false
				if s, err = Open(o); err != nil {
					r.Fatal(err)
				}
			},
			"compact": func(r *rapid.T) {
				if err := s.Compact(); err != nil {
					r.Fatal(err)
				}
			},
			"check": func(*rapid.T) { check() },
		})
		check()
	})
}

// TestContiguous: the store says that it is monotonic and holds raft to it, so the log has no
// gaps (G4).
func TestContiguous(t *testing.T) {
	var reported error
	o := testOptions(t, t.TempDir())
	o.OnError = func(err error) { reported = err }
	s := mustOpen(t, o)
	if m, ok := any(s).(raft.MonotonicLogStore); !ok || !m.IsMonotonic() {
		t.Fatal("the store must be monotonic")
	}
	testkit.NoError(t, storeSynced(s, entries(1, 3, 1, "x")))
	if err := storeSynced(s, entries(5, 1, 1, "x")); !errors.Is(err, ErrGap) {
		t.Fatalf("a gap was stored: %v", err)
	}
	if !errors.Is(reported, ErrGap) {
		t.Fatalf("the gap was not reported: %v", reported)
	}
}

// TestVoteIsOneWrite: term and candidate of a vote become durable together, and in one write (G3).
// raft writes them one after the other.
func TestVoteIsOneWrite(t *testing.T) {
	dir := t.TempDir()
	writes, fail := 0, false
	o := testOptions(t, dir)
	o.Fault = func(op Op) error {
		if op == OpSetStable {
			writes++
			if fail {
				return errors.New("disk")
			}
		}
		return nil
	}
	s := mustOpen(t, o)
	vote := func(term uint64, cand string) error {
		if err := s.SetUint64([]byte("LastVoteTerm"), term); err != nil {
			return err
		}
		return s.Set([]byte("LastVoteCand"), []byte(cand))
	}
	testkit.NoError(t, s.SetUint64([]byte("CurrentTerm"), 4))
	writes = 0
	testkit.NoError(t, vote(4, "a"))
	if writes != 1 {
		t.Fatalf("a vote took %d writes", writes)
	}
	fail = true
	if err := vote(5, "b"); err == nil {
		t.Fatal("a vote that failed to be written was granted")
	}
	testkit.NoError(t, s.Close())
	o.Fault, o.Create = nil, false
	s = mustOpen(t, o)
	term, err := s.GetUint64([]byte("LastVoteTerm"))
	if err != nil || term != 4 {
		t.Fatalf("vote term %d, %v after a failed vote", term, err)
	}
	if cand, err := s.Get([]byte("LastVoteCand")); err != nil || string(cand) != "a" {
		t.Fatalf("candidate %q, %v", cand, err)
	}
	if term, err := s.GetUint64([]byte("CurrentTerm")); err != nil || term != 4 {
		t.Fatalf("current term %d, %v", term, err)
	}
	if err := s.RaiseTerm(9); err != nil || s.Term() != 9 {
		t.Fatalf("term %d, %v", s.Term(), err)
	}
	if err := s.RaiseTerm(3); err != nil || s.Term() != 9 {
		t.Fatalf("term lowered to %d, %v", s.Term(), err)
	}
}

// TestErrorAtOperation: any failed operation is reported once and not retried, and
// acknowledged data survives.
func TestErrorAtOperation(t *testing.T) {
	for k := 1; k <= 12; k++ {
		dir := t.TempDir()
		var n, reports atomic.Int32
		o := baseOptions(dir)
		restart := restartJournal(t, &o)
		o.Fault = func(Op) error {
			if int(n.Add(1)) == k {
				return errors.New("disk")
			}
			return nil
		}
		o.OnError = func(error) { reports.Add(1) }
		s := mustOpen(t, o)
		acked, failed := uint64(0), false
		for i := uint64(1); i <= 6; i++ {
			err := storeSynced(s, entries(i, 1, 1, "x"))
			if err == nil && failed {
				t.Fatalf("k=%d: a write succeeded after a failed one", k)
			}
			if err != nil {
				failed = true
				continue
			}
			acked = i
			if err := s.SetUint64([]byte("CurrentTerm"), i); err != nil {
				failed = true
			}
		}
		if !failed || reports.Load() != 1 {
			t.Fatalf("k=%d: failed %t, %d reports", k, failed, reports.Load())
		}
		testkit.NoError(t, s.Close())
		o.Fault, o.Create = nil, false
		restart()
		s = mustOpen(t, o)
		if last, _ := s.LastIndex(); last != acked {
			t.Fatalf("k=%d: last %d, acknowledged %d", k, last, acked)
		}
	}
}

func TestMissingAndForeign(t *testing.T) {
	dir := t.TempDir()
	o := testOptions(t, dir)
	o.Create = false
	if _, err := Open(o); !errors.Is(err, ErrMissing) {
		t.Fatalf("a missing log was opened: %v", err)
	}
	o.Create = true
	s := mustOpen(t, o)
	testkit.NoError(t, s.Close())
	for name, change := range map[string]func(*Options){
		"node":  func(o *Options) { o.Node[3]++ },
		"group": func(o *Options) { o.Group++ },
	} {
		p := o
		change(&p)
		if _, err := Open(p); !errors.Is(err, ErrDamaged) {
			t.Errorf("a log of another %s was opened: %v", name, err)
		}
	}
	testkit.NoError(t, os.WriteFile(filepath.Join(dir, FileName), bytes.Repeat([]byte("garbage"), 5000), 0o600))
	if _, err := Open(o); !errors.Is(err, ErrDamaged) {
		t.Fatalf("garbage was opened: %v", err)
	}
}

// TestDamage flips bits in stored records through bbolt: each is noticed.
func TestDamage(t *testing.T) {
	dir := t.TempDir()
	o := testOptions(t, dir)
	s := mustOpen(t, o)
	testkit.NoError(t, storeSynced(s, entries(1, 3, 1, "content")))
	testkit.NoError(t, s.SetUint64([]byte("CurrentTerm"), 3))
	testkit.NoError(t, s.Close())
	edit := func(bucket, key string, f func([]byte) []byte) {
		db, err := bbolt.Open(filepath.Join(dir, FileName), 0o600, nil)
		testkit.NoError(t, err)
		err = db.Update(func(tx *bbolt.Tx) error {
			b := tx.Bucket([]byte(bucket))
			return b.Put([]byte(key), f(bytes.Clone(b.Get([]byte(key)))))
		})
		testkit.NoError(t, errors.Join(err, db.Close()))
	}
	o.Create = false
	two := string([]byte{0, 0, 0, 0, 0, 0, 0, 2})
	var kept []byte
	edit("logs", two, func(v []byte) []byte {
		kept = bytes.Clone(v)
		v[len(v)/2] ^= 1
		return v
	})
	s = mustOpen(t, o)
	var l raft.Log
	if err := s.GetLog(2, &l); !errors.Is(err, ErrDamaged) {
		t.Fatalf("a flipped bit was not noticed: %v", err)
	}
	testkit.NoError(t, s.Close())
	// It is remembered: the same record may not be read at the next start.
	forget := func() {
		if _, err := Open(o); !errors.Is(err, ErrDamaged) {
			t.Fatalf("a log that was found damaged was opened: %v", err)
		}
		testkit.NoError(t, os.Remove(filepath.Join(dir, condemnedName)))
	}
	forget()
	s = mustOpen(t, o)
	if n, err := s.Scrub(t.Context(), func() {}); !errors.Is(err, ErrDamaged) || n != 1 {
		t.Fatalf("a scrub found %d sound entries before the damaged one: %v", n, err)
	}
	testkit.NoError(t, s.Close())
	forget()
	// A good record in another's place does not pass for it.
	edit("logs", two, func([]byte) []byte { return kept })
	edit("logs", string([]byte{0, 0, 0, 0, 0, 0, 0, 3}), func([]byte) []byte { return kept })
	s = mustOpen(t, o)
	if err := s.GetLog(3, &l); !errors.Is(err, ErrDamaged) {
		t.Fatalf("a record in another's place was not noticed: %v", err)
	}
	testkit.NoError(t, s.Close())
	forget()
	edit("conf", recordVote, func(v []byte) []byte { v[len(v)-1] ^= 0x80; return v })
	if _, err := Open(o); !errors.Is(err, ErrDamaged) {
		t.Fatalf("a damaged vote was opened: %v", err)
	}
}

func TestBusy(t *testing.T) {
	hang, entered := make(chan struct{}), make(chan struct{})
	o := testOptions(t, t.TempDir())
	o.Fault = func(op Op) error {
		if op == OpStoreLogs {
			close(entered)
			<-hang
		}
		return nil
	}
	s := mustOpen(t, o)
	if s.Busy() != 0 {
		t.Fatal("busy before any write")
	}
	done := make(chan error)
	go func() { done <- storeSynced(s, entries(1, 1, 1, "x")) }()
	<-entered
	if s.Busy() <= 0 {
		t.Fatal("not busy within a write")
	}
	close(hang)
	testkit.NoError(t, <-done)
	if s.Busy() != 0 {
		t.Fatal("busy after the write")
	}
}

func BenchmarkStoreLogs(b *testing.B) {
	for _, n := range []uint64{1, 16, 64} {
		b.Run(fmt.Sprintf("entries=%d", n), func(b *testing.B) {
			o := testOptions(b, b.TempDir())
			o.NoSync = false
			s := mustOpen(b, o)
			body := strings.Repeat("x", 300)
			next := uint64(1)
			b.ReportAllocs()
			for b.Loop() {
				testkit.NoError(b, storeSynced(s, entries(next, n, 1, body)))
				next += n
			}
		})
	}
}
