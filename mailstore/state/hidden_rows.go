package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// UndeleteRow holds an account's undelete time and the sums of its deletions. It exists
// only while a field is not zero.
type UndeleteRow struct {
	Seconds         uint32 // the undelete time; 0 turns undelete off
	Messages, Bytes uint64 // the sums over its deletions

	// contents and contentBytes count each hidden content once.
	contents, contentBytes uint64
	mailboxes              uint64           // deletions that have Whole
	expired                mailstore.ModSeq // deletions up to this one are expired for good
	due                    uint64           // its time in tabUndeleteDue in ms, or 0 if it has no row there
}

func (r *UndeleteRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Seconds))
	b = machine.PutUint(b, r.Messages)
	b = machine.PutUint(b, r.Bytes)
	b = machine.PutUint(b, r.contents)
	b = machine.PutUint(b, r.contentBytes)
	b = machine.PutUint(b, r.mailboxes)
	b = machine.PutUint(b, uint64(r.expired))
	return machine.PutUint(b, r.due)
}

func (r *UndeleteRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Seconds = d.Uint32()
	r.Messages = d.Uint()
	r.Bytes = d.Uint()
	r.contents = d.Uint()
	r.contentBytes = d.Uint()
	r.mailboxes = d.Uint()
	r.expired = mailstore.ModSeq(d.Uint())
	r.due = d.Uint()
	return d.Done("undelete")
}

// findExpiry returns the state time from which a deletion is no longer recoverable.
func (r *UndeleteRow) findExpiry(d *DeletionRow) uint64 {
	if d.ModSeq <= r.expired {
		return 0
	}
	return d.Time + 1000*uint64(r.Seconds)
}

// DeletionRow describes what one command deleted from one mailbox.
type DeletionRow struct {
	ModSeq  mailstore.ModSeq // of the command
	Time    uint64           // state time, ms
	Mailbox mailstore.MailboxID
	// Messages and Bytes include those that Purge has yet to move out of a deleted mailbox.
	Messages, Bytes uint64
	Whole           bool // the mailbox itself was deleted, and is not restored yet
	Replaced        bool // a draft that REPLACE superseded (RFC 8508)

	// The mailbox as it was then.
	UIDNext    mailstore.UID
	SpecialUse mailstore.SpecialUse
	NameRow
}

func (r *DeletionRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	for _, n := range []uint64{r.Time, uint64(r.Mailbox), r.Messages, r.Bytes, uint64(r.UIDNext)} {
		b = machine.PutUint(b, n)
	}
	b = machine.PutBool(b, r.Whole)
	b = machine.PutBool(b, r.Replaced)
	b = append(b, byte(r.SpecialUse))
	b = append(b, r.Hash[:]...)
	return machine.PutBytes(b, r.Sealed)
}

// decode reads all but the modification sequence, which is in the key.
func (r *DeletionRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Time = d.Uint()
	r.Mailbox = mailstore.MailboxID(d.Uint32())
	r.Messages = d.Uint()
	r.Bytes = d.Uint()
	r.UIDNext = mailstore.UID(d.Uint32())
	r.Whole = d.Bool()
	r.Replaced = d.Bool()
	r.SpecialUse = mailstore.SpecialUse(d.Byte())
	r.Hash = d.Hash()
	r.Sealed = slices.Clone(d.Bytes())
	return d.Done("deletion")
}

// hiddenID names a row of tabHidden within its account.
type hiddenID struct {
	deletion mailstore.ModSeq
	uid      mailstore.UID
}

// copiesRow lists the hidden messages that share a content.
type copiesRow struct{ ids []hiddenID }

func (r *copiesRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	for _, id := range r.ids {
		b = machine.PutUint(b, uint64(id.deletion))
		b = machine.PutUint(b, uint64(id.uid))
	}
	return b
}

func (r *copiesRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.ids = nil
	for len(r.ids) == 0 || len(d.Rest) > 0 { // a row has at least one id
		r.ids = append(r.ids, hiddenID{mailstore.ModSeq(d.Uint()), mailstore.UID(d.Uint32())})
	}
	return d.Done("hidden copies")
}

// decodeDying reads a row of tabDying: nothing, or the deletion that gets the messages.
func decodeDying(into *mailstore.ModSeq) func([]byte) error {
	return func(v []byte) error {
		d := machine.Decoder{Rest: v}
		if len(v) > 0 {
			*into = mailstore.ModSeq(d.Uint())
		}
		return d.Done("dying mailbox")
	}
}

func deletionKey(k *machine.Keys, table byte, a mailstore.AccountID, seq mailstore.ModSeq) []byte {
	return binary.BigEndian.AppendUint64(k.AccountKey(nil, table, a), uint64(seq))
}

