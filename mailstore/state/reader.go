package state

import (
	"bytes"
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Reader is a consistent, short-lived view of a mail group. It pins tables on the disk: close it
// after one client command, so that deleted bytes can leave the files (R17). Only one goroutine may
// use it at a time.
type Reader struct{ machine.Snapshot }

// Read opens a reader of the currently applied state.
func (m *Mail) Read() *Reader {
	return &Reader{m.Snapshot()}
}

func u32at(k []byte) uint32 { return binary.BigEndian.Uint32(k) }

// Account returns an account. A closed one is returned as such.
func (r *Reader) Account(a mailstore.AccountID) (AccountRow, bool, error) {
	row := AccountRow{ID: a}
	found, err := r.Get(r.AccountKey(nil, tabAccount, a), row.decode)
	return row, found, err
}

// Mailbox returns a mailbox by id.
func (r *Reader) Mailbox(a mailstore.AccountID, id mailstore.MailboxID) (MailboxRow, bool, error) {
	row := MailboxRow{Account: a}
	row.ID = id
	found, err := r.Get(mailboxKey(&r.Keys, nil, tabMailbox, a, id), func(v []byte) error {
		return row.decode(clone(v))
	})
	return row, found, err
}

// MailboxByName returns the mailbox with the name of this hash.
func (r *Reader) MailboxByName(a mailstore.AccountID, h mailstore.Hash) (MailboxRow, bool, error) {
	var id mailstore.MailboxID
	found, err := r.Get(r.HashKey(nil, tabName, a, h[:]), func(v []byte) error {
		d := machine.Decoder{Rest: v}
		id = mailstore.MailboxID(d.Uint32())
		return d.Done("name")
	})
	if err != nil || !found {
		return MailboxRow{}, false, err
	}
	return r.Mailbox(a, id)
}

// Mailboxes returns all mailboxes of an account in the order of their ids.
func (r *Reader) Mailboxes(a mailstore.AccountID) ([]MailboxRow, error) {
	var out []MailboxRow
	err := r.Scan(r.AccountKey(nil, tabMailbox, a), func(k, v []byte) error {
		row := MailboxRow{Account: a}
		row.ID = mailstore.MailboxID(u32at(k))
		if err := row.decode(clone(v)); err != nil {
			return err
		}
		out = append(out, row)
		return nil
	})
	return out, err
}

// Subscriptions returns the subscribed names, whether or not they exist.
func (r *Reader) Subscriptions(a mailstore.AccountID) ([]NameRow, error) {
	var out []NameRow
	err := r.Scan(r.AccountKey(nil, tabSub, a), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("subscription")
		}
		out = append(out, NameRow{Hash: mailstore.Hash(k), Sealed: clone(v)})
		return nil
	})
	return out, err
}

// Keywords returns the account's keyword registry in the order of its ids,
// which are 0, 1, 2 and so on.
func (r *Reader) Keywords(a mailstore.AccountID) ([]KeywordRow, error) {
	var out []KeywordRow
	err := r.Scan(r.AccountKey(nil, tabKeyword, a), func(k, v []byte) error {
		if len(k) != 2 || len(v) < 16 {
			return machine.Corrupt("keyword")
		}
		v = clone(v)
		out = append(out, KeywordRow{
			ID:      binary.BigEndian.Uint16(k),
			NameRow: NameRow{Hash: mailstore.Hash(v[:16]), Sealed: v[16:]},
		})
		return nil
	})
	return out, err
}

// Messages calls fn for the messages of a mailbox within ranges, which ascend
// and do not overlap, by ascending UID. The row is reused between calls.
func (r *Reader) Messages(
	a mailstore.AccountID, box mailstore.MailboxID, ranges []mailstore.Range, fn func(*MessageRow) error,
) error {
	if len(ranges) == 1 && ranges[0].First == ranges[0].Last {
		// One row is cheaper without an iterator.
		return r.visitMessage(a, box, ranges[0].First, fn)
	}
	prefix := mailboxKey(&r.Keys, nil, tabMessage, a, box)
	it, err := r.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return err
	}
	var row MessageRow
	key := messageKey(&r.Keys, nil, a, box, 0)
	for i, uids := range ranges {
		// The previous range may have left the iterator in this one, or beyond it.
		if i == 0 || mailstore.UID(uidOfKey(it.Key())) < uids.First {
			binary.BigEndian.PutUint32(key[len(prefix):], uint32(uids.First))
			it.SeekGE(key)
		}
		if err := visitUpToUID(it, uids.Last, &row, fn); err != nil {
			return machine.CloseIter(it, err)
		}
		if !it.Valid() {
			break
		}
	}
	return machine.CloseIter(it, nil)
}

