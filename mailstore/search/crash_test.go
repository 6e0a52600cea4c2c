package search

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// crasher clones the file system as a power loss would leave it, before the
// operation that changes it for the k-th time; with fail the operation fails
// instead, and so do all after it until it is healed.
type crasher struct {
	mem   *vfs.MemFS
	k     int64
	cfg   vfs.CrashCloneCfg
	fail  error
	n     atomic.Int64
	clone *vfs.MemFS
}

func (c *crasher) String() string { return "crash at an operation" }

func (c *crasher) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
		return nil
	}
	n := c.n.Add(1)
	if c.fail != nil {
		if n == c.k {
			return c.fail
		}
		return nil
	}
	if n == c.k {
		c.clone = c.mem.CrashClone(c.cfg)
	}
	return nil
}

// play delivers, expunges and indexes. After each round the answers are right.
func play(t *testing.T, x *Index, w *world, rnd *rand.Rand, mayFail bool) {
	in := newIndexer(x, w, w.id)
	n := 0
	for range 12 {
		for range 3 {
			w.put(n, []string{"SUBJECT: " + randomText(rnd, 3)}, []string{randomText(rnd, 5), fmt.Sprint("NUMBER ", n)})
			n++
		}
		for _, l := range w.letters {
			if rnd.IntN(12) == 0 {
				w.expunge(l.id)
			}
		}
		in.markDirty(w.id, true)
		if err := in.Round(t.Context()); err != nil && !mayFail {
			t.Fatal(err)
		}
		compareAll(t, x, w, "NUMBER 1", true)
	}
}

// TestCrash loses power at every operation. The recovered index is correct and is then
// completed.
func TestCrash(t *testing.T) {
	testkit.MarkSlow(t)
	if testing.Short() {
		t.Skip("long and sequential")
	}
	for _, kept := range []int{0, 50, 100} {
		for k := int64(1); ; k++ {
			mem := vfs.NewCrashableMem()
			c := &crasher{mem: mem, k: k, cfg: vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rand.New(rand.NewPCG(uint64(k), 3))}}
			w := newWorld(t, 7)
			x := openIndex(t, errorfs.Wrap(mem, c))
			play(t, x, w, rand.New(rand.NewPCG(1, 2)), false)
			testkit.NoError(t, x.Close())
			if c.clone == nil {
				if k < 100 {
					t.Fatalf("only %d operations", k)
				}
				break
			}
			x = openIndex(t, c.clone)
			compareAll(t, x, w, "NUMBER 1", true)
			testkit.NoError(t, newIndexer(x, w, w.id).Round(t.Context()))
			if n := compareAll(t, x, w, "A", false); n != len(w.letters) {
				t.Fatalf("crash at %d: %d of %d are known", k, n, len(w.letters))
			}
			tidy(t, c.clone, x)
			if s := x.Stats(); s.Dropped > 0 {
				t.Fatalf("crash at %d: segments were not whole: %+v", k, s)
			}
			testkit.NoError(t, x.Close())
		}
	}
}

// tidy checks that nothing is in the folders but segments that are in use.
func tidy(t *testing.T, fs vfs.FS, x *Index) {
	t.Helper()
	for _, id := range x.Accounts() {
		a := x.accounts[id]
		names, err := fs.List(a.dir)
		testkit.NoError(t, err)
		if len(names) != len(a.segs) {
			t.Fatalf("%d files, %d segments: %v", len(names), len(a.segs), names)
		}
		for _, s := range a.segs {
			for _, num := range s.footer.replaces {
				if slices.ContainsFunc(a.segs, func(o *segment) bool { return o.num == num }) {
					t.Fatalf("segment %d and what it replaced are both there", s.num)
				}
			}
		}
		for _, n := range names {
			if !strings.HasSuffix(n, segmentSuffix) {
				t.Fatal(n)
			}
		}
	}
}