func hiddenKey(k *machine.Keys, a mailstore.AccountID, id hiddenID) []byte {
	return binary.BigEndian.AppendUint32(deletionKey(k, tabHidden, a, id.deletion), uint32(id.uid))
}

func dueKey(k *machine.Keys, due uint64, a mailstore.AccountID) []byte {
	return binary.BigEndian.AppendUint64(k.NumberKey(nil, tabUndeleteDue, due), uint64(a))
}

// splitDue reads a key of tabUndeleteDue without its prefix.
func splitDue(k []byte) (due uint64, a mailstore.AccountID, err error) {
	if len(k) != 8+8 {
		return 0, 0, machine.Corrupt("expiry of deletions")
	}
	return binary.BigEndian.Uint64(k), mailstore.AccountID(binary.BigEndian.Uint64(k[8:])), nil
}

// Undelete returns an account's undelete time and the sums of its deletions.
func (r *Reader) Undelete(a mailstore.AccountID) (row UndeleteRow, err error) {
	_, err = r.Get(r.AccountKey(nil, tabUndelete, a), row.decode)
	return row, err
}

// UndeleteDue returns the state time in ms at which Purge must next look for expired
// deletions, or 0.
func (r *Reader) UndeleteDue() (due uint64, err error) {
	p := r.TableKey(nil, tabUndeleteDue)
	it, err := r.Iter(p, machine.Upper(p))
	if err != nil {
		return 0, err
	}
	if it.First() {
		due, _, err = splitDue(it.Key()[len(p):])
	}
	return due, machine.CloseIter(it, err)
}

// Deletions calls fn for an account's deletions that have not expired, oldest first.
func (r *Reader) Deletions(a mailstore.AccountID, fn func(*DeletionRow) error) error {
	now, err := r.Time()
	if err != nil {
		return err
	}
	u, err := r.Undelete(a)
	if err != nil {
		return err
	}
	return r.scanDeletions(a, func(d *DeletionRow) error {
		if u.findExpiry(d) <= now {
			return nil
		}
		return fn(d)
	})
}

func (r *Reader) scanDeletions(a mailstore.AccountID, fn func(*DeletionRow) error) error {
	return r.Scan(r.AccountKey(nil, tabDeletion, a), func(k, v []byte) error {
		if len(k) != 8 {
			return machine.Corrupt("deletion key")
		}
		d := DeletionRow{ModSeq: mailstore.ModSeq(binary.BigEndian.Uint64(k))}
		if err := d.decode(v); err != nil {
			return err
		}
		return fn(&d)
	})
}

// DeletedMessages calls fn for the messages of a deletion from a former UID on, ascending.
// An expired deletion has none. The row is reused between calls.
func (r *Reader) DeletedMessages(
	a mailstore.AccountID, seq mailstore.ModSeq, from mailstore.UID, fn func(*MessageRow) error,
) error {
	now, err := r.Time()
	if err != nil {
		return err
	}
	u, err := r.Undelete(a)
	if err != nil {
		return err
	}
	d := DeletionRow{ModSeq: seq}
	found, err := r.Get(deletionKey(&r.Keys, tabDeletion, a, seq), d.decode)
	if err != nil {
		return err
	}
	if !found || u.findExpiry(&d) <= now {
		return nil
	}
	return r.scanDeleted(a, &d, from, fn)
}

// scanDeleted calls fn for the messages of a deletion from a former UID on: first for those that
// are hidden, then for those that are still in the deleted mailbox.
func (r *Reader) scanDeleted(
	a mailstore.AccountID, d *DeletionRow, from mailstore.UID, fn func(*MessageRow) error,
) error {
	prefix := deletionKey(&r.Keys, tabHidden, a, d.ModSeq)
	it, err := r.Iter(hiddenKey(&r.Keys, a, hiddenID{d.ModSeq, from}), machine.Upper(prefix))
	if err != nil {
		return err
	}
	var row MessageRow
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		if err := row.decode(v); err != nil {
			return false, err
		}
		row.UID = mailstore.UID(u32at(k[len(k)-4:]))
		return true, fn(&row)
	})
	if err != nil {
		return err
	}
	// Purge moves a deleted mailbox's messages in the order of their UIDs.
	var into mailstore.ModSeq
	if _, err := r.Get(mailboxKey(&r.Keys, nil, tabDying, a, d.Mailbox), decodeDying(&into)); err != nil {
		return err
	}
	if into != d.ModSeq {
		return nil
	}
	return r.Messages(a, d.Mailbox, []mailstore.Range{{First: from, Last: maxUID}}, fn)
}

