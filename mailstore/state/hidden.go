package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of hidden mail. Changing one needs a new feature level.
const (
	// hiddenQuotas is how many times its quota an account may keep hidden.
	hiddenQuotas = 2
	// maxEvictions bounds the contents that give way to one hidden message.
	maxEvictions = 4
	// maxHiddenCopies bounds the hidden messages that share a content.
	maxHiddenCopies = 8
)

// hotUndelete is a decoded row with its hash.
type hotUndelete struct {
	UndeleteRow
	at machine.Sum
}

// hotDeletion is a decoded row with its hash.
type hotDeletion struct {
	DeletionRow
	at machine.Sum
}

// hidden changes the deleted, recoverable mail of one account. A hidden message keeps its
// reference to its content, so bodies, backups and resealing treat it like any other.
type hidden struct {
	*hotUndelete
	m         *Mail
	t         *machine.Tx
	a         *hotAccount
	deletions map[mailstore.ModSeq]*hotDeletion // read or made so far
}

// readUndelete returns an account's row of tabUndelete, which stays cached with the account.
func (m *Mail) readUndelete(t *machine.Tx, a *hotAccount) (*hotUndelete, error) {
	if a.undelete != nil {
		return a.undelete, nil
	}
	u := new(hotUndelete)
	at, _, err := t.Fetch(m.AccountKey(nil, tabUndelete, a.ID), u.decode)
	if err != nil {
		return nil, err
	}
	u.at = at
	a.undelete = u
	return u, nil
}

// changeHidden runs change on an existing account and then writes the sums. Calls must not
// be nested.
func (m *Mail) changeHidden(t *machine.Tx, id mailstore.AccountID, change func(*hidden) error) error {
	a, err := m.loadAccount(t, id)
	if err != nil {
		return err
	}
	if a == nil {
		return machine.Corrupt("deleted mail without account")
	}
	u, err := m.readUndelete(t, a)
	if err != nil {
		return err
	}

	h := &hidden{hotUndelete: u, m: m, t: t, a: a, deletions: map[mailstore.ModSeq]*hotDeletion{}}
	before := h.UndeleteRow
	if err := change(h); err != nil {
		return err
	}
	if err := h.writeDeletions(); err != nil {
		return err
	}
	return h.writeSums(before)
}

// writeDeletions writes the deletions that were read or made, and removes the empty ones.
func (h *hidden) writeDeletions() error {
	// The rows are distinct and the digest is a sum, so the order does not matter.
	for seq, d := range h.deletions {
		key := deletionKey(&h.m.Keys, tabDeletion, h.a.ID, seq)
		keep := d.Whole || d.Messages > 0
		if _, err := putOrDelete(h.t, key, d.at, d.encode(nil), keep); err != nil {
			return err
		}
	}
	return nil
}

// writeSums writes the account's row of tabUndelete, if it differs from before.
func (h *hidden) writeSums(before UndeleteRow) error {
	if h.Messages == 0 && h.mailboxes == 0 {
		h.expired = 0
		h.due = 0
	}
	if h.UndeleteRow == before {
		return nil
	}
	if err := h.moveDue(before.due); err != nil {
		return err
	}
	keep := h.UndeleteRow != UndeleteRow{}
	at, err := putOrDelete(h.t, h.m.AccountKey(nil, tabUndelete, h.a.ID), h.at, h.encode(nil), keep)
	if err != nil {
		return err
	}
	h.at = at
	return nil
}

// moveDue moves the account's row in tabUndeleteDue from the time old to h.due. The time 0 has
// no row.
func (h *hidden) moveDue(old uint64) error {
	if old == h.due {
		return nil
	}
	if old != 0 {
		key := dueKey(&h.m.Keys, old, h.a.ID)
		if err := h.t.Delete(key, h.t.Hash(key, nil)); err != nil {
			return err
		}
	}
	if h.due == 0 {
		return nil
	}
	_, err := h.t.Put(dueKey(&h.m.Keys, h.due, h.a.ID), machine.Absent, nil)
	return err
}

// setTime changes the undelete time, also of the present deletions.
func (h *hidden) setTime(seconds uint32) {
	h.Seconds = seconds
	h.due = max(h.m.EntryTime(), 1)
	if seconds == 0 {
		h.expired = h.a.ModSeq
	}
}

// addDeletion starts the deletion of the command with the modification sequence seq.
func (h *hidden) addDeletion(b *hotMailbox, seq mailstore.ModSeq) *hotDeletion {
	d := &hotDeletion{DeletionRow: DeletionRow{
		ModSeq:     seq,
		Time:       h.m.EntryTime(),
		Mailbox:    b.ID,
		UIDNext:    b.UIDNext,
		SpecialUse: b.SpecialUse,
		NameRow:    b.NameRow,
	}}
	h.deletions[seq] = d
	if h.due == 0 {
		h.due = h.findExpiry(&d.DeletionRow)
	}
	return d
}