// TestErrors fails every operation in turn, as a full disk would. Skipped messages are
// indexed later.
func TestErrors(t *testing.T) {
	for k := int64(1); ; k++ {
		mem := vfs.NewMem()
		c := &crasher{mem: mem, k: k, fail: syscall.ENOSPC}
		w := newWorld(t, 7)
		x, err := Open(errorfs.Wrap(mem, c), "search", Options{Text: 1, Logger: quiet()})
		if err != nil {
			continue // the folder was not made
		}
		play(t, x, w, rand.New(rand.NewPCG(1, 2)), true)
		done := c.n.Load() < k
		c.k = 0 // nothing fails any more
		in := newIndexer(x, w, w.id)
		testkit.NoError(t, in.Round(t.Context()))
		if n := compareAll(t, x, w, "A", false); n != len(w.letters) {
			t.Fatalf("failure at %d: %d of %d are known", k, n, len(w.letters))
		}
		testkit.NoError(t, x.Close())
		x, err = Open(mem, "search", Options{Text: 1, Logger: quiet()})
		testkit.NoError(t, err)
		if n := compareAll(t, x, w, "A", false); n != len(w.letters) {
			t.Fatalf("failure at %d, opened again: %d of %d are known", k, n, len(w.letters))
		}
		tidy(t, mem, x)
		testkit.NoError(t, x.Close())
		if done {
			if k < 100 {
				t.Fatalf("only %d operations", k)
			}
			return
		}
	}
}

// TestFullDisk: the last of the disk is left to mail.
func TestFullDisk(t *testing.T) {
	fs := &nearlyFull{FS: vfs.NewMem(), free: 1 << 20}
	w := newWorld(t, 1)
	w.put(1, nil, []string{"TEXT"})
	x := openIndex(t, fs)
	defer x.Close()
	testkit.NoError(t, x.Want(w.id))
	in := NewIndexer(x, w, IndexerOptions{Batch: 1, Sweep: 1, MinFree: 2 << 20})
	if err := in.Round(t.Context()); !errors.Is(err, errFull) {
		t.Fatal(err)
	}
	if n := compareAll(t, x, w, "TEXT", true); n != 0 {
		t.Fatal("it was indexed")
	}
	fs.free = 3 << 20
	testkit.NoError(t, in.Round(t.Context()))
	if n := compareAll(t, x, w, "TEXT", true); n != 1 {
		t.Fatal("it was not indexed when there was room again")
	}
}

// TestErasedFromFullDisk: erasure does not wait for disk space.
func TestErasedFromFullDisk(t *testing.T) {
	fs := &nearlyFull{FS: vfs.NewMem(), free: 3 << 20}
	w := newWorld(t, 1)
	x := openIndex(t, fs)
	defer x.Close()
	for i := range 5 {
		w.put(i, nil, []string{"TEXT"})
	}
	testkit.NoError(t, x.Want(w.id))
	in := NewIndexer(x, w, IndexerOptions{Batch: 1, Sweep: 1, MinFree: 2 << 20})
	testkit.NoError(t, in.Round(t.Context()))
	fs.free = 1 << 20
	w.expunge(contentID(1))
	begun := time.Now()
	in.markDirty(w.id, true)
	for range 2 { // the second round would reindex the remaining messages
		if err := in.Round(t.Context()); err != nil && !errors.Is(err, errFull) {
			t.Error(err)
		}
	}
	if at, ok := in.Compared(); !ok || at.Before(begun) {
		t.Errorf("compared at %v, %v", at, ok)
	}
	f := askIndex(t, x, w, "TEXT", true, contentID(1))
	if _, known := f.Verdict(contentID(1)); known {
		t.Error("the text of an expunged message is in the index")
	}
	fs.free = 3 << 20
	testkit.NoError(t, in.Round(t.Context()))
	if n := compareAll(t, x, w, "TEXT", true); n != 4 {
		t.Errorf("%d messages are known when there is room again", n)
	}
}

type nearlyFull struct {
	vfs.FS
	free uint64
}

func (f *nearlyFull) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free}, nil
}

// damage flips a byte of a file.
func damage(t *testing.T, fs vfs.FS, path string, at func(size int) int) {
	t.Helper()
	f := testkit.Must(fs.Open(path))
	b := testkit.Must(io.ReadAll(f))
	testkit.NoError(t, f.Close())
	b[at(len(b))] ^= 4
	f = testkit.Must(fs.Create(path, category))
	testkit.Must(f.Write(b))
	testkit.NoError(t, f.Close())
}

// inFirstBodyBlock is an offset in the first block of body texts, in a segment whose headers are empty.
const inFirstBodyBlock = 150

