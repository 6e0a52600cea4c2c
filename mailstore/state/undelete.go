package state

import (
	"math"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// deleteMessages expunges messages. With an undelete time it hides those that the account has in
// no other mailbox, because COPY and EXPUNGE together are a move.
func (m *Mail) deleteMessages(
	t *machine.Tx, a *hotAccount, b *hotMailbox, rs []row, seq mailstore.ModSeq, replaced bool,
) error {
	if err := m.removeMessages(t, a, b, rs, seq); err != nil {
		return err
	}
	u, err := m.readUndelete(t, a)
	if err != nil {
		return err
	}
	if u.Seconds == 0 {
		return m.releaseMessages(t, a, b, rs)
	}
	return m.changeHidden(t, a.ID, func(h *hidden) error {
		d := h.addDeletion(b, seq)
		d.Replaced = replaced
		for i := range rs {
			if err := h.hideIfLastCopy(d, &rs[i].MessageRow); err != nil {
				return err
			}
		}
		return nil
	})
}

// hideIfLastCopy hides an expunged message, or drops it if a mailbox has another copy.
func (h *hidden) hideIfLastCopy(d *hotDeletion, r *MessageRow) error {
	visible, err := h.hasVisibleCopy(r.Content)
	if err != nil {
		return err
	}
	if visible {
		return h.releaseMessage(d, r)
	}
	h.addMessages(d, 1, uint64(r.Size))
	return h.hideMessage(d, r)
}

// markDying leaves the messages of a deleted mailbox to Purge, which hides them all if the
// account has an undelete time.
func (m *Mail) markDying(t *machine.Tx, a *hotAccount, b *hotMailbox, seq mailstore.ModSeq) error {
	if err := m.preserveName(t, a, b); err != nil {
		return err
	}
	return m.changeHidden(t, a.ID, func(h *hidden) error {
		var value []byte
		if h.Seconds > 0 {
			value = machine.PutUint(nil, uint64(seq))
			d := h.addDeletion(b, seq)
			h.addMessages(d, uint64(b.Exists), b.Size)
			// Beyond the limit, only mailboxes with messages come back.
			d.Whole = h.mailboxes < MaxMailboxes
			if d.Whole {
				h.mailboxes++
			}
		}
		_, err := t.Put(mailboxKey(&m.Keys, nil, tabDying, a.ID, b.ID), machine.Absent, value)
		return err
	})
}

// setUndelete changes an account's undelete time.
func (m *Mail) setUndelete(t *machine.Tx, c *pb.SetUndelete) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	return machine.Code(code), m.changeHidden(t, a.ID, func(h *hidden) error {
		h.setTime(c.Seconds)
		return nil
	})
}

// purgeHidden makes all of an account's deletions expire, and begins to remove them.
func (m *Mail) purgeHidden(t *machine.Tx, c *pb.PurgeDeleted) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	res := new(pb.Result)
	return res, m.changeHidden(t, a.ID, func(h *hidden) error {
		h.expired = a.ModSeq
		h.due = max(m.EntryTime(), 1)
		n, err := h.dropExpired(int(c.Limit))
		res.More = n == int(c.Limit)
		return err
	})
}

// expireDeletions removes up to limit records of the accounts that are due.
func (m *Mail) expireDeletions(t *machine.Tx, limit int) (n int, err error) {
	p := m.TableKey(nil, tabUndeleteDue)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		due, a, err := splitDue(k[len(p):])
		if err != nil {
			return false, err
		}
		if n >= limit || due > m.EntryTime() {
			return false, nil
		}
		return true, m.changeHidden(t, a, func(h *hidden) error {
			dropped, err := h.dropExpired(limit - n)
			n += max(dropped, 1)
			return err
		})
	})
	return n, err
}

// hasDueDeletions reports whether expireDeletions has work.
func (m *Mail) hasDueDeletions(t *machine.Tx) (isDue bool, err error) {
	p := m.TableKey(nil, tabUndeleteDue)
	err = t.Scan(p, func(k, _ []byte) (bool, error) {
		due, _, err := splitDue(k[len(p):])
		isDue = due <= m.EntryTime()
		return false, err
	})
	return isDue, err
}

