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
	b = append(b, machine.RowVersion)
	return append(b, r.source[:]...)
}

func (r *importRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.source = d.Hash()
	return d.Done("import")
}

// importedRow says how far a mailbox is imported.
type importedRow struct {
	Last mailstore.UID // of the source, or 0 if nothing is imported yet
	Kept bool          // messages have the UIDs they had there
}

func (r *importedRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Last))
	return machine.PutBool(b, r.Kept)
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
	b = append(b, machine.RowVersion)
	return machine.PutUint(b, uint64(r.first))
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
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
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
	a, b, code, err := m.openBox(t, c.Account, c.Mailbox)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	adopted, code, err := m.adoptSourceValidity(t, a, b, c)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	raises := mailstore.UID(c.UidNext) > b.UIDNext || mailstore.ModSeq(c.ModSeq) > a.ModSeq
	if adopted || raises {
		if err := m.raiseCounters(t, a, b, c); err != nil {
			return nil, err
		}
	}
	return &pb.Result{Modseq: uint64(a.ModSeq), Mailbox: uint32(b.ID), UidValidity: b.UIDValidity}, nil
}

// adoptSourceValidity checks that an import has begun, and gives a mailbox the UIDVALIDITY that the
// command names. adopted is false if the command names none, or the mailbox has adopted it before.
func (m *Mail) adoptSourceValidity(
	t *machine.Tx, a *hotAccount, b *hotMailbox, c *pb.AdoptMailbox,
) (adopted bool, code pb.Code, err error) {
	begun, err := t.Get(mailboxKey(&m.Keys, nil, tabImport, a.ID, 0), nil)
	if err != nil {
		return false, 0, err
	}
	if !begun {
		return false, pb.Code_CONFLICT, nil
	}
	imp, had, err := m.readImport(t, b)
	if err != nil {
		return false, 0, err
	}
	isRepeated := had && imp.Kept && b.UIDValidity == c.UidValidity
	if c.UidValidity == 0 || isRepeated {
		return false, pb.Code_OK, nil
	}
	// Only UIDNEXT shows whether the mailbox had messages that were expunged.
	if b.UIDNext != 1 || had {
		return false, pb.Code_CONFLICT, nil
	}
	code, err = m.requestValidity(t, a, b, c)
	if err != nil {
		return false, 0, err
	}
	return code == pb.Code_OK, code, nil
}

// raiseCounters raises a mailbox's UIDNEXT and the account's modification sequence to those of the
// source, and records the change under the next modification sequence.
func (m *Mail) raiseCounters(t *machine.Tx, a *hotAccount, b *hotMailbox, c *pb.AdoptMailbox) error {
	next := mailstore.UID(c.UidNext)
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
	if len(gone) == 0 {
		return nil
	}
	return m.logVanished(t, b, gone, seq)
}

// requestValidity gives a mailbox the UIDVALIDITY that the command names. It answers EXISTS if that
// value is used and cannot be freed.
func (m *Mail) requestValidity(t *machine.Tx, a *hotAccount, b *hotMailbox, c *pb.AdoptMailbox) (pb.Code, error) {
	first, used, err := m.isValidityUsed(t, a, c.UidValidity)
	if err != nil {
		return 0, err
	}
	if used {
		staysUsed, held, err := m.freeValidity(t, a, b, c.UidValidity)
		if err != nil {
			return 0, err
		}
		// A deleted mailbox that comes back from a backup may have its old value again.
		comesBack := c.Again && !held
		if staysUsed && !comesBack {
			return pb.Code_EXISTS, nil
		}
	}
	return pb.Code_OK, m.adoptValidity(t, a, b, c.UidValidity, first)
}

