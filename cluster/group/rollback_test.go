package group

import (
	"bytes"
	"encoding/hex"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
)

func (n *testNode) stopCleanly() {
	n.w.t.Helper()
	n.peers.Down()
	testkit.NoError(n.w.t, n.g.Close())
	n.closeJournal()
	n.g = nil
}

// image copies the disk of a stopped node and returns a function that restores it.
func (n *testNode) image() (restore func()) {
	dir, disk, m := n.w.t.TempDir(), n.disk.CrashClone(vfs.CrashCloneCfg{}), n.m.Clone()
	testkit.NoError(n.w.t, os.CopyFS(dir, os.DirFS(n.dir)))
	return func() { n.dir, n.disk, n.m = dir, disk, m }
}

// rolledBack returns three stopped nodes. a and c committed changes up to index
// while b was off; then c was restored to an earlier image. If witnessed is set,
// b has seen c in a later state than that image.
func rolledBack(t *testing.T, witnessed bool) (w *world, a, b, c *testNode, index uint64) {
	w = newWorld(t, 3, fastTuning())
	w.start()
	a, b, c = w.nodes[0], w.nodes[1], w.nodes[2]
	a.proposeOK("set k old")
	w.same()
	if !witnessed {
		b.stopCleanly()
	}
	c.stopCleanly()
	restore := c.image()
	c.open(false, false)
	if witnessed {
		c.proposeOK("set k seen")
		w.eventually("exchange", func() bool { return b.g.exchangeLineage(c.id) == nil })
		b.stopCleanly()
	}
	for range 10 {
		c.proposeOK("append mail x")
	}
	index = a.proposeOK("append mail y").Index
	a.stopCleanly()
	c.stopCleanly()
	restore()
	return w, a, b, c, index
}

func (n *testNode) mustHoldMail() {
	n.w.t.Helper()
	if got := n.proposeOK("append mail z").Value; bytes.Count(got, []byte("x")) != 10 {
		n.w.t.Fatalf("answered changes are lost: %q", got)
	}
}

func TestRollbackWaitsForLongerHistory(t *testing.T) {
	for _, evidence := range []string{"peer", "copy"} {
		t.Run(evidence, func(t *testing.T) {
			w, a, b, c, _ := rolledBack(t, evidence == "peer")
			c.copied = evidence == "copy"
			b.open(false, false)
			c.open(false, false)
			if _, err := b.propose(6*w.tune.Heartbeat, "set k fork"); err == nil {
				t.Fatal("a rolled-back node helped to elect a leader")
			}
			if evidence == "peer" {
				w.eventually("alarm", func() bool { return c.alarmed(AlarmRolledBack) })
				b.stopCleanly()
				c.stopCleanly()
				c.open(false, false)
				if !c.g.Status().Past.RolledBack {
					t.Error("a restart cleared the finding")
				}
				b.open(false, false)
			}
			a.open(false, false)
			w.eventually("recovery", func() bool { return c.alarmed(AlarmCaughtUp) })
			a.kill() // the vote of c counts again
			c.mustHoldMail()
		})
	}
}

// A cluster that was moved as a whole consists of copies only.
func TestRollbackAllCopied(t *testing.T) {
	w, _, b, _, _ := rolledBack(t, false)
	for _, n := range w.nodes {
		n.copied = true
		n.open(false, false)
	}
	b.mustHoldMail()
}

// Without evidence, b and c must continue as after a power loss. When a returns,
// both histories survive, also if the leader can only offer a whole state.
func TestRollbackForkIsKept(t *testing.T) {
	for name, changes := range map[string]int{"shorter": 1, "longer": 30, "trimmed": 30} {
		t.Run(name, func(t *testing.T) {
			w, a, b, c, index := rolledBack(t, false)
			b.open(false, false)
			c.open(false, false)
			for range changes {
				b.proposeOK("append other x")
			}
			w.same()
			for _, n := range []*testNode{b, c} {
				if name == "trimmed" {
					w.eventually("marker", func() bool { return n.g.raft.Load().Snapshot().Error() == nil })
					testkit.NoError(t, n.g.truncateLog(1))
				}
			}
			want, _ := a.m.Digest()
			for range 2 {
				a.open(false, false)
				w.eventually("report of the fork", func() bool {
					return len(a.g.Status().Past.Forked) == 2 && b.alarmed(AlarmForked) && c.alarmed(AlarmForked)
				})
				b.proposeOK("append other y")
				if _, err := a.propose(200*time.Millisecond, "set k v"); err == nil {
					t.Error("the isolated history accepted a change")
				}
				if a.g.Repair(t.Context()) == nil {
					t.Error("the state was replaced by one of the other history")
				}
				if got, _ := a.m.Digest(); got != want || a.g.Status().Last < index || len(a.fatals()) > 0 {
					t.Fatalf("the history was not kept: %+v", a.g.Status())
				}
				testkit.NoError(t, a.g.store.Compact())
				a.stopCleanly()
			}
		})
	}
}

// historyOf applies one entry per letter. The letter is the term; its case
// stands for the time stamp.
func historyOf(terms string) *histories {
	var entries []cluster.Entry
	for i, c := range terms {
		entries = append(entries, cluster.Entry{Index: uint64(i + 1), Term: uint64(c & 31), Time: uint64(c)})
	}
	m := new(histories)
	m.recordApplied(position{}, entries)
	return m
}

func TestLineageConflicts(t *testing.T) {
	all := []string{"", "a", "aa", "aaa", "aab", "aaB", "aabb", "aaab", "aac", "aabc", "aabbc", "aaBc", "ab", "accd"}
	for _, x := range all {
		for _, y := range all {
			n := min(len(x), len(y))
			if got := historyOf(x).own.conflictsWith(&historyOf(y).own); got != (x[:n] != y[:n]) {
				t.Errorf("%q and %q: conflict is %v", x, y, got)
			}
		}
	}
	m := historyOf("aabb")
	for p, want := range map[position]bool{{1, 2}: false, {2, 2}: true, {2, 4}: false, {3, 4}: true, {3, 5}: false} {
		if got := m.wouldOverwrite([]*raft.Log{{Term: p.term, Index: p.index}}); got != want {
			t.Errorf("%+v: overwrites is %v", p, got)
		}
	}
	for i := range uint64(2 * maxLinks) {
		m.recordApplied(m.own.tip, []cluster.Entry{{Index: 5 + i, Term: 3 + i}})
	}
	if len(m.own.links) != maxLinks {
		t.Errorf("%d links", len(m.own.links))
	}
}

func FuzzLineage(f *testing.F) {
	l := lineage{"a", true, position{1, 2}, position{3, 4}, []link{{position{5, 6}, position{7, 8}, 9}}, []ack{{"b", 10, true}}}
	const z = "00000000000000"
	const golden = "01016101" + z + "01" + z + "02" + z + "03" + z + "04" + z + "01" + z + "01" +
		z + "05" + z + "06" + z + "07" + z + "08" + z + "09" + "016201" + z + "0a"
	b := l.encode()
	if got, err := decodeLineage(b); err != nil || !reflect.DeepEqual(got, l) || hex.EncodeToString(b) != golden {
		f.Fatalf("%x: %+v, %v", b, got, err)
	}
	f.Add(b)
	f.Add(b[:len(b)-1])
	f.Fuzz(func(t *testing.T, b []byte) {
		if l, err := decodeLineage(b); err == nil && !bytes.Equal(l.encode(), b) {
			t.Errorf("%x is encoded as %x", b, l.encode())
		}
	})
}
