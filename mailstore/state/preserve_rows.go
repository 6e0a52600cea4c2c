package state

import (
	"encoding/binary"
	"slices"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/state/machine"
)

// Unstored stands for the mailbox of preserved messages that never were in one.
const Unstored mailstore.MailboxID = 0

// PreservationRow exists while an account is preserved, and afterwards until Purge has removed what
// was kept.
type PreservationRow struct {
	Active          bool
	Version         uint64 // raised whenever the preservation is begun or confirmed
	Messages, Bytes uint64 // the sums over the preserved messages

	lastUnstored mailstore.UID // the last UID in Unstored
	lastEvent    uint64        // the number of the last preserved event
}

func (r *PreservationRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutBool(b, r.Active)
	for _, n := range []uint64{r.Version, r.Messages, r.Bytes, uint64(r.lastUnstored), r.lastEvent} {
		b = machine.PutUint(b, n)
	}
	return b
}

func (r *PreservationRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.Active = d.Bool()
	r.Version = d.Uint()
	r.Messages = d.Uint()
	r.Bytes = d.Uint()
	r.lastUnstored = mailstore.UID(d.Uint32())
	r.lastEvent = d.Uint()
	return d.Done("preservation")
}

// PreservedFolder is a mailbox from which messages were preserved, with a name that it had when they
// were deleted. The name is empty for Unstored, and may be so for a mailbox that was deleted just
// before the preservation began.
type PreservedFolder struct {
	ID mailstore.MailboxID
	NameRow
}

func (f *PreservedFolder) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = append(b, f.Hash[:]...)
	return machine.PutBytes(b, f.Sealed)
}

// decode reads all but the id, which is in the key.
func (f *PreservedFolder) decode(v []byte) error {
	d := machine.Decode(v)
	f.Hash = d.Hash()
	f.Sealed = slices.Clone(d.Bytes())
	return d.Done("preserved folder")
}

func preservedKey(k *machine.Keys, a mailstore.AccountID, box mailstore.MailboxID, uid mailstore.UID) []byte {
	return binary.BigEndian.AppendUint32(mailboxKey(k, nil, tabPreserved, a, box), uint32(uid))
}

// preservedEventKey returns a key of tabPreservedEvent without its last byte, the ring.
func preservedEventKey(k *machine.Keys, a mailstore.AccountID, number uint64) []byte {
	return binary.BigEndian.AppendUint64(k.AccountKey(nil, tabPreservedEvent, a), number)
}

// Preservation returns an account's PreservationRow, which is zero if it has none.
func (r *Reader) Preservation(a mailstore.AccountID) (row PreservationRow, err error) {
	_, err = r.Get(r.AccountKey(nil, tabPreservation, a), row.decode)
	return row, err
}

// Preservations returns the PreservationRow of each account that has one.
func (r *Reader) Preservations() (map[mailstore.AccountID]PreservationRow, error) {
	rows := map[mailstore.AccountID]PreservationRow{}
	err := r.Scan(r.TableKey(nil, tabPreservation), func(k, v []byte) error {
		var row PreservationRow
		if len(k) != 8 || row.decode(v) != nil {
			return machine.Corrupt("preservation")
		}
		rows[mailstore.AccountID(binary.BigEndian.Uint64(k))] = row
		return nil
	})
	return rows, err
}

// hasEndedPreservation reports whether Purge has yet to remove what a preservation has kept.
func (r *Reader) hasEndedPreservation() (bool, error) {
	rows, err := r.Preservations()
	if err != nil {
		return false, err
	}
	for _, row := range rows {
		if !row.Active {
			return true, nil
		}
	}
	return false, nil
}

// FirstPreservedFolder returns an account's first preserved folder with at least the id from, and
// reports whether there is one.
func (r *Reader) FirstPreservedFolder(
	a mailstore.AccountID, from mailstore.MailboxID,
) (f PreservedFolder, found bool, err error) {
	end := machine.Upper(r.AccountKey(nil, tabPreservedFolder, a))
	it, err := r.Iter(mailboxKey(&r.Keys, nil, tabPreservedFolder, a, from), end)
	if err != nil {
		return PreservedFolder{}, false, err
	}
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		found = true
		f.ID = mailstore.MailboxID(u32at(k[len(k)-4:]))
		return false, f.decode(v)
	})
	return f, found, err
}

