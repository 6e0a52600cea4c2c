package server

import (
	"context"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/crypto/cryptfs"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/message/fulltext"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state/directory"
)

// index keeps the search index up to date, in the background.
func (n *Node) index() {
	n.indexer = search.NewIndexer(n.search, n.lookup.Indexed(fulltext.Extract), search.IndexerOptions{
		// Deleted data is found and removed within a quarter of erase_within. The file key
		// is destroyed later.
		Sweep: time.Duration(n.cfg.Store.EraseWithin) / 8,
	})
	in := n.indexer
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
}

// renewIndex rewrites the search index files that are not under the newest file key.
func renewIndex(ctx context.Context, ring *keyring.Ring, x *search.Index) error {
	current, _ := ring.Files().FileKey()
	return x.Renew(ctx, func(path string) (bool, error) {
		e, ok, err := cryptfs.Epoch(vfs.Default, path)
		return ok && e != current, err
	})
}

// checkIndex adds the problems of the search index to a check result. With read, it
// reads the whole index; with mail, it compares the index with the messages.
func (s *states) checkIndex(ctx context.Context, x *search.Index, ring *keyring.Ring, mail search.Mail, read bool, out *adminpb.CheckResponse) error {
	r := s.directory().Read()
	err := r.Accounts(func(row *directory.AccountRow) error {
		if len(row.WrappedKeys) == 0 {
			return nil // shredded: any remains of its index are unreadable
		}
		keys, err := ring.UnwrapAccount(uint64(row.ID), row.WrappedKeys)
		if err != nil {
			return err
		}
		var m search.MailAccount
		if mail != nil {
			m, err = mail.Account(ctx, row.ID)
			if errors.Is(err, mailstore.ErrNoAccount) {
				return nil // its mail is locked: it has no index
			}
			if err != nil {
				return err
			}
		}
		return x.Verify(ctx, row.ID, keys, read, m, func(what string) { out.Problems = append(out.Problems, what) })
	})
	return errors.Join(err, r.Close())
}
