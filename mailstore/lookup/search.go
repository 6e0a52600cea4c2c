package lookup

import (
	"context"
	"fmt"
	"math"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
)

// Searcher is this node's full-text index. *search.Index implements it.
type Searcher interface {
	Search(ctx context.Context, id mailstore.AccountID, keys search.Keys, needle []byte, body bool, messages int) (*search.Found, error)
}

// Found is what the full-text index knows of a search.
type Found = search.Found

// Search looks up a text in the full-text index. The text must be folded like the
// indexed text. messages is the number of messages being searched; body restricts the
// search to bodies. The caller must read messages that the index does not cover. The
// only error is the context's.
func (a *Account) Search(ctx context.Context, text []byte, body bool, messages int) (*Found, error) {
	if a.reader.cfg.Search == nil || a.Locked() {
		return &Found{}, nil
	}
	return a.reader.cfg.Search.Search(ctx, a.id, a.keys, text, body, messages)
}

// Extract appends the searchable text of a message to dst as one document, and returns
// where in it the text of the body begins. It asks no other node, but the bucket. With more than limit
// bytes the error is ErrTooLong.
type Extract func(ctx context.Context, a *Account, c *Content, dst []byte, limit int) (text []byte, body int, err error)

// Indexed shows the accounts of this node to a search.Indexer.
func (r *Reader) Indexed(extract Extract) search.Mail { return &indexed{r, extract} }

type indexed struct {
	reader  *Reader
	extract Extract
}

// Account implements search.Mail. It uses only local state. An account that is locked
// or has no keys on this node gets no index.
func (x *indexed) Account(_ context.Context, id mailstore.AccountID) (search.MailAccount, error) {
	if index, _ := x.reader.cfg.Directory.Applied(); index == 0 {
		return nil, fmt.Errorf("%w: the directory has not arrived at this node yet", cluster.ErrUnavailable)
	}
	a, err := x.reader.openLocal(id)
	if err != nil {
		return nil, err
	}
	if a.Locked() {
		return nil, mailstore.ErrNoAccount
	}
	return &indexedAccount{x, a}, nil
}

type indexedAccount struct {
	x *indexed
	a *Account
}

// Keys implements search.MailAccount.
func (x *indexedAccount) Keys() search.Keys { return x.a.keys }

// Contents implements search.MailAccount.
func (x *indexedAccount) Contents(
	since mailstore.ModSeq, fn func(mailstore.ContentID) error,
) (mailstore.ModSeq, error) {
	v := x.a.Read()
	defer v.Close()
	row, err := v.readAccountRow()
	if err != nil {
		return 0, err
	}
	boxes, err := v.r.Mailboxes(x.a.id)
	if err != nil {
		return 0, err
	}
	each := func(m *state.MessageRow) error { return fn(m.Content) }
	for i := range boxes {
		box := &boxes[i]
		switch {
		case since == 0:
			err = v.r.Messages(x.a.id, box.ID, []mailstore.Range{{First: 1, Last: math.MaxUint32}}, each)
		case box.HighestModSeq > since:
			err = v.r.Changed(x.a.id, box.ID, since, state.Latest, each)
		}
		if err != nil {
			return 0, err
		}
	}
	return row.ModSeq, nil
}

// Text implements search.MailAccount.
func (x *indexedAccount) Text(ctx context.Context, id mailstore.ContentID, dst []byte, limit int) ([]byte, int, error) {
	c, err := x.a.ReadContent(id)
	if err != nil {
		return dst, 0, err
	}
	return x.x.extract(ctx, x.a, c, dst, limit)
}

// Prefetch implements search.Prefetcher.
func (x *indexedAccount) Prefetch(ctx context.Context, ids []mailstore.ContentID) {
	x.a.Prefetch(ctx, len(ids), func(i int) mailstore.ContentID { return ids[i] }, false)
}

// EndOfText is the byte that ends each text of a document.
const EndOfText = search.EndOfText

// ErrTooLong is search.ErrTooLong.
var ErrTooLong = search.ErrTooLong
