package state

import (
	"bytes"
	"math"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// openAccount makes an account. Repeated for one that exists it changes
// nothing; a closed account stays closed, for ids are never reused.
func (m *Mail) openAccount(t *machine.Tx, c *pb.OpenAccount) (*pb.Result, error) {
	id := mailstore.AccountID(c.Account)
	a, err := m.loadAccount(t, id)
	if err != nil {
		return nil, err
	}
	if a != nil {
		if a.Closed {
			return machine.Code(pb.Code_GONE), nil
		}
		in, err := m.loadMailbox(t, id, Inbox)
		if err != nil {
			return nil, err
		}
		if in == nil {
			return machine.Code(pb.Code_NO_MAILBOX), nil
		}
		return &pb.Result{Modseq: uint64(a.ModSeq), Mailbox: uint32(Inbox), UidValidity: in.UIDValidity}, nil
	}
	a = &hotAccount{AccountRow: AccountRow{
		ID: id, QuotaBytes: c.QuotaBytes, QuotaMessages: c.QuotaMessages, NextMailbox: uint32(Inbox),
		// Start the counter at the time in seconds, so that an account recreated after
		// data loss repeats no value that clients remember.
		NextValidity: uint32(max(1, m.now())),
	}}
	m.accounts[id] = a
	seq := m.nextModSeq(a)
	for _, mb := range c.Mailboxes {
		if _, err := m.addMailbox(t, a, mb, seq); err != nil {
			return nil, err
		}
	}
	m.recordEvent(id, 0, seq)
	in := m.boxes[boxKey{id, Inbox}]
	return &pb.Result{Modseq: uint64(seq), Mailbox: uint32(Inbox), UidValidity: in.UIDValidity}, nil
}

// addMailbox creates a mailbox. The caller has checked its name and the limits.
func (m *Mail) addMailbox(
	t *machine.Tx, a *hotAccount, c *pb.CreateMailbox, seq mailstore.ModSeq,
) (*hotMailbox, error) {
	b := &hotMailbox{}
	b.Account = a.ID
	b.ID = mailstore.MailboxID(a.NextMailbox)
	b.UIDValidity = a.NextValidity
	b.UIDNext = 1
	b.RecentFrom = 1
	b.HighestModSeq = seq
	b.SpecialUse = mailstore.SpecialUse(c.SpecialUse)
	b.Hash = mailstore.Hash(c.Name.Hash)
	b.Sealed = bytes.Clone(c.Name.Sealed)
	a.vacant.forgetUses(b.SpecialUse)
	a.NextMailbox++
	a.NextValidity++
	a.Mailboxes++
	a.List++
	m.markDirty(a)
	m.boxes[boxKey{a.ID, b.ID}] = b
	m.touchBox(b)
	if err := m.putName(t, b); err != nil {
		return nil, err
	}
	if !c.Subscribe {
		return b, nil
	}
	return b, m.putSub(t, a, c.Name)
}

// putName adds a mailbox to the name index.
func (m *Mail) putName(t *machine.Tx, b *hotMailbox) error {
	t.Key = m.HashKey(t.Key[:0], tabName, b.Account, b.Hash[:])
	_, err := t.Put(t.Key, machine.Absent, machine.PutUint(nil, uint64(b.ID)))
	return err
}

// dropName removes a mailbox from the name index.
func (m *Mail) dropName(t *machine.Tx, b *hotMailbox) error {
	t.Key = m.HashKey(t.Key[:0], tabName, b.Account, b.Hash[:])
	return t.Delete(t.Key, t.Hash(t.Key, machine.PutUint(nil, uint64(b.ID))))
}

// putSub adds a subscription, unless it exists or the account has too many.
func (m *Mail) putSub(t *machine.Tx, a *hotAccount, n *pb.Name) error {
	key := m.HashKey(nil, tabSub, a.ID, n.Hash)
	found, err := t.Get(key, nil)
	if err != nil || found {
		return err
	}
	if a.Subscriptions >= MaxSubscriptions {
		return nil
	}
	a.Subscriptions++
	m.markDirty(a)
	_, err = t.Put(key, machine.Absent, n.Sealed)
	return err
}

// updateAccount changes an account's quota, and freezes or thaws it.
func (m *Mail) updateAccount(t *machine.Tx, c *pb.UpdateAccount) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if c.QuotaBytes != nil {
		a.QuotaBytes = *c.QuotaBytes
	}
	if c.QuotaMessages != nil {
		a.QuotaMessages = *c.QuotaMessages
	}
	if c.GetFrozen() && !a.Frozen {
		if err := m.holdAll(t, a.ID, mailstore.HoldSuspended); err != nil {
			return nil, err
		}
	}
	if c.Frozen != nil {
		a.Frozen = *c.Frozen
	}
	m.markDirty(a)
	return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
}

