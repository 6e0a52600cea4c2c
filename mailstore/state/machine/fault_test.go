package machine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore/state/statetest"
)

var errInjected = errors.New("injected")

// A failed write or sync ends the process (through Fatal, or an error from Apply or
// Sync). The disk then holds the exact state after some entry, no earlier than the
// last one reported durable.
func TestWriteErrors(t *testing.T) {
	for k := range int32(12) {
		t.Run(fmt.Sprint(k), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(k), 3))
			mem := vfs.NewCrashableMem()
			var left atomic.Int32
			var armed, hit atomic.Bool
			fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if !armed.Load() || op.Kind.ReadOrWrite() != errorfs.OpIsWrite {
					return nil
				}
				if left.Add(-1) >= 0 {
					return nil
				}
				hit.Store(true)
				return errInjected
			}))
			opts := testOptions
			var fatal atomic.Int32
			opts.Fatal = func(error) { fatal.Add(1) }
			db, err := Open(fs, "state", opts)
			testkit.NoError(t, err)
			m, err := openToy(db, 1)
			testkit.NoError(t, err)
			r := &rig{tb: t, db: db, m: m, now: statetest.StartTime}
			digests := map[uint64]cluster.Digest{0: {}}
			synced := uint64(0)
			left.Store(k)
			armed.Store(true)
			failed := func() (failed bool) {
				defer func() {
					if p := recover(); p != nil {
						failed = true
					}
				}()
				es := []cluster.Entry{r.entry(put(0))}
				for i := range 150 {
					es = append(es, r.entry(put(i+1))) // all in the first memtable: Pebble ends the process itself when it cannot begin a log
				}
				for i, e := range es {
					if _, err := m.Apply([]cluster.Entry{e}); err != nil {
						return true
					}
					digests[e.Index], _ = m.Digest()
					if i%20 == 19 {
						at, _, err := m.Sync()
						if err != nil {
							return true
						}
						synced = at
					}
				}
				return false
			}()
			if hit.Load() && !failed && fatal.Load() == 0 {
				t.Fatal("a failed write went unnoticed")
			}
			if !hit.Load() {
				t.Fatal("the run was over before the operation that fails")
			}
			after := newRig(t, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng}))
			at, _ := after.m.Applied()
			d, _ := after.m.Digest()
			if at < synced || d != digests[at] {
				t.Fatalf("synced to %d, after the loss %d with digest %s, was %s", synced, at, d, digests[at])
			}
			if at == 0 {
				after.applyOK(put(0))
			}
		})
	}
}
