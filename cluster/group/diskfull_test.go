package group

import (
	"syscall"
	"testing"
	"time"

	"altmail.se/altmail/cluster/logstore"
	"altmail.se/altmail/cluster/testkit"
)

// TestFullLeaderYields: a leader that cannot store bodies, or whose state waits for
// space, does not stop the other nodes.
func TestFullLeaderYields(t *testing.T) {
	tune := fastTuning()
	tune.Probe = 200 * time.Millisecond
	w := newWorld(t, 3, tune)
	w.start()
	for _, fill := range []func(n *testNode){
		func(n *testNode) { n.full.Store(true) },
		func(n *testNode) {
			go n.space.Retry(func() error {
				if n.freed.Load() {
					return nil
				}
				return syscall.ENOSPC
			})
		},
	} {
		l, others := w.leader(), w.followers()
		l.freed.Store(false)
		fill(l)
		w.eventually("another leader", func() bool { return others[0].g.IsLeader() || others[1].g.IsLeader() })
		others[0].proposeOK("set a 1")
		l.full.Store(false)
		l.freed.Store(true)
		w.eventually("the end of the wait", func() bool { return l.space.Waited() == 0 })
	}
}

// TestFullDiskIsNoHang: a log write that waits for space does not end the process.
func TestFullDiskIsNoHang(t *testing.T) {
	testkit.MarkSlow(t)
	tune := fastTuning()
	tune.ExitAfter = slowness * 500 * time.Millisecond
	w := newWorld(t, 1, tune)
	n := w.nodes[0]
	n.open(true, true)
	n.proposeOK("set a 1")
	n.setFault(func(logstore.Op) error {
		n.setFault(nil)
		return n.space.Retry(func() error {
			if n.space.Waited() < 2*tune.ExitAfter {
				return syscall.ENOSPC
			}
			return nil
		})
	})
	n.proposeOK("set b 1")
	if errs := n.fatals(); len(errs) > 0 {
		t.Fatal(errs)
	}
}
