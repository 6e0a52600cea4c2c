package lookup

import (
	"context"
	"errors"
	"fmt"
	"math"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/search"
	"altmail.se/altmail/mailstore/state"
)

// Searcher is this node's full-text index. *search.Index implements it.
type Searcher interface {
	Search(ctx context.Context, id mailstore.AccountID, keys search.Keys, text []byte, body bool) (*search.Query, error)
	Want(id mailstore.AccountID) error
}

// Query is the search for one text in the full-text index.
type Query = search.Query

// IndexVerdict is the full-text index's answer for one message.
type IndexVerdict = search.Verdict

// The caller must read a message whose verdict is TextUnknown.
const (
	TextUnknown = search.Unknown
	TextAbsent  = search.Absent
	TextPresent = search.Present
)

// MaxQueries is how many texts can be searched for in turn before the index repeats its work.
const MaxQueries = search.MaxQueries

// MinNarrowed is the number of messages from which a search should call NarrowSearch.
const MinNarrowed = search.MinNarrowed

// Search returns the query for a text, or nil if the account has no index on this node. The text must
// be folded like the indexed text; body restricts the search to bodies. The only error is the context's.
func (a *Account) Search(ctx context.Context, text []byte, body bool) (*Query, error) {
	if a.reader.cfg.Search == nil || a.Locked() {
		return nil, nil
	}
	return a.reader.cfg.Search.Search(ctx, a.id, a.keys, text, body)
}

// minIndexedMessages is the size of the smallest account that gets an index.
const minIndexedMessages = 64

// RequestIndex has the account indexed, unless it is locked or small. It waits neither for that nor for
// other nodes, which follow by RecordSearched.
func (a *Account) RequestIndex() error {
	if a.reader.cfg.Search == nil || a.Locked() {
		return nil
	}
	quota, err := a.Quota()
	if err != nil {
		return err
	}
	if quota.UsedMessages < minIndexedMessages {
		return nil
	}
	return a.reader.cfg.Search.Want(a.id)
}

// RecordSearched names the account's record that is true once any node has begun to index the account.
const RecordSearched = "searched"

// CanIndex reports whether an account is on this node, open and not locked. It asks no other node.
func (r *Reader) CanIndex(id mailstore.AccountID) (bool, error) {
	a, err := r.openLocal(id)
	if errors.Is(err, mailstore.ErrNoAccount) || errors.Is(err, cluster.ErrUnavailable) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	v := a.Read()
	defer v.Close()
	_, err = v.readAccountRow()
	if errors.Is(err, mailstore.ErrNoAccount) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return !a.Locked(), nil
}

// NarrowSearch is Query.Narrow for a mailbox of the account. It returns mailstore.ErrNoMailbox if that
// is gone.
func (a *Account) NarrowSearch(
	ctx context.Context, q *Query, id mailstore.MailboxID, tick func(),
) (uids mailstore.UIDSet, ok bool, err error) {
	generation := a.reader.generation.Load() // read first, so that it is not newer than the rows
	box, err := a.MailboxByID(id)
	if err != nil {
		return nil, false, err
	}
	searched := &search.Mailbox{
		ID:         id,
		Validity:   box.UIDValidity,
		Generation: generation,
		Messages:   int(box.Exists),
		Next:       box.UIDNext,
		List:       a.makeLister(id),
	}
	return q.Narrow(ctx, searched, tick)
}

// makeLister returns search.Mailbox.List for a mailbox.
func (a *Account) makeLister(box mailstore.MailboxID) search.Lister {
	return func(after mailstore.UID, fn func(mailstore.UID, mailstore.ContentID) error) error {
		return a.listContents(box, after, fn)
	}
}

// listAtOnce is how many messages listContents reads under one view.
const listAtOnce = 2000

// messageContent is a message's UID and content.
type messageContent struct {
	uid     mailstore.UID
	content mailstore.ContentID
}

