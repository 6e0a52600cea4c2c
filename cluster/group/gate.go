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
// entries must be stored and pinned. An entry that is committed, or becomes committed
// during the wait, passes without its bodies, which are fetched later (rule R9).
func (g *Group) admitAppend(req *raft.AppendEntriesRequest) ([]pinned, error) {
	var want []refsOf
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
		want = append(want, refsOf{e.Index, refs})
	}
	if len(want) == 0 {
		return nil, nil
	}
	pins := make([]pinned, len(want))
	for i, w := range want {
		pins[i] = pinned{w.index, g.o.Gate.Pin(g.o.Group, w.refs)}
	}
	missing := slices.DeleteFunc(slices.Clone(want), func(w refsOf) bool { return g.o.Gate.Present(g.o.Group, w.refs) })
	if len(missing) == 0 {
		return pins, nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.o.Tuning.GateWait)
	defer cancel()
	done := g.trans.onCommitted(&gateWait{req.Term, want[len(want)-1].index, cancel})
	from := nodeOf(raft.ServerID(req.RPCHeader.ID))
	err := g.ensureBodies(ctx, from, missing)
	committed := done()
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

func (g *Group) ensureBodies(ctx context.Context, from cluster.NodeID, want []refsOf) error {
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
