package state

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// purgeDeleted removes the rows of deleted mailboxes and closed accounts, expired deletions,
// queue history and operations, up to a number of records, oldest ids first.
func (m *Mail) purgeDeleted(t *machine.Tx, c *pb.Purge) (*pb.Result, error) {
	left, more, err := m.purgeAllDying(t, int(c.Limit))
	if err != nil {
		return nil, err
	}
	if left == 0 && !more {
		more, err = m.hasDueDeletions(t)
		if err != nil {
			return nil, err
		}
	}
	expired, err := m.purgeExpired(t, left)
	if err != nil {
		return nil, err
	}
	left -= expired
	if expired > 0 && left == 0 {
		more = true
	}

	if left == 0 {
		// Whether an operation is left must not depend on whether this node has looked at
		// the oldest since it started.
		if err := m.FindHead(t); err != nil {
			return nil, err
		}
	}
	moreOperations, err := m.Forget(t, left)
	if err != nil {
		return nil, err
	}
	return &pb.Result{More: more || moreOperations}, nil
}

// purgeAllDying removes up to limit records of deleted mailboxes and closed accounts. It returns
// the rest of the limit, and whether there are more such records.
func (m *Mail) purgeAllDying(t *machine.Tx, limit int) (left int, more bool, err error) {
	left = limit
	for left > 0 {
		a, box, found, err := m.findFirstDying(t)
		if err != nil {
			return 0, false, err
		}
		if !found {
			return left, false, nil
		}
		n, done, err := m.purgeDying(t, a, box, left)
		if err != nil {
			return 0, false, err
		}
		left -= n
		if !done {
			return left, true, nil
		}
	}
	_, _, more, err = m.findFirstDying(t)
	return left, more, err
}

// purgeExpired removes up to limit expired records: of the queue's history, of what scripts
// remember, of deletions and of preservations. It returns their number.
func (m *Mail) purgeExpired(t *machine.Tx, limit int) (int, error) {
	entries, err := m.purgeSent(t, limit)
	if err != nil {
		return 0, err
	}
	keys, err := m.expireMemory(t, limit-entries)
	if err != nil {
		return 0, err
	}
	deletions, err := m.expireDeletions(t, limit-entries-keys)
	if err != nil {
		return 0, err
	}
	preserved, err := m.purgeEnded(t, limit-entries-keys-deletions)
	if err != nil {
		return 0, err
	}
	return entries + keys + deletions + preserved, nil
}

// findFirstDying returns the first deleted mailbox or closed account that waits for Purge.
func (m *Mail) findFirstDying(t *machine.Tx) (a mailstore.AccountID, box mailstore.MailboxID, found bool, err error) {
	p := m.TableKey(nil, tabDying)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		k = k[len(p):]
		if len(k) != 12 {
			return false, machine.Corrupt("dying queue")
		}
		a = mailstore.AccountID(binary.BigEndian.Uint64(k))
		box = mailstore.MailboxID(binary.BigEndian.Uint32(k[8:]))
		found = true
		return false, nil
	})
	return a, box, found, err
}

// closedTables are the tables of a closed account whose rows Purge removes without reading them.
var closedTables = []byte{
	tabVanished, tabMailbox, tabName, tabSub, tabKeyword, tabKeywordHash, tabMetadata, tabACL,
	tabImport, tabValidity, tabMemoryUse, tabScripts, tabScriptText,
}

// purgeDying removes up to limit records of a deleted mailbox or, with mailbox 0, of a closed
// account. When nothing is left, it removes the row in tabDying and reports that it is done.
func (m *Mail) purgeDying(
	t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID, limit int,
) (n int, done bool, err error) {
	key := mailboxKey(&m.Keys, nil, tabDying, a, box)
	var deletion mailstore.ModSeq
	at, found, err := t.Fetch(key, decodeDying(&deletion))
	if err != nil {
		return 0, false, err
	}
	if !found {
		return 0, true, nil
	}
	if box == 0 {
		n, err = m.purgeAccount(t, a, deletion, limit)
	} else {
		n, err = m.purgeMailbox(t, a, box, deletion, limit)
	}
	if err != nil {
		return 0, false, err
	}
	if n >= limit {
		return n, false, nil
	}
	return n + 1, true, t.Delete(key, at)
}

// purgeMailbox removes up to limit records of a deleted mailbox, and returns their number. Its
// messages go to the given deletion, if that is recoverable.
func (m *Mail) purgeMailbox(
	t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID, deletion mailstore.ModSeq, limit int,
) (int, error) {
	n := 0
	err := m.changeHidden(t, a, func(h *hidden) (err error) {
		n, err = h.takeOverAll(mailboxKey(&m.Keys, nil, tabMessage, a, box), deletion, limit)
		return err
	})
	if err != nil {
		return 0, err
	}
	if n >= limit {
		return n, nil
	}
	vanished, err := m.purgeRows(t, mailboxKey(&m.Keys, nil, tabVanished, a, box), limit-n)
	if err != nil {
		return 0, err
	}
	return n + vanished, nil
}

