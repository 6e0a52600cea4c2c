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
	b = append(b, machine.RowVersion)
	b = machine.PutUint(b, uint64(r.Rights))
	return append(b, r.Sealed...)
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
	b = append(b, machine.RowVersion)
	return machine.PutUint(b, r.entries)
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
		key := aclKey(&m.Keys, nil, mailstore.AccountID(account), mailstore.MailboxID(n.Mailbox), as.Hash)
		if _, err := t.Get(key, row.decode); err != nil {
			return false, err
		}
		if !row.Rights.Has(mailstore.Rights(n.Rights)) {
			return false, nil
		}
	}
	return true, nil
}

// findActedAccount returns the account a command with an actor is about; command.Validate
// has the list.
func findActedAccount(c *pb.Command) uint64 {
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
	openAccount := m.loadActiveAccount
	if c.Mode == pb.SetACL_SET && c.Rights == 0 { // a share of a suspended account can be ended
		openAccount = m.loadUnclosedAccount
	}
	a, code, err := openAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	b, err := m.loadMailbox(t, a.ID, mailstore.MailboxID(c.Mailbox))
	if err != nil {
		return nil, err
	}
	if b == nil {
		return machine.Code(pb.Code_NO_MAILBOX), nil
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
	code, err = m.writeACLEntry(t, b, key, at, found, &row)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	seq := m.nextModSeq(a)
	m.recordEvent(a.ID, b.ID, seq)
	m.recordEvent(a.ID, 0, seq)
	return &pb.Result{Modseq: uint64(seq)}, nil
}

// writeACLEntry adds, replaces or removes an entry of a mailbox's access list, and keeps the
// account's count. at and found describe the row that is stored under key.
func (m *Mail) writeACLEntry(
	t *machine.Tx, b *hotMailbox, key []byte, at machine.Sum, found bool, row *ACLRow,
) (pb.Code, error) {
	total, totalAt, err := m.readACLSum(t, b.Account)
	if err != nil {
		return 0, err
	}
	switch {
	case row.Rights == 0:
		total.entries--
	case !found:
		n, err := countRows(t, mailboxKey(&m.Keys, nil, tabACL, b.Account, b.ID))
		if err != nil {
			return 0, err
		}
		if n >= MaxACLPerBox || total.entries >= MaxACL {
			return pb.Code_LIMIT, nil
		}
		total.entries++
	}
	if _, err := putOrDelete(t, key, at, row.encode(nil), row.Rights != 0); err != nil {
		return 0, err
	}
	return pb.Code_OK, m.putACLSum(t, b.Account, total, totalAt)
}

// revokeRights removes all rights of one identifier. It also works in a frozen account,
// because it is part of closing another account.
func (m *Mail) revokeRights(t *machine.Tx, c *pb.SetACL) (*pb.Result, error) {
	a, code, err := m.loadUnclosedAccount(t, c.Account)
	if err != nil {
		return nil, err
	}
	if code != pb.Code_OK {
		return machine.Code(code), nil
	}
	var boxes []mailstore.MailboxID
	hasIdentifier := func(box mailstore.MailboxID, h []byte) bool {
		if !bytes.Equal(h, c.Hash) {
			return false
		}
		boxes = append(boxes, box)
		return true
	}
	total, totalAt, err := m.dropACLEntries(t, a.ID, m.AccountKey(nil, tabACL, a.ID), hasIdentifier)
	if err != nil {
		return nil, err
	}
	if len(boxes) == 0 {
		return &pb.Result{Modseq: uint64(a.ModSeq)}, nil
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

// dropACLEntries removes the entries under prefix for which the callback returns true, and
// returns the account's new entry count.
func (m *Mail) dropACLEntries(
	t *machine.Tx, a mailstore.AccountID, prefix []byte, which func(mailstore.MailboxID, []byte) bool,
) (total aclSum, at machine.Sum, err error) {
	total, at, err = m.readACLSum(t, a)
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
	all := func(mailstore.MailboxID, []byte) bool { return true }
	total, at, err := m.dropACLEntries(t, a, mailboxKey(&m.Keys, nil, tabACL, a, box), all)
	if err != nil || at == machine.Absent {
		return err
	}
	return m.putACLSum(t, a, total, at)
}

// readInheritedACL returns the access list that a new mailbox begins with; ok is false
// when the account has no room for it.
func (m *Mail) readInheritedACL(
	t *machine.Tx, a mailstore.AccountID, from mailstore.MailboxID,
) (rows []ACLRow, ok bool, err error) {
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
	if err != nil {
		return nil, false, err
	}
	if len(rows) == 0 {
		return nil, true, nil
	}
	total, _, err := m.readACLSum(t, a)
	if err != nil {
		return nil, false, err
	}
	return rows, total.entries+uint64(len(rows)) <= MaxACL, nil
}

// inheritACL writes the access list of a new mailbox.
func (m *Mail) inheritACL(t *machine.Tx, a mailstore.AccountID, box mailstore.MailboxID, rows []ACLRow) error {
	if len(rows) == 0 {
		return nil
	}
	for i := range rows {
		key := aclKey(&m.Keys, nil, a, box, rows[i].Hash[:])
		if _, err := t.Put(key, machine.Absent, rows[i].encode(nil)); err != nil {
			return err
		}
	}
	total, at, err := m.readACLSum(t, a)
	if err != nil {
		return err
	}
	total.entries += uint64(len(rows))
	return m.putACLSum(t, a, total, at)
}

func (m *Mail) readACLSum(t *machine.Tx, a mailstore.AccountID) (total aclSum, at machine.Sum, err error) {
	at, _, err = t.Fetch(m.AccountKey(nil, tabACL, a), total.decode)
	return total, at, err
}

// putACLSum writes the number of an account's entries, or removes the row if there are none.
func (m *Mail) putACLSum(t *machine.Tx, a mailstore.AccountID, total aclSum, at machine.Sum) error {
	_, err := putOrDelete(t, m.AccountKey(nil, tabACL, a), at, total.encode(nil), total.entries > 0)
	return err
}

// Rights returns what an identifier may do with a mailbox. One that is not in the access list has
// no rights.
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
		c.Want(16, a.row.Closed || a.hasMailbox(box),
			"account %s: access list of mailbox %d, which does not exist", id, box)
		return nil
	})
	if err != nil {
		return fmt.Errorf("account %s: %w", id, err)
	}
	if a.row.Closed {
		c.Want(12, a.dying[0] || got.entries == 0, "account %s is closed and purged, and has access lists", id)
		return nil
	}
	c.Want(16, got == said && got.entries <= MaxACL,
		"account %s: %d access list entries, the sum says %d", id, got.entries, said.entries)
	for box, n := range each {
		c.Want(16, n <= MaxACLPerBox, "account %s: mailbox %d has %d identifiers", id, box, n)
	}
	return nil
}