// closeAccount leaves a tombstone that stops later deliveries and a late OpenAccount, and queues
// the other rows for Purge. An unknown account also gets one, because its OpenAccount may be in
// flight.
func (m *Mail) closeAccount(t *machine.Tx, c *pb.CloseAccount) (*pb.Result, error) {
	id := mailstore.AccountID(c.Account)
	a, err := m.loadAccount(t, id)
	if err != nil {
		return nil, err
	}
	if a == nil {
		a = &hotAccount{AccountRow: AccountRow{ID: id}}
		m.accounts[id] = a
	}
	if a.Closed {
		return machine.Code(pb.Code_OK), nil
	}
	seq := m.nextModSeq(a)
	a.AccountRow = AccountRow{ID: id, ModSeq: seq, Closed: true}
	t.Key = mailboxKey(&m.Keys, t.Key[:0], tabDying, id, 0)
	if _, err := t.Put(t.Key, machine.Absent, nil); err != nil {
		return nil, err
	}
	err = m.changeHidden(t, id, func(h *hidden) error {
		h.setTime(0)
		return nil
	})
	if err != nil {
		return nil, err
	}
	// The directory closes no preserved account, so this is a preservation whose end has not arrived.
	if err := m.endPreservation(t, a); err != nil {
		return nil, err
	}
	m.recordEvent(id, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, m.closeSender(t, id)
}

// hasListChanged reports whether the mailbox list is not what the proposer saw.
func hasListChanged(a *hotAccount, list *uint64) bool { return list != nil && *list != a.List }

// createMailbox creates a mailbox, which inherits the access list of the parent that the command
// names.
func (m *Mail) createMailbox(t *machine.Tx, c *pb.CreateMailbox) (*pb.Result, error) {
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if hasListChanged(a, c.List) {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	_, taken, err := m.findMailboxID(t, a.ID, c.Name.Hash)
	if err != nil {
		return nil, err
	}
	if taken {
		return machine.Code(pb.Code_MAILBOX_EXISTS), nil
	}
	if a.Mailboxes >= MaxMailboxes || a.NextMailbox == math.MaxUint32 || a.NextValidity == math.MaxUint32 {
		return machine.Code(pb.Code_LIMIT), nil
	}
	parent := mailstore.MailboxID(c.Inherit)
	if len(c.InheritName) > 0 {
		var found bool
		parent, found, err = m.findMailboxID(t, a.ID, c.InheritName)
		if err != nil {
			return nil, err
		}
		if !found {
			return machine.Code(pb.Code_NO_MAILBOX), nil
		}
	}
	rows, room, err := m.readInheritedACL(t, a.ID, parent)
	if err != nil {
		return nil, err
	}
	if !room {
		return machine.Code(pb.Code_LIMIT), nil
	}
	seq := m.nextModSeq(a)
	b, err := m.addMailbox(t, a, c, seq)
	if err != nil {
		return nil, err
	}
	if err := m.inheritACL(t, a.ID, b.ID, rows); err != nil {
		return nil, err
	}
	if err := m.restoreSpecialUses(t, a, b); err != nil {
		return nil, err
	}
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq), Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}, nil
}

