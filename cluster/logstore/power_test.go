package logstore

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster/journal"
	"altmail.se/altmail/cluster/testkit"
)

// power is a disk whose power goes before operation k of journal and file. A
// transaction of the file is durable as a whole or not at all.
type power struct {
	mu   sync.Mutex
	dir  string
	mem  *vfs.MemFS
	rng  *rand.Rand
	n, k int
	kept *vfs.MemFS // what the loss left of the journal
	file []byte     // and of the file; nil: there was none
	acks func()     // records the changes acknowledged so far
}

func (p *power) step() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.n++; p.n != p.k {
		return
	}
	p.file, _ = os.ReadFile(filepath.Join(p.dir, FileName))
	p.kept = p.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: p.rng.IntN(101), RNG: p.rng})
	p.acks()
}

func (p *power) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose {
		p.step()
	}
	return nil
}

func (p *power) String() string { return "power" }

// model is the expected log: acknowledged changes must be present, and pending ones
// may be.
type model struct {
	mu          sync.Mutex
	first, last uint64
	data        map[uint64]string
	// The change under way: entries stored, in so many records, or the new bounds.
	more       []string
	ends       []int // of the records in more
	cut        bool
	cutF, cutL uint64
}

func (m *model) clone() *model {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &model{first: m.first, last: m.last, data: map[uint64]string{}, more: m.more, ends: m.ends, cut: m.cut, cutF: m.cutF, cutL: m.cutL}
	for i, s := range m.data {
		c.data[i] = s
	}
	return c
}

// check compares a store with the acknowledged changes.
func (m *model) check(s *Store) error {
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	switch {
	case first == m.first && last == m.last:
	case m.cut && first >= m.first && first <= m.cutF && (last == m.last || last == m.cutL):
	case m.cut && m.cutL == 0 && last == 0:
	case last > m.last && (first == m.first || m.first == 0) && slices.Contains(m.ends, int(last-m.last)):
		for i, d := range m.more[:last-m.last] {
			m.data[m.last+1+uint64(i)] = d
		}
	default:
		return fmt.Errorf("the log is [%d, %d], answered was [%d, %d] and asked %d more, cut to [%d, %d]", first, last, m.first, m.last, len(m.more), m.cutF, m.cutL)
	}
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil {
			return err
		}
		if string(l.Data) != m.data[i] {
			return fmt.Errorf("entry %d is %q, it was %q", i, l.Data, m.data[i])
		}
	}
	return nil
}

