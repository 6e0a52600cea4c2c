package server

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/upkeep"
)

// maintenance has the parts that look after the node's disk in the background.
type maintenance struct {
	indexer *search.Indexer
	upkeep  *upkeep.Runner
}

func (n *Node) createMaintenance() error {
	n.indexer = search.NewIndexer(n.search, n.lookup.Indexed(fulltext.Extract), search.IndexerOptions{
		Yield: n.conns.Fair.JoinBackground().Work,
	})
	n.settings.Follow(func(cfg *config.Config) error {
		// Deleted data is found and removed within a quarter of erase_within. The file key
		// is destroyed later.
		n.indexer.SetSweep(time.Duration(cfg.Store.EraseWithin) / 8)
		return nil
	})
	n.upkeep = &upkeep.Runner{
		Dirs:        listDirs(n.cfg),
		CacheBytes:  n.cfg.Store.ScaleCache(),
		Ring:        n.ring,
		Lookup:      n.lookup,
		Commit:      n.commit,
		Node:        n.node,
		States:      n.states,
		DB:          n.db,
		Journal:     n.journal,
		Bodies:      n.bodies,
		Offload:     n.offload,
		Search:      n.search,
		Indexer:     n.indexer,
		Mail:        n.lookup.Indexed(fulltext.Extract),
		Log:         n.log,
		EraseWithin: n.eraseWithin,
	}
	return nil
}

func (n *Node) recordDamage(ctx context.Context) (job.Result, error) {
	return n.damage.RecordFindings(ctx, n.audit.Write)
}

// followMailChanges must precede the indexer's first step, so that no change is missed.
func (n *Node) followMailChanges() {
	changes := n.feed.Subscribe(0)
	n.bg.Go(func() {
		defer changes.Close()
		n.upkeep.NotifyIndexer(n.ctx, changes)
	})
}
