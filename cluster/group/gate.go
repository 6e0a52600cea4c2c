package group

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"

	"altmail.se/altmail/cluster"
)

// gateParallel bounds how many entries of one request wait for bodies at once.
const gateParallel = 16

// admitAppend waits until this node may acknowledge an append: the bodies of all uncommitted
// entries must be stored and pinned. An entry that is committed, or becomes committed during the
// wait, passes without its bodies, which are fetched later (R9).
func (g *Group) admitAppend(req *raft.AppendEntriesRequest) ([]pinned, error) {
	want, err := g.listGatedEntries(req)
	if err != nil {
		return nil, err
	}
	if len(want) == 0 {
		return nil, nil
	}
	pins := make([]pinned, len(want))
	for i, w := range want {
		pins[i] = pinned{w.index, g.o.Gate.Pin(g.o.Group, w.refs)}
	}
	missing := slices.DeleteFunc(slices.Clone(want), func(w entryBodies) bool {
		return g.o.Gate.Present(g.o.Group, w.refs)
	})
	if len(missing) == 0 {
		return pins, nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.GateWait)
	defer cancel()
	stopWatching := g.trans.onCommitted(&gateWait{term: req.Term, last: want[len(want)-1].index, end: cancel})
	from := nodeOf(raft.ServerID(req.RPCHeader.ID))
	err = g.ensureBodies(ctx, from, missing)
	committed := stopWatching()
	if err != nil {
		g.pins.releaseUnlogged(pins)
		if committed {
			for _, w := range want {
				g.o.Gate.Backfill(g.o.Group, w.index, w.refs)
			}
			return nil, nil
		}
		g.stats.gateRefused.Add(1)
		return nil, fmt.Errorf("%w: %w", errGate, err)
	}
	return pins, nil
}

// listGatedEntries returns the uncommitted entries of an append that name bodies. It has the
// bodies of the committed ones fetched in the background.
func (g *Group) listGatedEntries(req *raft.AppendEntriesRequest) ([]entryBodies, error) {
	var gated []entryBodies
	for _, e := range req.Entries {
		if e.Type != raft.LogCommand {
			continue
		}
		refs, err := DecodeBodies(e.Data)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", e.Index, err)
		}
		if len(refs) == 0 {
			continue
		}
		if e.Index <= req.LeaderCommitIndex {
			g.o.Gate.Backfill(g.o.Group, e.Index, refs)
			continue
		}
		gated = append(gated, entryBodies{e.Index, refs})
	}
	return gated, nil
}

// ensureBodies waits until this node has the bodies of some entries.
func (g *Group) ensureBodies(ctx context.Context, from cluster.NodeID, want []entryBodies) error {
	if len(want) == 1 {
		return g.o.Gate.Ensure(ctx, g.o.Group, from, want[0].index, want[0].refs)
	}
	eg, ctx := errgroup.WithContext(ctx)
	eg.SetLimit(gateParallel)
	for _, w := range want {
		eg.Go(func() error { return g.o.Gate.Ensure(ctx, g.o.Group, from, w.index, w.refs) })
	}
	return eg.Wait()
}
