package group

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// Raft does not answer the committed entries that still wait for the machine when it stops.
func TestWaitsForRaftEndWithIt(t *testing.T) {
	w := newWorld(t, 1, fastTuning())
	n := w.nodes[0]
	release := make(chan struct{})
	n.m.ApplyErr = func(entries []cluster.Entry) error {
		if entries[0].Kind == cluster.KindCommand {
			<-release
		}
		return nil
	}
	w.start()
	g := w.leader().g
	r := g.raft.Load()
	const rounds = 30
	var returned atomic.Int32
	for range rounds {
		before := r.CommitIndex()
		entry := appendEntry(nil, &cluster.Entry{Kind: cluster.KindCommand, Command: []byte("set k v")})
		go func() {
			g.submitEntries([]*submission{{buf: entry, done: func(cluster.Result, uint64, uint64, error) {}}})
			returned.Add(1)
		}()
		w.eventually("the entry is committed", func() bool { return r.CommitIndex() > before })
	}
	var stopping sync.WaitGroup
	stopping.Go(n.kill)
	w.eventually("raft shuts down", func() bool { return r.State() == raft.Shutdown })
	close(release)
	stopping.Wait()
	w.eventually("all rounds return", func() bool { return returned.Load() == rounds })
}
