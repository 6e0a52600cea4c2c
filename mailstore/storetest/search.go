package storetest

import (
	"context"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
	"altmail.se/altmail/mailstore/search"
)

// Search is the full-text index of a stack. It is a lookup.Searcher that knows
// all mail there is when it is asked.
type Search struct {
	Index *search.Index

	s       *Stack
	mu      sync.Mutex
	off     bool
	indexer *search.Indexer
}

var _ lookup.Searcher = (*Search)(nil)

func newSearch(s *Stack, fs vfs.FS) *Search {
	x, err := search.Open(fs, "search", search.Options{Text: 1})
	testkit.NoError(s.t, err)
	return &Search{Index: x, s: s}
}

func (x *Search) start(m search.Mail) {
	x.indexer = search.NewIndexer(x.Index, m, search.IndexerOptions{Batch: 1, Sweep: 1})
}

// Off disables or enables the index. While it is off, searches read all messages.
func (x *Search) Off(off bool) {
	x.mu.Lock()
	x.off = off
	x.mu.Unlock()
}

// catchUp indexes all mail of an account, unless the index is off. It reports whether it is on.
func (x *Search) catchUp(ctx context.Context, id mailstore.AccountID) (on bool, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.off {
		return false, nil
	}
	if err := x.Index.Want(id); err != nil {
		return false, err
	}
	x.indexer.ChangedAll()
	return true, x.indexer.Round(ctx)
}

// Search implements lookup.Searcher.
func (x *Search) Search(
	ctx context.Context, id mailstore.AccountID, keys search.Keys, needle []byte, body bool,
) (*search.Query, error) {
	on, err := x.catchUp(ctx, id)
	if err != nil {
		return nil, err
	}
	if !on {
		return nil, nil
	}
	return x.Index.Search(ctx, id, keys, needle, body)
}

// Want implements lookup.Searcher.
func (x *Search) Want(id mailstore.AccountID) error { return x.Index.Want(id) }