// readDeletion returns a deletion, or nil.
func (h *hidden) readDeletion(seq mailstore.ModSeq) (*hotDeletion, error) {
	if d := h.deletions[seq]; d != nil {
		return d, nil
	}
	if seq == 0 {
		return nil, nil
	}
	d := &hotDeletion{DeletionRow: DeletionRow{ModSeq: seq}}
	at, found, err := h.t.Fetch(deletionKey(&h.m.Keys, tabDeletion, h.a.ID, seq), d.decode)
	if err != nil || !found {
		return nil, err
	}
	d.at = at
	h.deletions[seq] = d
	return d, nil
}

// checkExpired reports whether a deletion has expired. It then stays so, even if the undelete
// time grows, because its messages may be partly gone.
func (h *hidden) checkExpired(d *hotDeletion) bool {
	if h.findExpiry(&d.DeletionRow) > h.m.EntryTime() {
		return false
	}
	h.expired = max(h.expired, d.ModSeq)
	return true
}

// addMessages counts n messages of size bytes in all for a deletion.
func (h *hidden) addMessages(d *hotDeletion, n, size uint64) {
	d.Messages += n
	d.Bytes += size
	h.Messages += n
	h.Bytes += size
}

// subtractMessages is the inverse of addMessages.
func (h *hidden) subtractMessages(d *hotDeletion, n, size uint64) {
	d.Messages -= n
	d.Bytes -= size
	h.Messages -= n
	h.Bytes -= size
}

// forgetMailbox lets a deletion end with its last message.
func (h *hidden) forgetMailbox(d *hotDeletion) {
	if d.Whole {
		d.Whole = false
		h.mailboxes--
	}
}

// readCopies returns the row that lists the hidden messages of a content, with its key and hash.
func (h *hidden) readCopies(id mailstore.ContentID) (row copiesRow, key []byte, at machine.Sum, err error) {
	key = h.m.HashKey(nil, tabHiddenCopy, h.a.ID, id[:])
	at, _, err = h.t.Fetch(key, row.decode)
	return row, key, at, err
}

// hasVisibleCopy reports whether another message in a mailbox shares the content of one that
// is being expunged.
func (h *hidden) hasVisibleCopy(id mailstore.ContentID) (bool, error) {
	var refs uint64
	found, err := h.t.Get(h.m.HashKey(nil, tabContentRefs, h.a.ID, id[:]), decodeContentRefs(&refs))
	if err != nil || !found {
		return false, err
	}
	copies, _, _, err := h.readCopies(id)
	if err != nil {
		return false, err
	}
	// Each hidden copy holds one reference, and so does the message that is being expunged.
	return refs > uint64(len(copies.ids))+1, nil
}

// takeOver hides a message of a deleted mailbox, or drops it if its deletion is not
// recoverable.
func (h *hidden) takeOver(box mailstore.MailboxID, seq mailstore.ModSeq, r *MessageRow) error {
	d, err := h.readDeletion(seq)
	if err != nil {
		return err
	}
	if d == nil {
		return h.m.releaseMessage(h.t, h.a, PreservedFolder{ID: box}, r)
	}
	if h.checkExpired(d) {
		return h.releaseMessage(d, r)
	}
	return h.hideMessage(d, r)
}

// releaseMessage is Mail.releaseMessage for a message of a deletion.
func (h *hidden) releaseMessage(d *hotDeletion, r *MessageRow) error {
	return h.m.releaseMessage(h.t, h.a, PreservedFolder{d.Mailbox, d.NameRow}, r)
}

// hideMessage stores a message that is already counted for its deletion, or drops it if there is
// no space.
func (h *hidden) hideMessage(d *hotDeletion, r *MessageRow) error {
	copies, key, at, err := h.readCopies(r.Content)
	if err != nil {
		return err
	}
	switch len(copies.ids) {
	case 0:
		fits, err := h.freeSpace(r)
		if err != nil {
			return err
		}
		if !fits {
			h.subtractMessages(d, 1, uint64(r.Size))
			return h.releaseMessage(d, r)
		}
		h.contents++
		h.contentBytes += uint64(r.Size)
	case maxHiddenCopies:
		// The first copies keep their mailboxes, and the last one has the latest expiry.
		if err := h.dropMessage(copies.ids[maxHiddenCopies-1]); err != nil {
			return err
		}
		return h.hideMessage(d, r)
	}
	id := hiddenID{d.ModSeq, r.UID}
	copies.ids = append(copies.ids, id)
	if _, err := h.t.Put(key, at, copies.encode(nil)); err != nil {
		return err
	}
	_, err = h.t.Put(hiddenKey(&h.m.Keys, h.a.ID, id), machine.Absent, r.encode(nil))
	return err
}

// freeSpace reports whether a further content may be hidden. At the limit, the mail that
// arrived last gives way, so nobody can push older mail out by uploading and deleting.
// After maxEvictions the limit may be passed, but only by mail that the account already has.
func (h *hidden) freeSpace(r *MessageRow) (bool, error) {
	for range maxEvictions {
		if h.hasRoom(r.Size) {
			break
		}
		newest, err := h.findNewest(r.Content)
		if err != nil {
			return false, err
		}
		if len(newest.ids) == 0 {
			return false, nil
		}
		for _, id := range newest.ids {
			if err := h.dropMessage(id); err != nil {
				return false, err
			}
		}
	}
	return true, nil
}