// TestDamage: damage is detected when an account is opened or searched. Affected
// messages are read until they are reindexed.
func TestDamage(t *testing.T) {
	for _, where := range []struct {
		name   string
		at     func(int) int
		atOpen bool
	}{
		{"foot", func(n int) int { return n - 30 }, true},
		{"head", func(int) int { return 30 }, true},
		{"text", func(int) int { return inFirstBodyBlock }, false},
	} {
		fs := vfs.NewMem()
		w := newWorld(t, 1)
		x := openIndex(t, fs)
		in := newIndexer(x, w, w.id)
		for i := range 3 {
			w.put(i, nil, []string{fmt.Sprint("TEXT NUMBER ", i)})
			in.Changed(1)
			testkit.NoError(t, in.Round(t.Context()))
		}
		path := x.accounts[1].path(2, segmentSuffix)
		testkit.NoError(t, x.Close())
		damage(t, fs, path, where.at)
		x = openIndex(t, fs)
		in = newIndexer(x, w, w.id)
		in.every = false
		// The texts are read to look for this one.
		if n := compareAll(t, x, w, "T N", true); n != 2 {
			t.Fatalf("%s: %d are known", where.name, n)
		}
		if s := x.Stats(); s.Dropped != 1 || s.Segments != 2 {
			t.Fatalf("%s: %+v", where.name, s)
		}
		testkit.NoError(t, in.Round(t.Context()))
		if n := compareAll(t, x, w, "T N", true); n != 3 {
			t.Fatalf("%s: made again: %d are known", where.name, n)
		}
		testkit.NoError(t, x.Close())
	}
}

// listPlainBlocks returns all blocks of texts and of words.
func listPlainBlocks(t *testing.T, s *segment) (blocks [][]byte) {
	r := newSegmentReader(s, &pacer{ctx: t.Context()})
	for z := range zones {
		in := r.inZone(z)
		for k := range in.countBlocks(partText) {
			blocks = append(blocks, bytes.Clone(testkit.Must(in.readBlock(partText, k))))
		}
		for k := range in.countBlocks(partWords) {
			blocks = append(blocks, bytes.Clone(testkit.Must(in.readWords(k))))
		}
	}
	return blocks
}

// TestErased: after a sweep no file holds any part of an expunged message, sealed or
// not.
func TestErased(t *testing.T) {
	fs := vfs.NewMem()
	w := newWorld(t, 1)
	x := openIndex(t, fs)
	defer x.Close()
	in := newIndexer(x, w, w.id)
	for i := range 40 {
		w.put(i, nil, []string{fmt.Sprint("SECRET", i, " TEXT")})
	}
	testkit.NoError(t, in.Round(t.Context()))
	for i := 10; i < 20; i++ {
		w.expunge(contentID(i))
	}
	in.markDirty(1, true)
	testkit.NoError(t, in.Round(t.Context()))
	in.markDirty(1, true)
	testkit.NoError(t, in.Round(t.Context()))
	// Open all that is there by the account's keys, and look.
	names := testkit.Must(fs.List(x.accounts[1].dir))
	found := map[int]bool{}
	for _, n := range names {
		f := testkit.Must(fs.Open(fs.PathJoin(x.accounts[1].dir, n)))
		raw := testkit.Must(io.ReadAll(f))
		if bytes.Contains(raw, []byte("SECRET")) {
			t.Fatal("a text is on the disk as it is")
		}
		s := testkit.Must(openSegment(f, 1, w.keys, 1))
		for _, b := range listPlainBlocks(t, s) {
			for i := range 40 {
				secret := fmt.Sprint("SECRET", i)
				found[i] = found[i] || bytes.Contains(b, []byte(secret+" ")) || bytes.Contains(b, []byte(secret+"\x00"))
			}
		}
		for i := 10; i < 20; i++ {
			if _, ok := s.findDocument(contentID(i)); ok {
				t.Fatalf("message %d has an entry", i)
			}
		}
		testkit.NoError(t, f.Close())
	}
	for i := range 40 {
		if found[i] == (i >= 10 && i < 20) {
			t.Errorf("message %d is there: %v", i, found[i])
		}
	}
	if w.reads != 40 {
		t.Errorf("%d texts were read", w.reads)
	}
	// A sweep comes by itself.
	w.expunge(contentID(1))
	in.Changed(1)
	testkit.NoError(t, in.Round(t.Context()))
	testkit.NoError(t, in.Round(t.Context()))
	f := askIndex(t, x, w, "SECRET1", true, contentID(1))
	if _, known := f.Verdict(contentID(1)); known {
		t.Error("an entry is left after the time of a sweep")
	}
}

