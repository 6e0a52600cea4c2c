package state

import (
	"fmt"
	"slices"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of annotations (RFC 5464), which every replica enforces alike.
// Changing one needs a new feature level.
const (
	MaxMetadataPerBox = 100     // of a mailbox, or of the account itself
	MaxMetadataBytes  = 4 << 20 // of an account, sealed
)

// MetadataRow is one annotation. Its name is sealed with its value.
type MetadataRow struct {
	Hash   mailstore.Hash
	ModSeq mailstore.ModSeq // the account's when it was set
	Sealed []byte
}

func (r *MetadataRow) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.ModSeq))
	return append(b, r.Sealed...)
}

// decode reads all but the hash; Sealed aliases v.
func (r *MetadataRow) decode(v []byte) error {
	d := machine.Decode(v)
	r.ModSeq = mailstore.ModSeq(d.Uint())
	r.Sealed = d.Rest
	if d.Bad || len(r.Sealed) == 0 {
		return machine.Corrupt("metadata")
	}
	return nil
}

// metadataSum holds the totals of an account's annotations. The row exists only while
// there are annotations.
type metadataSum struct {
	entries, bytes uint64
}

func (r *metadataSum) encode(b []byte) []byte {
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, r.entries)
	return machine.PutUint(b, r.bytes)
}

func (r *metadataSum) decode(v []byte) error {
	d := machine.Decode(v)
	r.entries = d.Uint()
	r.bytes = d.Uint()
	return d.Done("sum of metadata")
}

func metadataKey(k *machine.Keys, b []byte, a mailstore.AccountID, m mailstore.MailboxID, h []byte) []byte {
	return append(mailboxKey(k, b, tabMetadata, a, m), h...)
}

