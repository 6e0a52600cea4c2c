package state

import (
	"bytes"
	"fmt"

	"altmail.se/altmail/mailstore"
	pb "altmail.se/altmail/mailstore/command/commandpb"
	"altmail.se/altmail/mailstore/state/machine"
)

// Limits of access lists (RFC 4314), which every replica enforces alike.
// Changing one needs a new feature level.
const (
	MaxACLPerBox = 250    // identifiers of a mailbox
	MaxACL       = 20_000 // entries of an account
)

// ACLRow holds one identifier's rights on a mailbox.
type ACLRow struct {
	Hash   mailstore.Hash
	Rights mailstore.Rights // never empty
	Sealed []byte           // the identifier
}

func (r *ACLRow) encode(b []byte) []byte {
	return append(machine.PutUint(append(b, machine.RowVersion), uint64(r.Rights)), r.Sealed...)
}

// decode reads all but the hash; Sealed aliases v.
func (r *ACLRow) decode(v []byte) error {
	d := machine.Decode(v)
	n := d.Uint()
	r.Rights = mailstore.Rights(n)
	r.Sealed = d.Rest
	if d.Bad || n == 0 || n > uint64(mailstore.AllRights) {
		return machine.Corrupt("access list")
	}
	return nil
}

// aclSum counts the entries in an account's access lists. The row exists only while
// there are entries.
type aclSum struct{ entries uint64 }

func (r *aclSum) encode(b []byte) []byte {
	return machine.PutUint(append(b, machine.RowVersion), r.entries)
}

func (r *aclSum) decode(v []byte) error {
	d := machine.Decode(v)
	r.entries = d.Uint()
	return d.Done("number of access list entries")
}

func aclKey(k *machine.Keys, b []byte, a mailstore.AccountID, m mailstore.MailboxID, h []byte) []byte {
	return append(mailboxKey(k, b, tabACL, a, m), h...)
}

// isPermitted reports whether the actor has the rights that the command needs on another
// user's account. It does not distinguish a missing right from a missing mailbox.
func (m *Mail) isPermitted(t *machine.Tx, account uint64, as *pb.Actor) (bool, error) {
	for _, n := range as.Needs {
		var row ACLRow
		_, err := t.Get(aclKey(&m.Keys, nil, mailstore.AccountID(account), mailstore.MailboxID(n.Mailbox), as.Hash), row.decode)
		if err != nil || !row.Rights.Has(mailstore.Rights(n.Rights)) {
			return false, err
		}
	}
	return true, nil
}

// actedOn returns the account a command with an actor is about; command.Validate
// has the list.
func actedOn(c *pb.Command) uint64 {
	switch o := c.Op.(type) {
	case *pb.Command_Append:
		return o.Append.Account
	case *pb.Command_StoreFlags:
		return o.StoreFlags.Account
	case *pb.Command_Expunge:
		return o.Expunge.Account
	case *pb.Command_Copy:
		return o.Copy.Account
	case *pb.Command_CreateMailbox:
		return o.CreateMailbox.Account
	case *pb.Command_DeleteMailbox:
		return o.DeleteMailbox.Account
	case *pb.Command_RenameMailboxes:
		return o.RenameMailboxes.Account
	case *pb.Command_SetMetadata:
		return o.SetMetadata.Account
	case *pb.Command_SetAcl:
		return o.SetAcl.Account
	}
	return 0
}