// TestRenew: files are written again as they are, open or not.
func TestRenew(t *testing.T) {
	fs := vfs.NewMem()
	w, w2 := newWorld(t, 1), newWorld(t, 2)
	x := openIndex(t, fs)
	for _, w := range []*world{w, w2} {
		for i := range 5 {
			w.put(i, nil, []string{fmt.Sprint("TEXT ", i)})
		}
		testkit.NoError(t, newIndexerOf(x, w).Round(t.Context()))
	}
	testkit.NoError(t, x.Close())
	x = openIndex(t, fs)
	defer x.Close()
	compareAll(t, x, w, "TEXT 1", true) // opens the first
	q := testkit.Must(x.Search(t.Context(), 1, w.keys, []byte("TEXT"), true))
	var asked []string
	testkit.NoError(t, x.Renew(t.Context(), func(path string) (bool, error) {
		asked = append(asked, path)
		return true, nil
	}))
	if len(asked) != 2 || x.Stats().Rewritten != 2 || x.Stats().Segments != 2 {
		t.Fatalf("%v, %+v", asked, x.Stats())
	}
	if testkit.Must(q.Match(t.Context(), []mailstore.ContentID{contentID(1)}, nil))[0] != Present {
		t.Error("an answer is lost")
	}
	for _, w := range []*world{w, w2} {
		if n := compareAll(t, x, w, "EXT 1", true); n != 5 {
			t.Errorf("%d are known", n)
		}
	}
	for _, id := range []mailstore.AccountID{1, 2} {
		if a := x.accounts[id]; len(testkit.Must(fs.List(a.dir))) != 1 {
			t.Error("files are left")
		}
	}
}

// renamed calls a function before each change of a name.
type renamed struct {
	vfs.FS
	before func()
}

func (r *renamed) Rename(from, to string) error {
	r.before()
	return r.FS.Rename(from, to)
}

// TestSearchWhileRenewed: opening an account while its files are being rewritten
// leaves unfinished files alone.
func TestSearchWhileRenewed(t *testing.T) {
	fs := vfs.NewMem()
	w := newWorld(t, 1)
	w.put(1, []string{"ONE"}, []string{"TWO"})
	x := openIndex(t, fs)
	testkit.NoError(t, newIndexer(x, w, w.id).Round(t.Context()))
	testkit.NoError(t, x.Close())

	hook := &renamed{FS: fs}
	x = openIndex(t, hook)
	known := 0
	hook.before = func() { known += compareAll(t, x, w, "TWO", false) }
	testkit.NoError(t, x.Renew(t.Context(), func(string) (bool, error) { return true, nil }))
	if known != 1 || compareAll(t, x, w, "TWO", false) != 1 {
		t.Error("a message is not known")
	}
	testkit.NoError(t, x.Close())
}

// TestVerify: the check finds damage, words that are not those of the texts,
// and texts that are not those of the messages.
func TestVerify(t *testing.T) {
	fs := vfs.NewMem()
	w := newWorld(t, 1)
	x := openIndex(t, fs)
	in := newIndexer(x, w, w.id)
	for i := range 3 {
		w.put(i, []string{"SUBJECT"}, []string{fmt.Sprint("TEXT NUMBER ", i)})
		in.Changed(1)
		testkit.NoError(t, in.Round(t.Context()))
	}
	verify := func(want int, m MailAccount) {
		t.Helper()
		var problems []string
		testkit.NoError(t, x.Verify(t.Context(), 1, w.keys, true, m, func(what string) { problems = append(problems, what) }))
		if len(problems) != want {
			t.Fatalf("%q, want %d", problems, want)
		}
	}
	verify(0, nil)
	verify(0, w)
	testkit.NoError(t, x.Verify(t.Context(), 2, w.keys, true, nil, func(what string) { t.Error(what) }))
	// Another text.
	w.letters[contentID(1)].body[0] = "TEXT ALTERED"
	verify(0, nil)
	verify(1, w)
	testkit.NoError(t, in.Round(t.Context()))
	verify(0, w)
	// A block.
	path := x.accounts[1].path(1, segmentSuffix)
	testkit.NoError(t, x.Close())
	damage(t, fs, path, func(int) int { return 150 })
	x = openIndex(t, fs)
	verify(1, nil)
	// A footer.
	path = x.accounts[1].path(3, segmentSuffix)
	testkit.NoError(t, x.Close())
	damage(t, fs, path, func(n int) int { return n - 20 })
	x = openIndex(t, fs)
	verify(1, nil)
	testkit.NoError(t, x.Close())
}