// isValidityUsed reports whether a mailbox of the account has or had a UIDVALIDITY, and
// where the account's own count began.
func (m *Mail) isValidityUsed(t *machine.Tx, a *hotAccount, v uint32) (first firstValidityRow, used bool, err error) {
	_, found, err := t.Fetch(validityKey(&m.Keys, nil, a.ID, 0), first.decode)
	if err != nil {
		return first, false, err
	}
	if !found {
		in, err := m.loadMailbox(t, a.ID, Inbox)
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

// freeValidity frees a UIDVALIDITY held by a mailbox that never assigned a UID. That mailbox
// gets the next value, so a new account's own mailboxes do not block adopted ones.
// freeValidity reports whether the value stays used and whether a mailbox holds it.
func (m *Mail) freeValidity(t *machine.Tx, a *hotAccount, b *hotMailbox, v uint32) (used, held bool, err error) {
	if b.UIDValidity == v {
		return false, true, nil
	}
	// Cached rows may not be written yet.
	if err := m.Flush(t); err != nil {
		return false, false, err
	}
	ids, err := m.listMailboxIDs(t, a.ID)
	if err != nil {
		return false, false, err
	}
	for _, id := range ids {
		o, err := m.loadMailbox(t, a.ID, id)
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
		isAdopted := had && imp.Kept
		if o.UIDNext != 1 || isAdopted || a.NextValidity > command.MaxImportUID {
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

// adoptValidity gives a mailbox the UIDVALIDITY v, and records that v is used.
func (m *Mail) adoptValidity(t *machine.Tx, a *hotAccount, b *hotMailbox, v uint32, first firstValidityRow) error {
	if err := putIfAbsent(t, validityKey(&m.Keys, nil, a.ID, 0), first.encode(nil)); err != nil {
		return err
	}
	if err := putIfAbsent(t, validityKey(&m.Keys, nil, a.ID, v), nil); err != nil {
		return err
	}
	imp := importedRow{Kept: true}
	_, err := t.Put(mailboxKey(&m.Keys, nil, tabImport, a.ID, b.ID), machine.Absent, imp.encode(nil))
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

// checkImport refuses an importing Append if its messages are already stored or their
// UIDs have been assigned to other messages.
func (m *Mail) checkImport(t *machine.Tx, b *hotMailbox, c *pb.Append) (imported, pb.Code, error) {
	begun, err := t.Get(mailboxKey(&m.Keys, nil, tabImport, b.Account, 0), nil)
	if err != nil {
		return imported{}, 0, err
	}
	imp, _, err := m.readImport(t, b)
	if err != nil {
		return imp, 0, err
	}
	first := mailstore.UID(c.SourceUids[0])
	last := mailstore.UID(c.SourceUids[len(c.SourceUids)-1])
	switch {
	case !begun || imp.Kept != c.KeepUids || first <= imp.Last:
		return imp, pb.Code_CONFLICT, nil
	case c.KeepUids && first < b.UIDNext:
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
func (r *Reader) Imported(
	a mailstore.AccountID, box mailstore.MailboxID,
) (last mailstore.UID, kept, ok bool, err error) {
	var row importedRow
	ok, err = r.Get(mailboxKey(&r.Keys, nil, tabImport, a, box), row.decode)
	return row.Last, row.Kept, ok, err
}

// HasImport reports whether an import into an account has begun.
func (r *Reader) HasImport(a mailstore.AccountID) (bool, error) {
	var row importRow
	return r.Get(mailboxKey(&r.Keys, nil, tabImport, a, 0), row.decode)
}

// checkImports checks rule 17.
func (a *account) checkImports() error {
	id := a.row.ID
	importRows, err := a.checkImportRows()
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	validities, err := a.readValidities()
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		hasRows := importRows+validities.rows > 0
		a.c.Want(12, a.dying[0] || !hasRows, "account %s is closed and purged, and has rows of an import", id)
		return nil
	}
	a.checkValidities(validities)
	return nil
}

// checkImportRows checks the source of the account's import and the progress of each mailbox. It
// returns the number of these rows.
func (a *account) checkImportRows() (rows int, err error) {
	c, id := a.c, a.row.ID
	err = c.Scan(c.AccountKey(nil, tabImport, id), func(k, v []byte) error {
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
		if a.row.Closed {
			return nil
		}
		c.Want(17, a.hasMailbox(box), "account %s: import of mailbox %d, which does not exist", id, box)
		b := a.boxes[box]
		c.Want(17, !row.Kept || b == nil || row.Last < b.row.UIDNext,
			"account %s: mailbox %d is imported beyond its UIDNEXT", id, box)
		return nil
	})
	return rows, err
}

// recordedValidities holds an account's rows of UIDVALIDITY values.
type recordedValidities struct {
	firstValidityRow
	adopted map[uint32]bool
	rows    int
}

func (a *account) readValidities() (recordedValidities, error) {
	c, id := a.c, a.row.ID
	recorded := recordedValidities{adopted: map[uint32]bool{}}
	err := c.Scan(c.AccountKey(nil, tabValidity, id), func(k, v []byte) error {
		if len(k) != 4 {
			return machine.Corrupt("UIDVALIDITY key")
		}
		recorded.rows++
		validity := u32at(k)
		if validity == 0 {
			return recorded.firstValidityRow.decode(v)
		}
		recorded.adopted[validity] = true
		c.Want(1, len(v) == 0, "account %s: a row of an adopted UIDVALIDITY", id)
		return nil
	})
	return recorded, err
}

// checkValidities checks that each mailbox has a UIDVALIDITY of its own, which was adopted or comes
// from the account's counter.
func (a *account) checkValidities(recorded recordedValidities) {
	c, id := a.c, a.row.ID
	c.Want(17, (recorded.first != 0) == (len(recorded.adopted) > 0),
		"account %s: the first UIDVALIDITY is recorded without another, or not with it", id)
	given := map[uint32]mailstore.MailboxID{}
	for box, b := range a.boxes {
		v := b.row.UIDValidity
		if b.row.ID == 0 {
			continue
		}
		c.Want(17, given[v] == 0, "account %s: mailboxes %d and %d have one UIDVALIDITY", id, box, given[v])
		c.Want(17, len(recorded.adopted) == 0 || recorded.adopted[v] || v >= recorded.first,
			"account %s: mailbox %d has a UIDVALIDITY from nowhere", id, box)
		given[v] = box
	}
}
