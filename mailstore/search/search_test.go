package search

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// TestTwin holds the index against reading all texts, through deliveries,
// expunges, merges, restarts and bodies that come late.
func TestTwin(t *testing.T) {
	testkit.MarkSlow(t)
	for seed := range uint64(6) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		fs := vfs.NewMem()
		w := newWorld(t, 7)
		x := openIndex(t, fs)
		in := newIndexer(x, w, w.id)
		n := 0
		for round := range 25 {
			for range 1 + rnd.IntN(20) {
				l := w.put(n, randomTexts(rnd), randomTexts(rnd))
				l.late, l.long = rnd.IntN(30) == 0, rnd.IntN(30) == 0
				n++
			}
			for _, l := range w.letters {
				if rnd.IntN(25) == 0 {
					w.expunge(l.id)
				}
				l.late = l.late && rnd.IntN(2) == 0
			}
			in.Changed(w.id)
			if rnd.IntN(4) == 0 {
				in.markDirty(w.id, true)
			}
			testkit.NoError(t, in.Round(t.Context()))
			want := 0
			for _, l := range w.letters {
				if !l.long && !l.late {
					want++
				}
			}
			for range 12 {
				known := compareAll(t, x, w, randomNeedle(rnd, w), rnd.IntN(2) == 0)
				if rnd.IntN(30) > 0 && known < want-3*round-3 { // those that were late are tried later
					t.Fatalf("only %d of %d are known", known, want)
				}
			}
			if rnd.IntN(5) == 0 {
				testkit.NoError(t, x.Close())
				x = openIndex(t, fs)
				in = newIndexer(x, w, w.id)
				testkit.NoError(t, in.Round(t.Context()))
				if got := compareAll(t, x, w, "A", false); got != want {
					t.Fatalf("after a restart %d are known, want %d", got, want)
				}
			}
		}
		if s := x.Stats(); s.Dropped != 0 || s.Failed != 0 {
			t.Fatalf("%+v", s)
		}
		testkit.NoError(t, x.Close())
	}
}

// TestWords: everything in a word is in one of its pieces, and its beginning
// and its end are in the first and the last.
func TestWords(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	for n := 1; n < 400; n++ {
		w := make([]byte, n)
		for i := range w {
			w[i] = byte('A' + rnd.IntN(26))
		}
		var pieces [][]byte
		eachWord(append(append([]byte("-"), w...), ' '), func(p []byte) { pieces = append(pieces, bytes.Clone(p)) })
		for i := range pieces {
			if len(pieces[i]) > wordMax {
				t.Fatalf("a piece of %d", len(pieces[i]))
			}
		}
		for i := range w {
			part := w[i:min(n, i+wordWhole)]
			ok := false
			for _, p := range pieces {
				ok = ok || bytes.Contains(p, part)
			}
			if !ok {
				t.Fatalf("octets %d to %d of %d are in no piece", i, i+len(part), n)
			}
		}
		if k := min(n, wordWhole); !bytes.HasPrefix(pieces[0], w[:k]) || !bytes.HasSuffix(pieces[len(pieces)-1], w[n-k:]) {
			t.Fatalf("the ends of a word of %d", n)
		}
		if n <= wordMax && len(pieces) != 1 {
			t.Fatalf("%d pieces of a word of %d", len(pieces), n)
		}
	}
}

func TestQuery(t *testing.T) {
	long := strings.Repeat("ABCDEFGH", 20)
	for _, c := range []struct {
		needle   string
		patterns []string
		exact    bool
	}{
		{"MEETING", []string{"MEETING"}, true},
		{" ", nil, false},
		{"--", nil, false},
		{"MEETING ", []string{"MEETING\x00"}, false},
		{" MEET", []string{"\x00MEET"}, false},
		{"ING AT THE STA", []string{"\x00THE\x00", "ING\x00", "\x00AT\x00", "\x00STA"}, false},
		{"A@B.C", []string{"\x00B\x00", "A\x00", "\x00C"}, false},
		{long, []string{long[:33]}, false},
		{long[:33], []string{long[:33]}, true},
		{long[:34], []string{long[:33]}, false},
		{long + " " + long, []string{long[len(long)-33:] + "\x00", "\x00" + long[:33]}, false},
		{"-" + long + "-", []string{"\x00" + long[:33]}, false},
		{"SMO\u0308R", []string{"SMO\u0308R"}, true},
	} {
		q := newNeedle([]byte(c.needle), false)
		got := ""
		for _, p := range q.patterns {
			got += fmt.Sprintf("%q ", p.bytes)
		}
		want := ""
		for _, p := range c.patterns {
			want += fmt.Sprintf("%q ", p)
		}
		if got != want || q.exact != c.exact {
			t.Errorf("%q: %s %v, want %s %v", c.needle, got, q.exact, want, c.exact)
		}
	}
	if q := newNeedle([]byte(strings.Repeat("A BC DEF ", 1000)), false); len(q.patterns) > maxPatterns {
		t.Errorf("%d patterns", len(q.patterns))
	}
}

