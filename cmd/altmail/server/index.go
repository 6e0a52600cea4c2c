package server

import (
	"time"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore/search"
)

// startIndexer keeps the search index up to date, in the background.
func (n *Node) startIndexer() *search.Indexer {
	in := search.NewIndexer(n.search, n.lookup.Indexed(fulltext.Extract), search.IndexerOptions{})
	n.settings.Follow(func(cfg *config.Config) error {
		// Deleted data is found and removed within a quarter of erase_within. The file key
		// is destroyed later.
		in.SetSweep(time.Duration(cfg.Store.EraseWithin) / 8)
		return nil
	})
	n.bg.Go(func() { in.Run(n.ctx) })
	sub := n.feed.Subscribe(0)
	n.bg.Go(func() {
		defer sub.Close()
		for {
			select {
			case <-n.ctx.Done():
				return
			case <-sub.C():
			}
			for _, e := range sub.Take() {
				if e.Reset && e.Account == 0 {
					in.ChangedAll()
				} else {
					in.Changed(e.Account)
				}
			}
		}
	})
	return in
}