// checkHidden checks rule 22, and counts the references of hidden messages to contents.
func (a *account) checkHidden() error {
	c, id := a.c, a.row.ID
	said, err := a.r.Undelete(id)
	if err != nil {
		return err
	}

	got := UndeleteRow{Seconds: said.Seconds, expired: said.expired, due: said.due}
	mailboxes := map[mailstore.ModSeq]mailstore.MailboxID{}
	err = a.r.scanDeletions(id, func(d *DeletionRow) error {
		mailboxes[d.ModSeq] = d.Mailbox
		got.Messages += d.Messages
		got.Bytes += d.Bytes
		if d.Whole {
			got.mailboxes++
		}
		return a.checkDeletion(&said, d)
	})
	if err != nil {
		return err
	}
	messages, err := a.checkHiddenMessages(mailboxes, &got)
	if err != nil {
		return err
	}
	indexed, err := a.countHiddenCopies()
	if err != nil {
		return err
	}
	c.Want(22, messages == indexed && got == said,
		"account %s: hidden mail adds up to %+v, the sums say %+v", id, got, said)
	c.Want(12, !a.row.Closed || a.dying[0] || said == UndeleteRow{},
		"account %s is closed and purged, and has hidden mail", id)

	found, err := c.Get(dueKey(&c.Keys, said.due, id), nil)
	if err != nil {
		return err
	}
	c.Want(22, found == (said.due != 0), "account %s: its deletions have no expiry index", id)
	return nil
}

// checkDeletion checks that a deletion has the messages that it counts, and is purged in time.
func (a *account) checkDeletion(u *UndeleteRow, d *DeletionRow) error {
	c, id := a.c, a.row.ID
	c.Want(22, d.Whole || d.Messages > 0, "account %s: deletion %d is empty", id, d.ModSeq)
	if d.ModSeq <= u.expired {
		c.Want(22, u.due != 0, "account %s: deletion %d is never purged", id, d.ModSeq)
		return nil // Purge no longer counts what it drops from a deleted mailbox
	}
	now, err := a.r.Time()
	if err != nil {
		return err
	}
	c.Want(22, u.due != 0 && u.due <= max(now, u.findExpiry(d)),
		"account %s: deletion %d is purged too late", id, d.ModSeq)

	var n, size uint64
	err = a.r.scanDeleted(id, d, 1, func(m *MessageRow) error {
		n++
		size += uint64(m.Size)
		return nil
	})
	if err != nil {
		return err
	}
	c.Want(22, n == d.Messages && size == d.Bytes,
		"account %s: deletion %d counts %d messages and has %d", id, d.ModSeq, d.Messages, n)
	return nil
}

// checkHiddenMessages checks that each hidden message has a deletion and is in the index by
// content. It adds their contents to sums, and returns their number. mailboxes holds the mailbox
// of each deletion.
func (a *account) checkHiddenMessages(
	mailboxes map[mailstore.ModSeq]mailstore.MailboxID, sums *UndeleteRow,
) (int, error) {
	c, id := a.c, a.row.ID
	n := 0
	err := c.Scan(c.AccountKey(nil, tabHidden, id), func(k, v []byte) error {
		var row MessageRow
		if len(k) != 8+4 || row.decode(v) != nil {
			return machine.Corrupt("hidden message")
		}
		at := hiddenID{mailstore.ModSeq(binary.BigEndian.Uint64(k)), mailstore.UID(u32at(k[8:]))}
		row.UID = at.uid
		a.countReference(mailboxes[at.deletion], &row)
		var copies copiesRow
		if _, err := c.Get(c.HashKey(nil, tabHiddenCopy, id, row.Content[:]), copies.decode); err != nil {
			return err
		}
		i := slices.Index(copies.ids, at)
		c.Want(22, mailboxes[at.deletion] != 0 && i >= 0,
			"account %s: hidden message %d/%d has no deletion or no index", id, at.deletion, at.uid)
		n++
		if i == 0 {
			sums.contents++
			sums.contentBytes += uint64(row.Size)
		}
		return nil
	})
	return n, err
}

// countHiddenCopies returns the number of hidden messages that the index by content lists.
func (a *account) countHiddenCopies() (int, error) {
	n := 0
	err := a.c.Scan(a.c.AccountKey(nil, tabHiddenCopy, a.row.ID), func(_, v []byte) error {
		var copies copiesRow
		if err := copies.decode(v); err != nil {
			return err
		}
		n += len(copies.ids)
		return nil
	})
	return n, err
}

// checkDue checks that the expiry index of rule 22 has no further rows.
func (c *checker) checkDue() error {
	return c.Scan(c.TableKey(nil, tabUndeleteDue), func(k, _ []byte) error {
		due, a, err := splitDue(k)
		if err != nil {
			return err
		}
		var u UndeleteRow
		_, err = c.Get(c.AccountKey(nil, tabUndelete, a), u.decode)
		if err != nil {
			return err
		}
		c.Want(22, u.due == due, "account %s: its deletions are due at %d, the index says %d", a, u.due, due)
		return nil
	})
}
