package group

import "github.com/hashicorp/raft"

// Raft stores an entry on the leader before sending it to the followers. Our store returns before
// the sync (logstore.Store.StoreLogs), so that leader and followers sync in parallel (section
// 10.2.1 of the Raft thesis). Raft is unaware of this and may consider an entry committed before it
// is durable on a majority. Therefore the three outputs of raft that depend on a stored or
// committed entry wait until it is durable on this node (G12).

// early disables these waits, for tests.
type early struct {
	commitIndex bool // a commit index
	apply       bool // a committed entry
	ack         bool // an append
}

// capAtDurable limits raft's commit index to the value that this node may publish in an
// append or as a read index.
func (g *Group) capAtDurable(commit uint64) uint64 {
	if g.o.test.early.commitIndex || commit == 0 {
		return commit
	}
	return min(commit, g.store.Durable())
}

// waitCommitted waits until an entry that raft considers committed really is. It must not
// be applied earlier, because results, the applied index and notices are visible to
// others. The wait also keeps the state from getting ahead of the log.
//
// This is also correct after a loss of leadership: the node still has the entry, so it
// has not voted for a candidate that lacks it.
func (g *Group) waitCommitted(index uint64) error {
	if g.o.test.early.apply {
		return nil
	}
	return g.store.WaitDurable(index)
}

// waitStored waits until all entries matched by a successful append are durable, because
// the leader will count them. Raft stores only the new entries, and a former leader
// may still have unsynced ones from its own term.
func (g *Group) waitStored(req *raft.AppendEntriesRequest) error {
	if g.o.test.early.ack {
		return nil
	}
	return g.store.WaitDurable(provenMatchIndex(req))
}
