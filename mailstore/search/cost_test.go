package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
)

// newLargeIndex indexes letters with so many different words that the lists have many blocks.
func newLargeIndex(t *testing.T) (*Index, *Indexer, *world) {
	rnd := rand.New(rand.NewPCG(5, 5))
	letters := []rune("ABCDEFGHIJKLMNOPRSTUVÅЖЯ中")
	makeText := func() string {
		var text strings.Builder
		for range 30 {
			for range 2 + rnd.IntN(9) {
				text.WriteRune(letters[rnd.IntN(len(letters))])
			}
			text.WriteByte(' ')
		}
		return text.String()
	}
	w := newWorld(t, 1)
	x := openIndex(t, vfs.NewMem())
	t.Cleanup(func() { testkit.NoError(t, x.Close()) })
	in := newIndexer(x, w)
	for n := range 3000 {
		l := w.put(n, []string{makeText()}, []string{makeText(), "ALL HAVE THIS"})
		if n%1000 == 7 {
			l.body = append(l.body, "VID KVARNBACKEN.")
		}
		if n%1500 == 1499 {
			in.Changed(1)
			testkit.NoError(t, in.Round(t.Context()))
		}
	}
	return x, in, w
}

// countOpened returns how many blocks a search for some of the first messages opens.
func countOpened(t *testing.T, x *Index, w *world, text string, messages int) (opened int) {
	t.Helper()
	ids := make([]mailstore.ContentID, messages)
	for n := range ids {
		ids[n] = contentID(n)
	}
	q := testkit.Must(x.Search(t.Context(), w.id, w.keys, []byte(text), true))
	for n, verdict := range testkit.Must(q.Match(t.Context(), ids, func() { opened++ })) {
		if verdict == Unknown || (verdict == Present) != w.letters[ids[n]].has(text, true) {
			t.Fatalf("%q in message %d: verdict %d", text, n, verdict)
		}
	}
	return opened
}

func TestWorkFollowsAnswer(t *testing.T) {
	x, _, w := newLargeIndex(t)
	all := countOpened(t, x, w, "Q", 3000)
	if all < 80 {
		t.Fatalf("the word lists have only %d blocks", all)
	}
	for _, text := range []string{"KVARNBACKEN", "VARNBACK", "NOWHEREATALL"} {
		if n := countOpened(t, x, w, text, 3000); n > all/5 {
			t.Errorf("%s opens %d blocks, and the lists have %d", text, n, all)
		}
	}

	// A phrase is checked only in the blocks of the messages that are asked for, and only once.
	few := countOpened(t, x, w, "LL HAVE THI", 5)
	rest := countOpened(t, x, w, "LL HAVE THI", 3000)
	if few >= rest {
		t.Errorf("a phrase opens %d blocks for five messages, and %d for the others", few, rest)
	}
	for _, text := range []string{"Q", "KVARNBACKEN", "LL HAVE THI"} {
		if n := countOpened(t, x, w, text, 3000); n != 0 {
			t.Errorf("%s opens %d blocks again", text, n)
		}
	}

	for n := range 2 * MaxQueries {
		countOpened(t, x, w, fmt.Sprint("WORD", n), 1)
	}
	if n := len(x.accounts[1].segs[0].results); n != MaxQueries {
		t.Errorf("a segment keeps %d results", n)
	}
}

// The filter loses no hit, also if several goroutines fill the same results.
func TestLargeLists(t *testing.T) {
	x, _, w := newLargeIndex(t)
	rnd := rand.New(rand.NewPCG(6, 6))
	for range 150 {
		text, inBody := randomNeedle(rnd, w), rnd.IntN(2) == 0
		var other sync.WaitGroup
		other.Go(func() { askIndex(t, x, w, text, inBody) })
		if n := compareAll(t, x, w, text, inBody); n != len(w.letters) {
			t.Errorf("%d are known", n)
		}
		other.Wait()
	}
	testkit.NoError(t, x.Verify(t.Context(), 1, w.keys, true, w, func(what string) { t.Error(what) }))
}

// testMailbox is a mailbox in which UID n+1 has contents[n], unless the world has expunged that.
type testMailbox struct {
	world    *world
	contents []mailstore.ContentID
	validity uint32
	listed   int // messages
}

