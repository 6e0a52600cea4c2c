package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/cluster"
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

func (m *Mail) openHandoff(t *machine.Tx, c *pb.OpenHandoff) (*pb.Result, error) {
	key := m.IDKey(nil, tabHandoff, c.Id)
	found, err := t.Get(key, nil)
	if err != nil {
		return nil, err
	}
	if found {
		return machine.Code(pb.Code_EXISTS), nil
	}
	h := HandoffRow{Time: m.EntryTime(), Body: cluster.BodyRef{ID: mailstore.BodyID(c.Body), Size: c.BodySize}}
	for _, it := range c.Items {
		h.Items = append(h.Items, HandoffItem{
			Group:   cluster.GroupID(it.Group),
			Op:      cluster.OpID(it.Op),
			Command: it.Command,
		})
	}
	if err := m.refBody(t, h.Body.ID, h.Body.Size); err != nil {
		return nil, err
	}
	_, err = t.Put(key, machine.Absent, h.encode(nil))
	return machine.Code(pb.Code_OK), err
}

func (m *Mail) closeHandoff(t *machine.Tx, c *pb.CloseHandoff) (*pb.Result, error) {
	key := m.IDKey(nil, tabHandoff, c.Id)
	var h HandoffRow
	var old machine.Sum
	found, err := t.Get(key, func(v []byte) error {
		old = t.Hash(key, v)
		return h.decode(v)
	})
	if err != nil {
		return nil, err
	}
	if !found {
		return machine.Code(pb.Code_NO_SUCH), nil
	}
	if err := t.Delete(key, old); err != nil {
		return nil, err
	}
	return machine.Code(pb.Code_OK), m.unrefBody(t, h.Body.ID)
}

// jumpCounters raises every counter that clients remember, in one step (R23, H18): it
// is the first command after a loss, and its cost does not matter.
func (m *Mail) jumpCounters(t *machine.Tx, c *pb.Jump) (*pb.Result, error) {
	if err := m.Flush(t); err != nil {
		return nil, err
	}
	var accounts []mailstore.AccountID
	err := t.Scan(m.TableKey(nil, tabAccount), func(k, _ []byte) (bool, error) {
		if len(k) != machine.PrefixLen+1+8 {
			return false, machine.Corrupt("account key")
		}
		accounts = append(accounts, mailstore.AccountID(binary.BigEndian.Uint64(k[machine.PrefixLen+1:])))
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	for _, id := range accounts {
		if err := m.jumpAccount(t, id, c); err != nil {
			return nil, err
		}
	}
	// The lost history may have delivered these entries already.
	return machine.Code(pb.Code_OK), m.holdAll(t, 0, mailstore.HoldRestored)
}

func (m *Mail) jumpAccount(t *machine.Tx, id mailstore.AccountID, c *pb.Jump) error {
	a, err := m.accountRow(t, id)
	if err != nil || a == nil || a.Closed {
		return err
	}
	a.ModSeq += mailstore.ModSeq(c.Modseqs)
	a.NextMailbox = saturatingAdd(a.NextMailbox, c.Uids)
	a.NextValidity = saturatingAdd(a.NextValidity, c.Uids/validityShare)
	a.List += c.Modseqs
	seq := m.nextModSeq(a)
	boxes, err := m.listMailboxIDs(t, id)
	if err != nil {
		return err
	}
	for _, mb := range boxes {
		b, err := m.mailboxRow(t, id, mb)
		if err != nil {
			return err
		}
		b.UIDNext = mailstore.UID(saturatingAdd(uint32(b.UIDNext), c.Uids))
		b.HighestModSeq = seq
		m.touchBox(b)
		m.recordEvent(id, mb, seq)
	}
	return nil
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
