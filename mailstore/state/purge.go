package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// purgeDeleted removes the rows of deleted mailboxes and closed accounts, expired deletions,
// queue history and operations, up to a number of records, oldest ids first.
func (m *Mail) purgeDeleted(t *machine.Tx, c *pb.Purge) (*pb.Result, error) {
	left := int(c.Limit)
	more := false
	for left > 0 {
		a, box, found, err := m.firstDying(t)
		if err != nil {
			return nil, err
		}
		if !found {
			break
		}
		n, done, err := m.purgeOne(t, a, box, left)
		if err != nil {
			return nil, err
		}
		left -= n
		if !done {
			more = true
			break
		}
	}
	if left == 0 && !more {
		_, _, found, err := m.firstDying(t)
		if err != nil {
			return nil, err
		}
		more = found
	}
	n, err := m.purgeSent(t, left)
	if err != nil {
		return nil, err
	}
	expired, err := m.expireMemory(t, left-n)
	if err != nil {
		return nil, err
	}
	n += expired
	expired, err = m.expireDeletions(t, left-n)
	if err != nil {
		return nil, err
	}
	n += expired
	left -= n
	more = more || (n > 0 && left == 0)
	if left == 0 {
		// Whether one is left must not depend on whether this node has looked at
		// the oldest since it started.
		if err := m.FindHead(t); err != nil {
			return nil, err
		}
	}
	ops, err := m.Forget(t, left)
	return &pb.Result{More: more || ops}, err
}

func (m *Mail) firstDying(t *machine.Tx) (a mailstore.AccountID, box mailstore.MailboxID, found bool, err error) {
	p := m.TableKey(nil, tabDying)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		k = k[len(p):]
		if len(k) != 12 {
			return false, machine.Corrupt("dying queue")
		}
		a, box, found = mailstore.AccountID(binary.BigEndian.Uint64(k)), mailstore.MailboxID(binary.BigEndian.Uint32(k[8:])), true
		return false, nil
	})
	return a, box, found, err
}

// purgeOne removes up to limit records of a dying mailbox or account, and its
// place in the queue when nothing is left.
func (m *Mail) purgeOne(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID, limit int) (n int, done bool, err error) {
	key := mailboxKey(&m.Keys, nil, tabDying, a, box)
	var deletion mailstore.ModSeq
	at, found, err := t.Fetch(key, decodeDying(&deletion))
	if err != nil || !found {
		return 0, true, err
	}
	messages := mailboxKey(&m.Keys, nil, tabMessage, a, box)
	plain := [][]byte{mailboxKey(&m.Keys, nil, tabVanished, a, box)}
	if box == 0 {
		// Flush the cached rows, so that they can be removed like the others.
		if err := m.Flush(t); err != nil {
			return 0, false, err
		}
		for k := range m.boxes {
			if k.a == a {
				delete(m.boxes, k)
			}
		}
		messages = m.AccountKey(nil, tabMessage, a)
		plain = nil
		for _, tab := range []byte{tabVanished, tabMailbox, tabName, tabSub, tabKeyword, tabKeywordHash, tabMetadata, tabACL, tabImport, tabValidity, tabMemoryUse, tabScripts, tabScriptText} {
			plain = append(plain, m.AccountKey(nil, tab, a))
		}
	}
	if err := m.changeHidden(t, a, func(h *hidden) (err error) {
		if box == 0 {
			n, err = h.dropExpired(limit)
			if err != nil {
				return err
			}
		}
		k, err := m.purgeMessages(t, a, messages, limit-n, func(r *MessageRow) error { return h.takeOver(deletion, r) })
		n += k
		return err
	}); err != nil {
		return n, false, err
	}
	if box == 0 {
		keys, err := m.purgeMemory(t, a, limit-n)
		n += keys
		if err != nil {
			return n, false, err
		}
		events, err := m.purgeTrace(t, a, limit-n)
		n += events
		if err != nil {
			return n, false, err
		}
	}
	for _, p := range plain {
		if n >= limit {
			return n, false, nil
		}
		k, err := m.purgeRows(t, p, limit-n)
		if err != nil {
			return n, false, err
		}
		n += k
	}
	if n >= limit {
		return n, false, nil
	}
	return n + 1, true, t.Delete(key, at)
}

// purgeMessages removes up to limit message rows. release gets each one's reference to its
// content.
func (m *Mail) purgeMessages(t *machine.Tx, a mailstore.AccountID, prefix []byte, limit int, release func(*MessageRow) error) (int, error) {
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
		if err := m.dropModSeq(t, a, w.box, &w.row); err != nil {
			return i, err
		}
		if err := release(&w.row.MessageRow); err != nil {
			return i, err
		}
	}
	return len(vs), nil
}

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
func saturatingAdd(n, by uint32) uint32 { return uint32(min(uint64(n)+uint64(by), 1<<32-1)) }
