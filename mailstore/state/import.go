package state

import (
	"encoding/binary"
	"fmt"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/command"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// importRow identifies the source of an account's import.
type importRow struct{ source mailstore.Hash }

func (r *importRow) encode(b []byte) []byte {
	return append(append(b, machine.RowVersion), r.source[:]...)
}

func (r *importRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.source = d.Hash()
	return d.Done("import")
}

// importedRow says how far a mailbox is imported.
type importedRow struct {
	Last mailstore.UID // of the source; 0: nothing yet
	Kept bool          // messages have the UIDs they had there
}

func (r *importedRow) encode(b []byte) []byte {
	return machine.PutBool(machine.PutUint(append(b, machine.RowVersion), uint64(r.Last)), r.Kept)
}

func (r *importedRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Last = mailstore.UID(d.Uint32())
	r.Kept = d.Bool()
	return d.Done("imported")
}

// firstValidityRow holds the start of the account's UIDVALIDITY counter. Until INBOX
// adopts another value, its UIDVALIDITY serves that purpose.
type firstValidityRow struct{ first uint32 }

func (r *firstValidityRow) encode(b []byte) []byte {
	return machine.PutUint(append(b, machine.RowVersion), uint64(r.first))
}

func (r *firstValidityRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.first = d.Uint32()
	return d.Done("first UIDVALIDITY")
}

func validityKey(k *machine.Keys, b []byte, a mailstore.AccountID, v uint32) []byte {
	return binary.BigEndian.AppendUint32(k.AccountKey(b, tabValidity, a), v)
}

// imported is an importedRow and the hash of the row that was read.
type imported struct {
	importedRow
	at machine.Sum
}

func (m *Mail) readImport(t *machine.Tx, b *hotMailbox) (imp imported, found bool, err error) {
	imp.at, found, err = t.Fetch(mailboxKey(&m.Keys, nil, tabImport, b.Account, b.ID), imp.decode)
	return imp, found, err
}

// beginImport allows an import into an account without mail, or one that resumes from
// the same source. A different source resets the progress of every mailbox.
func (m *Mail) beginImport(t *machine.Tx, c *pb.BeginImport) (*pb.Result, error) {
	a, cd, err := m.activeAccount(t, c.Account)
	if err != nil || cd != pb.Code_OK {
		return machine.Code(cd), err
	}
	var row importRow
	key := mailboxKey(&m.Keys, nil, tabImport, a.ID, 0)
	at, found, err := t.Fetch(key, row.decode)
	if err != nil {
		return nil, err
	}
	source := mailstore.Hash(c.Source)
	if found && row.source == source {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
	}
	if a.UsedMessages > 0 && !c.Mix {
		return machine.Code(pb.Code_EXISTS), nil
	}
	if found {
		// One row for each mailbox at most.
		if _, err := m.purgeRows(t, m.AccountKey(nil, tabImport, a.ID), MaxMailboxes+1); err != nil {
			return nil, err
		}
		at = machine.Absent
	}
	row.source = source
	_, err = t.Put(key, at, row.encode(nil))
	return &pb.Result{Modseq: uint64(a.ModSeq)}, err
}

// adoptMailbox gives an empty mailbox its source's UIDVALIDITY and raises counters.
// UIDVALIDITY changes only if no UID was ever assigned, and only to a value that no
// mailbox of the account ever had. So no later rename can make a client confuse two
// messages.
func (m *Mail) adoptMailbox(t *machine.Tx, c *pb.AdoptMailbox) (*pb.Result, error) {
	a, b, cd, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil || cd != pb.Code_OK {
		return machine.Code(cd), err
	}
	found, err := t.Get(mailboxKey(&m.Keys, nil, tabImport, a.ID, 0), nil)
	if err != nil {
		return nil, err
	}
	if !found {
		return machine.Code(pb.Code_CONFLICT), nil
	}
	imp, had, err := m.readImport(t, b)
	if err != nil {
		return nil, err
	}
	adopt := c.UidValidity != 0 && !(had && imp.Kept && b.UIDValidity == c.UidValidity)
	if adopt {
		// Only UIDNEXT shows whether the mailbox had messages that were expunged.
		if b.UIDNext != 1 || had {
			return machine.Code(pb.Code_CONFLICT), nil
		}
		first, used, err := m.validityUsed(t, a, c.UidValidity)
		if err != nil {
			return nil, err
		}
		if used {
			var held bool
			used, held, err = m.giveUp(t, a, b, c.UidValidity)
			// Its mailbox is deleted, and comes back from a backup.
			used = used && (held || !c.Again)
			if err != nil {
				return nil, err
			}
		}
		if used {
			return machine.Code(pb.Code_EXISTS), nil
		}
		if err := m.adopt(t, a, b, c.UidValidity, first); err != nil {
			return nil, err
		}
	}
	res := &pb.Result{Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}
	next := mailstore.UID(c.UidNext)
	if !adopt && next <= b.UIDNext && mailstore.ModSeq(c.ModSeq) <= a.ModSeq {
		res.Modseq = uint64(a.ModSeq)
		return res, nil
	}
	var gone []mailstore.Range // presumably expunged at the source
	if next > b.UIDNext {
		gone = []mailstore.Range{{First: b.UIDNext, Last: next - 1}}
		if b.RecentFrom == b.UIDNext {
			b.RecentFrom = next
		}
		b.UIDNext = next
	}
	a.ModSeq = max(a.ModSeq, mailstore.ModSeq(c.ModSeq))
	seq := m.nextModSeq(a)
	b.HighestModSeq = seq
	m.touchBox(b)
	m.recordEvent(a.ID, b.ID, seq)
	res.Modseq = uint64(seq)
	if len(gone) == 0 {
		return res, nil
	}
	return res, m.logVanished(t, b, gone, seq)
}

// validityUsed reports whether a mailbox of the account has or had a UIDVALIDITY, and
// where the account's own count began.
func (m *Mail) validityUsed(t *machine.Tx, a *hotAccount, v uint32) (first firstValidityRow, used bool, err error) {
	_, found, err := t.Fetch(validityKey(&m.Keys, nil, a.ID, 0), first.decode)
	if err != nil {
		return first, false, err
	}
	if !found {
		in, err := m.mailboxRow(t, a.ID, Inbox)
		if err != nil {
			return first, false, err
		}
		if in == nil {
			return first, false, machine.Corrupt("an account without INBOX")
		}
		first.first = in.UIDValidity
	}
	if v >= first.first && v < a.NextValidity {
		return first, true, nil
	}
	used, err = t.Get(validityKey(&m.Keys, nil, a.ID, v), nil)
	return first, used, err
}

// giveUp frees a UIDVALIDITY held by a mailbox that never assigned a UID. That mailbox
// gets the next value, so a new account's own mailboxes do not block adopted ones.
// giveUp reports whether the value stays used and whether a mailbox holds it.
func (m *Mail) giveUp(t *machine.Tx, a *hotAccount, b *hotMailbox, v uint32) (used, held bool, err error) {
	if b.UIDValidity == v {
		return false, true, nil
	}
	// Cached rows may not be written yet.
	if err := m.Flush(t); err != nil {
		return false, false, err
	}
	var ids []mailstore.MailboxID
	if err := t.Scan(m.AccountKey(nil, tabMailbox, a.ID), func(k, _ []byte) (bool, error) {
		ids = append(ids, mailstore.MailboxID(binary.BigEndian.Uint32(k[len(k)-4:])))
		return true, nil
	}); err != nil {
		return false, false, err
	}
	for _, id := range ids {
		o, err := m.mailboxRow(t, a.ID, id)
		if err != nil {
			return false, false, err
		}
		if o == nil || o.UIDValidity != v {
			continue
		}
		imp, had, err := m.readImport(t, o)
		if err != nil {
			return false, false, err
		}
		if o.UIDNext != 1 || (had && imp.Kept) || a.NextValidity > command.MaxImportUID {
			return true, true, nil
		}
		o.UIDValidity = a.NextValidity
		a.NextValidity++
		m.markDirty(a)
		m.touchBox(o)
		m.recordEvent(a.ID, o.ID, a.ModSeq)
		return false, true, nil
	}
	return true, false, nil
}

func (m *Mail) adopt(t *machine.Tx, a *hotAccount, b *hotMailbox, v uint32, first firstValidityRow) error {
	once := func(key, row []byte) error {
		found, err := t.Get(key, nil)
		if err != nil {
			return err
		}
		if !found {
			if _, err := t.Put(key, machine.Absent, row); err != nil {
				return err
			}
		}
		return nil
	}
	err := once(validityKey(&m.Keys, nil, a.ID, 0), first.encode(nil))
	if err != nil {
		return err
	}
	if err := once(validityKey(&m.Keys, nil, a.ID, v), nil); err != nil {
		return err
	}
	imp := importedRow{Kept: true}
	_, err = t.Put(mailboxKey(&m.Keys, nil, tabImport, a.ID, b.ID), machine.Absent, imp.encode(nil))
	if err != nil {
		return err
	}
	b.UIDValidity = v
	if v >= a.NextValidity {
		a.NextValidity = v + 1
	}
	m.markDirty(a)
	m.touchBox(b)
	return nil
}

// mayImport refuses an importing Append if its messages are already stored or their
// UIDs have been assigned to other messages.
func (m *Mail) mayImport(t *machine.Tx, b *hotMailbox, c *pb.Append) (imported, pb.Code, error) {
	begun, err := t.Get(mailboxKey(&m.Keys, nil, tabImport, b.Account, 0), nil)
	if err != nil {
		return imported{}, 0, err
	}
	imp, found, err := m.readImport(t, b)
	if err != nil {
		return imp, 0, err
	}
	if !found {
		imp.at = machine.Absent
	}
	first := mailstore.UID(c.SourceUids[0])
	last := mailstore.UID(c.SourceUids[len(c.SourceUids)-1])
	switch {
	case !begun || imp.Kept != c.KeepUids || first <= imp.Last || (c.KeepUids && first < b.UIDNext):
		return imp, pb.Code_CONFLICT, nil
	case c.KeepUids && last > command.MaxImportUID:
		return imp, pb.Code_LIMIT, nil
	}
	return imp, pb.Code_OK, nil
}

// putImported records a mailbox's import progress. Imported messages are not \Recent.
func (m *Mail) putImported(t *machine.Tx, b *hotMailbox, imp imported, last uint32) error {
	imp.Last = mailstore.UID(last)
	b.RecentFrom = b.UIDNext
	_, err := t.Put(mailboxKey(&m.Keys, nil, tabImport, b.Account, b.ID), imp.at, imp.encode(nil))
	return err
}

func (m *Mail) dropImport(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) error {
	key := mailboxKey(&m.Keys, nil, tabImport, a, box)
	var row importedRow
	at, found, err := t.Fetch(key, row.decode)
	if err != nil || !found {
		return err
	}
	return t.Delete(key, at)
}

// Imported returns up to which UID of its source a mailbox has been imported,
// and whether its messages have the UIDs they had there; ok is false for one
// that is not imported.
func (r *Reader) Imported(a mailstore.AccountID, box mailstore.MailboxID) (last mailstore.UID, kept, ok bool, err error) {
	var row importedRow
	ok, err = r.Get(mailboxKey(&r.Keys, nil, tabImport, a, box), row.decode)
	return row.Last, row.Kept, ok, err
}

// checkImports checks rule 17.
func (a *account) checkImports() error {
	c, id := a.c, a.row.ID
	rows := 0
	if err := c.Scan(c.AccountKey(nil, tabImport, id), func(k, v []byte) error {
		if len(k) != 4 {
			return machine.Corrupt("import key")
		}
		rows++
		box := mailstore.MailboxID(u32at(k))
		if box == 0 {
			var row importRow
			return row.decode(v)
		}
		var row importedRow
		if err := row.decode(v); err != nil {
			return err
		}
		b := a.boxes[box]
		c.Want(17, a.row.Closed || (b != nil && b.row.ID != 0), "account %s: import of mailbox %d, which does not exist", id, box)
		c.Want(17, a.row.Closed || !row.Kept || b == nil || row.Last < b.row.UIDNext, "account %s: mailbox %d is imported beyond its UIDNEXT", id, box)
		return nil
	}); err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	adopted := map[uint32]bool{}
	var first firstValidityRow
	if err := c.Scan(c.AccountKey(nil, tabValidity, id), func(k, v []byte) error {
		if len(k) != 4 {
			return machine.Corrupt("UIDVALIDITY key")
		}
		rows++
		if n := u32at(k); n != 0 {
			adopted[n] = true
			c.Want(1, len(v) == 0, "account %s: a row of an adopted UIDVALIDITY", id)
			return nil
		}
		return first.decode(v)
	}); err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		c.Want(12, a.dying[0] || rows == 0, "account %s is closed and purged, and has rows of an import", id)
		return nil
	}
	c.Want(17, (first.first != 0) == (len(adopted) > 0), "account %s: the first UIDVALIDITY is recorded without another, or not with it", id)
	given := map[uint32]mailstore.MailboxID{}
	for box, b := range a.boxes {
		v := b.row.UIDValidity
		if b.row.ID == 0 {
			continue
		}
		c.Want(17, given[v] == 0, "account %s: mailboxes %d and %d have one UIDVALIDITY", id, box, given[v])
		c.Want(17, len(adopted) == 0 || adopted[v] || v >= first.first, "account %s: mailbox %d has a UIDVALIDITY from nowhere", id, box)
		given[v] = box
	}
	return nil
}