// script runs changes on a store until the power has gone.
func (m *model) script(s *Store, rng *rand.Rand, steps int, ahead bool) error {
	for n := range steps {
		m.mu.Lock()
		first, last := m.first, m.last+uint64(len(m.more))
		m.mu.Unlock()
		var err error
		begin := func(f func()) { m.mu.Lock(); f(); m.mu.Unlock() }
		durable := func() error {
			err := s.WaitDurable(last)
			begin(func() {
				for i, d := range m.more {
					m.data[m.last+1+uint64(i)] = d
				}
				if len(m.more) > 0 && m.first == 0 {
					m.first = m.last + 1
				}
				m.more, m.ends, m.last = nil, nil, last
				first = m.first
			})
			return err
		}
		x := rng.IntN(12)
		if x >= 8 || rng.IntN(3) == 0 {
			if err := durable(); err != nil {
				return err
			}
		}
		switch {
		case x < 8 || last == 0:
			count := 1 + rng.IntN(4)
			logs := entries(last+1, uint64(count), uint64(n+1), fmt.Sprintf("step %d %s", n, strings.Repeat("x", rng.IntN(900))))
			begin(func() {
				for _, l := range logs {
					m.more = append(m.more[:len(m.more):len(m.more)], string(l.Data))
				}
				m.ends = append(m.ends[:len(m.ends):len(m.ends)], len(m.more))
			})
			if err, last = s.StoreLogs(logs), last+uint64(count); err == nil && !ahead {
				err = durable()
			}
		case x < 10: // from the back
			from := last - min(last-first, uint64(rng.IntN(6)))
			f, l := first, from-1
			if from == first {
				f, l = 0, 0
			}
			begin(func() { m.cut, m.cutF, m.cutL = true, f, l })
			err = s.DeleteRange(from, last)
			begin(func() { m.cut, m.first, m.last = false, f, l })
		case x < 11: // from the front
			to := first + uint64(rng.IntN(int(last-first)+1))
			if to == last {
				continue
			}
			begin(func() { m.cut, m.cutF, m.cutL = true, to+1, last })
			err = s.DeleteRange(first, to)
			begin(func() { m.cut, m.first = false, to+1 })
		default:
			err = s.Compact()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// TestPowerLoss lets the power go before every operation of a run: entries that
// were answered are there, entries that were deleted do not come back, and the
// log goes on.
func TestPowerLoss(t *testing.T) { powerLoss(t, false) }

// TestPowerLossAhead is TestPowerLoss without a wait after each batch. Entries confirmed by
// WaitDurable survive, and so does a prefix of the rest.
func TestPowerLossAhead(t *testing.T) { powerLoss(t, true) }

func powerLoss(t *testing.T, ahead bool) {
	step := 9
	if testing.Short() {
		step = 31
	}
	for k := 1; ; k += step {
		rng := rand.New(rand.NewPCG(uint64(k/40), 5)) // some losses in each script
		m := &model{data: map[uint64]string{}}
		var then *model
		p := &power{dir: t.TempDir(), mem: vfs.NewCrashableMem(), rng: rand.New(rand.NewPCG(uint64(k), 6)), k: k}
		p.acks = func() { then = m.clone() }
		opts := journal.Options{SegmentSize: 12 << 10, Segments: 3}
		o := baseOptions(p.dir)
		o.CacheBytes = 1
		o.Fault = func(Op) error { p.step(); return nil }
		o.Journal = openJournal(t, errorfs.Wrap(p.mem, p), opts)
		s, err := Open(o)
		testkit.NoError(t, err)
		testkit.NoError(t, o.Journal.Settle())
		// Count from here: a member whose creation did not finish holds no data.
		made := p.n
		testkit.NoError(t, m.script(s, rng, 40, ahead))
		testkit.NoError(t, s.Close())
		testkit.NoError(t, o.Journal.Close())
		if then == nil {
			if k < 100 {
				t.Fatalf("%d operations in all", p.n)
			}
			return
		}
		if k <= made {
			continue
		}
		dir := t.TempDir()
		testkit.NoError(t, os.WriteFile(filepath.Join(dir, FileName), p.file, 0o600))
		for life := range 2 {
			o = baseOptions(dir)
			o.Create, o.CacheBytes = false, 1
			o.Journal = openJournal(t, p.kept, opts)
			if s, err = Open(o); err != nil {
				t.Fatalf("before operation %d, life %d: %v", k, life, err)
			}
			if err := then.check(s); err != nil {
				t.Fatalf("before operation %d, life %d: %v", k, life, err)
			}
			if life == 0 {
				testkit.NoError(t, o.Journal.Settle())
				last, _ := s.LastIndex()
				testkit.NoError(t, storeSynced(s, entries(last+1, 1, 99, "after")))
				then = &model{data: then.data, last: last + 1}
				then.first, _ = s.FirstIndex()
				then.data[last+1] = fmt.Sprintf("after %d", last+1)
				// The process is killed: nothing is flushed.
				o.Journal = nil
				p.kept = p.kept.CrashClone(vfs.CrashCloneCfg{})
				file, err := os.ReadFile(filepath.Join(dir, FileName))
				testkit.NoError(t, err)
				testkit.NoError(t, s.Close())
				testkit.NoError(t, os.WriteFile(filepath.Join(dir, FileName), file, 0o600))
				continue
			}
			testkit.NoError(t, s.Close())
			testkit.NoError(t, o.Journal.Close())
		}
	}
}