// listContents calls fn for the messages of a mailbox above a UID, ascending, with no view open.
func (a *Account) listContents(
	box mailstore.MailboxID, after mailstore.UID, fn func(mailstore.UID, mailstore.ContentID) error,
) error {
	var piece []messageContent
	for after < math.MaxUint32 {
		var err error
		piece, err = a.appendContents(piece[:0], box, after)
		if err != nil {
			return err
		}
		for _, m := range piece {
			if err := fn(m.uid, m.content); err != nil {
				return err
			}
			after = m.uid
		}
		if len(piece) < listAtOnce {
			break
		}
	}
	return nil
}

// appendContents appends the messages of a mailbox above a UID until dst has listAtOnce.
func (a *Account) appendContents(
	dst []messageContent, box mailstore.MailboxID, after mailstore.UID,
) ([]messageContent, error) {
	v := a.Read()
	defer v.Close()
	rest := mailstore.UIDSet{{First: after + 1, Last: math.MaxUint32}}
	err := v.r.Messages(a.id, box, rest, func(row *state.MessageRow) error {
		dst = append(dst, messageContent{uid: row.UID, content: row.Content})
		if len(dst) == listAtOnce {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return dst, nil
	}
	return dst, err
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
	if index, _ := a.mail.Applied(); index == 0 {
		return nil, fmt.Errorf("%w: mail group %v has not arrived at this node yet", cluster.ErrUnavailable, a.group)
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
	boxes, through, err := x.listMailboxes()
	if err != nil {
		return 0, err
	}
	each := func(_ mailstore.UID, id mailstore.ContentID) error { return fn(id) }
	for i := range boxes {
		box := &boxes[i]
		switch {
		case since == 0:
			err = x.a.listContents(box.ID, 0, each)
		case box.HighestModSeq > since:
			err = x.listChanged(box.ID, since, fn)
		}
		if err != nil {
			return 0, err
		}
	}
	return through, nil
}

// Mailboxes implements search.MailAccount.
func (x *indexedAccount) Mailboxes() ([]*search.Mailbox, error) {
	generation := x.a.reader.generation.Load() // read first, so that it is not newer than the rows
	rows, _, err := x.listMailboxes()
	if err != nil {
		return nil, err
	}
	boxes := make([]*search.Mailbox, len(rows))
	for i, row := range rows {
		boxes[i] = &search.Mailbox{
			ID:         row.ID,
			Validity:   row.UIDValidity,
			Generation: generation,
			Messages:   int(row.Exists),
			Next:       row.UIDNext,
			List:       x.a.makeLister(row.ID),
		}
	}
	return boxes, nil
}

// listMailboxes returns the account's mailboxes and its modification sequence.
func (x *indexedAccount) listMailboxes() ([]state.MailboxRow, mailstore.ModSeq, error) {
	v := x.a.Read()
	defer v.Close()
	row, err := v.readAccountRow()
	if err != nil {
		return nil, 0, err
	}
	boxes, err := v.r.Mailboxes(x.a.id)
	return boxes, row.ModSeq, err
}

// listChanged calls fn for the contents of a mailbox's messages that changed after since, with no view open.
func (x *indexedAccount) listChanged(
	box mailstore.MailboxID, since mailstore.ModSeq, fn func(mailstore.ContentID) error,
) error {
	var ids []mailstore.ContentID
	v := x.a.Read()
	defer v.Close()
	err := v.r.Changed(x.a.id, box, since, state.Latest, func(row *state.MessageRow) error {
		ids = append(ids, row.Content)
		return nil
	})
	if err != nil {
		return err
	}
	v.Close()
	for _, id := range ids {
		if err := fn(id); err != nil {
			return err
		}
	}
	return nil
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

// IsOffloaded implements search.Prefetcher.
func (x *indexedAccount) IsOffloaded(id mailstore.ContentID) (bool, error) {
	v := x.a.Read()
	defer v.Close()
	content, found, err := v.r.Content(x.a.id, id)
	if err != nil || !found {
		return false, err
	}
	row, _, err := x.a.mail.Body(content.Body.ID)
	return row.Suffix != 0, err
}

// EndOfText is the byte that ends each text of a document.
const EndOfText = search.EndOfText

// ErrTooLong is search.ErrTooLong.
var ErrTooLong = search.ErrTooLong