// setMetadata changes annotations of a mailbox or, with mailbox 0, of the
// account.
func (m *Mail) setMetadata(t *machine.Tx, c *pb.SetMetadata) (*pb.Result, error) {
	a, code, err := m.loadActiveAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	box := mailstore.MailboxID(c.Mailbox)
	if box != 0 {
		b, err := m.loadMailbox(t, a.ID, box)
		if err != nil {
			return nil, err
		}
		if b == nil {
			return machine.Code(pb.Code_NO_MAILBOX), nil
		}
	}
	total, totalAt, err := m.readMetadataSum(t, a.ID)
	if err != nil {
		return nil, err
	}
	plan, err := m.planMetadata(t, c, total)
	if err != nil {
		return nil, err
	}
	if !plan.changes {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
	}
	code, err = m.checkMetadataLimits(t, c, total, plan)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}

	seq := m.nextModSeq(a)
	for i, e := range c.Entries {
		t.Key = metadataKey(&m.Keys, t.Key[:0], a.ID, box, e.Hash)
		row := MetadataRow{ModSeq: seq, Sealed: e.Sealed}
		t.Value = row.encode(t.Value[:0])
		if _, err := putOrDelete(t, t.Key, plan.old[i], t.Value, len(e.Sealed) > 0); err != nil {
			return nil, err
		}
	}
	if err := m.putMetadataSum(t, a.ID, plan.total, totalAt); err != nil {
		return nil, err
	}
	m.recordEvent(a.ID, box, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// metadataPlan describes what a SetMetadata would change.
type metadataPlan struct {
	old     []machine.Sum // the hash of the stored row for each entry of the command
	total   metadataSum   // the account's totals afterwards
	changes bool          // a row is written or removed
	adds    bool          // a row is new
}

// planMetadata reads the entries that a command names. total holds the account's present totals.
func (m *Mail) planMetadata(t *machine.Tx, c *pb.SetMetadata, total metadataSum) (metadataPlan, error) {
	plan := metadataPlan{old: make([]machine.Sum, len(c.Entries)), total: total}
	for i, e := range c.Entries {
		key := metadataKey(&m.Keys, nil, mailstore.AccountID(c.Account), mailstore.MailboxID(c.Mailbox), e.Hash)
		var old MetadataRow
		at, found, err := t.Fetch(key, old.decode)
		if err != nil {
			return metadataPlan{}, err
		}
		plan.old[i] = at
		if found {
			plan.changes = true
			plan.total.entries--
			plan.total.bytes -= uint64(len(old.Sealed))
		}
		if len(e.Sealed) > 0 {
			plan.changes = true
			plan.adds = plan.adds || !found
			plan.total.entries++
			plan.total.bytes += uint64(len(e.Sealed))
		}
	}
	return plan, nil
}

// checkMetadataLimits refuses a plan that grows the account's bytes or the mailbox's entries beyond
// their limit. before holds the account's present totals.
func (m *Mail) checkMetadataLimits(
	t *machine.Tx, c *pb.SetMetadata, before metadataSum, plan metadataPlan,
) (pb.Code, error) {
	after := plan.total
	if after.bytes > before.bytes && after.bytes > MaxMetadataBytes {
		return pb.Code_OVER_QUOTA, nil
	}
	if !plan.adds || after.entries <= before.entries {
		return pb.Code_OK, nil
	}
	prefix := mailboxKey(&m.Keys, nil, tabMetadata, mailstore.AccountID(c.Account), mailstore.MailboxID(c.Mailbox))
	inBox, err := countRows(t, prefix)
	if err != nil {
		return 0, err
	}
	added := after.entries - before.entries
	if inBox+added > MaxMetadataPerBox {
		return pb.Code_LIMIT, nil
	}
	return pb.Code_OK, nil
}

func (m *Mail) readMetadataSum(t *machine.Tx, a mailstore.AccountID) (total metadataSum, at machine.Sum, err error) {
	at, _, err = t.Fetch(m.AccountKey(nil, tabMetadata, a), total.decode)
	return total, at, err
}

// putMetadataSum writes an account's totals, or removes the row if it has no annotations.
func (m *Mail) putMetadataSum(t *machine.Tx, a mailstore.AccountID, total metadataSum, at machine.Sum) error {
	t.Key = m.AccountKey(t.Key[:0], tabMetadata, a)
	t.Value = total.encode(t.Value[:0])
	_, err := putOrDelete(t, t.Key, at, t.Value, total != metadataSum{})
	return err
}

// dropMetadata removes a deleted mailbox's annotations immediately, because they are few.
func (m *Mail) dropMetadata(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) error {
	total, totalAt, err := m.readMetadataSum(t, a)
	if err != nil || totalAt == machine.Absent {
		return err
	}
	err = t.Scan(mailboxKey(&m.Keys, nil, tabMetadata, a, box), func(k, v []byte) (bool, error) {
		var row MetadataRow
		if err := row.decode(v); err != nil {
			return false, err
		}
		total.entries--
		total.bytes -= uint64(len(row.Sealed))
		return true, t.Delete(slices.Clone(k), t.Hash(k, v))
	})
	if err != nil {
		return err
	}
	return m.putMetadataSum(t, a, total, totalAt)
}

// Metadata returns the annotations of a mailbox, or of the account (mailbox 0),
// in the order of their hashes.
func (r *Reader) Metadata(a mailstore.AccountID, box mailstore.MailboxID) ([]MetadataRow, error) {
	var out []MetadataRow
	err := r.Scan(mailboxKey(&r.Keys, nil, tabMetadata, a, box), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("metadata key")
		}
		row := MetadataRow{Hash: mailstore.Hash(k)}
		if err := row.decode(clone(v)); err != nil {
			return err
		}
		out = append(out, row)
		return nil
	})
	return out, err
}

// checkMetadata checks rule 15.
func (a *account) checkMetadata() error {
	c, id := a.c, a.row.ID
	var got, said metadataSum
	each := make(map[mailstore.MailboxID]int)
	err := c.Scan(c.AccountKey(nil, tabMetadata, id), func(k, v []byte) error {
		if len(k) == 0 {
			return said.decode(v)
		}
		if len(k) != 4+16 {
			return machine.Corrupt("metadata key")
		}
		var row MetadataRow
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: metadata: %v", id, err)
			return nil
		}
		got.entries++
		got.bytes += uint64(len(row.Sealed))
		box := mailstore.MailboxID(u32at(k))
		each[box]++
		c.Want(15, a.row.Closed || box == 0 || a.hasMailbox(box),
			"account %s: metadata of mailbox %d, which does not exist", id, box)
		c.Want(15, a.row.Closed || row.ModSeq <= a.row.ModSeq,
			"account %s: metadata above the account's modification sequence", id)
		return nil
	})
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		c.Want(12, a.dying[0] || got.entries == 0, "account %s is closed and purged, and has metadata", id)
		return nil
	}
	c.Want(15, got == said,
		"account %s: %d annotations of %d bytes, the sum says %d of %d", id, got.entries, got.bytes, said.entries,
		said.bytes)
	for box, n := range each {
		c.Want(15, n <= MaxMetadataPerBox, "account %s: mailbox %d has %d annotations", id, box, n)
	}
	return nil
}