// purgeAccount removes up to limit records of a closed account, and returns their number.
func (m *Mail) purgeAccount(t *machine.Tx, a mailstore.AccountID, deletion mailstore.ModSeq, limit int) (int, error) {
	// Flush the cached rows, so that they can be removed like the others.
	if err := m.Flush(t); err != nil {
		return 0, err
	}
	maps.DeleteFunc(m.boxes, func(k boxKey, _ *hotMailbox) bool { return k.a == a })

	n := 0
	err := m.changeHidden(t, a, func(h *hidden) error {
		expired, err := h.dropExpired(limit)
		if err != nil {
			return err
		}
		messages, err := h.takeOverAll(m.AccountKey(nil, tabMessage, a), deletion, limit-expired)
		n = expired + messages
		return err
	})
	if err != nil {
		return 0, err
	}
	keys, err := m.purgeMemory(t, a, limit-n)
	if err != nil {
		return 0, err
	}
	n += keys
	events, err := m.purgeTrace(t, a, limit-n)
	if err != nil {
		return 0, err
	}
	n += events
	preserved, err := m.purgePreserved(t, a, limit-n)
	if err != nil {
		return 0, err
	}
	n += preserved

	for _, tab := range closedTables {
		if n >= limit {
			break
		}
		rows, err := m.purgeRows(t, m.AccountKey(nil, tab, a), limit-n)
		if err != nil {
			return 0, err
		}
		n += rows
	}
	return n, nil
}

// takeOverAll removes up to limit message rows under prefix, and passes each to takeOver.
func (h *hidden) takeOverAll(prefix []byte, deletion mailstore.ModSeq, limit int) (int, error) {
	return h.m.purgeMessages(h.t, h.a.ID, prefix, limit, func(box mailstore.MailboxID, r *MessageRow) error {
		return h.takeOver(box, deletion, r)
	})
}

// purgeMessages removes up to limit message rows. release gets each one's reference to its
// content.
func (m *Mail) purgeMessages(
	t *machine.Tx, a mailstore.AccountID, prefix []byte, limit int, release func(mailstore.MailboxID, *MessageRow) error,
) (int, error) {
	type victim struct {
		key []byte
		box mailstore.MailboxID
		row row
	}
	var vs []victim
	err := t.Scan(prefix, func(k, v []byte) (bool, error) {
		if len(vs) == limit {
			return false, nil
		}
		w := victim{key: slices.Clone(k), row: row{at: t.Hash(k, v)}}
		w.box = mailstore.MailboxID(binary.BigEndian.Uint32(k[len(k)-8:]))
		w.row.UID = mailstore.UID(binary.BigEndian.Uint32(k[len(k)-4:]))
		if err := w.row.decode(v); err != nil {
			return false, err
		}
		vs = append(vs, w)
		return true, nil
	})
	if err != nil {
		return 0, err
	}
	for i := range vs {
		w := &vs[i]
		if err := t.Delete(w.key, w.row.at); err != nil {
			return i, err
		}
		m.modSeqs.removeMessage(boxKey{a, w.box}, &w.row.MessageRow)
		if err := release(w.box, &w.row.MessageRow); err != nil {
			return i, err
		}
	}
	return len(vs), nil
}

// purgeRows removes up to limit rows under prefix, and returns their number.
func (m *Mail) purgeRows(t *machine.Tx, prefix []byte, limit int) (int, error) {
	n := 0
	err := t.Scan(prefix, func(k, v []byte) (bool, error) {
		if n == limit {
			return false, nil
		}
		n++
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	return n, err
}

// listMailboxIDs returns the ids of an account's mailboxes. The caller has flushed the cached rows.
func (m *Mail) listMailboxIDs(t *machine.Tx, id mailstore.AccountID) ([]mailstore.MailboxID, error) {
	var boxes []mailstore.MailboxID
	err := t.Scan(m.AccountKey(nil, tabMailbox, id), func(k, _ []byte) (bool, error) {
		boxes = append(boxes, mailstore.MailboxID(binary.BigEndian.Uint32(k[len(k)-4:])))
		return true, nil
	})
	return boxes, err
}

// saturatingAdd adds without wrapping around: a counter at its end refuses further
// use, it never begins again.
func saturatingAdd(n, by uint32) uint32 { return uint32(min(uint64(n)+uint64(by), math.MaxUint32)) }