func TestSearchStops(t *testing.T) {
	w := newWorld(t, 1)
	for i := range 100 {
		w.put(i, []string{"SUBJECT: HI"}, []string{"TEXT"})
	}
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	testkit.NoError(t, newIndexer(x, w).Round(t.Context()))
	ctx, cancel := context.WithCancel(t.Context())
	q := testkit.Must(x.Search(ctx, 1, w.keys, []byte("TEXT"), false))
	if _, err := q.Match(ctx, []mailstore.ContentID{contentID(1)}, cancel); !errors.Is(err, context.Canceled) {
		t.Errorf("goes on for a client that is gone: %v", err)
	}
	if n := compareAll(t, x, w, "TEXT", false); n != 100 || x.Stats().Failed != 0 {
		t.Errorf("afterwards %d are known: %+v", n, x.Stats())
	}
}

// TestWanted: an account is indexed once that is wanted, and after a restart too.
func TestWanted(t *testing.T) {
	w, fs := newWorld(t, 1), vfs.NewMem()
	x := openIndex(t, fs)
	in := NewIndexer(x, w, IndexerOptions{Batch: 1, Sweep: 1})
	countKnown := func() int {
		t.Helper()
		in.Changed(w.id)
		testkit.NoError(t, in.Round(t.Context()))
		return compareAll(t, x, w, "TEXT", true)
	}
	w.put(1, nil, []string{"TEXT"})
	if countKnown()+countKnown() != 0 || w.reads != 0 {
		t.Fatal("it is indexed for nobody")
	}
	testkit.NoError(t, x.Want(w.id))
	if countKnown() != 1 || w.reads != 1 {
		t.Fatal("it is not indexed")
	}
	if q := testkit.Must(x.Search(t.Context(), 2, w.keys, []byte("TEXT"), false)); q != nil {
		t.Error("another account has an index")
	}
	testkit.NoError(t, x.Close())
	x = openIndex(t, fs)
	defer x.Close()
	in = NewIndexer(x, w, IndexerOptions{Batch: 1, Sweep: 1})
	w.put(2, nil, []string{"TEXT"})
	if countKnown() != 2 || w.reads != 2 {
		t.Errorf("forgotten by a restart: %d reads", w.reads)
	}
}

// TestWaiting: fewer messages than a batch wait, and are read meanwhile.
func TestWaiting(t *testing.T) {
	w := newWorld(t, 1)
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	testkit.NoError(t, x.Want(w.id))
	in := NewIndexer(x, w, IndexerOptions{Batch: 10, Sweep: 1})
	for i := range 9 {
		w.put(i, nil, []string{"TEXT"})
	}
	testkit.NoError(t, in.Round(t.Context()))
	if s := x.Stats(); s.Behind != 9 || s.Segments != 0 || w.reads != 0 {
		t.Fatalf("%+v, %d texts read", s, w.reads)
	}
	w.put(9, nil, []string{"TEXT"})
	in.Changed(1)
	testkit.NoError(t, in.Round(t.Context()))
	if s := x.Stats(); s.Behind != 0 || s.Segments != 1 || s.Indexed != 10 {
		t.Fatalf("%+v", s)
	}
	// Flags that change are not read again.
	for _, l := range w.letters {
		w.modseq++
		l.modseq = w.modseq
	}
	in.Changed(1)
	testkit.NoError(t, in.Round(t.Context()))
	if w.reads != 10 {
		t.Fatalf("%d texts read", w.reads)
	}
}

// TestListsOnce: an account is not listed whole again at each change because some of its
// messages wait, or can't be read.
func TestListsOnce(t *testing.T) {
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	w := newWorld(t, 1)
	in := newIndexer(x, w)
	in.o.Batch = 4
	in.SetSweep(time.Hour)
	for n := range 4 {
		w.put(n, []string{"OLD"}, nil)
	}
	testkit.NoError(t, in.Round(t.Context()))
	w.put(4, []string{"LOST"}, nil).late = true
	in = newIndexer(x, w) // after a restart
	in.o.Batch, w.whole = 4, 0
	in.SetSweep(time.Hour)
	for n := 5; n < 20; n++ {
		w.put(n, []string{"NEW"}, nil)
		in.Changed(1)
		testkit.NoError(t, in.Round(t.Context()))
	}
	if w.whole != 1 {
		t.Errorf("all messages were listed %d times", w.whole)
	}
	if known := compareAll(t, x, w, "NEW", false); known < 16 {
		t.Errorf("%d messages are indexed", known)
	}
}