// undeleteMessages brings hidden messages back, as far as the quota allows. It refuses only if
// it can change nothing.
func (m *Mail) undeleteMessages(t *machine.Tx, c *pb.Undelete) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	var wanted []mailstore.ModSeq
	var dying mailstore.MailboxID
	u, err := m.readUndelete(t, a)
	if err != nil {
		return nil, err
	}
	for _, seq := range c.Deletions {
		d := DeletionRow{ModSeq: mailstore.ModSeq(seq)}
		found, err := t.Get(deletionKey(&m.Keys, tabDeletion, a.ID, d.ModSeq), d.decode)
		if err != nil {
			return nil, err
		}
		if !found || u.findExpiry(&d) <= m.EntryTime() {
			continue
		}
		wanted = append(wanted, d.ModSeq)
		found, err = t.Get(mailboxKey(&m.Keys, nil, tabDying, a.ID, d.Mailbox), nil)
		if err != nil {
			return nil, err
		}
		if found {
			dying = d.Mailbox
		}
	}
	if dying != 0 {
		// Its messages are not all hidden yet.
		_, _, err := m.purgeDying(t, a.ID, dying, int(c.Limit))
		return &pb.Result{More: true}, err
	}
	res := new(pb.Result)
	if len(wanted) == 0 {
		return res, nil
	}
	return res, m.changeHidden(t, a.ID, func(h *hidden) error {
		r := restoring{hidden: h, result: res, limit: c.Limit}
		for _, uids := range c.Uids {
			r.only = r.only.AddRange(mailstore.Range{First: mailstore.UID(uids.First), Last: mailstore.UID(uids.Last)})
		}
		return r.restoreAll(c, wanted)
	})
}

// restoring is one Undelete command.
type restoring struct {
	*hidden
	result *pb.Result
	limit  uint32
	only   mailstore.UIDSet // the former UIDs of the wanted messages; empty for all
	to     *hotMailbox
	seq    mailstore.ModSeq // 0 until something changes
}

// takeModSeq returns the command's modification sequence.
func (r *restoring) takeModSeq() mailstore.ModSeq {
	if r.seq == 0 {
		r.seq = r.m.nextModSeq(r.a)
	}
	return r.seq
}

// restoreAll restores the messages of the wanted deletions, until a limit is reached.
func (r *restoring) restoreAll(c *pb.Undelete, wanted []mailstore.ModSeq) error {
	last, err := r.readDeletion(wanted[len(wanted)-1])
	if err != nil {
		return err
	}
	r.result.Code, err = r.openDestination(c, last.UIDNext)
	if err != nil {
		return err
	}
	if r.to == nil {
		return nil
	}
	for _, seq := range wanted {
		d, err := r.readDeletion(seq)
		if err != nil {
			return err
		}
		if err := r.scanMessages(d, r.restoreMessage); err != nil {
			return err
		}
		if r.result.More {
			break
		}
		if d.Whole {
			r.takeModSeq()
			r.forgetMailbox(d)
		}
	}
	if r.seq != 0 {
		r.result.Code = pb.Code_OK // the next command reports what stopped this one
	}
	return nil
}

// openDestination sets r.to, or returns the reason why not. A mailbox that it creates has a new id
// and UIDVALIDITY. Its UIDs continue at next, unless that would leave too few.
func (r *restoring) openDestination(c *pb.Undelete, next mailstore.UID) (_ pb.Code, err error) {
	m, t, a := r.m, r.t, r.a
	if len(c.Create) == 0 {
		r.to, err = m.loadMailbox(t, a.ID, mailstore.MailboxID(c.Mailbox))
		if err != nil {
			return 0, err
		}
		if r.to == nil {
			return pb.Code_NO_MAILBOX, nil
		}
		return pb.Code_OK, nil
	}
	r.to, err = m.findBoxByHash(t, a.ID, c.Create[len(c.Create)-1].Name.Hash)
	if err != nil {
		return 0, err
	}
	if r.to != nil {
		return pb.Code_OK, nil
	}
	n := uint32(len(c.Create))
	if a.Mailboxes+n > MaxMailboxes || max(a.NextMailbox, a.NextValidity) >= math.MaxUint32-n {
		return pb.Code_LIMIT, nil
	}
	for _, create := range c.Create {
		r.to, err = m.findBoxByHash(t, a.ID, create.Name.Hash)
		if err != nil {
			return 0, err
		}
		if r.to == nil {
			r.to, err = m.addMailbox(t, a, create, r.takeModSeq())
			if err != nil {
				return 0, err
			}
			r.result.Created++
		}
	}
	if next < maxUID/2 {
		r.to.UIDNext = next
		r.to.RecentFrom = next
	}
	m.recordEvent(a.ID, 0, r.seq)
	return pb.Code_OK, nil
}

// restoreMessage moves one hidden message to the destination if it is wanted, or sets More.
func (r *restoring) restoreMessage(id hiddenID, size uint32) (bool, error) {
	switch {
	case len(r.only) > 0 && !r.only.Contains(id.uid):
		return true, nil
	case exceedsQuota(r.a, uint64(size), 1, 0, 0):
		r.result.Code = pb.Code_OVER_QUOTA
	case !canAddMessages(r.to, 1):
		r.result.Code = pb.Code_LIMIT
	case r.result.Restored < r.limit:
		row, err := r.takeMessage(id)
		if err != nil {
			return false, err
		}
		r.result.Restored++
		row.UID = r.to.UIDNext
		row.ModSeq = r.takeModSeq()
		row.SaveDate = r.m.now()
		row.Flags &^= mailstore.FlagDeleted
		return true, r.m.insertMessageRow(r.t, r.a, r.to, &row)
	}
	r.result.More = true
	return false, nil
}
