package state

import (
	"fmt"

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
	return append(machine.PutUint(append(b, machine.RowVersion), uint64(r.ModSeq)), r.Sealed...)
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
	return machine.PutUint(machine.PutUint(append(b, machine.RowVersion), r.entries), r.bytes)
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
	a, cd, err := m.activeAccount(t, c.Account)
	if err == nil && cd == pb.Code_OK && c.Mailbox != 0 {
		a, _, cd, err = m.openBox(t, c.Account, c.Mailbox)
	}
	if err != nil || cd != pb.Code_OK {
		return machine.Code(cd), err
	}
	box := mailstore.MailboxID(c.Mailbox)
	total, totalAt, err := m.metadataSum(t, a.ID)
	if err != nil {
		return nil, err
	}
	// Read each existing entry and compute the new totals.
	had := make([]machine.Sum, len(c.Entries))
	after := total
	changes := false
	more := uint64(0)
	for i, e := range c.Entries {
		key := metadataKey(&m.Keys, nil, a.ID, box, e.Hash)
		found, err := t.Get(key, func(v []byte) error {
			had[i] = t.Hash(key, v)
			var old MetadataRow
			err := old.decode(v)
			after.entries--
			after.bytes -= uint64(len(old.Sealed))
			return err
		})
		if err != nil {
			return nil, err
		}
		changes = changes || found || len(e.Sealed) > 0
		if len(e.Sealed) > 0 {
			after.entries++
			after.bytes += uint64(len(e.Sealed))
			if !found {
				more++
			}
		}
	}
	if !changes {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
	}
	if after.bytes > total.bytes && after.bytes > MaxMetadataBytes {
		return machine.Code(pb.Code_OVER_QUOTA), nil
	}
	if more > 0 && after.entries > total.entries {
		n, err := m.countMetadata(t, a.ID, box)
		if err != nil {
			return nil, err
		}
		if n+after.entries-total.entries > MaxMetadataPerBox {
			return machine.Code(pb.Code_LIMIT), nil
		}
	}
	seq := m.nextModSeq(a)
	for i, e := range c.Entries {
		t.Key = metadataKey(&m.Keys, t.Key[:0], a.ID, box, e.Hash)
		switch {
		case len(e.Sealed) > 0:
			t.Value = (&MetadataRow{ModSeq: seq, Sealed: e.Sealed}).encode(t.Value[:0])
			_, err = t.Put(t.Key, had[i], t.Value)
		case had[i] != machine.Absent:
			err = t.Delete(t.Key, had[i])
		}
		if err != nil {
			return nil, err
		}
	}
	if err := m.putMetadataSum(t, a.ID, after, totalAt); err != nil {
		return nil, err
	}
	m.recordEvent(a.ID, box, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

func (m *Mail) metadataSum(t *machine.Tx, a mailstore.AccountID) (total metadataSum, at machine.Sum, err error) {
	key := m.AccountKey(nil, tabMetadata, a)
	_, err = t.Get(key, func(v []byte) error {
		at = t.Hash(key, v)
		return total.decode(v)
	})
	return total, at, err
}

func (m *Mail) putMetadataSum(t *machine.Tx, a mailstore.AccountID, total metadataSum, at machine.Sum) error {
	t.Key = m.AccountKey(t.Key[:0], tabMetadata, a)
	if total == (metadataSum{}) {
		if at == machine.Absent {
			return nil
		}
		return t.Delete(t.Key, at)
	}
	t.Value = total.encode(t.Value[:0])
	_, err := t.Put(t.Key, at, t.Value)
	return err
}

func (m *Mail) countMetadata(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) (n uint64, err error) {
	err = t.Scan(mailboxKey(&m.Keys, nil, tabMetadata, a, box), func(_, _ []byte) (bool, error) {
		n++
		return true, nil
	})
	return n, err
}

// dropMetadata removes the annotations of a mailbox that is deleted: they are
// few.
func (m *Mail) dropMetadata(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) error {
	total, totalAt, err := m.metadataSum(t, a)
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
		return true, t.Delete(append([]byte(nil), k...), t.Hash(k, v))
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
		b := a.boxes[box]
		c.Want(15, a.row.Closed || box == 0 || (b != nil && b.row.ID != 0), "account %s: metadata of mailbox %d, which does not exist", id, box)
		c.Want(15, a.row.Closed || row.ModSeq <= a.row.ModSeq, "account %s: metadata above the account's modification sequence", id)
		return nil
	})
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		c.Want(12, a.dying[0] || got.entries == 0, "account %s is closed and purged, and has metadata", id)
		return nil
	}
	c.Want(15, got == said, "account %s: %d annotations of %d bytes, the sum says %d of %d", id, got.entries, got.bytes, said.entries, said.bytes)
	for box, n := range each {
		c.Want(15, n <= MaxMetadataPerBox, "account %s: mailbox %d has %d annotations", id, box, n)
	}
	return nil
}
