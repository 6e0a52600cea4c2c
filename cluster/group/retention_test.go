package group

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/testkit"
)

// memLog is a log in memory that also forgets.
func memLog(t *testing.T) *raft.InmemStore { t.Helper(); return raft.NewInmemStore() }

func fill(t *testing.T, l *raft.InmemStore, from, to uint64, size int) {
	t.Helper()
	for i := from; i <= to; i++ {
		testkit.NoError(t, l.StoreLog(&raft.Log{Index: i, Term: 1, Data: make([]byte, size)}))
	}
}

// counted checks where the newest max bytes begin against adding them up.
func counted(t *testing.T, s *logSizes, l *raft.InmemStore, max int64) {
	t.Helper()
	testkit.NoError(t, s.countAppended(l))
	first, _ := l.FirstIndex()
	last, _ := l.LastIndex()
	sum, want := int64(0), last+1
	for want > first {
		var e raft.Log
		testkit.NoError(t, l.GetLog(want-1, &e))
		if sum += int64(len(e.Data) + sizeOver); sum > max {
			break
		}
		want--
	}
	got := s.suffixStart(max)
	if first > 0 && got < first && got+sizeStep > first {
		got = first // the first mark may lie before the log
	}
	if got > last || got < first {
		t.Fatalf("newest %d of [%d, %d] begin at %d", max, first, last, got)
	}
	// Marks are sizeStep apart, so fewer entries may be kept, never more.
	if got < min(want, last) || got > min(want+sizeStep, last) {
		t.Fatalf("newest %d of [%d, %d] begin at %d, want %d or up to %d later", max, first, last, got, want, sizeStep)
	}
}

// TestLogSizes follows a log that grows, loses its front, loses its end, is
// emptied and begins elsewhere.
func TestLogSizes(t *testing.T) {
	l, s := memLog(t), &logSizes{}
	testkit.NoError(t, s.countAppended(l))
	if got := s.suffixStart(1 << 20); got != 0 {
		t.Fatalf("an empty log begins at %d", got)
	}
	look := func() {
		t.Helper()
		for _, max := range []int64{0, 1, 10_000, 100_000, 1 << 30} {
			counted(t, s, l, max)
		}
	}
	fill(t, l, 1000, 1000, 10)
	look()
	fill(t, l, 1001, 3000, 500)
	look()
	fill(t, l, 3001, 3500, 50)
	look()
	testkit.NoError(t, l.DeleteRange(1000, 2210))
	look()
	if n := len(s.marks); n > 1300/sizeStep+2 {
		t.Errorf("%d marks for 1290 entries", n)
	}
	if err := l.DeleteRange(2900, 3500); err != nil { // a conflict
		t.Fatal(err)
	}
	look()
	fill(t, l, 2900, 3100, 700)
	look()
	if err := l.DeleteRange(2211, 3100); err != nil { // an install
		t.Fatal(err)
	}
	l = memLog(t)
	fill(t, l, 9000, 9500, 100)
	look()
}

// TestKeptForAbsent: entries that a stopped member lacks stay, up to TrailingBytes.
// Most entries that all members have are deleted.
func TestKeptForAbsent(t *testing.T) {
	testkit.MarkSlow(t)
	tune := fastTuning()
	tune.TrailingBytes = 4 << 20
	w := newWorld(t, 3, tune)
	w.start()
	f := w.followers()[0]
	big := make([]byte, 32<<10)
	for i := range big {
		big[i] = 'x'
	}
	written := 0
	write := func(n int) {
		l := w.leader()
		for range n {
			written++
			l.proposeOK("set k%d %s", written, big) // an append would hash all former entries again
		}
	}
	trim := func(o *testNode) uint64 {
		t.Helper()
		o.g.pollStatus(t.Context())
		testkit.NoError(t, o.g.Trim())
		first, err := o.g.store.FirstIndex()
		testkit.NoError(t, err)
		return first
	}
	write(150)
	for _, o := range w.nodes {
		w.eventually("what all have to go", func() bool { return trim(o) > 10 })
	}
	gone := f.g.lastIndex()
	f.kill()
	write(80) // less than TrailingBytes, more than keptFloor
	for _, o := range w.nodes {
		if o.g == nil {
			continue
		}
		w.eventually("a marker", func() bool { m, ok := o.g.snaps.Newest(); trim(o); return ok && m.Index > 0 })
		if first := trim(o); first > gone+1 {
			t.Errorf("log begins at %d; a stopped member has %d", first, gone)
		}
	}
	write(150) // more than TrailingBytes
	for _, o := range w.nodes {
		if o.g != nil {
			w.eventually("the bound", func() bool { return trim(o) > gone+20 })
		}
	}
	f.open(false, false)
	w.eventually("the install", func() bool { return f.alarmed(AlarmInstalled) })
	w.same()
}

// TestKeptAlone: a node alone in its group keeps no log for others.
func TestKeptAlone(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	n.open(true, true)
	big := make([]byte, 64<<10)
	for i := range big {
		big[i] = 'x'
	}
	w.leader()
	for i := range 120 {
		n.proposeOK("set k%d %s", i%7, big)
	}
	kept, err := n.g.minTrailingEntries(n.g.health.lowestApplied(n.g.raft.Load().GetConfiguration().Configuration().Servers, n.g.self))
	testkit.NoError(t, err)
	if kept > minTrailing+2 {
		t.Fatalf("%d entries of 64 KiB are kept for nobody", kept)
	}
}

func TestKeepForCentury(t *testing.T) {
	const century = 36500 * 24 * time.Hour // the most that store.erase_within takes in days
	if got := (&Tuning{EraseWithin: century}).keepFor(); got < century/4 {
		t.Errorf("got %s", got)
	}
}

// A trim that must flush the log first blocks all appends meanwhile.
func TestTrimNeedsNoFlush(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	n.open(true, true)
	w.leader()
	value := strings.Repeat("x", 4<<10)
	write := func(bytes int) {
		for range bytes / len(value) {
			n.proposeOK("set k %s", value)
		}
	}
	write(keptFloor - 2*sizeStepBytes)
	w.eventually("a flush before any entry may go", func() bool { return n.g.store.Stats().Flushes > 0 })
	write(keptFloor / 2)

	before := n.g.store.Stats().Flushes
	testkit.NoError(t, n.g.Trim())
	if first, err := n.g.store.FirstIndex(); err != nil || first < minTrailing {
		t.Fatalf("the log begins at %d: %v", first, err)
	}
	if n.g.store.Stats().Flushes != before {
		t.Error("the trim has flushed the log")
	}
}