// visitMessage calls fn for the message with a UID, if it exists.
func (r *Reader) visitMessage(
	a mailstore.AccountID, box mailstore.MailboxID, uid mailstore.UID, fn func(*MessageRow) error,
) error {
	row := MessageRow{UID: uid}
	_, err := r.Get(messageKey(&r.Keys, nil, a, box, uid), func(v []byte) error {
		if err := row.decode(v); err != nil {
			return err
		}
		return fn(&row)
	})
	return err
}

// visitUpToUID calls visitCurrentMessage from the iterator's position up to the UID last.
func visitUpToUID(it machine.Iterator, last mailstore.UID, row *MessageRow, fn func(*MessageRow) error) error {
	for ; it.Valid(); it.Next() {
		uid := mailstore.UID(uidOfKey(it.Key()))
		if uid > last {
			return nil
		}
		if err := visitCurrentMessage(it, uid, row, fn); err != nil {
			return err
		}
	}
	return nil
}

// visitCurrentMessage decodes the message on which the iterator stands into row, and calls fn.
func visitCurrentMessage(it machine.Iterator, uid mailstore.UID, row *MessageRow, fn func(*MessageRow) error) error {
	v, err := it.ValueAndErr()
	if err != nil {
		return err
	}
	row.UID = uid
	if err := row.decode(v); err != nil {
		return err
	}
	return fn(row)
}

// UIDs returns the UIDs of a mailbox, ascending.
func (r *Reader) UIDs(a mailstore.AccountID, box mailstore.MailboxID) ([]mailstore.UID, error) {
	mb, found, err := r.Mailbox(a, box)
	if err != nil || !found {
		return nil, err
	}
	runs, err := r.UIDRuns(a, box, mb.Exists)
	if err != nil {
		return nil, err
	}
	out := make([]mailstore.UID, 0, mb.Exists)
	for _, g := range runs {
		for u := g.First; ; u++ {
			out = append(out, u)
			if u == g.Last {
				break
			}
		}
	}
	return out, nil
}

// UIDRuns returns a mailbox's UIDs as contiguous runs; exists is its message count. It
// takes two seeks if the UIDs have no gaps, and otherwise scans the keys.
func (r *Reader) UIDRuns(a mailstore.AccountID, box mailstore.MailboxID, exists uint32) ([]mailstore.Range, error) {
	prefix := mailboxKey(&r.Keys, nil, tabMessage, a, box)
	it, err := r.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return nil, err
	}
	at := func() mailstore.UID { return mailstore.UID(u32at(it.Key()[len(prefix):])) }
	if !it.Last() {
		return nil, machine.CloseIter(it, nil)
	}
	last := at()
	if !it.First() {
		return nil, machine.CloseIter(it, nil)
	}
	first := at()
	if uint64(last)-uint64(first)+1 == uint64(exists) {
		// The count equals the size of the range, so there are no gaps.
		return []mailstore.Range{{First: first, Last: last}}, machine.CloseIter(it, nil)
	}
	var out mailstore.UIDSet
	for ok := true; ok; ok = it.Next() {
		out = out.Add(at())
	}
	return out, machine.CloseIter(it, nil)
}

// Latest as the upper bound of Changed and Vanished leaves nothing out.
const Latest mailstore.ModSeq = 1<<64 - 2

// Changed calls fn for the messages whose modification sequence is greater than since and
// at most upTo, by ascending UID. It finds them by the modification sequence index, not in
// the mailbox. The row is reused.
func (r *Reader) Changed(
	a mailstore.AccountID, box mailstore.MailboxID, since, upTo mailstore.ModSeq, fn func(*MessageRow) error,
) error {
	uids, err := r.ChangedUIDs(a, box, since, upTo)
	if err != nil {
		return err
	}
	return r.IndexedMessages(a, box, uids, fn)
}