// hasRoom reports whether a further content of the given size is within the limits of hidden mail.
func (h *hidden) hasRoom(size uint32) bool {
	bytesFit := h.a.QuotaBytes == 0 || (h.contentBytes+uint64(size))/hiddenQuotas < h.a.QuotaBytes
	countFits := h.a.QuotaMessages == 0 || h.contents/hiddenQuotas < h.a.QuotaMessages
	return bytesFit && countFits
}

// findNewest returns the hidden copies of the content that arrived last. It returns none if that
// content arrived before the given one.
func (h *hidden) findNewest(from mailstore.ContentID) (copiesRow, error) {
	// A content id begins with the time of arrival.
	lower := h.m.HashKey(nil, tabHiddenCopy, h.a.ID, from[:])
	it, err := h.t.Iter(lower, machine.Upper(h.m.AccountKey(nil, tabHiddenCopy, h.a.ID)))
	if err != nil {
		return copiesRow{}, err
	}
	var newest copiesRow
	err = machine.ReadLast(it, func(_, v []byte) error { return newest.decode(v) })
	return newest, err
}

// takeMessage removes a hidden message. The caller gets its reference to its content.
func (h *hidden) takeMessage(id hiddenID) (r MessageRow, err error) {
	key := hiddenKey(&h.m.Keys, h.a.ID, id)
	at, found, err := h.t.Fetch(key, r.decode)
	if err != nil {
		return r, err
	}
	d, err := h.readDeletion(id.deletion)
	if err != nil {
		return r, err
	}
	copies, copiesKey, copiesAt, err := h.readCopies(r.Content)
	if err != nil {
		return r, err
	}
	i := slices.Index(copies.ids, id)
	if !found || d == nil || i < 0 {
		return r, machine.Corrupt("hidden message without deletion or index")
	}
	h.subtractMessages(d, 1, uint64(r.Size))
	copies.ids = slices.Delete(copies.ids, i, i+1)
	if len(copies.ids) == 0 {
		h.contents--
		h.contentBytes -= uint64(r.Size)
	}
	if _, err := putOrDelete(h.t, copiesKey, copiesAt, copies.encode(nil), len(copies.ids) > 0); err != nil {
		return r, err
	}
	return r, h.t.Delete(key, at)
}

// dropMessage ends the time in which a hidden message is recoverable.
func (h *hidden) dropMessage(id hiddenID) error {
	r, err := h.takeMessage(id)
	if err != nil {
		return err
	}
	r.UID = id.uid
	return h.releaseMessage(h.deletions[id.deletion], &r) // takeMessage has read the deletion
}

// scanMessages calls fn for the hidden messages of a deletion, until it returns false.
func (h *hidden) scanMessages(d *hotDeletion, fn func(id hiddenID, size uint32) (bool, error)) error {
	var r MessageRow
	return h.t.Scan(deletionKey(&h.m.Keys, tabHidden, h.a.ID, d.ModSeq), func(k, v []byte) (bool, error) {
		if err := r.decode(v); err != nil {
			return false, err
		}
		uid := mailstore.UID(u32at(k[len(k)-4:])) // the key ends with it
		return fn(hiddenID{d.ModSeq, uid}, r.Size)
	})
}

// dropExpired removes up to limit records of expired deletions, oldest first. A record is a hidden
// message or a deletion itself. If it removes fewer, none is left, and the account is due again when
// its oldest deletion expires.
func (h *hidden) dropExpired(limit int) (dropped int, err error) {
	if h.due == 0 {
		return 0, nil
	}
	err = h.t.Scan(h.m.AccountKey(nil, tabDeletion, h.a.ID), func(key, _ []byte) (more bool, err error) {
		seq := mailstore.ModSeq(binary.BigEndian.Uint64(key[len(key)-8:])) // the key ends with it
		d, err := h.readDeletion(seq)
		if err != nil {
			return false, err
		}
		if !h.checkExpired(d) {
			h.due = h.findExpiry(&d.DeletionRow)
			return false, nil
		}
		messages, err := h.dropMessages(d, limit-dropped)
		dropped += messages
		if err != nil {
			return false, err
		}
		if dropped == limit {
			return false, nil
		}
		h.endDeletion(d)
		dropped++
		return true, nil
	})
	return dropped, err
}

// dropMessages is dropMessage for up to limit hidden messages of a deletion.
func (h *hidden) dropMessages(d *hotDeletion, limit int) (dropped int, err error) {
	err = h.scanMessages(d, func(id hiddenID, _ uint32) (more bool, err error) {
		if dropped == limit {
			return false, nil
		}
		dropped++
		return true, h.dropMessage(id)
	})
	return dropped, err
}

// endDeletion empties a deletion whose hidden messages are gone, so that writeDeletions removes it.
// Messages that are still in the deleted mailbox are purged with that mailbox.
func (h *hidden) endDeletion(d *hotDeletion) {
	h.subtractMessages(d, d.Messages, d.Bytes)
	h.forgetMailbox(d)
}