// PreservedMessages calls fn for the preserved messages of a mailbox from a former UID on, ascending.
// The row is reused between calls.
func (r *Reader) PreservedMessages(
	a mailstore.AccountID, box mailstore.MailboxID, from mailstore.UID, fn func(*MessageRow) error,
) error {
	end := machine.Upper(mailboxKey(&r.Keys, nil, tabPreserved, a, box))
	it, err := r.Iter(preservedKey(&r.Keys, a, box, from), end)
	if err != nil {
		return err
	}
	var row MessageRow
	return machine.ScanIter(it, func(k, v []byte) (bool, error) {
		if err := row.decode(v); err != nil {
			return false, err
		}
		row.UID = mailstore.UID(u32at(k[len(k)-4:]))
		return true, fn(&row)
	})
}

// PreservedEvents returns up to limit of an account's preserved events of the trace, in the order in
// which they expired. Their Number counts them from 1, and the first has at least the number from.
func (r *Reader) PreservedEvents(a mailstore.AccountID, from uint64, limit int) (rows []TraceRow, err error) {
	prefix := r.AccountKey(nil, tabPreservedEvent, a)
	it, err := r.Iter(preservedEventKey(&r.Keys, a, from), machine.Upper(prefix))
	if err != nil {
		return nil, err
	}
	err = machine.ScanIter(it, func(k, v []byte) (bool, error) {
		k = k[len(prefix):]
		if len(k) != 8+1 || k[8] >= mailstore.TraceRings {
			return false, machine.Corrupt("key of a preserved event")
		}
		row := TraceRow{Account: a, Ring: mailstore.TraceRing(k[8]), Number: binary.BigEndian.Uint64(k)}
		if err := row.decode(slices.Clone(v)); err != nil {
			return false, err
		}
		rows = append(rows, row)
		return len(rows) < limit, nil
	})
	return rows, err
}

// checkPreserved checks rule 26, and counts the references of preserved messages to contents. It runs
// after all other messages were counted.
func (a *account) checkPreserved() error {
	c, id := a.c, a.row.ID
	said, err := a.r.Preservation(id)
	if err != nil {
		return err
	}
	var messages, size uint64
	folders := 0
	err = c.Scan(c.AccountKey(nil, tabPreservedFolder, id), func(k, v []byte) error {
		var f PreservedFolder
		if len(k) != 4 || f.decode(v) != nil {
			return machine.Corrupt("preserved folder")
		}
		f.ID = mailstore.MailboxID(u32at(k))
		folders++
		return a.r.PreservedMessages(id, f.ID, 0, func(row *MessageRow) error {
			c.Want(26, a.contents[row.Content] == nil, "account %s: a preserved message shares its content", id)
			a.countReference(f.ID, row)
			messages++
			size += uint64(row.Size)
			return nil
		})
	})
	if err != nil {
		return err
	}
	stored, err := c.Count(c.AccountKey(nil, tabPreserved, id))
	if err != nil {
		return err
	}
	events, err := c.Count(c.AccountKey(nil, tabPreservedEvent, id))
	if err != nil {
		return err
	}

	hasRow := said != PreservationRow{}
	c.Want(26, uint64(stored) == messages, "account %s: a preserved message has no folder", id)
	c.Want(26, messages == said.Messages && size == said.Bytes,
		"account %s: %d messages with %d bytes are preserved, the sums say %+v", id, messages, size, said)
	c.Want(26, hasRow || folders+events == 0, "account %s: preserved rows outlast their preservation", id)
	c.Want(12, !a.row.Closed || a.dying[0] || !hasRow, "account %s is closed and purged, and has a preservation", id)
	return nil
}