// IndexedMessages calls fn for the messages that ChangedUIDs has listed. The row is reused.
func (r *Reader) IndexedMessages(
	a mailstore.AccountID, box mailstore.MailboxID, uids []mailstore.UID, fn func(*MessageRow) error,
) error {
	if len(uids) == 0 {
		return nil
	}
	prefix := mailboxKey(&r.Keys, nil, tabMessage, a, box)
	it, err := r.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return err
	}
	var row MessageRow
	key := messageKey(&r.Keys, nil, a, box, 0)
	for i, u := range uids {
		binary.BigEndian.PutUint32(key[len(prefix):], uint32(u))
		// The next row is most often the one.
		found := i > 0 && it.Next() && bytes.Equal(it.Key(), key)
		if !found {
			found = it.SeekGE(key) && bytes.Equal(it.Key(), key)
		}
		if !found {
			if err := machine.CloseIter(it, nil); err != nil {
				return err
			}
			return machine.Corrupt("modification sequence without message")
		}
		if err := visitCurrentMessage(it, u, &row, fn); err != nil {
			return machine.CloseIter(it, err)
		}
	}
	return machine.CloseIter(it, nil)
}

// ChangedUIDs returns the ascending UIDs of the messages whose modification sequence is greater
// than since and at most upTo.
func (r *Reader) ChangedUIDs(
	a mailstore.AccountID, box mailstore.MailboxID, since, upTo mailstore.ModSeq,
) ([]mailstore.UID, error) {
	if since >= upTo {
		return nil, nil
	}
	lower := mailboxModSeqKey(&r.Keys, nil, tabModSeq, a, box, since+1)
	upper := mailboxModSeqKey(&r.Keys, nil, tabModSeq, a, box, upTo+1)
	it, err := r.Iter(lower, upper)
	if err != nil {
		return nil, err
	}
	var uids []mailstore.UID
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		var row modSeqRow
		if err := row.decode(v); err != nil {
			return false, err
		}
		// The block's first UID follows the modification sequence.
		uids = row.appendUIDs(uids, mailstore.UID(u32at(k[len(lower):])))
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(uids)
	return uids, nil
}