func (b *testMailbox) describeMailbox(t *testing.T) *Mailbox {
	box := &Mailbox{ID: 1, Validity: b.validity, Messages: len(b.contents), Next: mailstore.UID(len(b.contents) + 1)}
	box.List = func(after mailstore.UID, fn func(mailstore.UID, mailstore.ContentID) error) error {
		for n := int(after); n < len(b.contents); n++ {
			if b.world.letters[b.contents[n]] != nil {
				b.listed++
				testkit.NoError(t, fn(mailstore.UID(n+1), b.contents[n]))
			}
		}
		return nil
	}
	return box
}

// narrowSearch checks that Narrow loses no hit, and returns how many messages it leaves; -1 stands for all.
func (b *testMailbox) narrowSearch(t *testing.T, x *Index, text string) (left int) {
	t.Helper()
	box := b.describeMailbox(t)
	q := testkit.Must(x.Search(t.Context(), 1, b.world.keys, []byte(text), true))
	uids, ok, err := q.Narrow(t.Context(), box, nil)
	testkit.NoError(t, err)
	if !ok {
		return -1
	}
	for n, id := range b.contents {
		l := b.world.letters[id]
		if uids.Contains(mailstore.UID(n + 1)) {
			left++
		} else if l != nil && l.has(text, true) {
			t.Fatalf("%q: UID %d is left out", text, n+1)
		}
	}
	return left
}

func TestNarrow(t *testing.T) {
	x, in, w := newLargeIndex(t)
	box := &testMailbox{world: w}
	for n := range 2000 {
		box.contents = append(box.contents, contentID(n))
	}
	check := func(when, text string, wantLeft, wantListed int) {
		t.Helper()
		box.listed = 0
		if left := box.narrowSearch(t, x, text); left != wantLeft || box.listed != wantListed {
			t.Errorf("%s: %d messages are left and %d listed, want %d and %d", when, left, box.listed, wantLeft, wantListed)
		}
	}
	check("a common word", "HAVE", -1, 0)
	check("at first", "KVARNBACKEN", 2, 2000)
	check("a phrase", "D KVARN", 2, 0)

	box.contents = append(box.contents, contentID(7), contentID(8), w.put(3000, nil, []string{"KVARNBACKEN"}).id)
	check("a few new ones", "KVARNBACKEN", 5, 0)
	for n := range maxUnlisted {
		box.contents = append(box.contents, contentID(2100+n))
	}
	check("many new ones", "KVARNBACKEN", 4, 3+maxUnlisted)
	check("one is not indexed", "NOWHERE", 1, 0)
	in.Changed(1)
	testkit.NoError(t, in.Round(t.Context()))
	check("all are indexed", "NOWHERE", 0, 0)

	a := x.accounts[1]
	a.dropDamaged(a.segs[0], errDamaged)
	check("a segment is lost", "KVARNBACKEN", 1503, 0)
	testkit.NoError(t, in.Round(t.Context()))
	slices.Reverse(box.contents)
	box.validity++
	check("other UIDs", "KVARNBACKEN", 4, len(box.contents))

	w.expunge(contentID(1007))
	in.markDirty(1, true)
	testkit.NoError(t, in.Round(t.Context()))
	if len(a.listings) != 0 {
		t.Error("a listing still names an erased message")
	}
	check("one is erased", "KVARNBACKEN", 3, len(box.contents)-1)
}

// The first search at a node, as after a failover, does not wait for the listing of its mailbox.
func TestIndexerListsLargeMailboxes(t *testing.T) {
	x, in, w := newLargeIndex(t)
	box := &testMailbox{world: w}
	for n := range 2000 {
		box.contents = append(box.contents, contentID(n))
	}
	w.boxes = []*Mailbox{box.describeMailbox(t)}
	in.markDirty(1, true)
	testkit.NoError(t, in.Round(t.Context()))
	box.listed = 0
	if left := box.narrowSearch(t, x, "KVARNBACKEN"); left != 2 || box.listed != 0 {
		t.Errorf("the search left %d messages and listed %d", left, box.listed)
	}

	box.contents = slices.Repeat(box.contents, 4)
	if left := box.narrowSearch(t, x, "KVARNBACKEN"); left != -1 || box.listed != 0 {
		t.Errorf("a mailbox of copies: the search left %d messages and listed %d", left, box.listed)
	}
}

func TestListingsAreBounded(t *testing.T) {
	a := &account{segs: []*segment{{footer: footer{docs: make([]document, 100)}}}}
	for id, size := range []int{90, 90, 90, 201} {
		a.keepListing(mailstore.MailboxID(id), &listing{messages: make([]listedMessage, size)})
	}
	if len(a.listings) != 2 || a.listings[2] == nil {
		t.Errorf("kept %v", a.listings)
	}
}