// TestMerges: many small segments become few.
func TestMerges(t *testing.T) {
	w := newWorld(t, 1)
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	in := newIndexer(x, w)
	for i := range 100 {
		w.put(i, nil, []string{fmt.Sprint("TEXT ", i)})
		in.Changed(1)
		testkit.NoError(t, in.Round(t.Context()))
	}
	if s := x.Stats(); s.Segments > fan || s.Merged == 0 {
		t.Fatalf("%+v", s)
	}
	if n := compareAll(t, x, w, "TEXT 77", true); n != 100 {
		t.Fatalf("%d are known", n)
	}
	if w.reads != 100 {
		t.Fatalf("%d texts read", w.reads)
	}
}

// TestClosedAccount: a closed account's index is removed, even if the indexer missed
// the closing.
func TestClosedAccount(t *testing.T) {
	fs := vfs.NewMem()
	w := newWorld(t, 1)
	w.put(1, nil, []string{"TEXT"})
	x := openIndex(t, fs)
	in := newIndexer(x, w)
	testkit.NoError(t, in.Round(t.Context()))
	if len(testkit.Must(fs.List("search"))) != 1 {
		t.Fatal("nothing was written")
	}
	testkit.NoError(t, x.Close())
	w.closed = true
	x = openIndex(t, fs)
	testkit.NoError(t, newIndexer(x, w).Round(t.Context()))
	if left := testkit.Must(fs.List("search")); len(left) != 0 {
		t.Fatal(left)
	}
	if s := x.Stats(); s.Segments != 0 || s.Bytes != 0 {
		t.Fatalf("%+v", s)
	}
	testkit.NoError(t, x.Close())
}

// An account is closed in its mail group before its keys are destroyed. That is no failure, which
// would stop indexing and erasure for all accounts until the retry.
func TestClosingAccount(t *testing.T) {
	w := newWorld(t, 1)
	w.put(1, nil, []string{"TEXT"})
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	in := newIndexer(x, w)
	testkit.NoError(t, in.Round(t.Context()))

	w.closing = true
	in.Changed(w.id)
	testkit.NoError(t, in.Round(t.Context()))
	if s := x.Stats(); s.Segments != 0 || len(x.Accounts()) != 0 {
		t.Errorf("the index stays: %+v", s)
	}
}

// A node may learn that an account is locked after the last change to its mail, because the directory
// has its own log. The index must go nevertheless.
func TestLockedAfterLastChange(t *testing.T) {
	w := newWorld(t, 1)
	w.put(1, nil, []string{"TEXT"})
	x := openIndex(t, vfs.NewMem())
	defer x.Close()
	in := newIndexer(x, w)
	testkit.NoError(t, in.Round(t.Context()))
	w.whole = 0
	testkit.NoError(t, in.Round(t.Context()))
	if s := x.Stats(); s.Segments != 1 || w.whole != 0 {
		t.Fatalf("%+v; an unchanged account was listed %d times", s, w.whole)
	}

	w.closed = true
	testkit.NoError(t, in.Round(t.Context()))
	if s := x.Stats(); s.Segments != 0 || len(x.Accounts()) != 0 {
		t.Errorf("the index stays: %+v", s)
	}
}

// TestShutsLRU: the least recently used account is closed and can be reopened.
func TestShutsLRU(t *testing.T) {
	fs := vfs.NewMem()
	x := testkit.Must(Open(fs, "search", Options{Text: 1, Documents: 30, Logger: quiet()}))
	defer x.Close()
	var worlds []*world
	for id := range 10 {
		w := newWorld(t, mailstore.AccountID(id+1))
		for i := range 10 {
			w.put(i, nil, []string{fmt.Sprint("TEXT ", id)})
		}
		testkit.NoError(t, newIndexerOf(x, w).Round(t.Context()))
		worlds = append(worlds, w)
	}
	for range 3 {
		for _, w := range worlds {
			if n := compareAll(t, x, w, fmt.Sprint(" ", int(w.id)-1), true); n != 10 {
				t.Fatalf("%d are known", n)
			}
			x.mu.Lock()
			docs, open := x.docs, x.open.Len()
			x.mu.Unlock()
			if docs > 30 || open > 3 {
				t.Fatalf("%d documents of %d accounts are open", docs, open)
			}
		}
	}
}

func newIndexerOf(x *Index, w *world) *Indexer {
	in := newIndexer(x, w, w.id)
	in.every = false
	in.Changed(w.id)
	return in
}
