package state

// This file keeps the mail of a preserved account. A message is preserved at the moment when its
// content would be removed. Until then everything happens as in any other account, so its user sees
// no difference.

import (
	"bytes"
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// hotPreservation is a decoded row with its hash.
type hotPreservation struct {
	PreservationRow
	at machine.Sum
}

// readPreservation returns an account's row of tabPreservation, which stays cached with the account.
func (m *Mail) readPreservation(t *machine.Tx, a *hotAccount) (*hotPreservation, error) {
	if a.preservation != nil {
		return a.preservation, nil
	}
	p := new(hotPreservation)
	at, _, err := t.Fetch(m.AccountKey(nil, tabPreservation, a.ID), p.decode)
	if err != nil {
		return nil, err
	}
	p.at = at
	a.preservation = p
	return p, nil
}

// writePreservation writes the row that readPreservation has returned, or removes it if it is zero.
func (m *Mail) writePreservation(t *machine.Tx, a *hotAccount) error {
	p := a.preservation
	keep := p.PreservationRow != PreservationRow{}
	at, err := putOrDelete(t, m.AccountKey(nil, tabPreservation, a.ID), p.at, p.encode(nil), keep)
	if err != nil {
		return err
	}
	p.at = at
	return nil
}

// isPreserved reports whether an account is preserved.
func (m *Mail) isPreserved(t *machine.Tx, a *hotAccount) (bool, error) {
	p, err := m.readPreservation(t, a)
	if err != nil {
		return false, err
	}
	return p.Active, nil
}

// setPreserved begins, confirms or ends an account's preservation. An end names the version that its
// proposer has read, so a late one cannot end a preservation that was confirmed since.
func (m *Mail) setPreserved(t *machine.Tx, c *pb.SetPreserved) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	p, err := m.readPreservation(t, a)
	if err != nil {
		return nil, err
	}
	if !c.Preserved && c.Version != p.Version {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	p.Active = c.Preserved
	if c.Preserved {
		// The time keeps a version from recurring after Purge has removed the row.
		p.Version = max(p.Version+1, m.EntryTime())
	}
	return machine.Code(pb.Code_OK), m.writePreservation(t, a)
}

// endPreservation ends the preservation of an account, if it has one. Purge removes what it has kept.
func (m *Mail) endPreservation(t *machine.Tx, a *hotAccount) error {
	p, err := m.readPreservation(t, a)
	if err != nil {
		return err
	}
	p.Active = false
	return m.writePreservation(t, a)
}

// releaseMessage gives up the reference of a deleted message to its content. If that is the last one
// in a preserved account, the message is preserved instead. Every deletion by a user, an operator
// or an expiry ends here.
func (m *Mail) releaseMessage(t *machine.Tx, a *hotAccount, from PreservedFolder, r *MessageRow) error {
	isShared, err := m.refContent(t, a.ID, r.Content, -1)
	if err != nil || isShared {
		return err
	}
	preserved, err := m.isPreserved(t, a)
	if err != nil {
		return err
	}
	if !preserved {
		return m.removeContent(t, a.ID, r.Content)
	}
	return m.preserveMessage(t, a, from, r)
}

// releaseMessages is releaseMessage for messages that were expunged from one mailbox.
func (m *Mail) releaseMessages(t *machine.Tx, a *hotAccount, b *hotMailbox, rs []row) error {
	preserved, err := m.isPreserved(t, a)
	if err != nil {
		return err
	}
	if !preserved {
		return m.releaseContents(t, a.ID, rs)
	}
	for i := range rs {
		if err := m.releaseMessage(t, a, PreservedFolder{b.ID, b.NameRow}, &rs[i].MessageRow); err != nil {
			return err
		}
	}
	return nil
}

// preserveMessage stores a message that holds the only reference to its content, in an account that
// is preserved.
func (m *Mail) preserveMessage(t *machine.Tx, a *hotAccount, from PreservedFolder, r *MessageRow) error {
	if err := m.leaveThreads(t, a.ID, r.Content); err != nil {
		return err
	}
	if err := m.putPreservedFolder(t, a.ID, from); err != nil {
		return err
	}
	if _, err := t.Put(preservedKey(&m.Keys, a.ID, from.ID, r.UID), machine.Absent, r.encode(nil)); err != nil {
		return err
	}
	a.preservation.Messages++
	a.preservation.Bytes += uint64(r.Size)
	return m.writePreservation(t, a)
}

// leaveThreads removes the thread hashes of a content. Otherwise a later reply would get the THREADID
// of the preserved message, and so reveal it.
func (m *Mail) leaveThreads(t *machine.Tx, a mailstore.AccountID, id mailstore.ContentID) error {
	key := m.HashKey(nil, tabContent, a, id[:])
	c := ContentRow{ID: id}
	at, found, err := t.Fetch(key, func(v []byte) error { return c.decode(slices.Clone(v)) })
	if err != nil {
		return err
	}
	if !found {
		return machine.Corrupt("message without content")
	}
	for _, h := range c.Threads {
		if err := m.dropThread(t, a, h); err != nil {
			return err
		}
	}
	c.Threads = nil
	c.Own = false
	_, err = t.Put(key, at, c.encode(nil))
	return err
}

// putPreservedFolder lists a mailbox as one with preserved messages. Without a name, it leaves the
// name that is listed.
func (m *Mail) putPreservedFolder(t *machine.Tx, a mailstore.AccountID, f PreservedFolder) error {
	key := mailboxKey(&m.Keys, nil, tabPreservedFolder, a, f.ID)
	var old PreservedFolder
	at, found, err := t.Fetch(key, old.decode)
	if err != nil {
		return err
	}
	if found && (len(f.Sealed) == 0 || f.Hash == old.Hash) {
		return nil
	}
	_, err = t.Put(key, at, f.encode(nil))
	return err
}

// preserveName keeps the name of a mailbox that is being deleted, for the messages that Purge will
// preserve.
func (m *Mail) preserveName(t *machine.Tx, a *hotAccount, b *hotMailbox) error {
	preserved, err := m.isPreserved(t, a)
	if err != nil {
		return err
	}
	if !preserved || b.Exists == 0 {
		return nil
	}
	return m.putPreservedFolder(t, a.ID, PreservedFolder{b.ID, b.NameRow})
}

// preserveUnstored keeps a delivered message that a preserved account's script has put into no
// mailbox, or only with an edited header.
func (m *Mail) preserveUnstored(t *machine.Tx, a *hotAccount, p *pb.Placed) error {
	preserved, err := m.isPreserved(t, a)
	if err != nil || !preserved {
		return err
	}
	stored, err := m.isContentKnown(t, a, p.Content.Id)
	if err != nil || stored {
		return err
	}
	thread, err := m.addContent(t, a, p.Content)
	if err != nil {
		return err
	}
	a.preservation.lastUnstored++
	return m.preserveMessage(t, a, PreservedFolder{ID: Unstored}, &MessageRow{
		UID:          a.preservation.lastUnstored,
		InternalDate: p.InternalDate,
		Zone:         p.Zone,
		SaveDate:     m.now(),
		Size:         p.Content.Size,
		Content:      mailstore.ContentID(p.Content.Id),
		Thread:       thread,
	})
}

// preserveEvent keeps an expiring event of the trace, if its account is preserved. value is its row.
func (m *Mail) preserveEvent(t *machine.Tx, r *TraceRow, value []byte) error {
	a, err := m.loadAccount(t, r.Account)
	if err != nil || a == nil {
		return err
	}
	preserved, err := m.isPreserved(t, a)
	if err != nil || !preserved {
		return err
	}
	a.preservation.lastEvent++
	key := append(preservedEventKey(&m.Keys, a.ID, a.preservation.lastEvent), byte(r.Ring))
	if _, err := t.Put(key, machine.Absent, bytes.Clone(value)); err != nil {
		return err
	}
	return m.writePreservation(t, a)
}

// purgeEnded removes up to limit records of the preservations that have ended, and returns their number.
func (m *Mail) purgeEnded(t *machine.Tx, limit int) (n int, err error) {
	table := m.TableKey(nil, tabPreservation)
	err = t.Scan(table, func(k, v []byte) (bool, error) {
		var p PreservationRow
		if len(k) != len(table)+8 || p.decode(v) != nil {
			return false, machine.Corrupt("preservation")
		}
		if p.Active {
			return true, nil
		}
		purged, err := m.purgePreserved(t, mailstore.AccountID(binary.BigEndian.Uint64(k[len(table):])), limit-n)
		n += purged
		return n < limit, err
	})
	return n, err
}

// purgePreserved removes up to limit records of an account that is not preserved any more, and returns
// their number. If it removes fewer, none is left.
func (m *Mail) purgePreserved(t *machine.Tx, id mailstore.AccountID, limit int) (int, error) {
	a, err := m.loadAccount(t, id)
	if err != nil {
		return 0, err
	}
	if a == nil {
		return 0, machine.Corrupt("preservation without account")
	}
	n, err := m.dropPreserved(t, a, limit, func(mailstore.ContentID) bool { return true })
	if err != nil {
		return 0, err
	}
	for _, tab := range []byte{tabPreservedFolder, tabPreservedEvent} {
		rows, err := m.purgeRows(t, m.AccountKey(nil, tab, id), limit-n)
		if err != nil {
			return 0, err
		}
		n += rows
	}
	if n == limit || a.preservation.at == machine.Absent {
		return n, nil
	}
	a.preservation.PreservationRow = PreservationRow{}
	return n + 1, m.writePreservation(t, a)
}

// dropPreserved removes up to limit preserved messages whose content matches, and returns their number.
func (m *Mail) dropPreserved(
	t *machine.Tx, a *hotAccount, limit int, matches func(mailstore.ContentID) bool,
) (n int, err error) {
	p, err := m.readPreservation(t, a)
	if err != nil {
		return 0, err
	}
	err = t.Scan(m.AccountKey(nil, tabPreserved, a.ID), func(k, v []byte) (bool, error) {
		if n == limit {
			return false, nil
		}
		var r MessageRow
		if err := r.decode(v); err != nil {
			return false, err
		}
		if !matches(r.Content) {
			return true, nil
		}
		n++
		p.Messages--
		p.Bytes -= uint64(r.Size)
		if err := t.Delete(slices.Clone(k), t.Hash(k, v)); err != nil {
			return false, err
		}
		return true, m.removeContent(t, a.ID, r.Content)
	})
	if err != nil || n == 0 {
		return 0, err
	}
	return n, m.writePreservation(t, a)
}