// setACL changes one identifier's rights. It removes an entry that has no rights left.
func (m *Mail) setACL(t *machine.Tx, c *pb.SetACL) (*pb.Result, error) {
	if c.Mailbox == 0 {
		return m.revokeRights(t, c)
	}
	openAccount := m.activeAccount
	if c.Mode == pb.SetACL_SET && c.Rights == 0 { // a share of a suspended account can be ended
		openAccount = m.unclosedAccount
	}
	a, cd, err := openAccount(t, c.Account)
	if err != nil || cd != pb.Code_OK {
		return machine.Code(cd), err
	}
	b, err := m.mailboxRow(t, a.ID, mailstore.MailboxID(c.Mailbox))
	if err != nil || b == nil {
		return machine.Code(pb.Code_NO_MAILBOX), err
	}
	key := aclKey(&m.Keys, nil, a.ID, b.ID, c.Hash)
	row := ACLRow{Sealed: c.Sealed}
	at, found, err := t.Fetch(key, func(v []byte) error { return row.decode(bytes.Clone(v)) })
	if err != nil {
		return nil, err
	}
	had := row.Rights
	by := mailstore.Rights(c.Rights)
	switch c.Mode {
	case pb.SetACL_ADD:
		row.Rights |= by
	case pb.SetACL_REMOVE:
		row.Rights &^= by
	default:
		row.Rights = by
	}
	if row.Rights == had {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
	}
	total, totalAt, err := m.aclSum(t, a.ID)
	if err != nil {
		return nil, err
	}
	switch {
	case row.Rights == 0:
		total.entries--
		err = t.Delete(key, at)
	case found:
		_, err = t.Put(key, at, row.encode(nil))
	default:
		n, cerr := m.countACL(t, a.ID, b.ID)
		if cerr != nil {
			return nil, cerr
		}
		if n >= MaxACLPerBox || total.entries >= MaxACL {
			return machine.Code(pb.Code_LIMIT), nil
		}
		total.entries++
		_, err = t.Put(key, machine.Absent, row.encode(nil))
	}
	if err != nil {
		return nil, err
	}
	if err := m.putACLSum(t, a.ID, total, totalAt); err != nil {
		return nil, err
	}
	seq := m.nextModSeq(a)
	m.recordEvent(a.ID, b.ID, seq)
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// revokeRights removes all rights of one identifier. It also works in a frozen account,
// because it is part of closing another account.
func (m *Mail) revokeRights(t *machine.Tx, c *pb.SetACL) (*pb.Result, error) {
	a, err := m.accountRow(t, mailstore.AccountID(c.Account))
	switch {
	case err != nil:
		return nil, err
	case a == nil:
		return machine.Code(pb.Code_NO_ACCOUNT), nil
	case a.Closed:
		return machine.Code(pb.Code_GONE), nil
	}
	var boxes []mailstore.MailboxID
	total, totalAt, err := m.dropACLs(t, a.ID, m.AccountKey(nil, tabACL, a.ID), func(box mailstore.MailboxID, h []byte) bool {
		if !bytes.Equal(h, c.Hash) {
			return false
		}
		boxes = append(boxes, box)
		return true
	})
	if err != nil || len(boxes) == 0 {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, err
	}
	if err := m.putACLSum(t, a.ID, total, totalAt); err != nil {
		return nil, err
	}
	seq := m.nextModSeq(a)
	for _, box := range boxes {
		m.recordEvent(a.ID, box, seq)
	}
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// dropACLs removes the entries under prefix for which the callback returns true, and
// returns the account's new entry count.
func (m *Mail) dropACLs(t *machine.Tx, a mailstore.AccountID, prefix []byte, which func(mailstore.MailboxID, []byte) bool) (total aclSum, at machine.Sum, err error) {
	total, at, err = m.aclSum(t, a)
	if err != nil || at == machine.Absent {
		return total, at, err
	}
	skip := len(m.AccountKey(nil, tabACL, a))
	err = t.Scan(prefix, func(k, v []byte) (bool, error) {
		rest := k[skip:]
		if len(rest) == 0 {
			return true, nil // the aclSum row
		}
		if len(rest) != 4+16 {
			return false, machine.Corrupt("access list key")
		}
		if !which(mailstore.MailboxID(u32at(rest)), rest[4:]) {
			return true, nil
		}
		total.entries--
		return true, t.Delete(bytes.Clone(k), t.Hash(k, v))
	})
	return total, at, err
}

// dropACL removes a deleted mailbox's access list (RFC 4314 section 4) immediately,
// because it is short.
func (m *Mail) dropACL(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) error {
	total, at, err := m.dropACLs(t, a, mailboxKey(&m.Keys, nil, tabACL, a, box), func(mailstore.MailboxID, []byte) bool { return true })
	if err != nil || at == machine.Absent {
		return err
	}
	return m.putACLSum(t, a, total, at)
}

// inheritedACL returns the access list that a new mailbox begins with; ok is false
// when the account has no room for it.
func (m *Mail) inheritedACL(t *machine.Tx, a mailstore.AccountID, from mailstore.MailboxID) (rows []ACLRow, ok bool, err error) {
	if from == 0 {
		return nil, true, nil
	}
	prefix := mailboxKey(&m.Keys, nil, tabACL, a, from)
	err = t.Scan(prefix, func(k, v []byte) (bool, error) {
		row := ACLRow{Hash: mailstore.Hash(k[len(prefix):])}
		err := row.decode(bytes.Clone(v))
		rows = append(rows, row)
		return true, err
	})
	if err != nil || len(rows) == 0 {
		return nil, true, err
	}
	total, _, err := m.aclSum(t, a)
	return rows, total.entries+uint64(len(rows)) <= MaxACL, err
}

// inheritACL writes the access list of a new mailbox.
func (m *Mail) inheritACL(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID, rows []ACLRow) error {
	if len(rows) == 0 {
		return nil
	}
	for i := range rows {
		if _, err := t.Put(aclKey(&m.Keys, nil, a, box, rows[i].Hash[:]), machine.Absent, rows[i].encode(nil)); err != nil {
			return err
		}
	}
	total, at, err := m.aclSum(t, a)
	if err != nil {
		return err
	}
	total.entries += uint64(len(rows))
	return m.putACLSum(t, a, total, at)
}

func (m *Mail) countACL(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID) (n int, err error) {
	err = t.Scan(mailboxKey(&m.Keys, nil, tabACL, a, box), func(_, _ []byte) (bool, error) {
		n++
		return true, nil
	})
	return n, err
}

func (m *Mail) aclSum(t *machine.Tx, a mailstore.AccountID) (total aclSum, at machine.Sum, err error) {
	at, _, err = t.Fetch(m.AccountKey(nil, tabACL, a), total.decode)
	return total, at, err
}

func (m *Mail) putACLSum(t *machine.Tx, a mailstore.AccountID, total aclSum, at machine.Sum) error {
	key := m.AccountKey(nil, tabACL, a)
	if total.entries == 0 {
		if at == machine.Absent {
			return nil
		}
		return t.Delete(key, at)
	}
	_, err := t.Put(key, at, total.encode(nil))
	return err
}

// Rights returns what an identifier may do with a mailbox, none where the
// access list does not have it.
func (r *Reader) Rights(a mailstore.AccountID, box mailstore.MailboxID, h mailstore.Hash) (mailstore.Rights, error) {
	var row ACLRow
	_, err := r.Get(aclKey(&r.Keys, nil, a, box, h[:]), row.decode)
	return row.Rights, err
}

// ACL returns the access list of a mailbox in the order of the hashes.
func (r *Reader) ACL(a mailstore.AccountID, box mailstore.MailboxID) ([]ACLRow, error) {
	var out []ACLRow
	err := r.Scan(mailboxKey(&r.Keys, nil, tabACL, a, box), func(k, v []byte) error {
		if len(k) != 16 {
			return machine.Corrupt("access list key")
		}
		row := ACLRow{Hash: mailstore.Hash(k)}
		if err := row.decode(clone(v)); err != nil {
			return err
		}
		out = append(out, row)
		return nil
	})
	return out, err
}

// Granted calls fn for each identifier in each mailbox's access list.
func (r *Reader) Granted(a mailstore.AccountID, fn func(box mailstore.MailboxID, h mailstore.Hash) error) error {
	return r.Scan(r.AccountKey(nil, tabACL, a), func(k, _ []byte) error {
		switch len(k) {
		case 0:
			return nil // the aclSum row
		case 4 + 16:
			return fn(mailstore.MailboxID(u32at(k)), mailstore.Hash(k[4:]))
		}
		return machine.Corrupt("access list key")
	})
}

// checkACLs checks rule 16.
func (a *account) checkACLs() error {
	c, id := a.c, a.row.ID
	var got, said aclSum
	each := make(map[mailstore.MailboxID]int)
	err := c.Scan(c.AccountKey(nil, tabACL, id), func(k, v []byte) error {
		if len(k) == 0 {
			return said.decode(v)
		}
		if len(k) != 4+16 {
			return machine.Corrupt("access list key")
		}
		var row ACLRow
		if err := row.decode(v); err != nil {
			c.Add(1, "account %s: access list: %v", id, err)
			return nil
		}
		got.entries++
		box := mailstore.MailboxID(u32at(k))
		each[box]++
		b := a.boxes[box]
		c.Want(16, a.row.Closed || (b != nil && b.row.ID != 0), "account %s: access list of mailbox %d, which does not exist", id, box)
		return nil
	})
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		c.Want(12, a.dying[0] || got.entries == 0, "account %s is closed and purged, and has access lists", id)
		return nil
	}
	c.Want(16, got == said && got.entries <= MaxACL, "account %s: %d access list entries, the sum says %d", id, got.entries, said.entries)
	for box, n := range each {
		c.Want(16, n <= MaxACLPerBox, "account %s: mailbox %d has %d identifiers", id, box, n)
	}
	return nil
}
