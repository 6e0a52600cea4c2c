package group

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"altmail.se/altmail/cluster"
)

// announcements are the durable notices that this leader has given in its term. A follower
// may have applied those entries, although the leader does not know them as committed.
type announcements struct {
	mu     sync.Mutex
	term   uint64
	commit uint64                         // notices up to this index are committed, and forgotten
	open   map[raft.ServerID]announcement // of the followers with other notices
	// watched is a notice that a read found uncommitted at the time since.
	watched uint64
	since   time.Time
}

// announcement holds the highest durable notices for one follower. A follower that has restarted
// may be a copy from the past, so its log does not show what it did with earlier ones. A member
// that may have forgotten entries does not vote (G13).
type announcement struct {
	term   uint64
	run    uint64 // the follower's latest
	index  uint64 // for any run
	former uint64 // for the runs before
}

// formerIndex returns the highest notice for the runs before run.
func (a announcement) formerIndex(run uint64) uint64 {
	if run == a.run {
		return a.former
	}
	return a.index
}

// enterTerm forgets earlier terms. It returns false if term is one of them. mu is held.
func (a *announcements) enterTerm(term uint64) bool {
	if term > a.term {
		a.term = term
		a.commit = 0
		a.watched = 0
		a.open = map[raft.ServerID]announcement{}
	}
	return term == a.term
}

func (a *announcements) record(c caller, index uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.enterTerm(c.term) {
		return false
	}
	was := a.open[c.server]
	a.open[c.server] = announcement{
		term:   c.term,
		run:    c.run,
		index:  max(was.index, index),
		former: was.formerIndex(c.run),
	}
	return true
}

// findOpen returns the notices for a node, or the zero value.
func (a *announcements) findOpen(node cluster.NodeID) (found announcement) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, n := range a.open {
		if nodeOf(id) == node && n.index > found.index {
			found = n
		}
	}
	return found
}

// listOpen takes the leader's commit index in term. It returns the highest such index so far,
// the notices above it, and for how long one of them has been seen uncommitted.
func (a *announcements) listOpen(term, commit uint64) (_ uint64, open map[raft.ServerID]announcement, age time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.enterTerm(term) {
		return commit, nil, 0 // the read fails its check of the term
	}
	a.commit = max(a.commit, commit)
	maps.DeleteFunc(a.open, func(_ raft.ServerID, n announcement) bool { return n.index <= a.commit })
	if len(a.open) == 0 {
		return a.commit, nil, 0
	}
	if a.watched <= a.commit {
		a.since = time.Now()
		for _, n := range a.open {
			a.watched = max(a.watched, n.index)
		}
	}
	return a.commit, maps.Clone(a.open), time.Since(a.since)
}

// findReadIndex returns an index that covers every entry that any member has applied under this
// leader (G14). The caller must check afterwards that it still leads in term.
func (g *Group) findReadIndex(ctx context.Context, r *raft.Raft, term uint64) uint64 {
	index, open, age := g.announced.listOpen(term, g.capAtDurable(r.CommitIndex()))
	for id, n := range open {
		// Reads must go on while the followers cannot store entries. A follower has not
		// applied what it has not stored, as far as its present run knows.
		if age >= g.o.Tuning.commitPatience() {
			ctx, cancel := context.WithTimeout(ctx, g.o.Tuning.CallWait/4)
			if theirs, err := g.exchangeReports(ctx, nodeOf(id)); err == nil {
				n.index = max(n.formerIndex(theirs.run), min(n.index, theirs.durable))
			}
			cancel()
		}
		index = max(index, n.index)
	}
	return index
}

// commitPatience returns how long a read waits for an announced entry to commit.
func (t *Tuning) commitPatience() time.Duration { return t.Heartbeat }

// pairReport precedes a member's lineage in a call of cluster.MethodLineage.
type pairReport struct {
	run, durable uint64       // of the sender
	announced    announcement // to the receiver
}

func appendPairReport(b []byte, p pairReport) []byte {
	b = append(b, wireVersion)
	for _, n := range []uint64{p.run, p.durable, p.announced.term, p.announced.run, p.announced.index, p.announced.former} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

// decodePairReport reads a report and returns what follows it.
func decodePairReport(b []byte) (pairReport, []byte, error) {
	const size = 1 + 6*8
	if len(b) < size || b[0] != wireVersion {
		return pairReport{}, nil, fmt.Errorf("%w: pair report", errWire)
	}
	field := func(i int) uint64 { return binary.BigEndian.Uint64(b[1+8*i:]) }
	report := pairReport{
		run:       field(0),
		durable:   field(1),
		announced: announcement{term: field(2), run: field(3), index: field(4), former: field(5)},
	}
	return report, b[size:], nil
}

// pairLineageMessage returns this member's report and lineage for a node.
func (g *Group) pairLineageMessage(to cluster.NodeID) ([]byte, error) {
	own, err := g.lineageMessage()
	if err != nil {
		return nil, err
	}
	report := pairReport{run: g.run, durable: g.store.Durable(), announced: g.announced.findOpen(to)}
	return append(appendPairReport(nil, report), own...), nil
}

// comparePairLineage takes another member's report and lineage. An earlier run of this member
// may have answered a client for an announced entry, so no candidate may lack it.
func (g *Group) comparePairLineage(from cluster.NodeID, msg []byte) (pairReport, error) {
	theirs, rest, err := decodePairReport(msg)
	if err != nil {
		return pairReport{}, err
	}
	if err := g.compareLineage(from, rest); err != nil {
		return pairReport{}, err
	}
	if index := theirs.announced.formerIndex(g.run); index > 0 {
		g.histories.recordAnnounced(from, position{theirs.announced.term, index})
	}
	return theirs, nil
}

func (g *Group) handleLineage(_ context.Context, from cluster.NodeID, req []byte) ([]byte, error) {
	if _, err := g.comparePairLineage(from, req); err != nil {
		return nil, err
	}
	return g.pairLineageMessage(from)
}

// exchangeReports swaps reports and lineages with a node.
func (g *Group) exchangeReports(ctx context.Context, node cluster.NodeID) (pairReport, error) {
	req, err := g.pairLineageMessage(node)
	if err != nil {
		return pairReport{}, err
	}
	resp, err := g.o.Router.call(ctx, g.o.Group, node, cluster.MethodLineage, req)
	if err != nil {
		return pairReport{}, err
	}
	return g.comparePairLineage(node, resp)
}