// deleteMailbox hides a mailbox immediately. Its inferiors are separate mailboxes and
// stay; the write API decides whether that is allowed.
func (m *Mail) deleteMailbox(t *machine.Tx, c *pb.DeleteMailbox) (*pb.Result, error) {
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if hasListChanged(a, c.List) {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	if b.ID == Inbox { // RFC 9051 section 6.3.5
		return machine.Code(pb.Code_NOT_PERMITTED), nil
	}
	seq := m.nextModSeq(a)
	if err := m.dropName(t, b); err != nil {
		return nil, err
	}
	t.Key = mailboxKey(&m.Keys, t.Key[:0], tabMailbox, a.ID, b.ID)
	if b.at != machine.Absent {
		if err := t.Delete(t.Key, b.at); err != nil {
			return nil, err
		}
	}
	if err := m.markDying(t, a, b, seq); err != nil {
		return nil, err
	}
	if err := m.dropMetadata(t, a.ID, b.ID); err != nil {
		return nil, err
	}
	if err := m.dropACL(t, a.ID, b.ID); err != nil {
		return nil, err
	}
	if err := m.dropImport(t, a.ID, b.ID); err != nil {
		return nil, err
	}
	a.vacant.recordUses(b)
	b.gone = true
	delete(m.boxes, boxKey{a.ID, b.ID})
	a.UsedBytes -= b.Size
	a.UsedMessages -= uint64(b.Exists)
	a.Mailboxes--
	a.List++
	m.recordEvent(a.ID, b.ID, seq)
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// renameMailboxes gives several mailboxes new names at once; they may swap
// names. UIDVALIDITY and MODSEQ stay (H23).
func (m *Mail) renameMailboxes(t *machine.Tx, c *pb.RenameMailboxes) (*pb.Result, error) {
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if hasListChanged(a, c.List) {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	boxes, code, err := m.checkRename(t, a, c)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}

	// All old names go first, because another of the mailboxes may take one.
	for _, b := range boxes {
		if err := m.dropName(t, b); err != nil {
			return nil, err
		}
	}
	for i, b := range boxes {
		if c.Items[i].Trashed {
			a.vacant.recordUses(b)
			b.SpecialUse = 0
		}
		b.Hash = mailstore.Hash(c.Items[i].Name.Hash)
		b.Sealed = slices.Clone(c.Items[i].Name.Sealed)
		m.touchBox(b)
		if err := m.putName(t, b); err != nil {
			return nil, err
		}
		if err := m.restoreSpecialUses(t, a, b); err != nil {
			return nil, err
		}
	}
	seq := m.nextModSeq(a)
	a.List++
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// checkRename returns the mailbox of each item of a rename. It refuses a new name that belongs to a
// mailbox which is not renamed.
func (m *Mail) checkRename(
	t *machine.Tx, a *hotAccount, c *pb.RenameMailboxes,
) (boxes []*hotMailbox, code pb.Code, err error) {
	boxes = make([]*hotMailbox, len(c.Items))
	moving := make(map[mailstore.MailboxID]bool, len(c.Items))
	for i, it := range c.Items {
		boxes[i], err = m.loadMailbox(t, a.ID, mailstore.MailboxID(it.Mailbox))
		if err != nil {
			return nil, 0, err
		}
		if boxes[i] == nil {
			return nil, pb.Code_NO_MAILBOX, nil
		}
		if boxes[i].ID == Inbox {
			return nil, pb.Code_NOT_PERMITTED, nil
		}
		moving[boxes[i].ID] = true
	}
	for _, it := range c.Items {
		holder, taken, err := m.findMailboxID(t, a.ID, it.Name.Hash)
		if err != nil {
			return nil, 0, err
		}
		if taken && !moving[holder] {
			return nil, pb.Code_MAILBOX_EXISTS, nil
		}
	}
	return boxes, pb.Code_OK, nil
}

// subscribe adds or removes a subscription.
func (m *Mail) subscribe(t *machine.Tx, c *pb.Subscribe) (*pb.Result, error) {
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	key := m.HashKey(nil, tabSub, a.ID, c.Name.Hash)
	old, found, err := t.Fetch(key, nil)
	if err != nil {
		return nil, err
	}
	res := &pb.Result{Modseq: uint64(a.ModSeq)}
	switch {
	case found == !c.Remove: // it is already as the command wants it
		return res, nil
	case c.Remove:
		if err := t.Delete(key, old); err != nil {
			return nil, err
		}
		a.Subscriptions--
	case a.Subscriptions >= MaxSubscriptions:
		return machine.Code(pb.Code_LIMIT), nil
	default:
		if err := m.putSub(t, a, c.Name); err != nil {
			return nil, err
		}
	}
	seq := m.nextModSeq(a)
	a.List++
	m.recordEvent(a.ID, 0, seq)
	res.Modseq = uint64(seq)
	return res, nil
}

// touchRecent raises the low-water mark of \Recent. It emits no event.
func (m *Mail) touchRecent(t *machine.Tx, c *pb.TouchRecent) (*pb.Result, error) {
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	if to := min(mailstore.UID(c.Uid), b.UIDNext); to > b.RecentFrom {
		b.RecentFrom = to
		m.touchBox(b)
	}
	return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
}