// Vanished returns the UIDs that were expunged with a modification sequence
// greater than since and at most upTo, merged. It may also name some expunged long before.
func (r *Reader) Vanished(
	a mailstore.AccountID, box mailstore.MailboxID, since, upTo mailstore.ModSeq,
) ([]mailstore.Range, error) {
	if since >= upTo {
		return nil, nil
	}
	lower := mailboxModSeqKey(&r.Keys, nil, tabVanished, a, box, since+1)
	upper := mailboxModSeqKey(&r.Keys, nil, tabVanished, a, box, upTo+1)
	it, err := r.Iter(lower, upper)
	if err != nil {
		return nil, err
	}
	var all []mailstore.Range
	var row vanishedRow
	err = machine.ScanIter(it, func(_, v []byte) (bool, error) {
		if err := row.decode(v); err != nil {
			return false, err
		}
		all = append(all, row.ranges...)
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	return mailstore.MergeRanges(all), nil
}

// Contents calls fn with each requested content and its position in ids. It visits
// them in id order, so one pass reads all. Missing contents are skipped. The row and
// its slices are valid only during the call.
func (r *Reader) Contents(
	a mailstore.AccountID, ids []mailstore.ContentID, fn func(i int, row *ContentRow) error,
) error {
	order := make([]int32, len(ids))
	for i := range order {
		order[i] = int32(i)
	}
	compare := func(x, y int32) int { return bytes.Compare(ids[x][:], ids[y][:]) }
	if !slices.IsSortedFunc(order, compare) {
		slices.SortFunc(order, compare)
	}
	prefix := r.AccountKey(nil, tabContent, a)
	it, err := r.Iter(prefix, machine.Upper(prefix))
	if err != nil {
		return err
	}
	var row ContentRow
	key := r.HashKey(nil, tabContent, a, make([]byte, 16))
	for n, i := range order {
		id := ids[i][:]
		copy(key[len(prefix):], id)
		if n == 0 {
			it.SeekGE(key)
		} else {
			machine.AdvanceTo(it, key)
		}
		if !it.Valid() {
			break // CloseIter distinguishes an error from the end
		}
		if !bytes.Equal(it.Key(), key) {
			continue
		}
		v, err := it.ValueAndErr()
		if err != nil {
			return machine.CloseIter(it, err)
		}
		row.ID = ids[i]
		if err := row.decode(v); err != nil {
			return machine.CloseIter(it, err)
		}
		if err := fn(int(i), &row); err != nil {
			return machine.CloseIter(it, err)
		}
	}
	return machine.CloseIter(it, nil)
}

// ContentsAfter calls fn for an account's contents that come after one, in the
// order of their ids. The row and its slices are valid during the call.
func (r *Reader) ContentsAfter(a mailstore.AccountID, after mailstore.ContentID, fn func(*ContentRow) error) error {
	prefix := r.AccountKey(nil, tabContent, a)
	it, err := r.Iter(append(r.HashKey(nil, tabContent, a, after[:]), 0), machine.Upper(prefix))
	if err != nil {
		return err
	}
	var row ContentRow
	return machine.ScanIter(it, func(k, v []byte) (bool, error) {
		id := k[len(prefix):]
		if len(id) != len(row.ID) {
			return false, machine.Corrupt("content key")
		}
		row.ID = mailstore.ContentID(id)
		if err := row.decode(v); err != nil {
			return false, err
		}
		return true, fn(&row)
	})
}

// Content returns one content.
func (r *Reader) Content(a mailstore.AccountID, id mailstore.ContentID) (ContentRow, bool, error) {
	row := ContentRow{ID: id}
	found, err := r.Get(r.HashKey(nil, tabContent, a, id[:]), func(v []byte) error { return row.decode(clone(v)) })
	return row, found, err
}

// Thread returns the thread a hash of a Message-ID leads to.
func (r *Reader) Thread(a mailstore.AccountID, h mailstore.Hash) (mailstore.ContentID, bool, error) {
	var row threadRow
	found, err := r.Get(r.HashKey(nil, tabThread, a, h[:]), row.decode)
	return row.thread, found, err
}

// Handoffs calls fn for each open handoff; the row is fn's to keep.
func (r *Reader) Handoffs(fn func(*HandoffRow) error) error {
	return r.Scan(r.TableKey(nil, tabHandoff), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("handoff")
		}
		h := HandoffRow{ID: [16]byte(k)}
		if err := h.decode(clone(v)); err != nil {
			return err
		}
		return fn(&h)
	})
}

// ListHandoffsIn returns the ids of the open handoffs of a viewed group.
func ListHandoffsIn(v machine.RowView) ([][16]byte, error) {
	var ids [][16]byte
	err := v.Rows([]byte{tabHandoff}, func(key, _ []byte) (bool, error) {
		if key[0] != tabHandoff {
			return false, nil
		}
		if len(key) != 1+16 {
			return false, machine.Corrupt("handoff")
		}
		ids = append(ids, [16]byte(key[1:]))
		return true, nil
	})
	return ids, err
}

// Handoff returns one open handoff.
func (r *Reader) Handoff(id [16]byte) (HandoffRow, bool, error) {
	h := HandoffRow{ID: id}
	found, err := r.Get(r.IDKey(nil, tabHandoff, id[:]), func(v []byte) error { return h.decode(clone(v)) })
	return h, found, err
}

// NeedsPurge reports whether deleted mailboxes, closed accounts or expired queue
// history are left for Purge.
func (r *Reader) NeedsPurge() (bool, error) {
	p := r.TableKey(nil, tabDying)
	it, err := r.Iter(p, machine.Upper(p))
	if err != nil {
		return false, err
	}
	found := it.First()
	err = machine.CloseIter(it, nil)
	if err != nil || found {
		return found, err
	}
	ended, err := r.hasEndedPreservation()
	if err != nil || ended {
		return ended, err
	}
	old, err := r.hasExpiredMemory()
	if err != nil || old {
		return old, err
	}
	return r.hasExpiredHistory()
}

// Accounts calls fn for each account of the group, closed ones included.
func (r *Reader) Accounts(fn func(*AccountRow) error) error {
	return r.Scan(r.TableKey(nil, tabAccount), func(k, v []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("account key")
		}
		row := AccountRow{ID: mailstore.AccountID(binary.BigEndian.Uint64(k))}
		if err := row.decode(v); err != nil {
			return err
		}
		return fn(&row)
	})
}

func clone(b []byte) []byte { return append([]byte{}, b...) }
